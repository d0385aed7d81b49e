//! How many logins a directory's identity provider may be asked about, after it has failed or asked for a pause.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use selvedge_domain::Id;

use crate::oidc::Error;

/// Logins confirmed at once.
const AT_ONCE: usize = 16;

/// The pauses of all directories.
pub(super) struct Pauses {
    first: Duration,
    longest: Duration,
    paused: BTreeMap<Id, Pause>,
    /// Pauses of single users: GitHub limits requests per user.
    users: BTreeMap<Id, Deferral>,
}

struct Deferral {
    since: Instant,
    until: Instant,
}

struct Pause {
    failures: u32,
    until: Instant,
}

impl Pauses {
    /// A pause doubles with each failure, from `first` to `longest`.
    pub(super) fn new(first: Duration, longest: Duration) -> Self {
        Self { first, longest, paused: BTreeMap::new(), users: BTreeMap::new() }
    }

    /// Pauses the checks of one user. Returns how long such pauses have followed each other.
    pub(super) fn defer_user(&mut self, user: Id, wait: Duration, now: Instant) -> Duration {
        self.users.retain(|_, deferral| deferral.until + self.longest > now);
        let since = self.users.get(&user).map_or(now, |deferral| deferral.since);
        self.users.insert(user, Deferral { since, until: now + wait.max(self.first) });
        now.duration_since(since)
    }

    pub(super) fn is_deferred(&self, user: Id, now: Instant) -> bool {
        self.users.get(&user).is_some_and(|deferral| deferral.until > now)
    }

    /// How many logins may be asked about now: none during a pause, and one after it.
    pub(super) fn allowed(&self, directory: Id, now: Instant) -> Option<usize> {
        self.paused.get(&directory).map_or(Some(AT_ONCE), |pause| (pause.until <= now).then_some(1))
    }

    /// Begins at another login after each failure, so that those which always fail do not hold up the others.
    pub(super) fn in_order(&self, directory: Id, mut logins: Vec<Id>) -> Vec<Id> {
        if let Some(pause) = self.paused.get(&directory) {
            logins.sort_by_cached_key(|login| selvedge_domain::sha256(&[&login.key(), &pause.failures.to_be_bytes()]));
        }
        logins
    }

    /// Notes the outcome of asking about `count` logins.
    pub(super) fn note(&mut self, directory: Id, count: usize, failures: &[&Error], now: Instant) {
        let asked_for = failures.iter().filter_map(|error| match error {
            Error::Busy { wait, .. } => Some(*wait),
            _ => None,
        });
        match asked_for.max() {
            None if failures.len() < count => drop(self.paused.remove(&directory)),
            None if count == 0 => {}
            asked_for => {
                let pause = self.paused.entry(directory).or_insert(Pause { failures: 0, until: now });
                let own = self.first.saturating_mul(1 << pause.failures.min(16)).min(self.longest);
                *pause = Pause { failures: pause.failures + 1, until: now + own.max(asked_for.unwrap_or_default()) };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pauses_of_one_user_add_up_only_while_they_follow_each_other() {
        let minute = Duration::from_secs(60);
        let mut pauses = Pauses::new(minute, minute * 15);
        let start = Instant::now();
        let user = Id::new(1, 1);
        for (at, total) in [(0, 0), (61, 61), (122, 122), (400, 0)] {
            let now = start + minute * at;
            assert!(!pauses.is_deferred(user, now));
            assert_eq!(pauses.defer_user(user, minute * 60, now), minute * total);
            assert!(pauses.is_deferred(user, now) && !pauses.is_deferred(Id::new(1, 2), now));
        }
    }

    #[test]
    fn a_failing_provider_is_asked_less_and_less_and_never_before_it_wants_to_be() {
        let seconds = Duration::from_secs;
        let (mut pauses, mut now) = (Pauses::new(seconds(30), seconds(100)), Instant::now());
        let (directory, other) = (Id::new(1, 1), Id::new(1, 2));
        let down = Error::Unreachable(String::new());
        let busy = Error::Busy { status: http::StatusCode::TOO_MANY_REQUESTS, wait: seconds(600) };
        for (error, count, pause) in [(&down, 1, 30), (&down, 1, 60), (&down, 1, 100), (&busy, 16, 600)] {
            pauses.note(directory, count, &[error], now);
            assert_eq!(
                (pauses.allowed(directory, now + seconds(pause - 1)), pauses.allowed(other, now)),
                (None, Some(AT_ONCE))
            );
            now += seconds(pause);
            assert_eq!(pauses.allowed(directory, now), Some(1));
        }
        pauses.note(directory, 2, &[&down], now);
        assert_eq!(pauses.allowed(directory, now), Some(AT_ONCE), "one answer shows that it works");
    }
}
