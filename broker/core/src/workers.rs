//! Notices threads of the runtime that are stuck in one task. The sessions and streams on such a thread stand still,
//! while the lease, which has a thread of its own, says that all is well.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::runtime::Handle;

const INTERVAL: Duration = Duration::from_secs(1);
/// A thread is stuck once it has not moved on for this many intervals.
const STILL_MAX: u32 = 10;

/// The threads of a runtime.
#[derive(Default)]
pub struct Workers {
    /// For how many intervals the slowest has not moved on.
    still: AtomicU32,
}

impl Workers {
    /// Watches the current runtime, until the result is dropped.
    pub fn watch() -> Arc<Self> {
        Self::watch_every(INTERVAL)
    }

    /// For how long a thread has been stuck, if one is.
    pub fn stuck_for(&self) -> Option<Duration> {
        Some(self.still.load(Ordering::Relaxed)).filter(|still| *still >= STILL_MAX).map(|still| still * INTERVAL)
    }

    fn watch_every(interval: Duration) -> Arc<Self> {
        let workers = Arc::new(Self::default());
        let (runtime, watched) = (Handle::current(), Arc::downgrade(&workers));
        let thread = std::thread::Builder::new().name("selvedge-watch".to_owned());
        if let Err(error) = thread.spawn(move || watch(&runtime, &watched, interval)) {
            tracing::warn!(%error, "cannot watch for stuck threads");
        }
        workers
    }
}

fn watch(runtime: &Handle, workers: &Weak<Workers>, interval: Duration) {
    let metrics = runtime.metrics();
    let mut seen = vec![((0, Duration::ZERO), 0); metrics.num_workers()];
    while let Some(workers) = workers.upgrade() {
        for (worker, (before, still)) in seen.iter_mut().enumerate() {
            // A busy thread reports its time every few tasks. An odd count means that it sleeps.
            let now = (metrics.worker_park_unpark_count(worker), metrics.worker_total_busy_duration(worker));
            *still = if now == *before && now.0.is_multiple_of(2) { *still + 1 } else { 0 };
            *before = now;
        }
        let still = seen.iter().map(|(_, still)| *still).max().unwrap_or_default();
        workers.still.store(still, Ordering::Relaxed);
        if still == STILL_MAX {
            tracing::error!("a thread has been busy with one task for too long");
        }
        if still > 0 {
            // Wakes another thread, in case the stuck one was the one that waited for the network.
            runtime.spawn(async {});
        }
        drop(workers);
        std::thread::sleep(interval);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_thread_counts_as_stuck_while_one_task_holds_it() {
        let workers = Workers::watch_every(Duration::from_millis(5));
        let until = |is_stuck: bool| {
            let deadline = std::time::Instant::now() + Duration::from_secs(30);
            while workers.stuck_for().is_some() != is_stuck {
                assert!(std::time::Instant::now() < deadline, "stuck: {}", !is_stuck);
                std::thread::sleep(Duration::from_millis(1));
            }
        };
        let (release, released) = std::sync::mpsc::sync_channel::<()>(0);
        tokio::spawn(async move { released.recv() });
        until(true);
        drop(release);
        until(false);
    }
}
