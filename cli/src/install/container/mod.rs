//! `setup --foreground`, `join --foreground` and `selvedge container`: one role in a container, without root or a shell.
//!
//! **Invariants:** the same command works on every start, also after a kill at any point. The configuration file is
//! rewritten from the options each time. No token, link or key is printed, because the output is the container's log.

#[cfg(feature = "broker")]
mod broker;
mod command;
mod join;
#[cfg(feature = "broker")]
mod restore;
#[cfg(feature = "broker")]
mod setup;
mod variables;
mod volume;

use std::time::Duration;

pub(crate) use command::{Command, run};
pub(crate) use join::join;
#[cfg(feature = "broker")]
pub(crate) use setup::setup;
pub use variables::with_variables;
pub use volume::configure_built_in_portal;
#[cfg(feature = "broker")]
pub use volume::locate_config;

use crate::command::warn;
use crate::output;

/// Where `setup --connector` leaves a join token for the connector's container.
const OFFERED_TOKEN: &str = "/run/selvedge-connector/token";
const POLL: Duration = Duration::from_millis(300);
const RETRY_MAX: Duration = Duration::from_secs(10);

/// Repeats an attempt while its error is temporary. Prints the error only when it changes.
async fn retry<T>(
    is_temporary: fn(&anyhow::Error) -> bool,
    mut attempt: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let mut printed = String::new();
    let mut pause = POLL;
    loop {
        let message = match attempt().await {
            Err(error) if is_temporary(&error) => output::chain(&error),
            result => return result,
        };
        if message != printed {
            warn(format_args!("{message}; retrying"));
            printed = message;
        }
        tokio::time::sleep(pause).await;
        pause = RETRY_MAX.min(pause * 2);
    }
}
