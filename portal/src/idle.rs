//! The idle connections of a pool.
//!
//! **Invariant:** an older connection never displaces a newer one, because some requests can use only recent connections.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// Enough for all concurrent requests on a browser's connection.
const COUNT_MAX: usize = super::listener::STREAMS_MAX as usize;

/// Connections with the time of their last response, oldest first.
pub(super) struct Idle<T>(VecDeque<(T, Instant)>);

impl<T> Default for Idle<T> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<T> Idle<T> {
    /// Adds a connection, and drops the oldest if there is no room.
    pub(super) fn put(&mut self, connection: T) {
        if self.0.len() == COUNT_MAX {
            self.0.pop_front();
        }
        self.0.push_back((connection, Instant::now()));
    }

    /// Takes the newest connection, unless it has been idle for `idle_max`.
    pub(super) fn take(&mut self, idle_max: Duration) -> Option<(T, Instant)> {
        self.0.pop_back_if(|(_, since)| since.elapsed() < idle_max)
    }

    /// Drops the oldest connection if it has been idle for `idle_max`.
    pub(super) fn drop_oldest(&mut self, idle_max: Duration) {
        self.0.pop_front_if(|(_, since)| since.elapsed() >= idle_max);
    }

    pub(super) fn retain(&mut self, is_usable: impl Fn(&T, Instant) -> bool) {
        self.0.retain(|(connection, since)| is_usable(connection, *since));
    }

    pub(super) fn any(&self, is_usable: impl Fn(&T, Instant) -> bool) -> bool {
        self.0.iter().any(|(connection, since)| is_usable(connection, *since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_pool_full_of_old_connections_keeps_a_new_one() {
        let mut idle = Idle::default();
        (0..COUNT_MAX).for_each(|_| idle.put("old"));
        tokio::time::advance(SECOND).await;
        assert_eq!(idle.take(SECOND), None);
        idle.put("new");
        assert_eq!(idle.0.len(), COUNT_MAX);
        assert_eq!(idle.take(SECOND).unwrap().0, "new");
        assert_eq!(idle.take(2 * SECOND).unwrap().0, "old");
    }

    #[tokio::test(start_paused = true)]
    async fn only_old_connections_are_replaced() {
        let mut idle = Idle::default();
        idle.put("old");
        tokio::time::advance(SECOND).await;
        idle.put("new");
        for _ in 0..2 {
            idle.drop_oldest(SECOND);
            assert_eq!(idle.0, [("new", Instant::now())]);
        }
    }
}
