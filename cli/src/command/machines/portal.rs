//! `selvedge portal`

use std::path::PathBuf;
use std::process::ExitCode;

use selvedge_api::Verbatim;
use selvedge_api::machines::{PortalList, PortalView};
use selvedge_link::enrol::EnrolKind;
use selvedge_portal as portal;
use selvedge_portal::Config;

use super::connector::{self, Enrol};
use super::{machine, revoke};
use crate::args::Global;
use crate::command::people::identity::Which;
use crate::command::people::keys::Kind;
use crate::lookup::Show;
use crate::output;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List portals
    #[command(arg = output::json_flag())]
    List,
    /// Show a portal
    Show(Show),
    /// Add a portal: prints a join token and the command to run on its machine
    Create(machine::Create),
    /// Delete a revoked portal; `--force` revokes it first
    Delete(machine::Delete),
    /// Permanently revoke a portal, and close its sessions; phones of its group then need new configurations
    Revoke(Which),
    /// Enrol this machine as a portal of a portal group, without installing a service (see `selvedge join`)
    Enrol(Enrol),
    /// Run a portal, which serves its group's web applications to browsers
    Run(File),
    /// In a container: run the built-in portal, behind the port of the broker that shares `/run/selvedge-portal`
    Attach {
        /// Directory for its state and its `portal.toml`, which is rewritten from `SELVEDGE_SETTINGS` at every start
        /// (default: `SELVEDGE_VOLUME`, or /var/lib/selvedge)
        #[arg(long, value_name = "DIR")]
        dir: Option<PathBuf>,
    },
    /// Check a portal's configuration file and the certificates that it names
    Check(File),
    /// Manage API tokens for web applications
    #[command(subcommand)]
    Token(crate::command::people::portal_token::Command),
}

#[derive(Debug, clap::Args)]
pub struct File {
    /// Configuration file of the portal (TOML)
    #[arg(long, env = "SELVEDGE_PORTAL_CONFIG", value_name = "FILE", default_value = "/etc/selvedge/portal.toml")]
    pub config: PathBuf,
}

pub(crate) async fn attach(dir: Option<PathBuf>, global: &Global) -> anyhow::Result<ExitCode> {
    let file = crate::install::container::configure_built_in_portal(dir)?;
    super::service::portal(&file, global).await
}

pub(crate) async fn other(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    match command {
        Command::Run(file) => return super::service::portal(&file.config, global).await,
        Command::Attach { dir } => return attach(dir, global).await,
        Command::Enrol(args) => return connector::enrol(args, EnrolKind::Portal).await,
        Command::Check(file) => {
            portal::check(&Config::load(&file.config)?)?;
            output::line("the configuration is valid")?;
        }
        Command::Show(show) => return show.run::<PortalView>(global).await,
        Command::Create(args) => return machine::create(Kind::Portal, args, global).await,
        Command::Revoke(which) => return revoke::run(Kind::Portal, which, global).await,
        Command::Delete(args) => return machine::delete::<PortalView>(Kind::Portal, args, global).await,
        Command::Token(command) => return crate::command::people::portal_token::run(command, global).await,
        Command::List => {
            let answer: Verbatim<PortalList> = crate::command::client(global)?.read("/api/v1/portals", &[]).await?;
            let row = |portal: &PortalView| {
                let it = machine::shown(&portal.machine);
                output::cells![
                    it.id,
                    it.name,
                    portal.group,
                    portal.url,
                    it.up,
                    it.revoked,
                    it.held,
                    it.build,
                    it.address
                ]
            };
            let headers = ["id", "name", "group", "start page", "up", "revoked", "quarantined", "build", "address"];
            output::list(&answer, &headers, row)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
