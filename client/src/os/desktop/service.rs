//! `selvedge-client service`: `up` for the whole machine, to which its users sign in on their pages.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use selvedge_link::login::Server;
use selvedge_proto::identity::Pin;
use tracing::level_filters::LevelFilter;

use super::Job;
use crate::account::{Account, managed_server};
use crate::command::{report, signals};
use crate::os::system::service;
use crate::terminal::{output, telemetry};
use crate::{Options, up};

pub(super) const ROLE: &str = "client";
const LOG: &str = "client.log";

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Install and start the service, or replace it (as an administrator); users then sign in with `page`
    Install(Cluster),
    /// Stop and remove the service, if there is one; the device stays enrolled (as an administrator)
    Uninstall,
    /// Entry point for the service manager
    #[command(hide = true)]
    Serve(Cluster),
}

#[derive(Debug, clap::Args)]
pub struct Cluster {
    /// The cluster's sign-in URL (default: `Cluster` in this machine's settings)
    #[arg(long, value_name = "URL")]
    cluster: Option<String>,
    /// Cluster fingerprint; needed if the cluster's certificate is not from a public certificate authority (CA)
    #[arg(long, value_name = "HEX", requires = "cluster")]
    pin: Option<Pin>,
}

impl Cluster {
    /// Never from a user of the machine, who could otherwise take over its names and routes with a cluster of their own.
    fn server(&self) -> anyhow::Result<Option<Server>> {
        self.cluster.as_ref().map_or_else(managed_server, |cluster| Ok(Some(Server::parse(cluster, self.pin)?)))
    }
}

impl Command {
    pub(super) async fn run(self, logs: &telemetry::Flags) -> anyhow::Result<()> {
        match self {
            Self::Install(cluster) => install(&cluster).await,
            Self::Uninstall if uninstall().await? => output::line("removed the service"),
            Self::Uninstall => output::line("the service is not installed"),
            Self::Serve(cluster) => service::serve(ROLE, &state_dir().join(LOG), serve(cluster, logs)).await,
        }
    }
}

pub(super) fn state_dir() -> PathBuf {
    service::machine_dir().join(ROLE)
}

async fn install(cluster: &Cluster) -> anyhow::Result<()> {
    ensure!(cluster.server()?.is_some(), "no cluster is configured on this machine: use `--cluster`");
    service::check_program()?;
    uninstall().await?;
    let (state, log) = (state_dir(), state_dir().join(LOG));
    selvedge_proto::os::create_private_dir(&state).with_context(|| format!("cannot create `{}`", state.display()))?;
    let mut arguments = vec!["service".to_owned(), "serve".to_owned()];
    arguments.extend(cluster.cluster.iter().map(|cluster| format!("--cluster={cluster}")));
    arguments.extend(cluster.pin.map(|pin| format!("--pin={pin}")));
    service::install(&Job { role: ROLE, arguments, state, log: log.clone() })?;
    output::line(format_args!(
        "started the service; sign in with `{} page`\nlog      {}",
        super::PROGRAM,
        log.display()
    ))
}

/// Returns false if there was none.
async fn uninstall() -> anyhow::Result<bool> {
    let is_installed = service::is_installed(ROLE)?;
    if is_installed {
        service::uninstall(ROLE)?;
        // In case it was killed. Fails while it is still ending, and then restores the machine itself.
        let _ = up::restore(&crate::Profile::default()).await;
    }
    Ok(is_installed)
}

async fn serve(cluster: Cluster, logs: &telemetry::Flags) -> anyhow::Result<()> {
    let telemetry = logs.start(LevelFilter::INFO, "selvedge-client")?;
    let stop = signals::with_grace(Duration::ZERO)?.accepting;
    let account = Account::new(Options { state_dir: state_dir(), via: Default::default() }, None);
    let result = up::up(&account, up::Options::default(), Some(Box::new(move || cluster.server())), stop, report).await;
    account.stop().await;
    telemetry.stop().await;
    Ok(result?)
}
