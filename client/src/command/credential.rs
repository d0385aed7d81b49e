//! `client credential` and `client setup`: signing in to servers without keys or passwords.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, bail};
use selvedge_link::state::State;
use serde_json::json;

use super::diagnosis::Subject;
use super::{Seat, state_dir};
use crate::credential::{Kind, Refused, Target, postgres, setup};
use crate::terminal::{NO, output};
use crate::up::Running;
use crate::{Report, os};

/// `ssh` runs this program for every host, and must not hang while no broker can be reached.
const SSH_WAIT: Duration = Duration::from_secs(3);

#[derive(Debug, clap::Args)]
pub struct Credential {
    /// The kind of server
    #[arg(value_enum)]
    kind: Kind,
    /// The account and server; for Kubernetes, only the server
    #[arg(value_name = "ACCOUNT@HOST[:PORT]")]
    target: String,
    #[command(flatten)]
    seat: Seat,
}

#[derive(Debug, clap::Subcommand)]
pub enum Setup {
    /// Make ssh, scp, rsync and git use certificates for the applications that have them, by a block in ~/.ssh/config
    Ssh {
        /// Change this file instead
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
        /// Print the block, and change nothing
        #[arg(long, conflicts_with_all = ["config", "remove"])]
        print: bool,
        /// Remove the block
        #[arg(long)]
        remove: bool,
        #[command(flatten)]
        seat: Seat,
    },
    /// Add a context for a Kubernetes cluster to kubectl's configuration, and select it
    Kubernetes {
        /// The API server (default port: 6443)
        #[arg(value_name = "HOST[:PORT]")]
        server: String,
        /// The certificate of the API server's CA, unless that is a public one
        #[arg(long, value_name = "FILE")]
        ca: Option<PathBuf>,
        /// Name of the context (default: `selvedge-HOST`)
        #[arg(long)]
        name: Option<String>,
        #[command(flatten)]
        seat: Seat,
    },
}

pub(super) async fn fetch(Credential { kind, target, seat }: Credential) -> anyhow::Result<ExitCode> {
    let target = Target::parse(kind, &target)?;
    let Some(holder) = holder(&seat).await? else {
        if kind == Kind::Ssh {
            return Ok(ExitCode::from(NO));
        }
        bail!("no client is enrolled or running: run `{} login`", os::PROGRAM);
    };
    let wait = if kind == Kind::Ssh { SSH_WAIT } else { super::READY_WITHIN };
    let request = async |request| {
        let subject = Subject::find(seat).await?;
        let issuance = subject.credential(&request, wait).await;
        subject.stop().await;
        Ok(issuance?)
    };
    let fetched = tokio::time::timeout(wait * 3, target.credential(&holder, request)).await;
    let stored = match (fetched.unwrap_or_else(|_| Err(anyhow::anyhow!("no broker has answered in time"))), kind) {
        (Ok(Some(stored)), _) => stored,
        // `ssh` goes on with the user's own keys. Most hosts are not applications.
        (Ok(None), Kind::Ssh) => return Ok(ExitCode::from(NO)),
        (Err(error), Kind::Ssh) if error.is::<Refused>() || !error.is::<crate::Error>() => {
            super::report(Report::Trouble(format!("no certificate from Selvedge: {}", output::chain(&error))));
            return Ok(ExitCode::from(NO));
        }
        (Err(_), Kind::Ssh) => return Ok(ExitCode::from(NO)),
        (Ok(None), _) => bail!(not_applicable(&target)),
        (Err(error), _) => return Err(error),
    };
    match kind {
        Kind::Ssh => {}
        Kind::Postgres => {
            output::line(postgres::variables(&stored).map(|(name, path)| format!("{name}={path}")).join("\n"))?
        }
        Kind::Kubernetes => {
            let expires = jiff::Timestamp::from_second((stored.renew_ms / 1_000).try_into()?)?;
            output::json(&json!({
                "apiVersion": "client.authentication.k8s.io/v1beta1",
                "kind": "ExecCredential",
                "status": { "token": std::fs::read_to_string(&stored.path)?, "expirationTimestamp": expires.to_string() },
            }))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) fn set_up(command: Setup) -> anyhow::Result<ExitCode> {
    match command {
        Setup::Ssh { config, print, remove, seat } => {
            let block = if remove { String::new() } else { setup::ssh_block(&program()?, &options(&seat)?)? };
            if print {
                output::print(&block)?;
                return Ok(ExitCode::SUCCESS);
            }
            let default = || Some(std::env::home_dir()?.join(".ssh").join("config"));
            let path = config.or_else(default).context("cannot find your home directory: use `--config`")?;
            setup::write_ssh_config(&path, &block)?;
            let done = if remove { "no longer has Selvedge's settings" } else { "now makes ssh fetch certificates" };
            output::line(output::clean(&format!("`{}` {done}", path.display())))?;
        }
        Setup::Kubernetes { server, ca, name, seat } => {
            let target = Target::parse(Kind::Kubernetes, &server)?;
            let name = name.unwrap_or_else(|| format!("selvedge-{}", target.host));
            setup::write_kubeconfig(&name, &target, ca.as_deref(), &program()?, &options(&seat)?)?;
            output::line(output::clean(&format!("kubectl now uses the context `{name}`; try `kubectl auth whoami`")))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) fn not_applicable(Target { kind, host, port, .. }: &Target) -> String {
    let (kind, program) = (kind.name(), os::PROGRAM);
    format!(
        "`{host}:{port}` is not an application with `credential: {kind}` that you may use: see `{program} why {host}:{port}`"
    )
}

/// The identity of the client that [`Subject::find`] would use, without starting one.
pub(super) async fn holder(seat: &Seat) -> anyhow::Result<Option<String>> {
    let dir = std::path::absolute(state_dir(seat.state.clone(), &seat.profile.name)?)?;
    Ok(match State::load(&dir) {
        // Jobs that join by a rule share an ID, but not their claims.
        Ok(own) => Some(format!("{} {}", own.spiffe, dir.display())),
        Err(error) if seat.state.is_some() => return Err(error.into()),
        Err(_) => Running::of(&seat.profile.name).await.map(|running| holder_of(&running)),
    })
}

/// Another user may sign in to the machine's client.
fn holder_of(running: &Running) -> String {
    let user = running.status.login.as_ref().map_or("", |login| &login.user);
    format!("{} {user}", running.status.id)
}

/// This program, up to the word `credential`.
fn program() -> anyhow::Result<Vec<String>> {
    let path = std::env::current_exe().context("cannot find this program")?;
    let is_client = path.file_stem().is_some_and(|name| name == "selvedge-client");
    let words = (!is_client).then_some("client").into_iter().chain(["credential"]);
    Ok([path.display().to_string()].into_iter().chain(words.map(str::to_owned)).collect())
}

/// The options that select the same client later.
fn options(seat: &Seat) -> anyhow::Result<Vec<String>> {
    // `run` sets the variable, for an identity that ends with it.
    let is_inherited = |dir: &&PathBuf| std::env::var_os("SELVEDGE_STATE").is_some_and(|it| it == dir.as_os_str());
    let state = seat.state.as_ref().filter(|dir| !is_inherited(dir)).map(std::path::absolute).transpose()?;
    let profile = (!seat.profile.name.is_default()).then(|| format!("--profile={}", seat.profile.name));
    Ok(state.map(|dir| format!("--state={}", dir.display())).into_iter().chain(profile).collect())
}
