//! The `selvedge` binary: broker, connector, client and the commands for administrators.
//!
//! **Invariant:** administrators' commands use only the admin API. Data directories are written by `broker` and by
//! `setup`, `join` and `cluster init|join|replace|restore|recover`, and read by `cluster doctor|snapshot`; `audit verify` reads a journal.
//! **Exit codes:** 0 success or yes, 1 no (denied, different, damaged, not yet enforced), 2 error.

mod allocator;
mod api;
mod args;
mod command;
mod grammar;
mod hint;
mod import;
mod install;
mod lookup;
mod objects;
mod output;
mod seen;
mod throttle;

use std::process::ExitCode;

use selvedge_client::terminal::{FAILED, NO, context, duration, shutdown, telemetry};
#[cfg(test)]
use selvedge_workspace_hack as _;

/// Chosen for brokers, which keep millions of small rows that are allocated on one thread and freed on another.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The commit of this build, from `scripts/env.sh`.
const COMMIT: Option<&str> = option_env!("SELVEDGE_COMMIT");

fn main() -> ExitCode {
    #[cfg(target_env = "gnu")]
    allocator::set_up_system();
    #[cfg(feature = "broker")]
    if selvedge_update::os::installer::broker_before_trial()
        .is_some_and(|running| running < "0.6.0-0".parse().expect("a version"))
    {
        command::warn(format_args!("{} (SE0129)", selvedge_broker::node::NOT_BY_UPDATE));
        return ExitCode::from(FAILED);
    }
    let words = grammar::expand(std::env::args_os().collect());
    let words = match install::container::with_variables(words, std::env::vars_os()) {
        Ok(words) => words,
        Err(error) => {
            command::warn(format_args!("error: {}", output::chain(&error)));
            return ExitCode::from(FAILED);
        }
    };
    selvedge_client::terminal::main(
        || grammar::command_for(&words),
        &words,
        async |args| command::run(args).await.map_err(hint::add),
    )
}
