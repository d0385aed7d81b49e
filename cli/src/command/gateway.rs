//! `selvedge gateway`

use std::path::PathBuf;
use std::process::ExitCode;

use selvedge_api::Verbatim;
use selvedge_api::machines::{GatewayList, GatewayView};
use selvedge_gateway::{self as gateway, Config};
use selvedge_link::enrol::EnrolKind;

use super::connector::{self, Enrol};
use super::keys::Kind;
use super::machine;
use crate::args::Global;
use crate::output;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Enrol this machine as a gateway of a site, with a provisioning key
    Enrol(Enrol),
    /// Run a gateway, which carries the connections of its site's workloads (Linux, as root)
    Run(File),
    /// Check a gateway's configuration file
    Check(File),
    /// Remove the firewall rules of a gateway that was killed together with all its processes (as root)
    Restore,
    /// Delete a revoked gateway from the list
    Delete(machine::Delete),
    /// List gateways
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

#[derive(Debug, clap::Args)]
pub struct File {
    /// Configuration file of the gateway (TOML)
    #[arg(long, env = "SELVEDGE_GATEWAY_CONFIG", value_name = "FILE")]
    pub config: PathBuf,
}

pub async fn other(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    match command {
        Command::Run(file) => return super::service::gateway(&file.config, global).await,
        Command::Enrol(args) => return connector::enrol(args, EnrolKind::Gateway).await,
        Command::Check(file) => {
            Config::load(&file.config)?;
            output::line("the configuration is valid")?;
        }
        Command::Restore => {
            gateway::restore()?;
            output::line("nothing of a gateway is left on this machine")?;
        }
        Command::Delete(args) => return machine::delete(Kind::Gateway, args, global).await,
        Command::List { json } => {
            let answer: Verbatim<GatewayList> = super::client(global)?.read("/api/v1/gateways", &[]).await?;
            let row = |gateway: &GatewayView| {
                let it = machine::shown(&gateway.machine);
                output::cells![it.id, it.name, gateway.site, it.up, it.revoked, it.held, it.build, it.address]
            };
            output::list(&answer, &["id", "name", "site", "up", "revoked", "held", "build", "address"], row, json)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
