//! What the administrative commands for connectors, gateways, agents and portals share.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, bail};
use reqwest::Method;
use selvedge_api::Open;
use selvedge_api::agents::{AgentList, AgentView};
use selvedge_api::enrolment::KeyKind;
use selvedge_api::machines::{ConnectorView, Deletion, GatewayView, MachineView, PortalView, Revoke};
use selvedge_domain::rows::Mode;
use selvedge_domain::spec;
use serde::de::IgnoredAny;

use super::revoke;
use crate::api::{Client, Wait};
use crate::args::Global;
use crate::command::people::keys::{self, Kind, NewKey};
use crate::command::policy::object;
use crate::lookup::{self, Named};
use crate::{duration, output};

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Delete {
    /// Name or ID
    pub name: String,
    /// Revoke it first, which closes its sessions
    #[arg(long)]
    pub force: bool,
}

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Create {
    /// Name of the new machine (default: its host name)
    name: Option<String>,
    /// Connector group, portal group or site to join (default: the only one)
    #[arg(long, visible_alias = "site")]
    group: Option<String>,
    /// How many machines can join with the token
    #[arg(long, default_value_t = 1)]
    uses: u32,
    /// How long the token is valid
    #[arg(long, value_parser = duration::parse, default_value = "24h")]
    life: Duration,
    /// Revoke and delete the existing machine of this name now; not for workloads
    #[arg(long, requires = "name")]
    replace: bool,
}

/// Prints a join token, with the command for the new machine.
pub(crate) async fn create(kind: Kind, args: Create, global: &Global) -> anyhow::Result<ExitCode> {
    let Create { name, group, uses, life, replace } = args;
    let replaced = match name.as_deref().filter(|_| replace) {
        Some(name) => Some(id_of(kind, name, global).await?),
        None => None,
    };
    let target = match (kind, group) {
        (Kind::Workload, _) => name.clone().context("the workload needs a name")?,
        (_, Some(group)) => group,
        (_, None) => default_target(kind, "--group", global).await?,
    };
    let machine = name.clone().filter(|_| kind != Kind::Workload && uses == 1);
    let key = NewKey { kind, target, name, uses, life, ephemeral: false };
    let code = keys::create(key, machine.as_deref(), global).await?;
    if let Some(id) = replaced {
        remove(kind, id, crate::command::client(global)?)
            .await
            .context("the join token is valid, but the old machine was not deleted")?;
    }
    Ok(code)
}

async fn id_of(kind: Kind, name: &str, global: &Global) -> anyhow::Result<String> {
    let client = crate::command::client(global)?;
    match kind {
        Kind::Connector => lookup::id::<ConnectorView>(&client, name, &[]).await,
        Kind::Gateway => lookup::id::<GatewayView>(&client, name, &[]).await,
        Kind::Agent => lookup::id::<AgentView>(&client, name, &[]).await,
        Kind::Portal => lookup::id::<PortalView>(&client, name, &[]).await,
        Kind::Workload | Kind::Device | Kind::Broker => bail!("`--replace` does not apply to a {}", kind.name()),
    }
}

/// Revokes and deletes a machine that another one replaces.
pub(crate) async fn remove(kind: Kind, id: String, client: Client) -> anyhow::Result<()> {
    let noun = kind.name();
    let enforcing = if kind == Kind::Agent { enforcing_agent(&client, &id).await? } else { None };
    let body = Revoke { subject: format!("{noun}/{id}") };
    client.change::<IgnoredAny>(Method::POST, "/api/v1/revoke", &body, Wait::Committed).await?;
    if kind == Kind::Portal {
        super::phone::warn_about_new_key(&client).await;
    }
    if let Some(AgentView { machine: MachineView { name, .. }, site, .. }) = enforcing {
        if enforcing_agent(&client, &id).await?.is_some() {
            crate::command::warn(format_args!(
                "revoked the old agent ({id}); the next agent named `{name}` at site `{site}` replaces it and keeps `enforce`"
            ));
            return Ok(());
        }
        crate::command::warn(format_args!(
            "warning: `enforce` is not kept, because it was unconfirmed: once the new agent has joined, run \
             `selvedge agent mode enforce --host {name}`"
        ));
    }
    let body = Deletion::new(KeyKind::from(kind).into(), id.clone());
    client.change::<IgnoredAny>(Method::POST, &format!("/api/v1/{noun}s/delete"), &body, Wait::Committed).await?;
    crate::command::warn(format_args!("revoked and deleted the old {noun} ({id})"));
    Ok(())
}

