//! The machine's clocks, and cluster time.

pub(crate) mod clock;
pub(crate) mod leap;
pub(crate) mod skew;
pub(crate) mod stamp;
