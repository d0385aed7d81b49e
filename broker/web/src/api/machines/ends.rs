//! Devices, workloads and connectors, and how they are revoked.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::change::ChangedInfo;
use selvedge_api::machines::{
    ConnectorList, ConnectorView, Move, Moved, ReleaseAsked, Revoke, WorkloadList, WorkloadView,
};
use selvedge_broker_audit::clipped;
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::Input;
use selvedge_broker_context::read::Seen;
use selvedge_broker_context::shut_out::Order;
use selvedge_broker_jobs::health::machines::{Attached, reports};
use selvedge_domain::command::{self, Body, MoveConnector, Release, Subject};
use selvedge_domain::rows::{
    Broker, Connector, ConnectorGroup, EnrolKind, Ephemeral, JoinRule, Placement, Segment, Workload,
};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Id, State as Applied};

use crate::Context;

/// Lists workloads.
#[utoipa::path(get, path = "/api/v1/workloads", tag = "identity", responses((status = 200, body = WorkloadList)))]
pub(crate) async fn workloads(Seen(state): Seen) -> Json<WorkloadList> {
    let rules: Vec<JoinRule> = state.rows().collect();
    let view = |row: Workload| {
        let rules = rules.iter().filter(|rule| rule.target == row.id());
        let placed = state.find::<Placement>(IndexKey::name(&row.name)).map(|placement| placement.spec(&state));
        let (site, addresses) = placed.map(|placed| (placed.site, placed.addresses)).unzip();
        WorkloadView {
            id: row.id().to_string(),
            site,
            addresses: addresses.unwrap_or_default(),
            held: !row.revoked && state.is_held(row.id(), row.vouched_epoch),
            instances: row.instances,
            join_rules: rules.clone().map(|rule| rule.spec.name.clone()).collect(),
            joined: rules.map(|rule| state.count_of::<Ephemeral>(rule.id())).sum(),
            revoked: row.revoked,
            name: row.name,
        }
    };
    Json(WorkloadList { workloads: state.rows::<Workload>().map(view).collect() })
}

/// Lists connectors with their availability.
#[utoipa::path(get, path = "/api/v1/connectors", tag = "identity", responses((status = 200, body = ConnectorList)))]
pub(crate) async fn connectors(State(context): State<Arc<Context>>, Seen(state): Seen) -> Json<ConnectorList> {
    let routing = context.routing.as_deref();
    let attached = Attached::now(&context.jobs);
    let view = |row: Connector| {
        let seen = reports(&state, routing, row.id());
        let up = !row.revoked && seen.iter().any(|seen| seen.up);
        ConnectorView {
            group: row.group.and_then(|id| state.by_id::<ConnectorGroup>(id)).map(|row| row.name).unwrap_or_default(),
            copied: routing.is_some_and(|routing| routing.is_copied(row.id())),
            ephemeral: row.ephemeral,
            machine: attached.view(&state, up, row.enrolled_ms, row.into()),
            seen,
        }
    };
    Json(ConnectorList { connectors: state.rows::<Connector>().map(view).collect() })
}

/// Revokes a device, workload, connector or broker: its certificates become invalid and its sessions are closed. Without a
/// quorum, the reachable brokers shut a device out, and the response is 503 with the code `held`.
#[utoipa::path(post, path = "/api/v1/revoke", tag = "identity", request_body = Revoke,
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem)))]
pub(crate) async fn revoke(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(revoke): Input<Revoke>,
) -> Result<Response, Problem> {
    let found = subject(&context.cluster.state(), &revoke.subject);
    caller.need_subject(&found)?;
    let device = if let Ok(Subject::Device(id)) = found { Some((Order::RevokeDevice, id)) } else { None };
    let revoked = async {
        let body = Body::Revoke(command::Revoke { subject: Some(found?) });
        context.change(&caller, &wanted, "revoke", &revoke.subject, body).await
    };
    let changed = context.shutting_out(&caller, device, revoked).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}

/// Moves a connector to another connector group. Sessions to applications that only the old group reaches are closed.
#[utoipa::path(post, path = "/api/v1/connectors/move", tag = "identity", request_body = Move,
    responses((status = 200, body = Moved), (status = 404, body = Problem)))]
pub(crate) async fn move_connector(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(Move { connector, group }): Input<Move>,
) -> Result<Response, Problem> {
    let target = format!("connector/{connector}");
    let before = context.cluster.state();
    let Subject::Connector(id) = subject(&before, &target)? else {
        return Err(Problem::not_found("connector not found"));
    };
    let body = Body::MoveConnector(MoveConnector { connector: id, group });
    let changed = context.change(&caller, &wanted, "connector.move", &target, body).await?;
    let old = before.by_id::<Connector>(id).and_then(|row| row.group);
    let warning = old.and_then(|old| deserted(&context.cluster.state(), old));
    Ok(changed.answer(StatusCode::OK, Moved { warning, changed: changed.info(&context) }))
}

