//! `selvedge connector`

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;

use reqwest::Method;
use selvedge_api::Verbatim;
use selvedge_api::machines::{ConnectorList, ConnectorView, Move, Moved};
use selvedge_connector as connector;
use selvedge_link::enrol::EnrolKind;
use selvedge_link::retire::Retirement;

use super::{machine, revoke};
use crate::api::Wait;
use crate::args::Global;
use crate::command::people::identity::Which;
use crate::command::people::keys::Kind;
use crate::lookup::Show;
use crate::output;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List connectors and the brokers they are connected to
    #[command(arg = output::json_flag())]
    List,
    /// Show a connector
    Show(Show),
    /// Add a connector: prints a join token and the command to run on its machine
    Create(machine::Create),
    /// Delete a revoked connector; `--force` revokes it first
    Delete(machine::Delete),
    /// Permanently revoke a connector, and close its sessions
    Revoke(Which),
    /// Enrol this machine as a connector, without installing a service (see `selvedge join`)
    Enrol(Enrol),
    /// Run a connector, which dials out to the brokers and reaches only the applications that its configuration allows
    Run(Run),
    /// Check a connector's configuration file
    Check(Run),
    /// Move a connector to another connector group
    #[command(arg = output::json_flag())]
    Move {
        /// Name or ID of the connector
        connector: String,
        /// Connector group to move it to
        #[arg(long)]
        group: String,
    },
}

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Enrol {
    /// Address of a broker's web listener (default: those in the join token)
    #[arg(long, value_name = "HOST:PORT")]
    web: Option<String>,
    /// A join token, or only its `secret`; `-` reads it from standard input
    #[arg(long, env = "SELVEDGE_ENROL_SECRET", hide_env_values = true)]
    secret: String,
    /// Name for this machine (default: its host name)
    #[arg(long)]
    name: Option<String>,
    /// State directory for the identity, created with mode 0700
    #[arg(long, value_name = "DIR")]
    state: PathBuf,
}

#[derive(Debug, clap::Args)]
pub struct Run {
    /// Configuration file of the connector (TOML)
    #[arg(
        long,
        env = "SELVEDGE_CONNECTOR_CONFIG",
        value_name = "FILE",
        default_value = "/etc/selvedge/connector.toml"
    )]
    pub config: PathBuf,
}

pub(crate) async fn enrol(args: Enrol, kind: EnrolKind) -> anyhow::Result<ExitCode> {
    let secret = selvedge_client::terminal::prompt::secret(&args.secret)?;
    let former = Retirement::sign(&args.state).ok();
    let state = selvedge_client::command::enrol_at(args.web, &secret, kind, args.name, &args.state).await?;
    crate::install::retire_replaced(former, &state).await;
    selvedge_client::command::say_enrolled(&state, &args.state)?;
    Ok(ExitCode::SUCCESS)
}

pub(crate) async fn other(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    match command {
        Command::Run(args) => super::service::connector(&args.config, global).await,
        Command::Enrol(args) => enrol(args, EnrolKind::Connector).await,
        Command::Check(args) => {
            connector::Config::load(&args.config)?.validate()?;
            output::line("the configuration is valid")?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Move { connector, group } => {
            let body = Move { connector, group };
            let client = crate::command::client(global)?;
            let answer: Verbatim<Moved> =
                client.change(Method::POST, "/api/v1/connectors/move", &body, Wait::Committed).await?;
            if let (Some(warning), false) = (answer.warning.as_deref(), output::is_json()) {
                crate::command::warn(format_args!("warning: {warning}"));
            }
            crate::command::changed(&answer.map(|moved| moved.changed), "moved")
        }
        Command::Show(show) => show.run::<ConnectorView>(global).await,
        Command::Create(args) => machine::create(Kind::Connector, args, global).await,
        Command::Revoke(which) => revoke::run(Kind::Connector, which, global).await,
        Command::Delete(args) => machine::delete::<ConnectorView>(Kind::Connector, args, global).await,
        Command::List => {
            let answer: Verbatim<ConnectorList> =
                crate::command::client(global)?.read("/api/v1/connectors", &[]).await?;
            let row = |connector: &ConnectorView| {
                let up = || connector.seen.iter().filter(|seen| seen.up);
                let brokers: Vec<&str> = up().map(|seen| seen.broker_name.as_str()).collect();
                let not_allowed: BTreeSet<String> = up().flat_map(|seen| seen.not_allowed.clone()).collect();
                let down: BTreeSet<String> = up().flat_map(|seen| seen.down.clone()).collect();
                let down = down.into_iter().map(|target| match not_allowed.contains(&target) {
                    true => format!("{target} (not in its `allow` list)"),
                    false => target,
                });
                let mut connected = brokers.join(", ");
                if connector.copied {
                    connected.push_str(" (several machines use this identity: enrol each on its own)");
                }
                let it = machine::shown(&connector.machine);
                let down = output::some_of(&down.collect::<Vec<_>>());
                output::cells![
                    it.id,
                    it.name,
                    connector.group,
                    it.up,
                    connected,
                    down,
                    it.revoked,
                    it.held,
                    it.build,
                    it.address
                ]
            };
            let headers = [
                "id",
                "name",
                "group",
                "up",
                "connected to",
                "unreachable",
                "revoked",
                "quarantined",
                "build",
                "address",
            ];
            output::list(&answer, &headers, row)?;
            Ok(ExitCode::SUCCESS)
        }
    }
}
