//! Takes cluster time back.
//!
//! **Invariant:** no credential gains lifetime, because deadlines move back as far as the time does. Certificates are the
//! exception: machines need theirs to reconnect.
//!
//! `TimeSet` has every session evaluated again, so the rows need no events.

use crate::command::{Rejected, RewindTime};
use crate::decide::{Draft, invalid};
use crate::event::{Event, TimeSet};
use crate::rows::{
    AccessRequest, Account, Availability, Broker, Ca, Certificate, DeviceFacts, Enforcement, EnrolKey, Ephemeral,
    LastWrite, Login, LoginCode, Portal, PortalToken, Provisioning, Readmission, RecentLogout, Row, SecretKey,
    Sighting, Suspension, Token, UpdatePlan, WebCertificate,
};

/// The time step of authenticator codes (RFC 6238).
const OTP_STEP_MS: u64 = 30_000;
/// How long a certificate from the future can be exchanged: as long as a machine's new one could be renewed.
const EXCHANGE_MS: u64 = (7 + 30) * 86_400_000;

pub(crate) fn rewind(draft: &mut Draft, rewind: &RewindTime) -> Result<(), Rejected> {
    draft.need_broker()?;
    // A second shift would expire every credential.
    if draft.now_ms() < rewind.seen_ms {
        return Err(invalid("another request has already taken cluster time back"));
    }
    let from_ms = draft.now_ms().max(rewind.from_ms);
    let to_ms = rewind.to_ms;
    if !(1..from_ms).contains(&to_ms) {
        return Err(invalid("cluster time is not ahead of the requested time"));
    }
    // 0 stands for "never".
    let shift = |ms: &mut u64| *ms = (*ms).saturating_sub(from_ms - to_ms).max(u64::from(*ms != 0));
    let clamp = |ms: &mut u64| *ms = to_ms.min(*ms);
    update(draft, |row: &mut Token| shift(&mut row.expires_ms));
    update(draft, |row: &mut EnrolKey| shift(&mut row.expires_ms));
    update(draft, |row: &mut PortalToken| shift(&mut row.expires_ms));
    update(draft, |row: &mut LoginCode| shift(&mut row.expires_ms));
    update(draft, |row: &mut RecentLogout| shift(&mut row.expires_ms));
    update(draft, |row: &mut Ephemeral| shift(&mut row.expires_ms));
    update(draft, |row: &mut DeviceFacts| shift(&mut row.at_ms));
    update(draft, |row: &mut Enforcement| shift(&mut row.until_ms));
    update(draft, |row: &mut Broker| shift(&mut row.drain_until_ms));
    update(draft, |row: &mut Login| {
        shift(&mut row.login_ms);
        shift(&mut row.checked_ms);
        shift(&mut row.expires_ms);
    });
    update(draft, |row: &mut AccessRequest| {
        shift(&mut row.asked_ms);
        shift(&mut row.answered_ms);
        shift(&mut row.until_ms);
    });
    update(draft, |row: &mut Account| {
        shift(&mut row.locked_until_ms);
        // A code is accepted one step early, so the next step may really have been used.
        row.otp_step = row.otp_step.min(to_ms / OTP_STEP_MS + 1);
        if let Some(invitation) = &mut row.invitation {
            shift(&mut invitation.expires_ms);
        }
    });
    update(draft, |row: &mut Certificate| {
        row.not_after_ms = row.not_after_ms.min(to_ms.saturating_add(EXCHANGE_MS));
        clamp(&mut row.issued_ms);
    });
    // An authority's expiry is written in its certificates, so it cannot move.
    update(draft, |row: &mut Ca| {
        clamp(&mut row.changed_ms);
        clamp(&mut row.phase_since_ms);
    });
    update(draft, |row: &mut Portal| {
        if let Some(challenge) = &mut row.challenge {
            shift(&mut challenge.until_ms);
        }
    });
    update(draft, |row: &mut Sighting| clamp(&mut row.at_ms));
    // These are compared with each other, so they keep their order.
    update(draft, |row: &mut LastWrite| {
        [&mut row.pushed_ms, &mut row.activated_ms, &mut row.enabled_ms].into_iter().for_each(shift)
    });
    update(draft, |row: &mut Provisioning| {
        clamp(&mut row.overflowed_ms);
        shift(&mut row.contact_ms);
        row.failures.iter_mut().chain(&mut row.last_failure).for_each(|failure| shift(&mut failure.at_ms));
    });
    update(draft, |row: &mut Suspension| {
        clamp(&mut row.answered_ms);
        row.answers.iter_mut().for_each(|answer| shift(&mut answer.shut_out.at_ms));
    });
    update(draft, |row: &mut Readmission| clamp(&mut row.asked_ms));
    update(draft, |row: &mut Availability| clamp(&mut row.since_ms));
    // A web certificate is ordered again for as long as it is older than the newest key.
    update(draft, |row: &mut SecretKey| clamp(&mut row.made_ms));
    update(draft, |row: &mut WebCertificate| {
        clamp(&mut row.issued_ms);
        shift(&mut row.reserved_until_ms);
        shift(&mut row.deferred_until_ms);
    });
    update(draft, |row: &mut UpdatePlan| {
        clamp(&mut row.backup_requested_ms);
        shift(&mut row.backed_up_ms);
        clamp(&mut row.stalled_ms);
        row.failure.iter_mut().for_each(|failure| clamp(&mut failure.at_ms));
        row.soak.iter_mut().for_each(|soak| clamp(&mut soak.since_ms));
        row.retries.iter_mut().for_each(|retry| shift(&mut retry.at_ms));
        for attempt in &mut row.attempts {
            clamp(&mut attempt.started_ms);
            clamp(&mut attempt.extended_ms);
            clamp(&mut attempt.withdrawn_ms);
        }
    });
    draft.set_time(to_ms);
    draft.emit(Event::TimeSet(TimeSet { from_ms, to_ms }));
    crate::decide::people::end_date::rewind(draft, from_ms);
    Ok(())
}

fn update<R: Row + Clone + PartialEq>(draft: &mut Draft, change: impl Fn(&mut R)) {
    let rows: Vec<R> = draft.state.rows::<R>().collect();
    for old in rows {
        let mut new = old.clone();
        change(&mut new);
        if new != old {
            draft.put_quiet(&new);
        }
    }
}
