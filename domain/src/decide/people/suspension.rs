//! Carries out shut-outs. The leader sees no credential, so it does nothing that an administrator cannot undo.

use super::{bar, claims, twin};
use crate::Id;
use crate::command::{Rejected, RejectedCode};
use crate::credential::CredentialKind;
use crate::decide::machines::readmission;
use crate::decide::policy::approval;
use crate::decide::{Draft, invalid};
use crate::event::Event;
use crate::rows::{Bar, Suspension, SuspensionAnswer, SuspensionOutcome, User};
use crate::shut_out::{Order, SUSPENSIONS_MAX, ShutOut, TEXT_BYTES_MAX};

/// Answers that are remembered for one subject.
const ANSWERS_MAX: usize = 8;

pub(crate) fn suspend(draft: &mut Draft, shut_out: &ShutOut) -> Result<(), Rejected> {
    draft.need_broker()?;
    let texts = [&shut_out.name, &shut_out.external_id, &shut_out.by.label, &shut_out.by.name];
    if Order::try_from(shut_out.order).is_err() || texts.iter().any(|text| text.len() > TEXT_BYTES_MAX) {
        return Err(invalid("the shut-out is malformed"));
    }
    if shut_out.is_settled(draft.state) {
        return Ok(());
    }
    let outcome = shut_out.judge(draft.state);
    let stored = draft.state.by_id::<Suspension>(shut_out.subject).unwrap_or_default();
    if outcome == SuspensionOutcome::Suspended {
        if !stored.is_counted() && draft.state.count_of::<Suspension>(Id::default()) >= SUSPENSIONS_MAX {
            let message =
                format!("limit reached: at most {SUSPENSIONS_MAX} users and devices can be suspended in a week");
            return Err(Rejected::new(RejectedCode::Limit, message));
        }
        carry_out(draft, shut_out)?;
    }
    let mut answers = stored.answers;
    answers.retain(|answer| answer.shut_out.key() != shut_out.key());
    answers.push(SuspensionAnswer { shut_out: shut_out.clone(), outcome: outcome as i32 });
    answers.drain(..answers.len().saturating_sub(ANSWERS_MAX));
    draft.put_quiet(&Suspension { id: Some(shut_out.subject), answered_ms: draft.now_ms(), answers });
    Ok(())
}

/// After a restore, which voids every credential: carries out a shut-out whoever ordered it.
pub(crate) fn restore(draft: &mut Draft, shut_out: &ShutOut) {
    // A device that the state lacks could otherwise ask to be readmitted.
    if matches!(shut_out.order(), Order::DisableDevice | Order::RevokeDevice) {
        readmission::mark_known(draft, shut_out.subject);
    }
    if !shut_out.is_settled(draft.state) {
        // It fails only for a subject that does not exist.
        let _ = carry_out(draft, shut_out);
    }
}

fn carry_out(draft: &mut Draft, shut_out: &ShutOut) -> Result<(), Rejected> {
    use CredentialKind::{Login, PortalToken};
    if shut_out.is_in_force(draft.state) {
        return Ok(());
    }
    let (id, rank) = (shut_out.subject, shut_out.by.rank());
    match (shut_out.order(), shut_out.user(draft.state)) {
        (Order::Deactivate, user) => user.into_iter().for_each(|user| deactivate(draft, user)),
        (Order::DisableUser, Some(_)) => bar::disable_user(draft, id, rank)?,
        (Order::DisableUser, None) => keep_out_successor(draft, shut_out),
        (Order::DisableDevice, _) => bar::disable_device(draft, id, rank, &[Login], Some(shut_out.by.id))?,
        (Order::RevokeDevice, _) => bar::disable_device(draft, id, rank, &[Login, PortalToken], Some(shut_out.by.id))?,
    }
    Ok(())
}

fn deactivate(draft: &mut Draft, before: User) {
    let user = User {
        active: false,
        suspended: true,
        generation: before.generation + 1,
        version: before.version + 1,
        modified_ms: draft.now_ms(),
        ..before.clone()
    };
    draft.emit(Event::UserPut(user.clone()));
    approval::end_all(draft, user.id(), "the user was disabled");
    claims::user_changed(draft, &before, &user);
    twin::shut_out(draft, &before);
}

/// The directory has deleted the user meanwhile, and may push them again.
fn keep_out_successor(draft: &mut Draft, shut_out: &ShutOut) {
    // Only administrators create local users, who can be owners.
    let Some(directory) =
        shut_out.directory.filter(|id| draft.state.local_directory().is_none_or(|local| local.id() != *id))
    else {
        return;
    };
    if draft.state.directory_generation(directory).is_some() {
        let (user_name, external_id) = (shut_out.name.clone(), shut_out.external_id.clone());
        bar::restore(
            draft,
            &Bar { directory, user_name, external_id, disabled_by: shut_out.by.rank, ..Bar::default() },
        );
    }
}
