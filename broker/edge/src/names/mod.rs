//! Which private names exist for a caller, and their records.

pub(crate) mod cache;
mod canonical;
pub(crate) mod catalogue;
pub(crate) mod credential;
pub(crate) mod echo;
pub(crate) mod exists;
pub(crate) mod exit;
pub(crate) mod forward;
pub(crate) mod query;
pub(crate) mod reachable;
pub(crate) mod resolve;
