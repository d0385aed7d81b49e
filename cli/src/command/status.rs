//! `selvedge status` and `whoami`, for administrators, users and servers alike.

use std::process::ExitCode;

use futures::future::OptionFuture;
use selvedge_api::access::CallerView;
use selvedge_api::cluster::ClusterView;
use selvedge_api::machines::ConnectorList;
use selvedge_client::command::{Seat, current_status};
use selvedge_domain::spec::Kind;
use serde::Serialize;
use serde_json::json;

use super::cluster::{self, health};
use super::policy::object;
use crate::api::Client;
use crate::args::{Global, no_cluster};
use crate::{install, output};

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Args {
    #[command(flatten)]
    seat: Seat,
}

#[derive(Serialize)]
struct ClusterStatus {
    name: String,
    endpoint: String,
    leader: Option<String>,
    brokers: usize,
    /// The counts are missing while the cluster has no quorum.
    connectors: Option<usize>,
    connectors_online: Option<usize>,
    applications: Option<usize>,
    /// Missing for a team lead.
    problems: Option<Vec<String>>,
}

/// Prints what is known even if one part fails, since that is when people ask.
pub(crate) async fn status(args: Args, global: &Global) -> anyhow::Result<ExitCode> {
    let services = install::installed();
    let cluster = async {
        match global.selected_context()? {
            Some(_) => cluster_status(&super::client(global)?).await.map(Some),
            None => Ok(None),
        }
    };
    let (cluster, client) = tokio::join!(cluster, current_status(args.seat));
    let is_unconfigured = matches!((&cluster, &client), (Ok(None), Ok(None)));
    if is_unconfigured && services.is_empty() {
        return Err(no_cluster());
    }
    if output::is_json() {
        let services = std::collections::BTreeMap::from_iter(services);
        output::json(
            &json!({ "cluster": cluster.as_ref().ok(), "client": client.as_ref().ok(), "services": services }),
        )?;
    } else {
        let mut parts = Vec::from_iter(cluster.iter().flatten().map(ClusterStatus::text));
        parts.push(services.iter().map(|(role, state)| format!("this machine  {role}: {state}\n")).collect());
        parts.extend(client.iter().flatten().map(ToString::to_string));
        parts.retain(|part| !part.is_empty());
        output::print(&output::clean_lines(&parts.join("\n")))?;
        if is_unconfigured && services.iter().any(|(role, _)| *role == "broker") {
            super::warn(no_cluster());
        }
    }
    cluster.and(client).map(|_| ExitCode::SUCCESS)
}

pub(crate) async fn whoami(args: Args, global: &Global) -> anyhow::Result<ExitCode> {
    let admin: Option<CallerView> = match global.selected_context()? {
        Some(_) => Some(super::client(global)?.read("/api/v1/whoami", &[]).await?),
        None => None,
    };
    let client = current_status(args.seat).await?;
    if admin.is_none() && client.is_none() {
        return Err(no_cluster().context("not signed in"));
    }
    if output::is_json() {
        let client = client.map(|status| json!({ "id": status.id, "login": status.login }));
        output::json(&json!({ "administrator": admin, "client": client }))?;
        return Ok(ExitCode::SUCCESS);
    }
    admin.iter().try_for_each(output::details)?;
    if let Some(status) = client {
        let who = match status.login {
            // The sign-in that it remembers no longer counts.
            _ if status.is_expelled || status.must_enrol => {
                format!("{}: this device is no longer accepted; see `selvedge client status`", status.id)
            }
            Some(login) => login.to_string(),
            None => status.id,
        };
        output::line(output::clean(&format!("client   {who}")))?;
    }
    Ok(ExitCode::SUCCESS)
}

async fn cluster_status(client: &Client) -> anyhow::Result<ClusterStatus> {
    // A lead's refused requests would be audited. Unlike `whoami`, this route answers without a quorum.
    let is_lead = client.read::<ClusterView>("/api/v1/cluster", &[]).await?.state_hash.is_empty();
    let (view, health, connectors, applications) = tokio::join!(
        cluster::view(client),
        OptionFuture::from((!is_lead).then(|| health::collect(client))),
        OptionFuture::from((!is_lead).then(|| client.read::<ConnectorList>("/api/v1/connectors", &[]))),
        object::list(client, Kind::Segment)
    );
    let view = view?;
    let problems =
        health.transpose()?.map(|(findings, _)| findings.iter().map(|finding| finding.message.clone()).collect());
    let connectors = connectors.and_then(Result::ok).map(|list| list.connectors);
    Ok(ClusterStatus {
        name: view.trust_domain.clone(),
        endpoint: client.name(),
        leader: view.brokers.iter().find(|row| row.leader).map(|row| row.name.clone()),
        brokers: view.brokers.iter().filter(|row| !row.removed).count(),
        connectors: connectors.as_ref().map(|rows| rows.iter().filter(|row| !row.machine.revoked).count()),
        connectors_online: connectors.map(|rows| rows.iter().filter(|row| row.machine.up).count()),
        applications: applications.ok().map(|list| list.objects.len()),
        problems,
    })
}

impl ClusterStatus {
    fn text(&self) -> String {
        let health = match self.problems.as_deref() {
            None => "not shown to team leads".to_owned(),
            Some([]) => "healthy".to_owned(),
            Some([only]) => format!("{only}; see `selvedge health`"),
            Some(several) => format!("{} problems; see `selvedge health`", several.len()),
        };
        let lines = [
            ("cluster", format!("{} at {}", self.name, self.endpoint)),
            ("health", health),
            ("brokers", format!("{} (leader: {})", self.brokers, self.leader.as_deref().unwrap_or("none"))),
            (
                "connectors",
                format!("{} of {} online", output::cell(&self.connectors_online), output::cell(&self.connectors)),
            ),
            ("applications", output::cell(&self.applications)),
        ];
        let shown = lines.iter().filter(|(label, _)| self.problems.is_some() || *label != "connectors");
        shown.map(|(label, value)| format!("{label:<14}{}\n", output::clean(value))).collect()
    }
}
