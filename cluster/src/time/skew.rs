//! Describes a difference between cluster time and a broker's clock, for the log, `health` and `doctor`.

use selvedge_types::span;

/// Smaller differences pass by themselves.
const TOLERATED_MS: u64 = 60_000;

/// How far cluster time is from a broker's clock, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Skew {
    /// Cluster time is ahead of the clock.
    Ahead(u64),
    /// Cluster time is behind the clock.
    Behind(u64),
}

impl Skew {
    /// The code of the runbook.
    pub const CODE: &'static str = "SE0155";

    /// Returns the difference, if it needs an operator.
    pub fn of(cluster_ms: u64, wall_ms: u64) -> Option<Self> {
        let by_ms = cluster_ms.abs_diff(wall_ms);
        (by_ms > TOLERATED_MS).then_some(if cluster_ms > wall_ms { Self::Ahead(by_ms) } else { Self::Behind(by_ms) })
    }

    /// Says which clocks differ, and by how much.
    pub fn message(self, broker: &str) -> String {
        let (by_ms, direction) = match self {
            Self::Ahead(by_ms) => (by_ms, "ahead of"),
            Self::Behind(by_ms) => (by_ms, "behind"),
        };
        format!("cluster time is {} {direction} the clock of broker `{broker}`", span(by_ms))
    }

    /// Says what to do.
    pub fn next(self) -> &'static str {
        match self {
            Self::Ahead(_) => {
                "correct that clock or, if it is right, run `sudo selvedge cluster rewind-time` on a voter"
            }
            Self::Behind(_) => {
                "correct that clock or, if it is right, run `selvedge cluster set-time $(date -u +%FT%TZ)`"
            }
        }
    }
}
