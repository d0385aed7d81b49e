//! Keeps a wrong password from locking the service account. Pure: time is an argument.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use selvedge_types::sha256;

/// Longer than the usual periods in which servers count failed sign-ins.
const PAUSE: Duration = Duration::from_secs(3_600);

/// The password that a server last called wrong.
#[derive(Clone, Debug, Default)]
pub(super) struct WrongPassword(Arc<Mutex<Option<Refusal>>>);

#[derive(Debug)]
struct Refusal {
    sha256: [u8; 32],
    at: Instant,
}

impl WrongPassword {
    pub fn note(&self, password: &str, now: Instant) {
        *self.0.lock() = Some(Refusal { sha256: sha256(&[password.as_bytes()]), at: now });
    }

    pub fn may_try(&self, password: &str, now: Instant) -> bool {
        self.0.lock().as_ref().is_none_or(|it| it.sha256 != sha256(&[password.as_bytes()]) || now >= it.at + PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_password_waits_for_an_hour_and_another_does_not() {
        let (wrong, now) = (WrongPassword::default(), Instant::now());
        wrong.note("old", now);
        assert!(!wrong.may_try("old", now + PAUSE / 2));
        assert!(wrong.may_try("old", now + PAUSE) && wrong.may_try("new", now));
    }
}