/// The agent with this ID, if its own mode is `enforce`.
async fn enforcing_agent(client: &Client, id: &str) -> anyhow::Result<Option<AgentView>> {
    let list: AgentList = client.read("/api/v1/agents", &[]).await?;
    let AgentList { agents, modes } = list;
    let agent = agents.into_iter().find(|agent| agent.machine.id == id && agent.mode == Open::Known(Mode::Enforce));
    Ok(agent.filter(|agent| {
        let subject = format!("host/{}", agent.machine.name);
        modes.iter().any(|own| own.subject == subject && own.mode == agent.mode)
    }))
}

/// The only connector group, portal group or site that a machine could join.
pub(crate) async fn default_target(kind: Kind, option: &str, global: &Global) -> anyhow::Result<String> {
    let kind = match kind {
        Kind::Connector => spec::Kind::ConnectorGroup,
        Kind::Portal => spec::Kind::PortalGroup,
        Kind::Gateway | Kind::Agent => spec::Kind::Site,
        Kind::Workload | Kind::Device | Kind::Broker => bail!("`{option}` is required for this kind"),
    };
    let objects = object::list(&crate::command::client(global)?, kind).await?.objects;
    match &Vec::from_iter(objects.iter().map(|object| object.key().name))[..] {
        [only] => Ok(only.clone()),
        [] => bail!("there is no {} to join: create one in the console, or with `selvedge apply`", output::cell(&kind)),
        several => bail!("add `{option}` with one of {}", output::some_of(several)),
    }
}

/// Deletes a machine or workload, which must be revoked unless `force` is set.
pub(crate) async fn delete<T: Named>(kind: Kind, mut args: Delete, global: &Global) -> anyhow::Result<ExitCode> {
    let client = crate::command::client(global)?;
    let noun = kind.name();
    let named = lookup::matching::<T>(&client, &args.name, &[]).await?;
    if args.force {
        // A machine that has enrolled again must not be mistaken for its revoked namesake, or the reverse.
        let row = lookup::only(named, &args.name)?;
        args.name = row.id().to_owned();
        if row.is_active() {
            let body = Revoke { subject: format!("{noun}/{}", args.name) };
            client.change::<IgnoredAny>(Method::POST, "/api/v1/revoke", &body, Wait::Committed).await?;
            revoke::warn_about_effects(&client, kind).await;
        }
    } else if !named.is_empty() && named.iter().all(|row| row.is_active()) {
        bail!("{noun} `{}` is not revoked: revoke it first, or add `--force` to do both", args.name);
    }
    let body = Deletion::new(KeyKind::from(kind).into(), args.name).context("this kind cannot be deleted")?;
    match client.change(Method::POST, &format!("/api/v1/{noun}s/delete"), &body, Wait::Committed).await {
        Err(error) if args.force => Err(error).context(format!("the {noun} is revoked, but was not deleted")),
        answer => crate::command::changed(&answer?, "deleted"),
    }
}

/// A machine as tables show it: one that is up has `unknown` in place of a missing build or address.
pub fn shown(machine: &MachineView) -> MachineView {
    let mut shown = machine.clone();
    for field in [&mut shown.build, &mut shown.address] {
        if machine.up && field.as_deref().is_none_or(str::is_empty) {
            *field = Some("unknown".to_owned());
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_machine_that_is_up_has_not_reported_is_unknown() {
        let up = MachineView { up: true, ..MachineView::default() };
        let partial = MachineView { build: Some(String::new()), address: Some("::1".to_owned()), ..up.clone() };
        let machines = [&partial, &up, &MachineView::default()].map(shown);
        let shown = machines.each_ref().map(|machine| [machine.build.as_deref(), machine.address.as_deref()]);
        assert_eq!(shown, [[Some("unknown"), Some("::1")], [Some("unknown"); 2], [None; 2]]);
    }
}
