//! Turns observations of one broker into its [`Condition`].

use super::Condition;

/// Each relapse doubles the time that a broker must work, this often at most.
const DOUBLINGS_MAX: u32 = 6;

/// What is seen of a broker at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Observed {
    /// It holds a lease and can write.
    Working,
    /// It responds, but should get no further duties.
    Impaired,
    /// It does not respond.
    Silent,
}

/// The recent history of one broker. **Units**: milliseconds on a clock that never steps.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stability {
    /// The latest observation, and since when it has been the same.
    latest: Option<(Observed, u64)>,
    relapses: u32,
}

impl Stability {
    /// Adds an observation. A broker is dead after `period_ms` of silence, and stable after working for that long.
    pub fn observe(&mut self, observed: Observed, now_ms: u64, period_ms: u64) -> Condition {
        if let Some((Observed::Working, since_ms)) = self.latest {
            if now_ms >= since_ms + (period_ms << (DOUBLINGS_MAX + 1)) {
                self.relapses = 0;
            }
            if observed != Observed::Working && now_ms >= since_ms + (period_ms << self.relapses) {
                self.relapse();
            }
        }
        self.latest.take_if(|(before, _)| *before != observed);
        let lasted_ms = now_ms - self.latest.get_or_insert((observed, now_ms)).1;
        match observed {
            Observed::Working if lasted_ms >= period_ms << self.relapses => Condition::Stable,
            Observed::Working => Condition::Recovering,
            Observed::Silent if lasted_ms >= period_ms => Condition::Dead,
            Observed::Impaired | Observed::Silent => Condition::Impaired,
        }
    }

    /// Makes the broker prove itself again, for twice as long.
    pub fn relapse(&mut self) {
        self.relapses = DOUBLINGS_MAX.min(self.relapses + 1);
        self.latest = None;
    }

    /// Starts the timing again without blaming the broker, because the observer itself was cut off.
    pub fn interrupt(&mut self) {
        self.latest = None;
    }
}
