//! A cluster that is known to have lost committed history, as after a virtual machine was reverted to a snapshot.
//!
//! **Invariant:** only a new epoch ends this condition, because any credential may have been revoked in the lost history.

use crate::rows::Cluster;
use crate::{Id, State};

/// The cause, for errors and findings.
pub const CAUSE: &str =
    "the cluster was rolled back to an earlier state and may have lost revocations, so it admits nobody (SE0150)";
/// The cure, for errors and findings.
pub const CURE: &str = "run `selvedge cluster recover --rolled-back` as root on one broker, after stopping any others";

impl State {
    /// When a rollback was detected, if one was. **Units**: cluster time in milliseconds.
    pub fn rolled_back_ms(&self) -> Option<u64> {
        Some(self.standing.rolled_back_ms).filter(|time_ms| *time_ms != 0)
    }

    /// A copy that counts as rolled back even if no machine has proved it. Only for reading: no event leads to it.
    #[must_use]
    pub fn assuming_rollback(&self) -> Self {
        let mut copy = self.clone();
        copy.put(&Cluster { rolled_back_ms: 1, ..self.cluster().unwrap_or_default() });
        copy
    }

    /// The position up to which this state is known to include every change. After a rollback, positions were reused
    /// from an unknown point in the epoch.
    pub fn complete_upto(&self) -> Id {
        let position = self.position();
        if self.rolled_back_ms().is_some() { Id::new(position.epoch, 0) } else { position }
    }
}
