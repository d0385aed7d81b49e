//! Machines that wait for an administrator to readmit them.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::change::ChangedInfo;
use selvedge_api::health::Finding;
use selvedge_api::machines::{ReadmissionAnswer, ReadmissionList, ReadmissionView};
use selvedge_broker_audit::clipped;
use selvedge_domain::State as Applied;
use selvedge_domain::command::{Body, Readmit};
use selvedge_domain::rows::{AuthorityStanding, Readmission};
use selvedge_proto::renewal::LATE_MS_MAX;

use super::ends::only;
use super::some_of;
use crate::auth::Caller;
use crate::change::Wanted;
use crate::input::Input;
use crate::read::Seen;
use crate::returning::request_id;
use crate::{Context, Problem};

/// Lists the machines that wait for readmission.
#[utoipa::path(get, path = "/api/v1/readmissions", tag = "identity", responses((status = 200, body = ReadmissionList)))]
pub(super) async fn list_readmissions(Seen(state): Seen) -> Json<ReadmissionList> {
    Json(ReadmissionList { readmissions: views(&state) })
}

/// Readmits a machine whose certificate expired long ago or is newer than a restored backup, or rejects it.
#[utoipa::path(post, path = "/api/v1/readmit", tag = "identity", request_body = ReadmissionAnswer,
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem), (status = 422, body = Problem)))]
pub(super) async fn readmit(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(answer): Input<ReadmissionAnswer>,
) -> Result<Response, Problem> {
    let ReadmissionAnswer { request, target, reject } = answer;
    let state = context.newest().await?;
    // Never by name, which could stand for a key that the administrator has not seen.
    let mut matching = views(&state);
    matching.retain(|view| view.id == request);
    only(&clipped(&request), matching.iter().map(|view| &view.id))?;
    let view = matching.remove(0);
    let key_sha256 = hex::decode(&view.key_sha256).map_err(|error| Problem::internal(&error))?;
    let body = Body::Readmit(Readmit { key_sha256, target: target.unwrap_or_default(), reject });
    let action = if reject { "readmit.reject" } else { "readmit" };
    let changed = context.change(&caller, &wanted, action, &view.subject, body).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}

/// Devices are left out: their users only have to sign in again.
pub(super) fn finding(state: &Applied) -> Option<Finding> {
    let machines = views(state).into_iter().filter(|view| !view.subject.starts_with("device/"));
    let names: Vec<String> = machines.map(|view| if view.needs_target { view.subject } else { view.name }).collect();
    let message = format!(
        "waiting for readmission, with a certificate that expired long ago, is newer than a restored backup, or is \
         from a compromised CA: {}",
        some_of(&names, "machines")
    );
    let next = "list the requests with `selvedge cluster readmit`, then run `selvedge cluster readmit ID`";
    (!names.is_empty()).then(|| Finding::new("certificate_readmission", "cluster", message, next))
}

fn views(state: &Applied) -> Vec<ReadmissionView> {
    state.readmissions().into_iter().filter_map(|row| view(state, row)).collect()
}

fn view(state: &Applied, Readmission { request, asked_ms, .. }: Readmission) -> Option<ReadmissionView> {
    let subject = request.certificate.of?;
    let enrolled = state.enrolled(subject);
    let is_compromised = state.authority_standing(request.certificate.authority) == AuthorityStanding::Compromised;
    let reason = match &enrolled {
        _ if is_compromised => "signed by a compromised CA: may be the thief's",
        None => "enrolled after the backup",
        Some(_) if request.certificate.not_after_ms.saturating_add(LATE_MS_MAX) < asked_ms => "certificate expired",
        Some(_) => "renewed after the backup, without proof",
    };
    Some(ReadmissionView {
        id: request_id(&request.certificate.key_sha256),
        key_sha256: hex::encode(&request.certificate.key_sha256),
        subject: subject.to_string(),
        needs_target: enrolled.is_none(),
        name: enrolled.map_or(request.name, |row| row.name),
        address: request.address,
        reason: reason.to_owned(),
    })
}
