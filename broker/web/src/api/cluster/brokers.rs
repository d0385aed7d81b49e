//! The cluster and its brokers.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use selvedge_api::change::ChangedInfo;
use selvedge_api::cluster::{
    AutopilotSettings, BrokerView, ClusterView, Drain, NewLimit, NewTime, Settings, Transfer, Version,
};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::{Input, Params};
use selvedge_broker_context::read::Seen;
use selvedge_broker_jobs::health::placement;
use selvedge_domain::audit::json::limits;
use selvedge_domain::command::{
    Body, DrainBroker, KeepJournal, PutBroker, PutSettings, RaiseMinVersion, RemoveBroker, SetLimit, SetTime,
};
use selvedge_domain::limits::DRAIN_MS_DEFAULT;
use selvedge_domain::placement::Tolerance;
use selvedge_domain::rows::{Broker, BrokerRole};
use serde::Deserialize;
use utoipa::IntoParams;

use crate::Context;
use crate::api::node_of;

/// How long a leader that is being removed may take to hand over leadership.
const HAND_OVER_WAIT: Duration = Duration::from_secs(10);
const HAND_OVER_POLL: Duration = Duration::from_millis(50);
/// Furthest ahead of this broker's own clock that cluster time can be set.
const AHEAD_MS_MAX: u64 = 60_000;

/// Shows the cluster: members, roles, leader and replication lag.
#[utoipa::path(get, path = "/api/v1/cluster", tag = "cluster", responses((status = 200, body = ClusterView)))]
pub(crate) async fn show(State(context): State<Arc<Context>>, caller: Caller, Seen(state): Seen) -> Json<ClusterView> {
    let status = context.cluster.status();
    let cluster = state.cluster().unwrap_or_default();
    let newest = status.members.iter().filter_map(|member| member.version).max();
    let version_next = newest.filter(|newest| *newest > cluster.version);
    // An unconverted broker reads its rows as if they were converted.
    let version = if context.cluster.is_unconverted() { status.version } else { cluster.version };
    let broker = |row: Broker| {
        let load = context.routing.as_ref().and_then(|routing| routing.load(row.node));
        let member = status.members.iter().find(|member| member.node == row.node);
        BrokerView {
            node: row.node.to_string(),
            roles: row.roles().map(BrokerRole::name).map(str::to_owned).collect(),
            raft: member
                .map_or("none", |member| if member.voter && !member.promoting { "voter" } else { "learner" })
                .to_owned(),
            leader: status.leader == Some(row.node),
            this: status.node == row.node,
            lag_entries: member.and_then(|member| member.lag_entries),
            last_contact_ms: member.and_then(|member| member.last_contact_ms),
            has_lease: member.and_then(|member| member.has_lease),
            build: member.and_then(|member| member.build.clone()),
            version: member.and_then(|member| member.version),
            holds_raise_back: version_next.is_some() && member.is_some_and(|member| member.version < version_next),
            name: row.name,
            region: row.region,
            host: row.host,
            edge: row.edge,
            web: row.web,
            peer: row.peer,
            draining: row.draining,
            drain_until_ms: row.draining.then_some(row.drain_until_ms),
            drains: load.map(|load| load.draining),
            sessions: load.map(|load| load.sessions),
            sessions_cut: load.map(|load| load.sessions_cut),
            removed: row.removed,
            joined_ms: row.joined_ms,
        }
    };
    let mut view = ClusterView {
        journal_keep_ms: cluster.journal_keep_ms(),
        limits: limits(&cluster),
        cluster_id: hex::encode(&cluster.cluster_id),
        trust_domain: cluster.trust_domain.clone(),
        pin: context.anchors.pin().to_string(),
        version,
        version_next,
        epoch: status.epoch,
        held_before_epoch: cluster.held_before_epoch,
        position: state.position().to_string(),
        state_hash: status.state_hash.clone(),
        revision: cluster.policy_revision,
        lease_ms: cluster.lease_ms,
        hold_ms: cluster.hold_ms,
        now_ms: status.now_ms,
        this: status.node.to_string(),
        leader: status.leader.map(|node| node.to_string()),
        term: status.term,
        applied: status.applied,
        last_log: status.last_log,
        enforced: status.enforced,
        lease_left_ms: status.lease_left_ms,
        lease_open: context.cluster.lease().open(),
        brokers: state.rows::<Broker>().map(broker).collect(),
        tolerance: Some(Tolerance::of(&placement::members(&state, &status))),
        autopilot: state.autopilot().map(|it| AutopilotSettings {
            voters: it.voters,
            leader_region: (!it.leader_region.is_empty()).then_some(it.leader_region),
        }),
    };
    if caller.scope.is_some() {
        crate::api::people::leads::limit_cluster(&mut view);
    }
    Json(view)
}

