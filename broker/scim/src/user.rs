//! Creates, reads, replaces, patches and deletes a user.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use selvedge_broker_context::input::Whole;
use selvedge_broker_context::read::{Reading, Seen};
use selvedge_broker_context::shut_out::Order;
use selvedge_broker_context::{Problem, spelling};
use selvedge_domain::command::{Body, DeleteUser, ReplaceUser, UserFields};
use selvedge_domain::rows::User;
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Id, State as Applied};
use serde_json::Value;

use super::attributes::Resource;
use super::error::Error;
use super::resource::{user_fields, user_json, user_tag};
use super::{ATTEMPTS_MAX, Answer, Asked, Freshness, Shaped, body, marked, patch};
use crate::ScimContext;

pub(super) async fn create(State(context): State<Arc<ScimContext>>, asked: Asked, whole: Shaped<Whole>) -> Answer {
    let mut fields = user_fields(body(&whole.0)?, Some(true))?;
    let state = context.cluster.state();
    fields.user_name = spelling::awaited(&state, "User", &fields.user_name);
    let name = fields.user_name.clone();
    let is_other = |form: &String| *form != name && named(&state, asked.directory, form).is_some();
    if spelling::forms(&name).any(|form| is_other(&form)) {
        return Err(Problem::conflict(format!("user `{name}` already exists")).into());
    }
    let changed = context.change(&asked.caller, &asked.wanted, "user.create", &name, Body::CreateUser(fields)).await?;
    let id = changed.done.ids.first().copied().unwrap_or_default();
    let state = changed.state(&context)?;
    let user = state.by_id::<User>(id).ok_or_else(|| Error::not_found("user", &id.to_string()))?;
    Ok(marked(answer(&asked, &state, StatusCode::CREATED, &user), &changed))
}

/// Also answers without a quorum, because Okta reads a user before it deactivates them.
pub(super) async fn read(
    State(context): State<Arc<ScimContext>>,
    Path(id): Path<String>,
    headers: HeaderMap,
    asked: Asked,
) -> Answer {
    let reading = Reading::newest_or_stale(&context, &asked.caller, &headers).await?;
    let Seen(state) = reading.seen();
    let mut response = match own(&asked, &state, &id) {
        // The user may be new, and a directory stops asking about one who is not found.
        Err(_) if reading.is_stale() => return Err(Problem::cut_off().into()),
        Err(error) => error.into_response(),
        Ok(user) if asked.is_unchanged(&user_tag(&state, &user)) => StatusCode::NOT_MODIFIED.into_response(),
        Ok(user) => answer(&asked, &state, StatusCode::OK, &user),
    };
    reading.mark(response.headers_mut());
    Ok(response)
}

pub(super) async fn replace(
    State(context): State<Arc<ScimContext>>,
    Path(id): Path<String>,
    asked: Asked,
    whole: Shaped<Whole>,
) -> Answer {
    let body = body(&whole.0)?;
    change(&context, &asked, &id, "user.replace", &body, |_, user| {
        // A body without `active` must not re-enable a disabled user.
        user_fields(body.clone(), Some(user.active))
    })
    .await
}

pub(super) async fn patch(
    State(context): State<Arc<ScimContext>>,
    Path(id): Path<String>,
    asked: Asked,
    whole: Shaped<Whole>,
) -> Answer {
    let body = body(&whole.0)?;
    let patch = match whole.0.0.len() {
        ..=patch::USER_BYTES_MAX => patch::parse(body.clone(), Resource::User),
        _ => Err(Problem::too_large(patch::USER_BYTES_MAX).into()),
    };
    for path in patch.iter().flat_map(|patch| &patch.ignored) {
        context.ignored.attribute(&asked.caller.name, path);
    }
    change(&context, &asked, &id, "user.patch", &body, |state, user| {
        let mut json = user_json(state, user, &asked.base);
        patch::apply_to_user(&mut json, &patch.as_ref().map_err(Error::clone)?.operations)?;
        user_fields(json, None)
    })
    .await
}

/// If the body disables the user, that takes effect even if the rest of the request fails, or there is no quorum.
async fn change(
    context: &Arc<ScimContext>,
    asked: &Asked,
    id: &str,
    route: &'static str,
    body: &Value,
    change: impl Fn(&Applied, &User) -> Result<UserFields, Error>,
) -> Answer {
    let disables = patch::disables(body);
    let subject = if disables { leaver(id) } else { None };
    let written = write(context, asked, id, route, disables, change);
    context.shutting_out(&asked.caller, subject, written).await
}

