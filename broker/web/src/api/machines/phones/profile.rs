//! Adds a phone whose configuration an administrator distributes.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use selvedge_api::phones::{NewPhoneProfile, PhoneProfile};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::Input;
use selvedge_domain::command::{AddPhone, Body, NewPhone};
use selvedge_domain::rows::{Device, User, Zone};

use super::{find_access, not_found};
use crate::Context;
use crate::api::policy::explain::user_id;

/// Adds a phone for a user. It has no access until the user signs in on it.
#[utoipa::path(post, operation_id = "add_phone", path = "/api/v1/phones", tag = "identity",
    request_body = NewPhoneProfile,
    responses((status = 201, body = PhoneProfile), (status = 404, body = Problem), (status = 409, body = Problem),
        (status = 422, body = Problem)))]
pub(crate) async fn create(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(new): Input<NewPhoneProfile>,
) -> Result<Response, Problem> {
    let public_key = STANDARD.decode(&new.public_key).ok().filter(|key| key.len() == 32);
    let public_key = public_key.ok_or_else(|| Problem::invalid("`public_key` must be 32 bytes in base64"))?;
    let state = context.newest().await?;
    let access = find_access(&state, new.portal_group.as_deref())?;
    if access.enabled && access.public_key.is_empty() {
        return Err(Problem::unavailable("no_phone_key", "the portal group's key is being created: try again"));
    }
    let user = state.by_id::<User>(user_id(&state, &new.user)?).ok_or_else(|| not_found("user", &new.user))?;
    let networks = state.phone_networks(&context.decider.indexes(&state).policies, &access, &user);
    let phone = NewPhone { name: new.name, group: access.group, public_key, server_key: access.public_key, networks };
    let body = Body::AddPhone(AddPhone { user: user.id(), phone });
    let changed = context.change(&caller, &wanted, "phone.export", &format!("user/{}", user.id()), body).await?;

    // A repeated request gets the values that the first one stored.
    let state = changed.state(&context)?;
    let device = changed.done.ids.last().and_then(|id| state.by_id::<Device>(*id));
    let Some(Device { id: Some(id), phone: Some(phone), .. }) = device else {
        return Err(Problem::conflict("the phone has already been deleted"));
    };
    let profile = PhoneProfile {
        device: id.to_string(),
        server_key: STANDARD.encode(&phone.server_key),
        endpoint: phone.endpoint,
        networks: phone.networks,
        search: state.rows::<Zone>().filter(|zone| zone.search).map(|zone| zone.name).collect(),
        changed: changed.info(&context),
    };
    Ok(changed.answer(StatusCode::CREATED, profile))
}