/// Changes cluster settings: either the lease and reconnect grace period, or event retention.
#[utoipa::path(put, path = "/api/v1/cluster/settings", tag = "cluster", request_body = Settings,
    responses((status = 200, body = ChangedInfo), (status = 422, body = Problem)))]
pub(crate) async fn settings(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(settings): Input<Settings>,
) -> Result<Response, Problem> {
    let now = context.newest().await?.cluster().unwrap_or_default();
    let body = match settings {
        Settings { lease_ms: None, hold_ms: None, journal_keep_ms: Some(keep_ms) } => {
            Body::KeepJournal(KeepJournal { keep_ms })
        }
        Settings { lease_ms, hold_ms, journal_keep_ms: None } if lease_ms.or(hold_ms).is_some() => {
            let (lease_ms, hold_ms) = (lease_ms.unwrap_or(now.lease_ms), hold_ms.unwrap_or(now.hold_ms));
            Body::PutSettings(PutSettings { lease_ms, hold_ms })
        }
        _ => return Err(Problem::invalid("specify either `lease_ms` and `hold_ms`, or `journal_keep_ms`")),
    };
    let changed = context.change(&caller, &wanted, "cluster.settings", "cluster", body).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}

/// Changes a limit on the size of the installation.
#[utoipa::path(put, path = "/api/v1/cluster/limits", tag = "cluster", request_body = NewLimit,
    responses((status = 200, body = ChangedInfo), (status = 422, body = Problem)))]
pub(crate) async fn set_limit(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(NewLimit { limit, value }): Input<NewLimit>,
) -> Result<Response, Problem> {
    let body = Body::SetLimit(SetLimit { limit: limit.into(), value });
    let changed = context.change(&caller, &wanted, "cluster.limit", limit.name(), body).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct FinaliseParams {
    /// Whether the responding broker first writes a backup, if it has a recovery key (default: true).
    backup: Option<bool>,
}

/// Finalises an upgrade by setting the cluster version. This is permanent: older builds no longer start.
#[utoipa::path(put, path = "/api/v1/cluster/version", tag = "cluster", params(FinaliseParams), request_body = Version,
    responses((status = 200, body = ChangedInfo), (status = 409, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn raise_version(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Params(params): Params<FinaliseParams>,
    Input(Version { version }): Input<Version>,
) -> Result<Response, Problem> {
    if params.backup.unwrap_or(true) && version > context.cluster.state().version() {
        super::backups::before_finalising(&context, &caller).await?;
    }
    let body = Body::RaiseMinVersion(RaiseMinVersion { version });
    let changed = context.change(&caller, &wanted, "cluster.raise_version", "cluster", body).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}

/// Starts or stops draining a broker.
#[utoipa::path(post, path = "/api/v1/cluster/brokers/{node}/drain", tag = "cluster", request_body = Drain,
    params(("node" = String, Path, description = "node ID")),
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem)))]
pub(crate) async fn drain(
    State(context): State<Arc<Context>>,
    Path(node): Path<String>,
    caller: Caller,
    wanted: Wanted,
    Input(drain): Input<Drain>,
) -> Result<Response, Problem> {
    let action = if drain.draining { "broker.drain" } else { "broker.undrain" };
    let within_ms = drain.deadline_ms.unwrap_or(DRAIN_MS_DEFAULT);
    let body = Body::DrainBroker(DrainBroker { node: node_of(&node)?, draining: drain.draining, within_ms });
    let changed = context.change(&caller, &wanted, action, &format!("broker/{node}"), body).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}

/// Makes a learner a voter once it has caught up, and gives it the `voter` role if it lacks it.
#[utoipa::path(post, path = "/api/v1/cluster/brokers/{node}/promote", tag = "cluster",
    params(("node" = String, Path, description = "node ID")),
    responses((status = 204), (status = 404, body = Problem), (status = 409, body = Problem)))]
