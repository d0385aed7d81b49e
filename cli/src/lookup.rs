//! Finds objects by name, for `show` and for routes that take only an ID.
//!
//! **Invariant:** a name that several active objects share is an error, never a choice.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::{Context as _, bail};
use selvedge_api::Verbatim;
use selvedge_api::access::{DirectoryView, TokenView};
use selvedge_api::agents::AgentView;
use selvedge_api::cluster::BrokerView;
use selvedge_api::enrolment::{JoinRuleView, KeyView};
use selvedge_api::machines::{ConnectorView, DeviceView, GatewayView, PortalView, WorkloadView};
use selvedge_api::people::{GroupList, GroupView, UserList, UserView};
use selvedge_api::portal_tokens::PortalTokenView;
use selvedge_api::requests::RequestView;
use selvedge_domain::Id;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::api::{Client, Query};
use crate::args::Global;
use crate::{command, output};

/// A row of a list in the API.
pub trait Named: DeserializeOwned {
    /// The command that has `list`.
    const NOUN: &str;
    const ROUTE: &str;
    /// The field of the response that has the rows.
    const FIELD: &str;

    fn id(&self) -> &str;
    fn name(&self) -> &str;
    /// Inactive rows count only if no active row has the name.
    fn is_active(&self) -> bool;
}

macro_rules! named {
    ($($row:ty: $noun:literal, $route:literal, $field:literal, |$it:ident| ($id:expr, $name:expr, $is_active:expr);)*) => {$(
        impl Named for $row {
            const NOUN: &str = $noun;
            const ROUTE: &str = $route;
            const FIELD: &str = $field;

            fn id(&self) -> &str {
                let $it = self;
                &$id
            }

            fn name(&self) -> &str {
                let $it = self;
                &$name
            }

            #[allow(unused_variables, reason = "some rows are always active")]
            fn is_active(&self) -> bool {
                let $it = self;
                $is_active
            }
        }
    )*};
}

named! {
    AgentView: "agent", "agents", "agents", |it| (it.machine.id, it.machine.name, !it.machine.revoked);
    BrokerView: "broker", "cluster", "brokers", |it| (it.node, it.name, !it.removed);
    ConnectorView: "connector", "connectors", "connectors", |it| (it.machine.id, it.machine.name, !it.machine.revoked);
    DeviceView: "device", "devices", "devices", |it| (it.id, it.name, !it.revoked);
    DirectoryView: "directory", "directories", "directories", |it| (it.id, it.name, true);
    GatewayView: "gateway", "gateways", "gateways", |it| (it.machine.id, it.machine.name, !it.machine.revoked);
    GroupView: "group", "groups", "groups", |it| (it.id, it.display_name, true);
    JoinRuleView: "join-rule", "join-rules", "join_rules", |it| (it.name, it.name, true);
    KeyView: "key", "keys", "keys", |it| (it.id, it.name, !it.revoked && it.uses < it.uses_max);
    PortalTokenView: "portal token", "portal-tokens", "tokens", |it| (it.id, it.name, true);
    PortalView: "portal", "portals", "portals", |it| (it.machine.id, it.machine.name, !it.machine.revoked);
    RequestView: "request", "requests", "requests", |it| (it.id, it.user, it.answer == "open" || it.in_force);
    TokenView: "token", "tokens", "tokens", |it| (it.id, it.name, !it.revoked);
    WorkloadView: "workload", "workloads", "workloads", |it| (it.id, it.name, !it.revoked);
}

/// The arguments of `show`.
#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Show {
    /// Name or ID
    pub name: String,
}

impl Show {
    pub async fn run<T: Named>(self, global: &Global) -> anyhow::Result<ExitCode> {
        output::details(&find::<T>(&command::client(global)?, &self.name).await?)?;
        Ok(ExitCode::SUCCESS)
    }
}

pub(crate) async fn find<T: Named>(client: &Client, name: &str) -> anyhow::Result<Verbatim<T>> {
    choose(matching(client, name, &[]).await?, name)
}

