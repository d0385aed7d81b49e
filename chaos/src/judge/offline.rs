//! The judge of offline access, for scenarios in which a fault leaves no quorum.

use super::audit::of_kind;
use super::label;
use super::sessions::paths;
use crate::observed::{Asked, Ending, Injected, Observed, seconds};
use crate::plan::{Deployment, Kind};

/// During the first fault, laptops that it spares reach the first application, and nobody reaches another. That must hold
/// from `settle_ms` after its beginning, and after the end of each other fault.
pub(super) fn offline_access(deployment: &Deployment, observed: &Observed, settle_ms: u64) -> Vec<String> {
    let Some((outage, later)) = observed.faults.split_first() else { return Vec::new() };
    let is_settled = |at_ms: u64| {
        let disturbs =
            |it: &Injected| (it.begin_ms.saturating_sub(settle_ms / 4)..it.end_ms + settle_ms).contains(&at_ms);
        (outage.begin_ms + settle_ms..outage.end_ms).contains(&at_ms) && !later.iter().any(disturbs)
    };
    let mut found = Vec::new();
    let spared = Vec::from_iter(deployment.of_kind(Kind::Laptop).into_iter().filter(|it| !outage.hit.contains(it)));
    let during_outage = later.iter().filter(|fault| fault.begin_ms < outage.end_ms);
    let last_end_ms = during_outage.map(|fault| fault.end_ms).max().unwrap_or(0);
    for what in spared.iter().map(|laptop| Asked::Session(*laptop, 0)) {
        let own =
            observed.requests.iter().filter(|it| it.what == what && is_settled(it.begin_ms) && is_settled(it.end_ms));
        if let Some(failed) = own.clone().find(|it| it.outcome.is_err()) {
            found.push(format!("{} failed at {}", label(deployment, what), seconds(failed.begin_ms)));
        } else if !own.clone().any(|it| it.begin_ms > last_end_ms) {
            found.push(format!("{} did not work until the quorum returned", label(deployment, what)));
        }
    }
    let others = observed.requests.iter().filter(|it| matches!(it.what, Asked::Session(_, 1..)) && it.outcome.is_ok());
    found.extend(
        others
            .filter(|it| is_settled(it.end_ms))
            .map(|it| format!("{} worked without a quorum at {}", label(deployment, it.what), seconds(it.end_ms))),
    );
    for session in observed.sessions.iter().filter(|it| !it.is_leaver && it.at_laptop.frames > 0) {
        let end = &session.at_laptop;
        let silences = Vec::from_iter(end.silences(observed.end_ms));
        let is_silent = |at_ms: &u64| silences.iter().any(|(begin_ms, end_ms)| (*begin_ms..*end_ms).contains(at_ms));
        let mut settled =
            (end.first_ms..end.ending.map_or(observed.end_ms, |it| it.0)).step_by(100).filter(|it| is_settled(*it));
        let wrong = match (session.application, spared.contains(&session.laptop)) {
            (0, true) => match end.ending {
                Some((at_ms, Ending::Reset)) if at_ms > outage.begin_ms => Some(("was dropped", at_ms)),
                _ => settled.find(is_silent).map(|at_ms| ("stood still", at_ms)),
            },
            (0, false) => None,
            _ => settled.find(|it| !is_silent(it)).map(|at_ms| ("carried data without a quorum", at_ms)),
        };
        found.extend(
            wrong.map(|(what, ms)| format!("the session {} {what} at {}", paths(deployment, session), seconds(ms))),
        );
    }
    for kind in ["session.open", "session.move"] {
        if !of_kind(observed, kind).any(|it| it.offline) {
            found.push(format!("no `{kind}` record says `offline`"));
        }
    }
    let last_leg = |session: &String| {
        of_kind(observed, "session.move").filter(|it| it.session == *session).max_by_key(|it| it.decided_ms)
    };
    let long = of_kind(observed, "session.close")
        .filter(|it| it.started_ms + it.duration_ms > observed.origin_unix_ms + outage.end_ms + settle_ms);
    let unjudged = long.filter(|it| last_leg(&it.session).is_some_and(|it| it.offline));
    found.extend(unjudged.map(|it| format!("session {} was not judged again under a lease", it.session)));
    found
}
