//! `selvedge leave`, and the removal of the entry that a new enrolment replaces.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, bail};
use selvedge_link::retire::Retirement;
use selvedge_link::state::{self, Lock, State};

use super::files::Files;
use super::service::Service;
use crate::command::people::keys::Kind;
use crate::command::warn;
use crate::output;

/// Workloads use the same service as devices.
const KINDS: [Kind; 5] = [Kind::Connector, Kind::Gateway, Kind::Agent, Kind::Portal, Kind::Device];
const EXAMPLES: &str = "\
Examples:
  sudo selvedge leave
  sudo selvedge leave connector --force";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Leave {
    /// The role to give up, if this machine has several: `connector`, `gateway`, `agent`, `portal`, `workload` or `device`
    #[arg(value_enum, hide_possible_values = true)]
    role: Option<Kind>,
    /// State directory of an identity that was enrolled without a service
    #[arg(long, value_name = "DIR", conflicts_with = "role")]
    state: Option<PathBuf>,
    /// Delete the identity here even if the cluster does not remove its entry
    #[arg(long)]
    force: bool,
}

pub(crate) async fn leave(args: Leave) -> anyhow::Result<ExitCode> {
    if let Some(dir) = &args.state {
        return give_up(dir, args.force).await.map(|()| ExitCode::SUCCESS);
    }
    let _files = Files::lock()?;
    let role = role(args.role)?;
    let service = Service::of(role);
    let was_running = service.stop()?;
    if matches!(role, Kind::Device | Kind::Workload) {
        selvedge_client::up::exit::unblock(&selvedge_client::Profile::default())?;
    }
    if let Err(error) = give_up(&service.state(), args.force).await {
        if was_running {
            service.start()?;
        }
        return Err(error);
    }
    service.disable()?;
    Ok(ExitCode::SUCCESS)
}

/// Removes the entry of the identity that `new` has replaced, if it has the same name. The new one works even if that fails.
pub(crate) async fn retire_replaced(former: Option<Retirement>, new: &State) {
    let Some(former) = former.filter(|former| former.state.secret_sha256 != new.secret_sha256) else { return };
    let State { kind, name, id, .. } = &former.state;
    let cure = format!("If no other machine uses it, run `selvedge {kind} delete {id} --force`");
    if *name != new.name {
        return warn(format_args!(
            "note: the former {kind} `{name}` stays listed, because this may be its clone. {cure}"
        ));
    }
    match former.send(&new.web).await {
        Ok(()) => warn(format_args!("this replaces the {kind} `{name}` ({id})")),
        Err(error) => warn(format_args!("warning: the former {kind} `{name}` is still listed: {error}. {cure}")),
    }
}

fn role(given: Option<Kind>) -> anyhow::Result<Kind> {
    let enrolled: Vec<Kind> = KINDS.into_iter().filter(|kind| has_identity(&Service::of(*kind).state())).collect();
    match (given, &enrolled[..]) {
        (Some(Kind::Broker), _) => bail!("to remove a broker, run `selvedge broker delete NAME`"),
        (Some(kind), _) | (None, &[kind]) => Ok(kind),
        (None, []) => bail!("this machine has no enrolled client, connector, gateway, agent or portal"),
        (None, several) => {
            let names: Vec<&str> = several.iter().map(|kind| kind.name()).collect();
            bail!("this machine has several roles: add one of {}", names.join(", "))
        }
    }
}

fn has_identity(dir: &Path) -> bool {
    !matches!(State::load(dir), Err(state::Error::NotEnrolled(_)))
}

async fn give_up(dir: &Path, force: bool) -> anyhow::Result<()> {
    anyhow::ensure!(has_identity(dir), "nothing is enrolled in `{}`", dir.display());
    let _lock = Lock::take(dir)?;
    // Ends an identity from a join rule, and leaves any other alone.
    selvedge_link::join::leave(dir).await;
    if has_identity(dir) {
        let removed = match Retirement::sign(dir) {
            Ok(retirement) => retirement.send(&retirement.state.web).await,
            Err(error) => Err(error),
        };
        match removed {
            Err(error) if force => warn(format_args!("warning: the cluster may still list this machine: {error}")),
            removed => removed.context("the cluster did not remove this machine; to leave anyway, add `--force`")?,
        }
    }
    State::erase(dir)?;
    if selvedge_agent::may_enforce(dir) {
        selvedge_agent::restore(dir)
            .context("this host has left, but is still filtered: run `selvedge agent restore`")?;
    }
    output::line("left the cluster, and deleted this machine's identity")
}