pub(crate) async fn promote(
    State(context): State<Arc<Context>>,
    Path(node): Path<String>,
    caller: Caller,
    wanted: Wanted,
) -> Result<Response, Problem> {
    let number = node_of(&node)?;
    let row = context.newest().await?.broker(number);
    let row = row.ok_or_else(|| Problem::not_found(format!("broker `{number}` not found")))?;
    if !row.has(BrokerRole::Voter) {
        let roles = [row.roles.clone(), vec![BrokerRole::Voter as i32]].concat();
        context.change(&caller, &wanted, "broker.role", &format!("broker/{node}"), with_roles(row, roles)).await?;
    }
    let result = context.cluster.promote(&caller.asker(), number).await.map_err(Problem::from);
    membership_record(&context, &caller, "broker.promote", &node, &result).await;
    result?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// The command that replaces a broker's roles.
pub(super) fn with_roles(row: Broker, roles: Vec<i32>) -> Body {
    let Broker { node, name, region, host, edge, web, peer, .. } = row;
    Body::PutBroker(PutBroker { node, name, region, host, edge, web, peer, roles })
}

/// Removes a broker permanently.
///
/// Its identity becomes invalid at once, and it leaves the cluster. If it is the leader, it hands over leadership
/// first. Repeat the request to resume an interrupted removal.
#[utoipa::path(delete, path = "/api/v1/cluster/brokers/{node}", tag = "cluster",
    params(("node" = String, Path, description = "node ID")),
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem), (status = 409, body = Problem)))]
pub(crate) async fn remove(
    State(context): State<Arc<Context>>,
    Path(node): Path<String>,
    caller: Caller,
    wanted: Wanted,
) -> Result<Response, Problem> {
    let number = node_of(&node)?;
    let members = context.cluster.status().members;
    if members.iter().any(|member| member.node == number && member.voter)
        && members.iter().filter(|member| member.voter).count() == 1
    {
        return Err(Problem::conflict("cannot remove the last voter"));
    }
    if context.cluster.status().leader == Some(number) {
        let result = hand_over_from(&context, &caller, number).await;
        membership_record(&context, &caller, "cluster.transfer", &node, &result).await;
        result?;
    }
    let body = Body::RemoveBroker(RemoveBroker { node: number });
    let changed = context.change(&caller, &wanted, "broker.remove", &format!("broker/{node}"), body).await?;
    // From here on, the others refuse calls from a broker that removed itself; the leader drops it from the membership.
    if number != context.cluster.node() {
        let result = context.cluster.remove(&caller.asker(), number).await.map_err(Problem::from);
        membership_record(&context, &caller, "broker.leave", &node, &result).await;
        result?;
    }
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}

/// Hands leadership to the most suitable voter, and waits until another broker leads.
async fn hand_over_from(context: &Context, caller: &Caller, leader: u64) -> Result<(), Problem> {
    context.cluster.transfer_leader(&caller.asker(), None).await?;
    let deadline = tokio::time::Instant::now() + HAND_OVER_WAIT;
    while context.cluster.status().leader.is_none_or(|now| now == leader) {
        if tokio::time::Instant::now() >= deadline {
            return Err(Problem::unavailable("no_leader", "the leadership transfer timed out; retry"));
        }
        tokio::time::sleep(HAND_OVER_POLL).await;
    }
    Ok(())
}

/// Transfers leadership to another voter.
#[utoipa::path(post, path = "/api/v1/cluster/transfer", tag = "cluster", request_body = Transfer,
    responses((status = 204), (status = 409, body = Problem)))]
pub(crate) async fn transfer(
    State(context): State<Arc<Context>>,
    caller: Caller,
    Input(transfer): Input<Transfer>,
) -> Result<Response, Problem> {
    let to = transfer.to.as_deref().map(node_of).transpose()?;
    let result = context.cluster.transfer_leader(&caller.asker(), to).await.map_err(Problem::from);
    let target = transfer.to.unwrap_or_default();
    membership_record(&context, &caller, "cluster.transfer", &target, &result).await;
    result?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Sets cluster time forward.
///
/// For use after the voters' clocks have stepped by more than cluster time follows by itself. Cluster time never goes
/// back, so a time ahead of this broker's own clock is rejected.
#[utoipa::path(post, path = "/api/v1/cluster/time", tag = "cluster", request_body = NewTime,
    responses((status = 200, body = ChangedInfo), (status = 422, body = Problem)))]
pub(crate) async fn set_time(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(new): Input<NewTime>,
) -> Result<Response, Problem> {
    let wall_ms = context.cluster.wall_ms();
    if new.time_ms > wall_ms.saturating_add(AHEAD_MS_MAX) {
        let detail = format!(
            "the time is ahead of this broker's clock ({wall_ms} ms), and cluster time can never be set back through the API"
        );
        return Err(Problem::invalid(detail));
    }
    let (target, body) = (new.time_ms.to_string(), Body::SetTime(SetTime { time_ms: new.time_ms }));
    let changed = context.change(&caller, &wanted, "cluster.set-time", &target, body).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}

/// Records a membership change in the journal. Such changes go through Raft directly, not through a log command.
pub(super) async fn membership_record(
    context: &Context,
    caller: &Caller,
    action: &str,
    node: &str,
    result: &Result<(), Problem>,
) {
    let outcome = result.as_ref().map_or_else(|problem| problem.code, |()| "done");
    context.record_direct(caller, action, &format!("broker/{node}"), outcome).await;
}
