//! Whether a caller may have a session, what they lack if not, and what is recorded about that.

pub(crate) mod accounts;
pub(crate) mod approval;
pub(crate) mod denials;
pub(crate) mod first_report;
pub(crate) mod inputs;
pub(crate) mod judge;
pub(crate) mod lacking;
mod resolved;
