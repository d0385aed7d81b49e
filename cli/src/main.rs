//! The `selvedge` binary: broker, connector, client and the commands for administrators.
//!
//! **Invariant:** administrators' commands use only the admin API. Data directories are written by `broker` and by
//! `cluster init|join|replace|restore|recover`, and read by `cluster doctor|snapshot`; `audit verify` reads a journal.
//! **Exit codes:** 0 success or yes, 1 no (denied, different, damaged, not yet enforced), 2 error.

mod allocator;
mod api;
mod args;
mod command;
mod context;
mod duration;
mod import;
mod objects;
mod output;
mod seen;
mod shutdown;
mod telemetry;

use std::process::ExitCode;

use clap::Parser as _;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use args::Args;

/// Chosen for brokers, which keep millions of small rows that are allocated on one thread and freed on another.
#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator;

/// Exit code if the answer is no.
const NO: u8 = 1;
/// Exit code if the command failed.
const FAILED: u8 = 2;

fn main() -> ExitCode {
    #[cfg(target_env = "gnu")]
    allocator::set_up_system();
    raise_open_files();
    selvedge_proto::tls::install_provider();
    let args = Args::parse();
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return report(&error.into()),
    };
    let code = runtime.block_on(async {
        match command::run(args).await {
            Ok(code) => code,
            Err(error) => report(&error),
        }
    });
    // Do not wait for a thread that is still blocked reading standard input.
    runtime.shutdown_background();
    code
}

/// Raises the limit on open files to the maximum that the system allows: the default of about 1,000 is enough for only 500
/// sessions at a client, connector or broker.
fn raise_open_files() {
    let limit = getrlimit(Resource::Nofile);
    // Ignored: logs are not set up yet, and `cluster doctor` and the metrics show the limit.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum });
}

fn report(error: &anyhow::Error) -> ExitCode {
    use std::io::Write as _;
    let broken_pipe = |cause: &(dyn std::error::Error + 'static)| {
        cause.downcast_ref::<std::io::Error>().is_some_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe)
    };
    if error.downcast_ref::<output::Unwritable>().is_some() && error.chain().any(broken_pipe) {
        return ExitCode::SUCCESS;
    }
    // Ignored: the terminal may be closed.
    let _ = writeln!(std::io::stderr(), "error: {}", output::chain(error));
    match error.downcast_ref::<selvedge_client::Error>() {
        Some(refused) => ExitCode::from(refused.exit_code()),
        None => ExitCode::from(FAILED),
    }
}
