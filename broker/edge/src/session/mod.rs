//! The life of a session, from its `Open` to its end.

pub(crate) mod admission;
mod attempts;
pub(crate) mod carry;
pub(crate) mod checks;
pub(crate) mod closed;
pub(crate) mod dial;
pub(crate) mod drain;
pub(crate) mod egress;
pub(crate) mod ending;
pub(crate) mod enforce;
pub(crate) mod join_ahead;
pub(crate) mod keep;
pub mod keeper;
pub(crate) mod lease;
pub(crate) mod move_queue;
pub(crate) mod moves;
pub(crate) mod on_spare;
pub(crate) mod opens;
pub(crate) mod silence;
pub(crate) mod voucher;
