//! Judges of long sessions.

use selvedge_domain::limits::SEGMENT_HOLD_S_DEFAULT;

use crate::observed::{Ending, Injected, Observed, Session, Side, seconds};
use crate::plan::{Action, Deployment};

/// A session must continue, or be reset, within this time once nothing excuses its silence.
const DEAD_MS_MAX: u64 = 10_000;
/// After loss has ended, TCP may wait this long before it tries again.
const BACKOFF_MS: u64 = 20_000;
/// How long a frame that the connector has written may take to be read here.
const READ_MS: u64 = 1_000;
const SIDES: [Side; 2] = [Side::Laptop, Side::Application];

/// A session's machines, for a sentence.
pub(crate) fn paths(deployment: &Deployment, session: &Session) -> String {
    let brokers = session.brokers().map(|broker| deployment.name(broker)).collect::<Vec<_>>().join(", then ");
    let connector = session.connector.map_or("", |connector| deployment.name(connector));
    let names = [deployment.name(session.laptop), &brokers, connector];
    names.into_iter().filter(|name| !name.is_empty()).collect::<Vec<_>>().join(" → ")
}

fn name(deployment: &Deployment, session: &Session, side: Side) -> String {
    format!("the session {}, at the {},", paths(deployment, session), format!("{side:?}").to_lowercase())
}

pub(super) fn frames(deployment: &Deployment, observed: &Observed) -> Vec<String> {
    let mut found = observed.failed_transfers.clone();
    for (session, side) in observed.sessions.iter().flat_map(|session| SIDES.map(|side| (session, side))) {
        let (end, name) = (session.end(side), name(deployment, session, side));
        found.extend(end.disorder.map(|(expected, number)| format!("{name} got frame {number} instead of {expected}")));
        if let Some((at_ms, Ending::Closed)) = end.ending {
            found.push(format!("{name} was truncated at {} without an error", seconds(at_ms)));
        }
    }
    found
}

pub(super) fn revocations(deployment: &Deployment, observed: &Observed) -> Vec<String> {
    let mut found = Vec::new();
    for revocation in &observed.revocations {
        let (laptop, enforced_ms) = (deployment.name(revocation.laptop), revocation.enforced_ms);
        // What a broker has forwarded before may reach a laptop late; the connector is past the broker's reach only after that.
        let sent =
            revocation.at_laptop.map(|(sent_ms, _)| sent_ms).max(revocation.at_application.map(|(sent_ms, _)| sent_ms));
        let arrived =
            revocation.at_application.map(|(_, arrived_ms)| arrived_ms).filter(|ms| *ms > enforced_ms + READ_MS);
        if let Some(late_ms) = sent.filter(|ms| *ms > enforced_ms).max(arrived) {
            let (late, at) = (seconds(late_ms - enforced_ms), seconds(enforced_ms));
            found.push(format!(
                "a frame of the offboarded user on {laptop} was forwarded {late} after their revocation was \
                 enforced at {at}"
            ));
        }
    }
    found
}

pub(super) fn hangs(deployment: &Deployment, observed: &Observed) -> Vec<String> {
    let mut found = Vec::new();
    for (session, side) in observed.sessions.iter().flat_map(|session| SIDES.map(|side| (session, side))) {
        for (begin_ms, end_ms) in session.end(side).silences(observed.end_ms) {
            if end_ms > excused_until_ms(observed, session, side, (begin_ms, end_ms)) + DEAD_MS_MAX {
                let name = name(deployment, session, side);
                found.push(format!(
                    "{name} was neither reset nor continued for {} from {}",
                    seconds(end_ms - begin_ms),
                    seconds(begin_ms)
                ));
            }
        }
    }
    found
}

/// Until when a silence has a reason: its beginning, if it has none.
fn excused_until_ms(observed: &Observed, session: &Session, side: Side, (begin_ms, end_ms): (u64, u64)) -> u64 {
    let during = || observed.faults.iter().filter(|fault| fault.overlap_ms(begin_ms, end_ms) > 0);
    // Healthy brokers must notice that a connector's process has ended. A silent one may still have its sessions.
    let loses_connector = |fault: &Injected| {
        matches!(fault.action, Action::Kill | Action::Restart | Action::Upgrade)
            && session.connector.is_some_and(|connector| fault.hit.contains(&connector))
    };
    if side == Side::Laptop && during().all(loses_connector) {
        return begin_ms;
    }
    let held_until_ms = begin_ms + u64::from(SEGMENT_HOLD_S_DEFAULT) * 1_000;
    // A laptop that gives up during a fault may have no way to say so.
    let has_given_up = side == Side::Application && matches!(session.at_laptop.ending, Some((_, Ending::Reset)));
    let until_ms = |fault: &Injected| match fault.action {
        _ if has_given_up && !loses_connector(fault) => u64::MAX,
        Action::Cut(_) | Action::Degrade(_) => fault.end_ms.saturating_add(BACKOFF_MS - DEAD_MS_MAX),
        _ => fault.end_ms,
    };
    during().map(until_ms).max().map_or(begin_ms, |until_ms| until_ms.min(held_until_ms))
}

fn is_on_path(fault: &Injected, session: &Session) -> bool {
    let ends = || [Some(session.laptop), session.connector].into_iter().flatten();
    session.broker.is_none() || session.brokers().any(|broker| ends().any(|end| fault.affects(end, broker)))
}

/// Every session must go on, except those that lose their access.
pub(super) fn survivors(deployment: &Deployment, observed: &Observed, pause_ms_max: u64) -> Vec<String> {
    let long = observed.sessions.iter().filter(|session| !session.is_leaver);
    long.filter_map(|session| goes_on(deployment, observed, session, pause_ms_max)).collect()
}

/// Sessions that no fault has hit must go on.
pub(super) fn bystanders(deployment: &Deployment, observed: &Observed, pause_ms_max: u64) -> Vec<String> {
    let is_bystander =
        |session: &&Session| !session.is_leaver && !observed.faults.iter().any(|fault| is_on_path(fault, session));
    let bystanders = observed.sessions.iter().filter(is_bystander);
    let found = bystanders.filter_map(|session| goes_on(deployment, observed, session, pause_ms_max));
    found.map(|found| format!("{found}, although no fault affected it")).collect()
}

/// Says so if a session was cut after the first fault began, or paused for too long.
fn goes_on(deployment: &Deployment, observed: &Observed, session: &Session, pause_ms_max: u64) -> Option<String> {
    let (name, first_ms) = (name(deployment, session, Side::Laptop), observed.first_fault_ms());
    if let Some((at_ms, Ending::Reset)) = session.at_laptop.ending.filter(|(at_ms, _)| *at_ms > first_ms) {
        return Some(format!("{name} was dropped at {}", seconds(at_ms)));
    }
    let pauses = session.at_laptop.silences(observed.end_ms).filter(|(_, end_ms)| *end_ms > first_ms);
    let longest_ms = pauses.map(|(begin_ms, end_ms)| end_ms - begin_ms).max().filter(|ms| *ms > pause_ms_max)?;
    Some(format!("{name} paused for {}", seconds(longest_ms)))
}