/// A warning if a group serves segments but has no connectors.
fn deserted(state: &Applied, group: Id) -> Option<String> {
    if state.rows::<Connector>().any(|row| !row.revoked && row.group == Some(group)) {
        return None;
    }
    let served = state.rows::<Segment>().filter(|segment| segment.connector_groups.contains(&group));
    let served: Vec<String> = served.map(|segment| segment.name).collect();
    let name = state.by_id::<ConnectorGroup>(group)?.name;
    (!served.is_empty()).then(|| {
        format!(
            "connector group `{name}` has no connectors left, but serves {}",
            selvedge_broker_context::names::some_of(&served, "applications")
        )
    })
}

/// Re-enables identities quarantined by a restore: one device, workload or connector, or all of them.
#[utoipa::path(post, path = "/api/v1/release", tag = "identity", request_body = ReleaseAsked,
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn release(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(asked): Input<ReleaseAsked>,
) -> Result<Response, Problem> {
    let (release, target) = match asked {
        ReleaseAsked { subject: Some(text), cluster_id: None } => {
            (Release::of(subject(&context.cluster.state(), &text)?), text)
        }
        ReleaseAsked { subject: None, cluster_id: Some(id) } => {
            let bytes = hex::decode(&id).ok().and_then(|bytes| <[u8; 16]>::try_from(bytes).ok());
            let cluster_id = bytes.ok_or_else(|| Problem::invalid("`cluster_id` must be 32 hexadecimal digits"))?;
            (Release::everything(cluster_id), format!("cluster/{id}"))
        }
        _ => return Err(Problem::invalid("specify either `subject` or `cluster_id`")),
    };
    let changed = context.change(&caller, &wanted, "release", &target, Body::Release(release)).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}

pub(crate) fn subject(state: &Applied, text: &str) -> Result<Subject, Problem> {
    let wrong = || {
        Problem::invalid(
            "specify `device/ID`, `workload/NAME`, `connector/NAME`, `gateway/NAME`, `agent/NAME`, `portal/NAME` or \
             `broker/NAME`",
        )
    };
    let (kind, which) = text.split_once('/').ok_or_else(wrong)?;
    let kind = EnrolKind::named(kind).ok_or_else(wrong)?;
    let text = clipped(text);
    if kind == EnrolKind::Broker {
        let named = state.rows::<Broker>().filter(|row| !row.removed && row.name == which).map(|row| row.node);
        return Ok(Subject::Broker(which.parse().or_else(|_| only(&text, named))?));
    }
    let id = which.parse().or_else(|_| {
        // A revoked workload keeps its name to itself; the names of others are free again.
        let named = state.enrolled_named(kind, which).into_iter();
        if kind != EnrolKind::Workload && !named.as_slice().is_empty() && named.as_slice().iter().all(|row| row.revoked)
        {
            return Err(Problem::not_found(format!("`{text}` was revoked, which is permanent: it must enrol again")));
        }
        only(&text, named.filter(|row| !row.revoked || kind == EnrolKind::Workload).map(|row| row.id))
    })?;
    kind.subject(id).ok_or_else(wrong)
}

/// The only thing with a name.
pub(crate) fn only<T: ToString>(name: &str, found: impl Iterator<Item = T>) -> Result<T, Problem> {
    let mut found: Vec<T> = found.collect();
    match (found.pop(), found.is_empty()) {
        (Some(one), true) => Ok(one),
        (None, _) => Err(Problem::not_found(format!("`{name}` not found"))),
        (Some(last), false) => {
            let ids: Vec<String> = found.iter().chain([&last]).map(ToString::to_string).collect();
            Err(Problem::invalid(format!("the name `{name}` is ambiguous: use one of the IDs {}", ids.join(", "))))
        }
    }
}

#[cfg(test)]
mod tests {
    use selvedge_broker_core::routing::Routing;
    use selvedge_domain::RowChange;
    use selvedge_domain::rows::Availability;
    use selvedge_domain::rows::{Device, Row};
    use selvedge_domain::state::Meta;
    use selvedge_proto::relay::SoftState;

    use super::*;

    fn stored<R: Row>(row: &R) -> RowChange {
        RowChange { table: R::TABLE as u8, key: row.key(), value: Some(row.encode_to_vec().into()) }
    }

    #[test]
    fn a_revoked_device_is_reported_as_revoked_instead_of_unknown() {
        let id = Some(selvedge_domain::Id::new(1, 1));
        let device = Device { id, name: "laptop".into(), revoked: true, ..Device::default() };
        let state = Applied::load(Meta::default(), [stored(&device)]).unwrap();
        assert!(subject(&state, "device/laptop").is_err_and(|problem| problem.detail.contains("was revoked")));
    }

    #[test]
    fn the_last_report_of_a_broker_that_is_gone_does_not_make_a_connector_up() {
        let broker = |node, removed| Broker { node, name: format!("b{node}"), removed, ..Broker::default() };
        let rows = [broker(1, false), broker(2, false), broker(3, false), broker(4, true)].map(|row| stored(&row));
        let state = Applied::load(Meta::default(), rows).unwrap();
        let routing = Routing::new(1);
        for node in [2, 4] {
            routing.hear(SoftState { node, ..SoftState::default() }, None);
        }
        let up = |broker| {
            selvedge_broker_jobs::health::machines::seen(
                &state,
                Some(&routing),
                Availability { broker, up: true, ..Availability::default() },
            )
            .up
        };
        assert_eq!([1, 2, 3, 4].map(up), [true, true, false, false]);
    }
}
