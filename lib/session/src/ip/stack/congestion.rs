//! How much may be on its way, and how fast it may leave. Pure: time is an argument.
//!
//! **Source** RFC 9438, section 4.3: CUBIC's Reno-friendly region, which suffices for windows of this size.

use std::time::Duration;

use super::REMOTE_WINDOW_BYTES;

/// In segments, as are the next two.
const INITIAL_WINDOW: usize = 10;
const WINDOW_MIN: usize = 2;
const BURST_MIN: usize = 10;
/// Timers are no finer, so a burst has to last this long.
const BURST_TIME: Duration = Duration::from_millis(2);
/// The share of the window that remains after a loss.
const DECREASE: f64 = 0.7;
/// Segments added in each round trip below the window of the last loss, so that the decrease is fair to Reno.
const CAUTIOUS_INCREASE: f64 = 0.53;

pub(super) struct Congestion {
    segment_bytes: f64,
    window: f64,
    slow_start_end: f64,
    window_at_loss: f64,
    rtt: Option<Duration>,
    /// When the bytes sent so far would have left at an even rate.
    paced_until: Duration,
}

impl Congestion {
    pub(super) fn new(segment_bytes: usize) -> Self {
        Self {
            segment_bytes: segment_bytes as f64,
            window: (INITIAL_WINDOW * segment_bytes) as f64,
            slow_start_end: f64::MAX,
            window_at_loss: 0.0,
            rtt: None,
            paced_until: Duration::ZERO,
        }
    }

    pub(super) fn note_rtt(&mut self, sample: Duration) {
        self.rtt = Some(self.rtt.map_or(sample, |rtt| (7 * rtt + sample) / 8));
    }

    pub(super) fn note_sent(&mut self, bytes: usize, now: Duration) {
        self.paced_until = self.paced_until.max(now) + self.time_for(bytes as f64);
    }

    pub(super) fn grow(&mut self, delivered: usize) {
        let increase = if self.window < self.window_at_loss { CAUTIOUS_INCREASE } else { 1.0 };
        let share = if self.is_starting() { 1.0 } else { increase * self.segment_bytes / self.window };
        self.window = (self.window + share * delivered as f64).min(REMOTE_WINDOW_BYTES as f64);
    }

    pub(super) fn shrink(&mut self) {
        self.window_at_loss = self.window;
        self.window = (self.window * DECREASE).max(WINDOW_MIN as f64 * self.segment_bytes);
        self.slow_start_end = self.window;
    }

    /// After a timeout.
    pub(super) fn restart(&mut self) {
        self.window = WINDOW_MIN as f64 * self.segment_bytes;
    }

    pub(super) fn window(&self) -> usize {
        self.window as usize
    }

    /// The earliest time for the next segment. Bursts would overflow a short queue long before the window fills the path.
    pub(super) fn next_send(&self) -> Duration {
        self.paced_until.saturating_sub(self.time_for(BURST_MIN as f64 * self.segment_bytes).max(BURST_TIME))
    }

    fn time_for(&self, bytes: f64) -> Duration {
        let gain = if self.is_starting() { 2.0 } else { 1.2 };
        self.rtt.unwrap_or_default().mul_f64(bytes / (gain * self.window))
    }

    fn is_starting(&self) -> bool {
        self.window < self.slow_start_end
    }
}
