//! `selvedge gateway`

use std::path::PathBuf;
use std::process::ExitCode;

use selvedge_api::Verbatim;
use selvedge_api::machines::{GatewayList, GatewayView};
use selvedge_gateway as gateway;
use selvedge_gateway::Config;
use selvedge_link::enrol::EnrolKind;

use super::connector::{self, Enrol};
use super::{machine, revoke};
use crate::args::Global;
use crate::command::people::identity::Which;
use crate::command::people::keys::Kind;
use crate::lookup::Show;
use crate::output;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List gateways
    #[command(arg = output::json_flag())]
    List,
    /// Show a gateway
    Show(Show),
    /// Add a gateway: prints a join token and the command to run on its machine
    Create(machine::Create),
    /// Delete a revoked gateway; `--force` revokes it first
    Delete(machine::Delete),
    /// Permanently revoke a gateway, and close its sessions
    Revoke(Which),
    /// Enrol this machine as a gateway of a site, without installing a service (see `selvedge join`)
    Enrol(Enrol),
    /// Run a gateway, which carries the connections of its site's workloads (Linux, as root)
    Run(File),
    /// Check a gateway's configuration file
    Check(File),
    /// Remove the firewall rules of a gateway that was killed together with all its processes (as root)
    Restore,
}

#[derive(Debug, clap::Args)]
pub struct File {
    /// Configuration file of the gateway (TOML)
    #[arg(long, env = "SELVEDGE_GATEWAY_CONFIG", value_name = "FILE", default_value = "/etc/selvedge/gateway.toml")]
    pub config: PathBuf,
}

pub(crate) async fn other(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    match command {
        Command::Run(file) => return super::service::gateway(&file.config, global).await,
        Command::Enrol(args) => return connector::enrol(args, EnrolKind::Gateway).await,
        Command::Check(file) => {
            Config::load(&file.config)?;
            output::line("the configuration is valid")?;
        }
        Command::Restore => {
            gateway::restore()?;
            output::line("the gateway's firewall rules are removed")?;
        }
        Command::Show(show) => return show.run::<GatewayView>(global).await,
        Command::Create(args) => return machine::create(Kind::Gateway, args, global).await,
        Command::Revoke(which) => return revoke::run(Kind::Gateway, which, global).await,
        Command::Delete(args) => return machine::delete::<GatewayView>(Kind::Gateway, args, global).await,
        Command::List => {
            let answer: Verbatim<GatewayList> = crate::command::client(global)?.read("/api/v1/gateways", &[]).await?;
            let row = |gateway: &GatewayView| {
                let it = machine::shown(&gateway.machine);
                output::cells![it.id, it.name, gateway.site, it.up, it.revoked, it.held, it.build, it.address]
            };
            output::list(&answer, &["id", "name", "site", "up", "revoked", "quarantined", "build", "address"], row)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
