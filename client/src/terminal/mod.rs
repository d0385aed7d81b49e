//! What the two programs, `selvedge` and `selvedge-client`, share: start and exit codes, output, logs, contexts, signals.

pub mod context;
pub mod doctor;
pub mod duration;
pub mod grammar;
mod log_line;
pub mod output;
pub mod prompt;
pub mod shutdown;
pub mod telemetry;

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

/// Exit code if the answer is no.
pub const NO: u8 = 1;
/// Exit code if the command failed.
pub const FAILED: u8 = 2;
/// How long a thread for blocking work waits for more. Such threads take turns, so with tokio's 10 s a trickle of work
/// keeps all that a burst has started, and the allocator sets more and more memory aside for each.
const THREAD_IDLE_MAX: Duration = Duration::from_millis(250);

/// The text of `--version`: the version as a word of its own, which updaters look for, and then the commit, if known.
///
/// Each program passes its own `option_env!("SELVEDGE_COMMIT")`, so that a new commit recompiles no library.
pub fn version(commit: Option<&str>) -> &'static str {
    match commit {
        None | Some("") => selvedge_types::version(),
        Some(commit) => format!("{} ({commit})", selvedge_types::version()).leak(),
    }
}

/// Parses the command line, runs the command, and reports its error.
pub fn main<A: clap::FromArgMatches>(
    command: impl Fn() -> clap::Command,
    words: &[OsString],
    run: impl AsyncFnOnce(A) -> anyhow::Result<ExitCode>,
) -> ExitCode {
    if let Some(code) = crate::os::supervise_if_asked() {
        return code;
    }
    crate::os::raise_open_files();
    crate::os::follow_proxy_settings();
    selvedge_proto::tls::install_provider();
    // The usual exit codes of failures could be those of the command that `run` runs.
    let failed = |code| if is_run(command(), words) { ExitCode::from(crate::run::FAILED) } else { code };
    let parsed = command().try_get_matches_from(words).and_then(|matches| {
        match grammar::format(&matches) {
            grammar::Format::Text => {}
            grammar::Format::Json => output::begin_json(),
            grammar::Format::Report => output::begin_report(),
        }
        A::from_arg_matches(&matches)
    });
    let args = match parsed {
        Ok(args) => args,
        Err(error) if error.use_stderr() => {
            // Ignored: the terminal may be closed.
            let _ = error.print();
            return failed(ExitCode::from(FAILED));
        }
        Err(help) => help.exit(),
    };
    let runtime =
        match tokio::runtime::Builder::new_multi_thread().thread_keep_alive(THREAD_IDLE_MAX).enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => return failed(report(&error.into())),
        };
    let result = runtime.block_on(run(args));
    let printed = output::end_report(matches!(result, Ok(code) if code == ExitCode::SUCCESS));
    let code = result.and_then(|code| printed.map(|()| code)).unwrap_or_else(|error| failed(report(&error)));
    // Do not wait for a thread that is still blocked reading standard input.
    runtime.shutdown_background();
    code
}

/// Returns true if the command line is for `run` or `client run`, even if it is invalid.
fn is_run(command: clap::Command, words: &[OsString]) -> bool {
    let Ok(matches) = command.ignore_errors(true).try_get_matches_from(words) else { return false };
    match matches.subcommand() {
        Some(("client", matches)) => matches.subcommand_name() == Some("run"),
        other => other.is_some_and(|(name, _)| name == "run"),
    }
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
    match error.downcast_ref::<crate::Error>() {
        Some(refused) => ExitCode::from(refused.exit_code()),
        None => ExitCode::from(FAILED),
    }
}
