//! Decides how long a caller's requests may wait for a connection.
//!
//! A wait alone proves no overload: the assets of a page also queue for a distant or slow application. So waits are cut
//! short only if brokers refuse the caller, or if the queue has outlasted any ordinary burst.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::pages::Problem;
use crate::metric_names::PORTAL_LIMITS;

const WAIT_MAX: Duration = Duration::from_secs(30);
/// The same under overload. A refused session is retried for as long.
const OVERLOADED_WAIT_MAX: Duration = Duration::from_secs(5);
/// The same for a heavy caller whom brokers refuse.
const HEAVY_WAIT_MAX: Duration = Duration::from_secs(2);
/// A caller is heavy once more requests than this have joined its queue.
const LIGHT_REQUESTS_MAX: usize = 32;
/// Beyond this many, the queue counts as overload by itself: brokers see only the few requests that have left it.
const BURST_REQUESTS_MAX: usize = 512;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Backlog(Mutex<Counts>);

#[derive(Default)]
struct Counts {
    waiting: usize,
    /// Requests that have had to wait since the queue was last empty.
    joined: usize,
}

struct Waiter<'a>(&'a Backlog);

impl Backlog {
    /// Waits for `ready`. `is_shed` tells whether brokers are refusing the caller for load.
    ///
    /// **Errors**: [`Problem::Busy`] once the request has waited too long.
    pub(super) async fn wait<F: Future>(&self, ready: F, is_shed: impl Fn() -> bool) -> Result<F::Output, Problem> {
        tokio::select! {
            // A request that need not wait takes no lock and sets no timer.
            biased;
            output = ready => Ok(output),
            () = self.expire(is_shed) => Err(Problem::Busy),
        }
    }

    async fn expire(&self, is_shed: impl Fn() -> bool) {
        let waiter = Waiter::join(self);
        let since = Instant::now();
        sleep(HEAVY_WAIT_MAX).await;
        while since.elapsed() < waiter.wait_max(is_shed()) {
            sleep(CHECK_INTERVAL).await;
        }
        metrics::counter!(PORTAL_LIMITS.limited, "what" => "backlog").increment(1);
    }
}

impl<'a> Waiter<'a> {
    fn join(backlog: &'a Backlog) -> Self {
        let mut counts = backlog.0.lock();
        counts.joined = if counts.waiting == 0 { 1 } else { counts.joined.saturating_add(1) };
        counts.waiting += 1;
        Self(backlog)
    }

    fn wait_max(&self, is_shed: bool) -> Duration {
        let joined = self.0.0.lock().joined;
        if is_shed && joined > LIGHT_REQUESTS_MAX {
            HEAVY_WAIT_MAX
        } else if is_shed || joined > BURST_REQUESTS_MAX {
            OVERLOADED_WAIT_MAX
        } else {
            WAIT_MAX
        }
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.0.lock().waiting -= 1;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::Semaphore;
    use tokio::task::JoinSet;

    use super::*;

    /// Offers 100 requests a second, and serves 20. Returns how many were refused, and the longest wait in seconds.
    async fn offer(backlog: &Arc<Backlog>, count: usize, is_shed: bool) -> (usize, u64) {
        let turns = Arc::new(Semaphore::new(6));
        let mut requests = JoinSet::new();
        for _ in 0..count {
            let (backlog, turns) = (backlog.clone(), turns.clone());
            requests.spawn(async move {
                let since = Instant::now();
                let turn = backlog.wait(turns.acquire(), || is_shed).await;
                let waited_s = since.elapsed().as_secs();
                sleep(Duration::from_millis(300)).await;
                (usize::from(turn.is_err()), waited_s)
            });
            sleep(Duration::from_millis(10)).await;
        }
        requests.join_all().await.into_iter().fold((0, 0), |all, one| (all.0 + one.0, all.1.max(one.1)))
    }

    #[tokio::test(start_paused = true)]
    async fn pages_with_many_assets_wait_for_a_slow_application() {
        let backlog = Arc::default();
        for _ in 0..4 {
            assert!(matches!(offer(&backlog, 200, false).await, (0, 7..)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_excess_of_a_flood_is_refused_quickly() {
        for (is_shed, expected_s) in [(true, 2), (false, 5)] {
            let (refused, longest_s) = offer(&Arc::default(), 2_000, is_shed).await;
            assert!((1_300..1_600).contains(&refused), "{refused}");
            assert_eq!(longest_s, expected_s);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_light_caller_waits_longer_but_not_forever() {
        for (is_shed, expected_s) in [(true, 5), (false, 30)] {
            let since = Instant::now();
            assert!(Backlog::default().wait(std::future::pending::<()>(), || is_shed).await.is_err());
            assert_eq!(since.elapsed().as_secs(), expected_s);
        }
    }
}
