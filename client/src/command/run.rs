//! `selvedge run`: one command with the access of a workload or user.

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use selvedge_link::join;

use super::{Seat, joining};
use crate::os::Relay;
use crate::run::{self, Forward, Mode};
use crate::terminal::duration;

const AFTER_HELP: &str = "\
Examples:
  selvedge run -- curl http://wiki.corp.internal/
  selvedge run --forward PGPORT=db.corp.internal:5432 -- psql -h localhost
  selvedge run --cluster access.example.com --rule deploy -- ./migrate

Exit codes:
  the command's own, or 128+N if signal N ended it
  125  this program failed
  126  the command cannot be run
  127  the command was not found";

#[derive(Debug, clap::Args)]
#[command(after_help = AFTER_HELP)]
pub struct Args {
    /// How the command gets access: `namespace`, `proxy`, or `auto` for a namespace where the system allows one
    #[arg(long, value_enum, value_name = "MODE", default_value_t, hide_possible_values = true)]
    mode: Mode,
    /// Forward a port on localhost to an application, for the command only. LOCAL is a port, or the name of a variable that
    /// is set to a free port; may be repeated
    #[arg(long, value_name = "LOCAL=HOST:PORT", value_parser = forward)]
    forward: Vec<Forward>,
    /// Reach this network directly, even if it may be reached through a broker; may be repeated
    #[arg(long, value_name = "CIDR")]
    except: Vec<ipnet::IpNet>,
    /// How long to wait for access before giving up; does not limit the command
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration::parse)]
    wait: Duration,
    #[command(flatten)]
    seat: Seat,
    /// The program to run, and its arguments
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    command: Vec<OsString>,
    #[command(flatten)]
    join: joining::Flags,
}

/// Runs the command, and returns its exit code. `terminal::main` turns an error into exit code 125.
pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let Args { mode, forward, except, wait, seat, command, join } = args;
    let options = run::Options { command, mode, forwards: forward, except, wait };
    // From here on, no signal but SIGKILL skips the cleanup below.
    let mut signals = Relay::new()?;
    anyhow::ensure!(!join.lack_rule(), "`--cluster` is for joining by a rule: add `--rule`");
    let Some(settings) = join.settings() else { return with_client(seat, options, &mut signals).await };

    let temporary = tempfile::tempdir().context("cannot create a directory for the identity: set `TMPDIR`")?;
    let dir = temporary.path().join("state");
    tokio::select! {
        signal = signals.next() => return Ok(ExitCode::from(run::SIGNALLED + signal)),
        joined = joining::as_workload(&settings, None, &dir, wait) => joined.context("the command was not started")?,
    };
    let code = with_client(Seat { state: Some(dir.clone()), ..seat }, options, &mut signals).await;
    join::leave(&dir).await;
    code
}

async fn with_client(seat: Seat, options: run::Options, signals: &mut Relay) -> anyhow::Result<ExitCode> {
    let client = super::start(seat).await?;
    let code = run::run(&client, options, signals).await;
    client.stop().await;
    Ok(ExitCode::from(code?))
}

fn forward(text: &str) -> Result<Forward, String> {
    let (local, target) = text.split_once('=').ok_or_else(|| format!("`{text}` is not of the form LOCAL=HOST:PORT"))?;
    let (host, port) = super::target(target)?;
    Ok(Forward { local: local.parse()?, host, port })
}
