//! What is known about devices: reports of device management systems, and which posture profiles a device satisfies.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::change::ChangedInfo;
use selvedge_api::posture::{PostureView, Report, ReportView, SerialList, UnsatisfiedView};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::{Input, Params};
use selvedge_broker_context::read::Seen;
use selvedge_domain::command::Body;
use selvedge_domain::rows::{self, Device, DeviceFacts};
use selvedge_domain::{posture, spec};
use serde::Deserialize;
use serde_json::Value;
use utoipa::IntoParams;

use crate::Context;
use crate::api::id_of;

/// Reports a device's posture.
#[utoipa::path(post, path = "/api/v1/devices/{id}/posture", tag = "identity", request_body = Report,
    params(("id" = String, Path, description = "ID of the device, as `selvedge client status` shows it")),
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem), (status = 409, body = Problem),
        (status = 422, body = Problem)))]
pub(crate) async fn report_posture(
    State(context): State<Arc<Context>>,
    Path(id): Path<String>,
    caller: Caller,
    wanted: Wanted,
    Input(report): Input<Report>,
) -> Result<Response, Problem> {
    let at_ms = report.at.as_deref().map(time_ms).transpose()?.unwrap_or_default();
    let fact = |(name, value): (String, Value)| Ok::<_, Problem>(text(&name, value)?.map(|value| (name, value)));
    let facts = report.facts.into_iter().filter_map(|one| fact(one).transpose());
    let body = Body::ReportFacts(DeviceFacts {
        device: id_of(&id)?,
        source: report.source,
        number: 0,
        at_ms,
        facts: facts.collect::<Result<_, Problem>>()?,
    });
    let changed = context.change(&caller, &wanted, "device.posture", &format!("device/{id}"), body).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}

fn time_ms(text: &str) -> Result<u64, Problem> {
    let time = text.parse::<jiff::Timestamp>().ok().and_then(|time| u64::try_from(time.as_millisecond()).ok());
    // In a command, 0 means now.
    time.map(|time_ms| time_ms.max(1))
        .ok_or_else(|| Problem::invalid("`at` must be a time such as `2026-05-31T08:00:00Z`"))
}

/// A fact's value as text; none if it is unknown.
fn text(name: &str, value: Value) -> Result<Option<String>, Problem> {
    match value {
        Value::Null => Ok(None),
        Value::Bool(value) => Ok(Some(value.to_string())),
        Value::Number(value) => Ok(Some(value.to_string())),
        Value::String(value) => Ok(Some(value.trim().to_owned())),
        _ => Err(Problem::invalid(format!(
            "fact `{}` must be text, a number, `true` or `false`",
            selvedge_broker_audit::clipped(name)
        ))),
    }
}

/// Whose serial numbers to return.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct SerialSource {
    /// The source that has reported them; `client`, the devices themselves, if omitted.
    source: Option<String>,
}

/// Lists the serial numbers of devices, to match them with those that a device management system knows.
#[utoipa::path(get, operation_id = "list_serials", path = "/api/v1/devices/serials", tag = "identity",
    params(SerialSource), responses((status = 200, body = SerialList)))]
pub(crate) async fn serials(Seen(state): Seen, Params(asked): Params<SerialSource>) -> Json<SerialList> {
    let source = asked.source.as_deref().unwrap_or(spec::CLIENT).to_ascii_lowercase();
    let mut serials = BTreeMap::<String, Vec<_>>::new();
    for report in state.rows::<DeviceFacts>().filter(|report| report.source == source) {
        let fact = report.facts.iter().find(|(name, _)| name.eq_ignore_ascii_case(posture::SERIAL));
        let is_active = state.by_id::<Device>(report.device).is_some_and(|device| !device.revoked);
        if let Some(serial) = fact.and_then(|(_, text)| posture::serial(text)).filter(|_| is_active) {
            serials.entry(serial).or_default().push(report.device);
        }
    }
    Json(SerialList { serials })
}

/// Shows a device's posture, and which posture profiles it satisfies.
#[utoipa::path(get, path = "/api/v1/devices/{id}/posture", tag = "identity",
    params(("id" = String, Path, description = "ID of the device")),
    responses((status = 200, body = PostureView), (status = 404, body = Problem)))]
pub(crate) async fn device_posture(
    State(context): State<Arc<Context>>,
    Path(id): Path<String>,
    Seen(state): Seen,
) -> Result<Json<PostureView>, Problem> {
    let device = state.by_id::<Device>(id_of(&id)?);
    let device = device.ok_or_else(|| Problem::not_found(format!("device `{id}` not found")))?;
    let (id, now_ms) = (device.id(), context.cluster.now_ms());
    let profiles = state.rows::<rows::Posture>().map(|row| (state.lacks(id, &row.profile, now_ms), row.profile.name));
    let (satisfied, unsatisfied): (Vec<_>, Vec<_>) = profiles.partition(|(lacks, _)| lacks.is_empty());
    let report = |report: DeviceFacts| ReportView { source: report.source, at_ms: report.at_ms, facts: report.facts };
    Ok(Json(PostureView {
        device: id.to_string(),
        name: device.name,
        satisfied: satisfied.into_iter().map(|(_, profile)| profile).collect(),
        unsatisfied: unsatisfied.into_iter().map(|(lacks, profile)| UnsatisfiedView { profile, lacks }).collect(),
        reports: state.facts_about(id).into_iter().map(report).collect(),
    }))
}
