//! Judges of long sessions.

use selvedge_domain::limits::HOLD_MS_DEFAULT;

use crate::observed::{Ending, Injected, Observed, Session, Side, seconds};
use crate::plan::{Action, Deployment};

/// A session on a dead path must be reset within this time.
const DEAD_MS_MAX: u64 = 10_000;
/// Brokers cut held sessions over this period.
const SPREAD_MS: u64 = 5_000;
/// After loss has ended, TCP may wait this long before it tries again.
const BACKOFF_MS: u64 = 20_000;
/// How long a frame that the connector has written may take to be read here.
const READ_MS: u64 = 1_000;
const SIDES: [Side; 2] = [Side::Laptop, Side::Application];

/// A session's machines, for a sentence.
pub(crate) fn paths(deployment: &Deployment, session: &Session) -> String {
    let machines = [Some(session.laptop), session.broker, session.connector];
    machines.into_iter().flatten().map(|machine| deployment.name(machine)).collect::<Vec<_>>().join(" → ")
}

fn name(deployment: &Deployment, session: &Session, side: Side) -> String {
    format!("the session {}, at the {},", paths(deployment, session), format!("{side:?}").to_lowercase())
}

pub(super) fn frames(deployment: &Deployment, observed: &Observed) -> Vec<String> {
    let mut found = Vec::new();
    for (session, side) in observed.sessions.iter().flat_map(|session| SIDES.map(|side| (session, side))) {
        let (end, name) = (session.end(side), name(deployment, session, side));
        found.extend(end.disorder.map(|(expected, number)| format!("{name} got frame {number} instead of {expected}")));
        if let Some((at_ms, Ending::Closed)) = end.ending {
            found.push(format!("{name} ended at {} as if it were complete", seconds(at_ms)));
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
                "a frame of the leaver on {laptop} passed {late} after their revocation was enforced at {at}"
            ));
        }
    }
    found
}

pub(super) fn hangs(deployment: &Deployment, observed: &Observed) -> Vec<String> {
    let hold_ms = deployment.hold.map_or(HOLD_MS_DEFAULT, |hold| hold.ms());
    let mut found = Vec::new();
    for (session, side) in observed.sessions.iter().flat_map(|session| SIDES.map(|side| (session, side))) {
        for (begin_ms, end_ms) in session.end(side).silences(observed.end_ms) {
            if end_ms > excused_until_ms(observed, session, side, (begin_ms, end_ms), hold_ms) + DEAD_MS_MAX {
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
fn excused_until_ms(
    observed: &Observed,
    session: &Session,
    side: Side,
    (begin_ms, end_ms): (u64, u64),
    hold_ms: u64,
) -> u64 {
    let during =
        || observed.faults.iter().filter(|fault| fault.overlap_ms(begin_ms, end_ms) > 0 && is_on_path(fault, session));
    let is_at_connector = |fault: &Injected| session.connector.is_some_and(|connector| fault.hit.contains(&connector));
    // Nobody can reset the application's socket while its connector stands still. Behind a proxy, a laptop that is cut off
    // looks like one that its user has suspended.
    let is_unseen = |fault: &&Injected| {
        let is_of_laptop =
            fault.action.is_of_links() && session.broker.is_some_and(|broker| fault.affects(session.laptop, broker));
        side == Side::Application
            && ((fault.action == Action::Freeze && is_at_connector(fault)) || (is_of_laptop && !observed.has_packets))
    };
    if let Some(until_ms) = during().filter(is_unseen).map(|fault| fault.end_ms).max() {
        return until_ms;
    }
    let is_lossy = |fault: &&Injected| matches!(fault.action, Action::Cut(Some(_)) | Action::Degrade { .. });
    let dead = during().filter(|fault| {
        !is_lossy(fault) && fault.action != Action::FillDisk && fault.overlap_ms(begin_ms, end_ms) >= DEAD_MS_MAX
    });
    if let Some(dead_ms) = dead.map(|fault| fault.begin_ms.max(begin_ms)).min() {
        return dead_ms;
    }
    let held = observed
        .statuses
        .iter()
        .filter(|it| Some(it.broker) == session.broker && !it.has_lease && (begin_ms..end_ms).contains(&it.at_ms));
    let held_ms = held.map(|sample| sample.at_ms.min(begin_ms + hold_ms + SPREAD_MS)).max();
    during()
        .filter(is_lossy)
        .map(|fault| fault.end_ms.saturating_add(BACKOFF_MS - DEAD_MS_MAX))
        .max()
        .max(held_ms)
        .unwrap_or(begin_ms)
}

fn is_on_path(fault: &Injected, session: &Session) -> bool {
    let Some(broker) = session.broker else { return true };
    [Some(session.laptop), session.connector].into_iter().flatten().any(|end| fault.affects(end, broker))
}

/// Sessions that no fault has hit must go on.
pub(super) fn bystanders(deployment: &Deployment, observed: &Observed, pause_ms_max: u64) -> Vec<String> {
    let is_bystander =
        |session: &&Session| !session.is_leaver && !observed.faults.iter().any(|fault| is_on_path(fault, session));
    let judge = |session: &Session| {
        let name = name(deployment, session, Side::Laptop);
        if let Some((at_ms, Ending::Reset)) =
            session.at_laptop.ending.filter(|(at_ms, _)| *at_ms > observed.first_fault_ms())
        {
            return Some(format!("{name} was cut at {}, although no fault hit it", seconds(at_ms)));
        }
        let pauses =
            session.at_laptop.silences(observed.end_ms).filter(|(_, end_ms)| *end_ms > observed.first_fault_ms());
        let longest_ms = pauses.map(|(begin_ms, end_ms)| end_ms - begin_ms).max().filter(|ms| *ms > pause_ms_max)?;
        Some(format!("{name} paused for {}, although no fault hit it", seconds(longest_ms)))
    };
    observed.sessions.iter().filter(is_bystander).filter_map(judge).collect()
}
