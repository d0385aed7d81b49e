//! The life of a session, from its `Open` to its end.

pub(crate) mod carry;
pub(crate) mod dial;
pub(crate) mod drain;
pub(crate) mod egress;
pub(crate) mod ending;
pub(crate) mod enforce;
pub(crate) mod lease;
pub(crate) mod opens;
pub(crate) mod silence;
