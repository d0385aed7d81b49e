//! `selvedge broker`

use std::process::ExitCode;

use selvedge_api::cluster::{BrokerView, ClusterView};

#[cfg(feature = "broker")]
use super::config::{Flags, OfBroker};
use crate::args::Global;
use crate::command::cluster;
use crate::command::machines::revoke;
use crate::command::people::identity::Which;
use crate::command::people::keys::Kind;
use crate::lookup::Show;
use crate::output;

#[derive(Debug, clap::Args)]
#[command(arg_required_else_help = true)]
pub struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Without a command: run a broker with this configuration file, like `broker run`
    #[cfg(feature = "broker")]
    #[arg(long, env = "SELVEDGE_BROKER_CONFIG", value_name = "FILE")]
    config: Option<std::path::PathBuf>,
    #[cfg(feature = "broker")]
    #[command(flatten)]
    flags: Flags,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List brokers
    #[command(arg = output::json_flag())]
    List,
    /// Show a broker
    Show(Show),
    /// Add a broker for high availability: prints a join token and the command to run on its machine
    Create(cluster::Token),
    /// Remove a broker from the cluster permanently
    Delete(cluster::RemoveBroker),
    /// Move a broker's sessions to other brokers, before maintenance
    Drain(cluster::DrainBroker),
    /// Revoke the certificates of a lost or compromised broker
    Revoke(Which),
    /// Run a broker in the foreground; the first start of a new cluster prints the owner's token
    #[cfg(feature = "broker")]
    Run(OfBroker),
}

pub(crate) async fn run(args: Args, global: &Global) -> anyhow::Result<ExitCode> {
    let command = args.command;
    #[cfg(feature = "broker")]
    let command = match (command, args.config) {
        (None, Some(config)) => Some(Command::Run(OfBroker { config, flags: args.flags })),
        (Some(Command::Run(run)), Some(config))
            if run.config != config && run.config == *crate::install::BROKER_CONFIG =>
        {
            anyhow::bail!("put the options after `run`")
        }
        (Some(Command::Run(_)), _) if !args.flags.set.is_empty() => anyhow::bail!("put the options after `run`"),
        (command, _) => command,
    };
    match command {
        Some(Command::List) => {
            let view = cluster::view(&crate::command::client(global)?).await?;
            if output::is_json() {
                output::json(&view)?
            } else {
                table(&view)?
            }
            Ok(ExitCode::SUCCESS)
        }
        Some(Command::Show(show)) => show.run::<BrokerView>(global).await,
        Some(Command::Create(args)) => cluster::run(cluster::Command::Token(args), global).await,
        Some(Command::Delete(args)) => cluster::run(cluster::Command::Remove(args), global).await,
        Some(Command::Drain(args)) => cluster::run(cluster::Command::Drain(args), global).await,
        Some(Command::Revoke(which)) => revoke::run(Kind::Broker, which, global).await,
        #[cfg(feature = "broker")]
        Some(Command::Run(of)) => super::broker_run::run(of, global).await,
        None => anyhow::bail!("a command or `--config` is required: see `selvedge broker --help`"),
    }
}

pub(crate) fn table(view: &ClusterView) -> anyhow::Result<()> {
    let headers =
        ["name", "node", "region", "roles", "raft", "lag", "last contact (ms)", "state", "build", "edge", "web"];
    let rows = view.brokers.iter().map(|row| {
        let raft = if row.leader { "leader" } else { &row.raft };
        let lag = if row.leader { Some(0) } else { row.lag_entries };
        let state = match (row.removed, row.draining) {
            (true, _) => "removed",
            _ if row.raft == "none" => "not joined",
            _ if row.is_silent() => "not responding",
            _ if row.has_lease == Some(false) => "no lease",
            (_, true) => "draining",
            _ => "serving",
        };
        let build = match row.version {
            Some(version) => format!("{} (cluster version {version})", output::cell(&row.build)),
            None => String::new(),
        };
        output::cells![
            row.name,
            row.node,
            row.region,
            row.roles,
            raft,
            lag,
            row.last_contact_ms,
            state,
            build,
            row.edge,
            row.web
        ]
    });
    output::table(&headers, rows)
}