/// The ID that a name stands for. An ID is returned as it is, which needs no permission to list.
pub(crate) async fn id<T: Named>(client: &Client, name: &str, query: Query<'_>) -> anyhow::Result<String> {
    if name.parse::<Id>().is_ok() {
        return Ok(name.to_owned());
    }
    Ok(choose(matching::<T>(client, name, query).await?, name)?.id().to_owned())
}

/// The row with this ID, or all rows with this name. Users name their devices, so a name never passes for an ID.
pub(crate) async fn matching<T: Named>(
    client: &Client,
    name: &str,
    query: Query<'_>,
) -> anyhow::Result<Vec<Verbatim<T>>> {
    let mut answer: BTreeMap<String, Value> = client.read(&format!("/api/v1/{}", T::ROUTE), query).await?;
    let rows = answer.remove(T::FIELD).and_then(|rows| serde_json::from_value(rows).ok());
    let mut rows: Vec<Verbatim<T>> = rows.context("cannot read the broker's response")?;
    let is_id = name.parse::<Id>().is_ok();
    rows.retain(|row| row.id() == name || (!is_id && is_same(row.name(), name)));
    Ok(rows)
}

/// Finds a user by ID, `NAME` or `DIRECTORY/NAME`.
pub(crate) async fn user(client: &Client, name: &str) -> anyhow::Result<Verbatim<UserView>> {
    let mut answer: Verbatim<UserList> = client.read("/api/v1/users", &[("id", name.to_owned())]).await?;
    answer.take_rows().pop().with_context(|| format!("user `{name}` not found: see `selvedge user list`"))
}

/// Finds a group by ID, `NAME` or `DIRECTORY/NAME`.
pub(crate) async fn group(client: &Client, name: &str) -> anyhow::Result<Verbatim<GroupView>> {
    choose(groups(client, name).await?, name)
}

/// All groups that a name may stand for.
pub(crate) async fn groups(client: &Client, name: &str) -> anyhow::Result<Vec<Verbatim<GroupView>>> {
    let is_id = name.parse::<Id>().is_ok();
    let (directory, bare) = name.split_once('/').unwrap_or(("", name));
    let query = [("name", if is_id { "" } else { bare }.to_owned())];
    let mut rows =
        command::pages(client, "/api/v1/groups", &query, |page: &GroupList| page.next.clone()).await?.take_rows();
    rows.retain(|group| {
        let is_there = is_same(&group.directory, directory) || (group.created_here && directory == "local");
        let is_named = is_same(group.name(), name) || (is_there && is_same(group.name(), bare));
        if is_id { group.id == name } else { is_named }
    });
    Ok(rows)
}

/// The only row among those that have a name.
pub fn only<T: Named>(mut rows: Vec<Verbatim<T>>, name: &str) -> anyhow::Result<Verbatim<T>> {
    let noun = T::NOUN;
    // A secret that was pasted in place of a name must not reach a log.
    let is_secret = name.len() > 40 && (name.starts_with("sv") || name.contains("svj1."));
    let name = if is_secret { "***".to_owned() } else { output::clean(name) };
    if rows.len() > 1 {
        let ids: Vec<String> = rows.iter().map(|row| row.id().to_owned()).collect();
        bail!(
            "{} {noun}s match `{name}`: use an ID ({}); see `selvedge {noun} list`",
            ids.len(),
            output::some_of(&ids)
        );
    }
    rows.pop().with_context(|| format!("{noun} `{name}` not found: see `selvedge {noun} list`"))
}

/// Compares names, which ignore case.
pub fn is_same(one: &str, other: &str) -> bool {
    one.to_lowercase() == other.to_lowercase()
}

fn choose<T: Named>(mut rows: Vec<Verbatim<T>>, name: &str) -> anyhow::Result<Verbatim<T>> {
    if rows.iter().any(|row| row.is_active()) {
        rows.retain(|row| row.is_active());
    }
    only(rows, name)
}
