//! The steps of a connection, from the caller's sign-in to the application's server, for explanations and alarms.
//!
//! **Invariant:** steps only describe. They open no connection to an application, and no verdict depends on them.
//! **Invariant:** a step that cannot be verified is unknown, never passed.

mod caller;
mod last_connection;
mod path;
mod verdict;

pub(crate) use caller::CallerSteps;
pub use last_connection::{FAILURE_COUNTS_MS, LastConnection, is_server_failure};
pub use path::PathSteps;
pub(crate) use verdict::of_verdict;
