//! What brokers have refused lately, for users whose programs only show that a connection failed.

use std::collections::VecDeque;

use parking_lot::Mutex;
use selvedge_link::clock;
use selvedge_link::login::StepUp;
use serde::{Deserialize, Serialize};

use crate::Error;

const KEPT_MAX: usize = 20;

/// A session or a name that was refused.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub struct Refusal {
    /// `host:port`, or only the host if its name did not resolve.
    pub target: String,
    /// The message for the user.
    pub reason: String,
    /// In milliseconds of Unix time.
    pub at_ms: u64,
    /// If a new login would help: the options of `client login` for it.
    pub login: Option<String>,
}

/// The last refusal for each target, the latest first.
#[derive(Default)]
pub(crate) struct Refusals(Mutex<VecDeque<Refusal>>);

impl Refusals {
    pub(crate) fn note(&self, host: &str, port: Option<u16>, error: &Error) {
        let target = target(host, port);
        // The errors name commands, which the page replaces with buttons.
        let (reason, login) = match error {
            Error::StepUp { command, .. } => {
                ("stronger authentication is required, such as MFA".to_owned(), Some(command.clone()))
            }
            Error::Reauthenticate => ("a new sign-in is required".to_owned(), Some(String::new())),
            Error::Approval { .. } => ("an owner has to approve access first".to_owned(), None),
            error => (error.to_string(), None),
        };
        let mut kept = self.0.lock();
        kept.retain(|earlier| earlier.target != target);
        kept.truncate(KEPT_MAX - 1);
        kept.push_front(Refusal { target, reason, at_ms: clock::unix_ms(), login });
    }

    /// Forgets the refusals of what has now been permitted.
    pub(crate) fn forget(&self, host: &str, port: u16) {
        let target = target(host, Some(port));
        self.0.lock().retain(|earlier| earlier.target != host && earlier.target != target);
    }

    /// Forgets all, because the next login may be another person's.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }

    pub(crate) fn all(&self) -> Vec<Refusal> {
        self.0.lock().iter().cloned().collect()
    }
}

/// Formats `HOST[:PORT]`.
pub fn target(host: &str, port: Option<u16>) -> String {
    match port {
        Some(port) if host.contains(':') => format!("[{host}]:{port}"),
        Some(port) => format!("{host}:{port}"),
        None => host.to_owned(),
    }
}

/// What the `client login` command in a broker's message asks for.
pub fn step_up(command: &str) -> StepUp {
    let words: Vec<&str> = command.split([' ', '`']).collect();
    let values = |flag: &str| words.windows(2).filter(|pair| pair[0] == flag).map(|pair| pair[1].to_owned()).collect();
    StepUp { methods: values("--method"), levels: values("--level") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_refusals_are_kept_and_each_target_once() {
        let refusals = Refusals::default();
        for port in (1..=30).chain([25]) {
            refusals.note("fd00::1", Some(port), &Error::Reauthenticate);
        }
        let targets: Vec<_> = refusals.all().into_iter().map(|refusal| refusal.target).collect();
        assert_eq!((targets.len(), &*targets[0], &*targets[1]), (KEPT_MAX, "[fd00::1]:25", "[fd00::1]:30"));
    }

    #[test]
    fn a_step_up_is_read_from_a_command_or_a_sentence() {
        let wanted =
            step_up("you may use it after you log in again (`selvedge client login --method hwk,swk --level gold`)");
        assert_eq!((wanted.methods, wanted.levels), (vec!["hwk,swk".to_owned()], vec!["gold".to_owned()]));
    }
}
