//! `selvedge cluster doctor`

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use selvedge_broker::ops::doctor::{self, Report};
use selvedge_link::dial::Via;
use selvedge_link::service::config;
use selvedge_link::state::State;
use selvedge_proto::identity::Kind;

use super::config::OfBroker;
use crate::args::Global;
use crate::{install, output};

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Args {
    #[command(flatten)]
    of: OfBroker,
    /// Show only warnings and errors
    #[arg(long, short)]
    quiet: bool,
}

pub(crate) async fn run(args: Args, global: &Global) -> anyhow::Result<ExitCode> {
    selvedge_client::terminal::doctor::print(&examine(&args.of, global).await?, args.quiet)
}

/// What the configurations of connectors, gateways, agents and portals have in common.
#[derive(serde::Deserialize)]
struct Machine {
    state: PathBuf,
    #[serde(default)]
    via: Via,
}

/// Validates the file as one of the role that its state directory is enrolled for.
fn read(file: &Path) -> anyhow::Result<Machine> {
    let machine: Machine = config::load(file, config::from_toml).map_err(anyhow::Error::msg)?;
    match State::load(&machine.state).map(|state| state.spiffe.kind()) {
        Ok(Kind::Connector) => drop(selvedge_connector::Config::load(file)?.validate()?),
        Ok(Kind::Gateway) => drop(selvedge_gateway::Config::load(file)?),
        Ok(Kind::Agent) => drop(selvedge_agent::Config::load(file)?),
        Ok(Kind::Web) => drop(selvedge_portal::Config::load(file)?),
        _ => {}
    }
    Ok(machine)
}

/// Examines every role that is installed here, or only the one whose configuration is given.
async fn examine(of: &OfBroker, global: &Global) -> anyhow::Result<Report> {
    let is_installed = of.config == Path::new(install::BROKER_CONFIG);
    let services = if is_installed { install::machine_services() } else { Vec::new() };
    let has_broker = is_installed && install::installed().iter().any(|(role, _)| *role == "broker");
    let mut machines = Vec::from_iter(services.iter().map(|(_, file)| read(file)));
    if !is_installed {
        let fields = config::load(&of.config, config::from_toml::<toml::Table>).unwrap_or_default();
        machines.extend((fields.contains_key("state") || fields.contains_key("allow")).then(|| read(&of.config)));
    } else if !has_broker && machines.is_empty() {
        machines.extend(selvedge_client::command::enrolled_dir().map(|state| Ok(Machine { state, via: Via::new() })));
    }
    let mut report = if machines.is_empty() || has_broker {
        of.check_access(global)?;
        let uid = if is_installed { install::broker_uid() } else { None };
        doctor::examine(&of.sources(global), uid).await
    } else {
        Report::default()
    };
    for (service, _) in services {
        service.examine(&mut report);
    }
    selvedge_proto::outbound::use_system_proxy(|_| install::service_proxy());
    for machine in machines {
        match machine {
            Ok(Machine { state, via }) => selvedge_link::doctor::examine(&state, &via, &mut report).await,
            Err(why) => report.error(
                selvedge_broker::config::Error::CODE,
                "configuration",
                without_excerpt(&why),
                "correct the file",
            ),
        }
    }
    Ok(report)
}

/// A finding has one line, but the TOML parser quotes the file.
fn without_excerpt(error: &anyhow::Error) -> String {
    Vec::from_iter(output::chain(error).lines().filter(|line| !line.contains(" |"))).join(": ")
}
