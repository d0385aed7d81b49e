//! Waits for a step of the set-up. A busy machine makes slow progress, so the time limit grows with its load.

use std::io::Write as _;
use std::time::Duration;

use anyhow::ensure;
use tokio::time::Instant;

/// Time limit for one step on a machine that has a free core.
const IDLE_LIMIT: Duration = Duration::from_secs(60);
/// Interval between messages about a slow step.
const REPORT_INTERVAL: Duration = Duration::from_secs(15);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Retries until an attempt succeeds. `what` completes "waiting for".
pub async fn retry<T>(what: &str, mut attempt: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let mut limit = TimeLimit::new(what);
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) => limit.pause().await.map_err(|timeout| error.context(timeout))?,
        }
    }
}

/// The time that is left for one step.
pub(crate) struct TimeLimit<'a> {
    what: &'a str,
    load: fn() -> f64,
    left: Duration,
    started: Instant,
    resumed: Instant,
    reported: Instant,
}

impl<'a> TimeLimit<'a> {
    pub(crate) fn new(what: &'a str) -> Self {
        let now = Instant::now();
        Self { what, load: threads_per_core, left: IDLE_LIMIT, started: now, resumed: now, reported: now }
    }

    /// Sleeps as long as the last attempt took, so that polling leaves the processor to the step itself.
    ///
    /// **Errors** when the time is over.
    pub(crate) async fn pause(&mut self) -> anyhow::Result<()> {
        let waited_s = self.started.elapsed().as_secs();
        ensure!(!self.left.is_zero(), "timed out after {waited_s} s waiting for {}", self.what);
        if self.reported.elapsed() >= REPORT_INTERVAL {
            self.reported = Instant::now();
            // Ignored: the terminal may have been closed.
            let _ = writeln!(std::io::stderr(), "  still waiting for {} ({waited_s} s)", self.what);
        }
        tokio::time::sleep(self.resumed.elapsed().clamp(PAUSE_MIN, PAUSE_MAX)).await;
        self.left = self.left.saturating_sub(self.resumed.elapsed().div_f64((self.load)().max(1.0)));
        self.resumed = Instant::now();
        Ok(())
    }
}

/// The number of runnable threads per core at this moment, or 1 if that is unknown.
fn threads_per_core() -> f64 {
    let read = || {
        let load = std::fs::read_to_string("/proc/loadavg").ok()?;
        let runnable: f64 = load.split([' ', '/']).nth(3)?.parse().ok()?;
        Some(runnable / std::thread::available_parallelism().ok()?.get() as f64)
    };
    read().unwrap_or(1.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn seconds_until_timeout(load: fn() -> f64) -> u64 {
        let mut limit = TimeLimit { load, ..TimeLimit::new("a step that never ends") };
        while limit.pause().await.is_ok() {}
        limit.started.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn a_step_gets_more_time_on_a_busy_machine_but_still_times_out() {
        assert_eq!(seconds_until_timeout(|| 0.5).await, 60);
        assert_eq!(seconds_until_timeout(|| 2.0).await, 120);
    }
}
