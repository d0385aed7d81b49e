//! Lists and approves devices.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::change::ChangedInfo;
use selvedge_api::machines::{ApproveDevice, DeviceList, DeviceView};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::{Input, Params};
use selvedge_broker_context::read::Seen;
use selvedge_domain::command::Subject;
use selvedge_domain::rows::{Device, User};
use selvedge_domain::{Body, State as Applied};
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};

use crate::Context;
use crate::api::id_of;
use crate::api::policy::explain::user_id;
use crate::sorting::{Order, SortKey};

const DAY_MS: u64 = 86_400_000;

/// Which devices to return.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct WhichDevices {
    /// Only those of this user: `userName`, `directory/userName` or ID.
    user: Option<String>,
    /// Only names that contain this text, ignoring case.
    #[serde(default)]
    name: String,
    /// Only devices whose name or serial number contains this text, ignoring case.
    #[serde(default)]
    find: String,
    /// Like `find`, but also searches the names of their users.
    #[serde(default)]
    search: String,
    /// Only the device with this ID.
    id: Option<String>,
    /// Only devices with this status.
    #[param(inline)]
    status: Option<DeviceStatus>,
    /// Only devices that were not seen for this many days. One that was never seen counts from its enrolment.
    unseen_days: Option<u32>,
    /// Sort by `name`, `user`, `system`, `last_seen` or `status`; `-` before it reverses the order.
    sort: Option<String>,
    /// With `sort`: the number of rows to skip.
    #[serde(default)]
    offset: usize,
    /// Maximum number of devices; all if omitted.
    limit: Option<usize>,
    /// Only devices after this ID: `next` from the previous page.
    after: Option<String>,
}

/// The first of these that applies to a device.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum DeviceStatus {
    Revoked,
    Quarantined,
    Disabled,
    Unapproved,
    SignedIn,
    SignedOut,
}

/// Lists devices.
#[utoipa::path(get, path = "/api/v1/devices", tag = "identity", params(WhichDevices),
    responses((status = 200, body = DeviceList), (status = 404, body = Problem), (status = 409, body = Problem)))]
pub(crate) async fn devices(
    State(context): State<Arc<Context>>,
    Seen(state): Seen,
    Params(which): Params<WhichDevices>,
) -> Result<Json<DeviceList>, Problem> {
    let listing = tokio::task::spawn_blocking(move || list(&context, &state, &which));
    listing.await.map_err(|error| Problem::internal(&error))?.map(Json)
}

/// Approves a device, so that its user can reach applications from it.
#[utoipa::path(post, operation_id = "approve_device", path = "/api/v1/devices/approve", tag = "identity",
    request_body = ApproveDevice, responses((status = 200, body = ChangedInfo), (status = 404, body = Problem)))]
pub(crate) async fn approve(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(ApproveDevice { device }): Input<ApproveDevice>,
) -> Result<Response, Problem> {
    let Subject::Device(id) = super::ends::subject(&*context.newest().await?, &format!("device/{device}"))? else {
        return Err(Problem::not_found("device not found"));
    };
    let changed =
        context.change(&caller, &wanted, "device.approve", &format!("device/{id}"), Body::ApproveDevice(id)).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}

/// Slow: may scan all devices.
fn list(context: &Context, state: &Applied, which: &WhichDevices) -> Result<DeviceList, Problem> {
    let id = which.id.as_deref().map(id_of).transpose()?;
    let after = which.after.as_deref().map(id_of).transpose()?;
    let candidates: Box<dyn Iterator<Item = Device>> = match (&which.user, id) {
        (Some(name), _) => {
            let mut own = Vec::from_iter(state.devices_of(user_id(state, name)?));
            own.sort_by_key(Device::id);
            Box::new(own.into_iter())
        }
        (None, Some(id)) => Box::new(state.by_id::<Device>(id).into_iter()),
        (None, None) if which.status == Some(DeviceStatus::Unapproved) => {
            Box::new(state.approval_queue().filter_map(|id| state.by_id(id)))
        }
        (None, None) => Box::new(state.rows_after::<Device>(after)),
    };
    let now_ms = context.cluster.now_ms();
    let mut rows = candidates.filter(|device| {
        id.is_none_or(|id| id == device.id()) && Some(device.id()) > after && which.takes(state, device, now_ms)
    });
    let limit = which.limit.unwrap_or(usize::MAX);
    let view = |device| view(context, state, device);
    if let Some(order) = Order::of_query(which.sort.as_deref(), which.offset, after.is_some())? {
        let key = sort_key(order.field)?;
        let (page, total) = order.page(rows.map(|device| (key(state, &device), device)).collect(), which.offset, limit);
        return Ok(DeviceList { devices: page.into_iter().map(view).collect(), next: None, total: Some(total) });
    }
    let devices = Vec::from_iter(rows.by_ref().take(limit).map(view));
    let next = devices.last().filter(|_| rows.next().is_some()).map(|device| device.id.clone());
    Ok(DeviceList { devices, next, total: None })
}

