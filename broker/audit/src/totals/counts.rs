//! What is counted for one subject in one span of time.

use std::collections::BTreeMap;

use selvedge_api::activity::Step;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

const CLASSES_PER_DOUBLING: f64 = 4.0;

/// Counts that can be added up over time and over brokers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Counts {
    /// Sessions that were admitted.
    pub sessions: u64,
    /// Attempts that were refused.
    pub denials: u64,
    /// Attempts that were allowed, but did not reach the application.
    pub failures: u64,
    /// Histogram of set-up times: class `n` stands for 2^(n/4) microseconds.
    #[schema(value_type = BTreeMap<String, u64>)]
    pub setup: BTreeMap<u8, u64>,
    /// Includes figures that the demo has made up.
    pub synthetic: bool,
}

impl Counts {
    /// The set-up time of one session.
    pub fn of_setup(took_us: u64) -> Self {
        let class = ((took_us as f64).log2() * CLASSES_PER_DOUBLING).round() as u8;
        Self { setup: [(class, 1)].into(), ..Self::default() }
    }

    /// Adds other counts.
    pub fn add(&mut self, other: &Self) {
        self.sessions += other.sessions;
        self.denials += other.denials;
        self.failures += other.failures;
        self.synthetic |= other.synthetic;
        for (class, sessions) in &other.setup {
            *self.setup.entry(*class).or_default() += sessions;
        }
    }

    /// These counts as a step that begins at a time.
    pub fn step(&self, from_ms: u64) -> Step {
        let Self { sessions, denials, failures, synthetic, .. } = *self;
        let [setup_p50_us, setup_p95_us] = [50, 95].map(|percent| self.setup_us(percent));
        Step { from_ms, sessions, denials, failures, setup_p50_us, setup_p95_us, synthetic }
    }

    fn setup_us(&self, percent: u64) -> Option<u64> {
        let rank = (self.setup.values().sum::<u64>() * percent).div_ceil(100);
        let mut seen = 0;
        let (class, _) = self.setup.iter().find(|(_, sessions)| {
            seen += **sessions;
            seen >= rank
        })?;
        Some((f64::from(*class) / CLASSES_PER_DOUBLING).exp2() as u64)
    }
}
