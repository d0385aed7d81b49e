//! `selvedge run`: one command with the access of a workload or user.

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use selvedge_link::{clock, join};

use super::diagnosis::Subject;
use super::{Seat, credential, joining};
use crate::credential::{Kind, Stored, Target, postgres};
use crate::os::Relay;
use crate::run::{self, Forward, Mode};
use crate::terminal::{duration, output};
use crate::up::Running;

/// How often to check whether the command's certificate is due.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
/// The wait after a failed renewal.
const RETRY_MS: u64 = 30_000;

const AFTER_HELP: &str = "\
Examples:
  selvedge run -- curl http://wiki.corp.internal/
  selvedge run -- psql -h db.corp.internal -U app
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
    /// Give the command a certificate for this PostgreSQL role; psql, pg_dump and the like need no such option
    #[arg(long, value_name = "ROLE@HOST[:PORT]")]
    postgres: Option<String>,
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
    let Args { mode, forward, except, postgres, wait, seat, command, join } = args;
    let database = match postgres {
        Some(text) => Some(Database { target: Target::parse(Kind::Postgres, &text)?, is_required: true }),
        None => postgres::target_of(&command, |name| std::env::var(name).ok())
            .map(|target| Database { target, is_required: false }),
    };
    let options = run::Options { command, mode, forwards: forward, except, wait, variables: Vec::new() };
    // From here on, no signal but SIGKILL skips the cleanup below.
    let mut signals = Relay::new()?;
    anyhow::ensure!(!join.lack_rule(), "`--cluster` is for joining by a rule: add `--rule`");
    let Some(settings) = join.settings() else { return with_client(seat, options, database, &mut signals).await };

    let temporary = tempfile::tempdir().context("cannot create a directory for the identity: set `TMPDIR`")?;
    let dir = temporary.path().join("state");
    tokio::select! {
        signal = signals.next() => return Ok(ExitCode::from(run::SIGNALLED + signal)),
        joined = joining::as_workload(&settings, None, &dir, wait) => joined.context("the command was not started")?,
    };
    let seat = Seat { state: Some(dir.clone()), ..seat };
    let holder = credential::holder(&seat).await;
    let code = with_client(seat, options, database, &mut signals).await;
    holder.iter().flatten().for_each(|holder| crate::credential::forget(holder));
    join::leave(&dir).await;
    code
}

/// The PostgreSQL server for which the command gets a certificate.
struct Database {
    target: Target,
    /// Otherwise it may be a server with passwords.
    is_required: bool,
}

async fn with_client(
    seat: Seat,
    mut options: run::Options,
    database: Option<Database>,
    signals: &mut Relay,
) -> anyhow::Result<ExitCode> {
    // `ssh` and `kubectl` fetch their credentials with the same identity.
    if let Some(dir) = &seat.state {
        options.variables.push(("SELVEDGE_STATE".to_owned(), std::path::absolute(dir)?.display().to_string()));
    }
    let holder = credential::holder(&seat).await.ok().flatten().unwrap_or_default();
    let is_enrolled = seat.state.is_some() || super::state_dir(None, &seat.profile.name)?.exists();
    let running = if database.is_some() && !is_enrolled { Running::of(&seat.profile.name).await } else { None };
    let subject = match running.filter(|_| options.forwards.is_empty()) {
        Some(running) => Subject::Machine(Box::new(running)),
        None => Subject::Own(super::start(seat).await?),
    };
    let code = with_subject(&subject, &holder, options, database, signals).await;
    subject.stop().await;
    Ok(ExitCode::from(code?))
}

async fn with_subject(
    subject: &Subject,
    holder: &str,
    mut options: run::Options,
    database: Option<Database>,
    signals: &mut Relay,
) -> anyhow::Result<u8> {
    let wait = options.wait;
    let fetch =
        async |target: &Target| target.credential(holder, async |it| Ok(subject.credential(&it, wait).await?)).await;
    let first = async {
        let Some(Database { target, is_required }) = &database else { return Ok(None) };
        if let Subject::Own(client) = subject {
            run::wait_for_access(client, wait).await?;
        }
        match fetch(target).await {
            Ok(None) if *is_required => anyhow::bail!(credential::not_applicable(target)),
            Err(error) if !is_required => {
                run::say(&format!("no certificate: {}", output::chain(&error)));
                Ok(None)
            }
            fetched => Ok(fetched?.map(|stored| (target, stored))),
        }
    };
    let first = tokio::select! {
        signal = signals.next() => return Ok(run::SIGNALLED + signal),
        first = first => first.context("the command was not started")?,
    };
    options.variables.extend(first.iter().flat_map(|(_, stored)| postgres::variables(stored)));
    // libpq reads the file again for each connection.
    let renewals = async {
        let Some((target, Stored { mut renew_ms, .. })) = first else { return std::future::pending().await };
        loop {
            // In short steps, because timers stand still while the machine sleeps.
            tokio::time::sleep(RENEWAL_INTERVAL).await;
            if clock::unix_ms() >= renew_ms {
                renew_ms =
                    fetch(target).await.ok().flatten().map_or(clock::unix_ms() + RETRY_MS, |stored| stored.renew_ms);
            }
        }
    };
    let command = async {
        match subject {
            Subject::Own(client) => run::run(client, options, signals).await,
            Subject::Machine(_) => run::run_plainly(options, signals).await,
        }
    };
    tokio::select! {
        code = command => code,
        never = renewals => never,
    }
}

fn forward(text: &str) -> Result<Forward, String> {
    let (local, target) = text.split_once('=').ok_or_else(|| format!("`{text}` is not of the form LOCAL=HOST:PORT"))?;
    let (host, port) = super::target(target)?;
    Ok(Forward { local: local.parse()?, host, port })
}
