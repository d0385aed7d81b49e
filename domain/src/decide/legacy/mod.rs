//! Rules that only earlier cluster versions follow. They must replay old logs unchanged.

pub(crate) mod local_group;
pub(crate) mod policy_text;
