//! What this broker holds at the moment: attached ends, sessions, tickets, and cuts that await confirmation.

pub(crate) mod ends;
pub(crate) mod leg;
pub(crate) mod outbox;
pub(crate) mod owed;
pub(crate) mod sessions;
pub(crate) mod spares;
pub(crate) mod tickets;