/// Reads a user, changes it and writes it against the version that was read. Retries if another change came first.
async fn write(
    context: &Arc<ScimContext>,
    asked: &Asked,
    id: &str,
    route: &'static str,
    disables: bool,
    change: impl Fn(&Applied, &User) -> Result<UserFields, Error>,
) -> Answer {
    let mut only_disables = false;
    let mut attempt = 0;
    loop {
        let build = |state: &Applied| {
            let user = own(asked, state, id)?;
            let version = asked.precondition(user.version, &user_tag(state, &user))?.or(Some(user.version));
            let mut fields = match change(state, &user) {
                Ok(fields) if !only_disables => fields,
                Err(error) if !disables => return Err(error),
                _ => UserFields {
                    user_name: user.user_name.clone(),
                    external_id: user.external_id.clone(),
                    display_name: user.display_name.clone(),
                    active: false,
                    attributes: user.attributes.clone(),
                },
            };
            // A request that does not mention `active` passes on whichever value the user has.
            let opposite = User { active: !fields.active, ..user.clone() };
            let keeps_active = !disables && change(state, &opposite).is_ok_and(|other| other.active != fields.active);
            let is_other =
                |name: &str| named(state, asked.directory, name).is_some_and(|other| other.id() != user.id());
            fields.user_name = spelling::renamed(&fields.user_name, &user.user_name, is_other);
            // A restore finds disabled users by this action in the audit records.
            let action = if user.active && !fields.active { "user.disable" } else { route };
            Ok((action, Body::ReplaceUser(ReplaceUser { id: user.id(), version, keeps_active, fields })))
        };
        let (action, body) = context.build(asked, attempt > 0, |state, _| std::future::ready(build(&state))).await?;
        let wanted = asked.wanted.of_attempt(route, attempt);
        attempt += 1;
        match context.change(&asked.caller, &wanted, action, &format!("user/{id}"), body).await {
            Ok(changed) => {
                let state = changed.state(context)?;
                return Ok(marked(answer(asked, &state, StatusCode::OK, &own(asked, &state, id)?), &changed));
            }
            Err(problem) if problem.code == "version_mismatch" && !asked.names_version() => {
                if attempt > ATTEMPTS_MAX {
                    return Err(Problem::unavailable("busy", "other requests keep changing this user").into());
                }
            }
            Err(problem) if disables && !only_disables && matches!(problem.status, 409 | 422) => {
                tracing::warn!(
                    user = id,
                    code = problem.code,
                    "disabled the user; the rest of the request was rejected"
                );
                only_disables = true;
            }
            Err(problem) => return Err(problem.into()),
        }
    }
}

pub(super) async fn delete(State(context): State<Arc<ScimContext>>, Path(id): Path<String>, asked: Asked) -> Answer {
    let build = |state: &Applied, freshness| {
        let user = match own(&asked, state, &id) {
            Ok(user) => user,
            // When a deletion is retried, the user is gone, but the key identifies the first attempt.
            Err(_) if asked.wanted.idempotency_key.is_some() && freshness == Freshness::Newest => {
                User { id: id.parse().ok(), ..User::default() }
            }
            Err(error) => return Err(error),
        };
        let version = asked.precondition(user.version, &user_tag(state, &user))?;
        Ok(Body::DeleteUser(DeleteUser { id: user.id(), version }))
    };
    let deleted = async {
        let body =
            context.build(&asked, false, |state, freshness| std::future::ready(build(&state, freshness))).await?;
        let changed = context.change(&asked.caller, &asked.wanted, "user.delete", &format!("user/{id}"), body).await?;
        Ok(marked(StatusCode::NO_CONTENT.into_response(), &changed))
    };
    context.shutting_out(&asked.caller, leaver(&id), deleted).await
}

fn leaver(id: &str) -> Option<(Order, Id)> {
    Some((Order::Deactivate, id.parse().ok()?))
}

pub(super) fn own(asked: &Asked, state: &Applied, id: &str) -> Result<User, Error> {
    let user = id.parse().ok().and_then(|id| state.by_id::<User>(id));
    user.filter(|user| user.directory == Some(asked.directory)).ok_or_else(|| Error::not_found("user", id))
}

fn named(state: &Applied, directory: Id, name: &str) -> Option<User> {
    state.find(IndexKey::scoped(directory, name))
}

fn answer(asked: &Asked, state: &Applied, status: StatusCode, user: &User) -> Response {
    let body = asked.projection.project(user_json(state, user, &asked.base), Resource::User);
    asked.about(super::scim_json(status, &body), "Users", user.id(), &user_tag(state, user))
}
