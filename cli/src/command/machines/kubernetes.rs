//! `selvedge kubernetes`

use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use selvedge_client::command::{host_name, joining};
use selvedge_kubernetes::{publisher, rollout};
use tokio::time::{Instant, sleep, timeout};

use crate::args::Global;
use crate::output;

/// How long `check-upgrade` waits for a broker that is only restarting.
const READY_TIMEOUT: Duration = Duration::from_secs(45);
const READY_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Publish an application for each Service that has the annotation `selvedge/publish: "true"`
    ///
    /// Runs until it is stopped. The join rule's `publish` says under which domain; run one publisher for each rule.
    Publish(Publish),
    #[cfg(feature = "broker")]
    /// Make the broker of this pod a member of a cluster, creating it if need be; for a StatefulSet's init container
    Form(crate::command::cluster::form::Form),
    /// Fail if a rolling update would stop a broker while another is down; for a Helm hook
    CheckUpgrade {
        /// The brokers' StatefulSet, in the namespace of this pod or of the kubeconfig's context
        #[arg(value_name = "NAME")]
        stateful_set: String,
    },
    /// Wait until the brokers with lower numbers than this pod's are ready; for the chart's preStop hook
    #[command(hide = true)]
    WaitToStop {
        /// The domain of this namespace's Services, such as `selvedge.svc.cluster.local`
        #[arg(long)]
        domain: String,
        /// Give up after this many seconds
        #[arg(long)]
        timeout_s: u64,
    },
}

#[derive(Debug, clap::Args)]
#[command(mut_arg("rule", |arg| arg.required(true)))]
pub struct Publish {
    #[command(flatten)]
    join: joining::Flags,
    /// Watch only this namespace; may be repeated (default: all)
    #[arg(long)]
    namespace: Vec<String>,
    /// Serve /livez, /readyz and /metrics at this address
    #[arg(long, value_name = "ADDR")]
    health: Option<SocketAddr>,
}

pub(crate) async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    match command {
        Command::Publish(Publish { join, namespace, health }) => {
            let options =
                publisher::Options { join: join.settings().unwrap_or_default(), namespaces: namespace, health };
            let role = async |service| publisher::run(service, options).await;
            super::service::run("selvedge-publisher", role, Path::new(""), global).await
        }
        #[cfg(feature = "broker")]
        Command::Form(args) => crate::command::cluster::form::run(args, global).await,
        Command::CheckUpgrade { stateful_set } => check_upgrade(&stateful_set).await,
        Command::WaitToStop { domain, timeout_s } => wait_to_stop(&domain, Duration::from_secs(timeout_s)).await,
    }
}

async fn wait_to_stop(domain: &str, limit: Duration) -> anyhow::Result<ExitCode> {
    let host = host_name()?;
    let pod = host.split('.').next().and_then(|pod| pod.rsplit_once('-'));
    let pod = pod.and_then(|(stateful_set, number)| Some((stateful_set, number.parse::<u16>().ok()?)));
    let (stateful_set, number) = pod.with_context(|| format!("`{host}` is not a pod of a StatefulSet"))?;
    let waited = timeout(limit, rollout::wait_to_stop(stateful_set, number, domain)).await;
    waited.context("stopping although another broker is still down")?;
    Ok(ExitCode::SUCCESS)
}

async fn check_upgrade(stateful_set: &str) -> anyhow::Result<ExitCode> {
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        let is_last = Instant::now() >= deadline;
        match rollout::blocking_pods(stateful_set).await {
            Ok(down) if down.is_empty() => break,
            Ok(down) if is_last => anyhow::bail!(
                "an upgrade now would stop another broker, and could lose the quorum; first repair or replace the pods \
                 that are not ready: {} (see docs/how-to/run-on-kubernetes.md#upgrade)",
                down.join(", ")
            ),
            Err(error) if is_last || matches!(error, selvedge_kubernetes::Error::NoApi(_)) => return Err(error.into()),
            // A new Role takes a moment to apply.
            _ => sleep(READY_INTERVAL).await,
        }
    }
    output::line("no pod blocks a rolling update")?;
    Ok(ExitCode::SUCCESS)
}