impl WhichDevices {
    fn takes(&self, state: &Applied, device: &Device, now_ms: u64) -> bool {
        let contains = |text: &str, part: &str| part.is_empty() || text.to_lowercase().contains(&part.to_lowercase());
        let details = std::cell::LazyCell::new(|| state.device_details(device.id()));
        let is_found = |part: &str| {
            contains(&device.name, part) || details.serial.as_ref().is_some_and(|serial| contains(serial, part))
        };
        let unseen_ms = || now_ms.saturating_sub(details.last_seen_ms.unwrap_or(device.enrolled_ms));
        contains(&device.name, &self.name)
            && is_found(&self.find)
            && (is_found(&self.search) || contains(&owner_name(state, device), &self.search))
            && self.status.is_none_or(|wanted| status(state, device) == wanted)
            && self.unseen_days.is_none_or(|days| unseen_ms() >= u64::from(days) * DAY_MS)
    }
}

fn sort_key(field: &str) -> Result<fn(&Applied, &Device) -> SortKey, Problem> {
    Ok(match field {
        "name" => |_, device| SortKey::text(&device.name),
        "user" => |state, device| SortKey::text(&owner_name(state, device)),
        "system" => |state, device| SortKey::text(state.device_details(device.id()).system.as_deref().unwrap_or("")),
        "last_seen" => |state, device| SortKey::Number(state.device_details(device.id()).last_seen_ms.unwrap_or(0)),
        "status" => |state, device| SortKey::Number(status(state, device) as u64),
        _ => return Err(Order::unknown("`name`, `user`, `system`, `last_seen` and `status`")),
    })
}

fn status(state: &Applied, device: &Device) -> DeviceStatus {
    if device.revoked {
        DeviceStatus::Revoked
    } else if state.is_held(device.id(), device.vouched_epoch) {
        DeviceStatus::Quarantined
    } else if device.disabled {
        DeviceStatus::Disabled
    } else if device.unapproved {
        DeviceStatus::Unapproved
    } else if state.login_on(device.id()).is_some_and(|login| state.user_in(&login).is_some()) {
        DeviceStatus::SignedIn
    } else {
        DeviceStatus::SignedOut
    }
}

/// Empty if the user was deleted.
fn owner_name(state: &Applied, device: &Device) -> String {
    device.user.and_then(|id| state.by_id::<User>(id)).map_or_else(String::new, |user| user.user_name)
}

fn view(context: &Context, state: &Applied, device: Device) -> DeviceView {
    let login = state.login_on(device.id()).filter(|_| !device.revoked);
    let user = login.as_ref().and_then(|login| state.user_in(login));
    let owner = device.user.and_then(|id| state.by_id::<User>(id));
    let details = state.device_details(device.id());
    DeviceView {
        phone: super::phones::status::of_device(context, state, &device),
        system: details.system,
        client_version: details.client_version,
        serial: details.serial,
        last_seen_ms: details.last_seen_ms,
        user_id: owner.as_ref().map(|user| user.id().to_string()),
        login_expires_ms: login.filter(|_| user.is_some()).map(|login| login.expires_ms),
        login: user.map(|user| user.user_name),
        id: device.id().to_string(),
        held: !device.revoked && state.is_held(device.id(), device.vouched_epoch),
        user: owner.map(|user| user.user_name).unwrap_or_default(),
        name: device.name,
        enrolled_ms: device.enrolled_ms,
        revoked: device.revoked,
        disabled: device.disabled,
        unapproved: device.unapproved,
    }
}

#[cfg(test)]
mod tests {
    use selvedge_domain::rows::{Row, Sighting};
    use selvedge_domain::state::Meta;
    use selvedge_domain::{Id, RowChange};

    use super::*;

    #[test]
    fn a_device_is_unseen_since_its_last_sighting_or_else_its_enrolment() {
        const TODAY: u64 = 1_000;
        let which: WhichDevices = serde_json::from_value(serde_json::json!({ "unseen_days": 90 })).unwrap();
        let id = Some(Id::new(1, 1));
        for (enrolled, seen, is_taken) in
            [(400, Some(89), false), (400, Some(90), true), (400, None, true), (3, None, false)]
        {
            let device = Device { id, enrolled_ms: (TODAY - enrolled) * DAY_MS, ..Device::default() };
            let sighting = seen.map(|days: u64| Sighting {
                device: device.id(),
                at_ms: (TODAY - days) * DAY_MS,
                ..Sighting::default()
            });
            let stored = |row: Sighting| RowChange {
                table: Sighting::TABLE as u8,
                key: row.key(),
                value: Some(prost::Message::encode_to_vec(&row).into()),
            };
            let state = Applied::load(Meta::default(), sighting.map(stored)).unwrap();
            assert_eq!(which.takes(&state, &device, TODAY * DAY_MS), is_taken, "{enrolled} {seen:?}");
        }
    }
}
