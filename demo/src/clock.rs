//! The clock used for every measurement.

use std::time::Duration;

/// A moment on the boot clock, which keeps running while the machine is suspended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(Duration);

impl Moment {
    /// Returns the current time.
    pub fn now() -> Self {
        Self(selvedge_proto::clock::since_boot())
    }

    /// Returns the milliseconds since an earlier moment; negative if that moment is later.
    pub fn ms_since(self, earlier: Self) -> f64 {
        (self.0.as_secs_f64() - earlier.0.as_secs_f64()) * 1_000.0
    }
}
