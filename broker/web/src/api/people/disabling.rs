//! Disabling users and devices, and enabling them again.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::change::ChangedInfo;
use selvedge_api::people::Which;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::Input;
use selvedge_broker_context::shut_out::Order;
use selvedge_broker_context::{Problem, spelling};
use selvedge_domain::State as Applied;
use selvedge_domain::command::{Body, Disable, Disabled, Subject};
use selvedge_domain::state::Unnamed;

use super::made::changed_maker;
use crate::Context;
use crate::api::machines::ends;

/// Disables a user or a device: terminates sessions, and signs a user out. Overrides the directory until re-enabled.
/// For a user, the response also has `made`, as from `GET /api/v1/made`. Without a quorum, the reachable brokers shut the
/// subject out, and the response is 503 with the code `held`.
#[utoipa::path(post, path = "/api/v1/disable", tag = "identity", request_body = Which,
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem)))]
pub(crate) async fn disable(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(which): Input<Which>,
) -> Result<Response, Problem> {
    let found = find(&context.cluster.state(), &which.subject);
    caller.need_subject(&found)?;
    let subject = found.ok().map(|(_, found)| match found {
        Disabled::User(id) => (Order::DisableUser, id),
        Disabled::Device(id) => (Order::DisableDevice, id),
    });
    context.shutting_out(&caller, subject, set(&context, &caller, &wanted, &which.subject, true)).await
}

/// Enables a user or a device that an administrator has disabled, or a user who was suspended during an outage.
#[utoipa::path(post, path = "/api/v1/enable", tag = "identity", request_body = Which,
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem)))]
pub(crate) async fn enable(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(which): Input<Which>,
) -> Result<Response, Problem> {
    set(&context, &caller, &wanted, &which.subject, false).await
}

async fn set(
    context: &Arc<Context>,
    caller: &Caller,
    wanted: &Wanted,
    subject: &str,
    disabled: bool,
) -> Result<Response, Problem> {
    let state = context.newest().await?;
    // A user who was deleted while disabled can still be enabled, so that the next one of that name is.
    let barred = || {
        state
            .bar_named(subject.strip_prefix("user/")?)
            .filter(|_| !disabled)
            .map(|bar| ("user", Disabled::User(bar.id())))
    };
    let (kind, found) = find(&state, subject).or_else(|problem| barred().ok_or(problem))?;
    let action = format!("{kind}.{}", if disabled { "disable" } else { "enable" });
    let target = match found {
        Disabled::User(id) | Disabled::Device(id) => format!("{kind}/{id}"),
    };
    let body = Body::Disable(Disable { subject: Some(found), disabled });
    let changed = context.change(caller, wanted, &action, &target, body).await?;
    Ok(match found {
        Disabled::User(id) if disabled => {
            changed.answer(StatusCode::OK, changed_maker(context, caller, id, changed.info(context)))
        }
        _ => changed.answer(StatusCode::OK, changed.info(context)),
    })
}

fn find(state: &Applied, subject: &str) -> Result<(&'static str, Disabled), Problem> {
    let Some(name) = subject.strip_prefix("user/") else {
        return match ends::subject(state, subject) {
            Ok(Subject::Device(id)) => Ok(("device", Disabled::Device(id))),
            Err(problem) if subject.starts_with("device/") => Err(problem),
            _ => Err(Problem::invalid("specify `user/NAME` or `device/NAME`")),
        };
    };
    if let Ok(id) = name.parse() {
        return Ok(("user", Disabled::User(id)));
    }
    let name = spelling::known(name, |name| state.user_named(name).is_ok());
    match state.user_named(&name) {
        Ok(user) => Ok(("user", Disabled::User(user.id()))),
        Err(Unnamed::Unknown) => {
            Err(Problem::not_found(format!("`{}` not found", selvedge_broker_audit::clipped(subject))))
        }
        Err(Unnamed::Ambiguous) => {
            Err(Problem::invalid("several directories have this user: write `user/DIRECTORY/NAME`"))
        }
    }
}
