//! The judge of deactivations that a directory sends only once, while there is no quorum.

use crate::observed::{Deactivation, Observed, Session, seconds};
use crate::plan::Deployment;

/// A deactivated user must lose all access within this time.
const SHUT_OUT_MS_MAX: u64 = 5_000;
/// The only status after which every directory may retry.
const TOO_MANY_REQUESTS: u16 = 429;

/// The user's sessions must end in time, no new one may work, and the healed cluster must list the user as suspended.
pub(super) fn deactivations(deployment: &Deployment, observed: &Observed) -> Vec<String> {
    let mut found = Vec::new();
    for (&laptop, deactivation) in &observed.deactivations {
        let Deactivation { asked_ms, status, ssh_ended_ms, is_suspended, watched_until_ms } = *deactivation;
        let user = format!("the offboarded user on {}", deployment.name(laptop));
        let due_ms = asked_ms + SHUT_OUT_MS_MAX;
        if status != Some(TOO_MANY_REQUESTS) {
            let answer = status.map_or("no response".to_owned(), |status| status.to_string());
            found.push(format!("the deactivation of {user} got {answer} instead of {TOO_MANY_REQUESTS}"));
        }
        if ssh_ended_ms.is_none_or(|ended_ms| ended_ms > due_ms) {
            found.push(format!("the ssh session of {user} did not end within {}", seconds(SHUT_OUT_MS_MAX)));
        }
        let has_late_data = |session: &Session| {
            [&session.at_laptop, &session.at_application]
                .iter()
                .any(|end| end.last_ms > due_ms && end.first_ms < watched_until_ms)
        };
        let sessions = observed.sessions.iter().filter(|session| session.is_leaver && session.laptop == laptop);
        for session in sessions.filter(|session| has_late_data(session)) {
            let what = if session.dialled_ms > asked_ms { "got back in with" } else { "kept" };
            found.push(format!("{user} {what} a session that was dialled at {}", seconds(session.dialled_ms)));
        }
        if is_suspended == Some(false) {
            found.push(format!("{user} was not suspended after the quorum returned"));
        }
    }
    found
}
