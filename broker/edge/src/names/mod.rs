//! Which private names exist for a caller, and their records.

pub(crate) mod query;
pub(crate) mod resolve;
