//! Invites many users at once: `list` reads the input, `plan` checks it against the state, and `mail` sends the links.
//!
//! **Invariant:** a request is one log command, so it is never half applied.
//! **Invariant:** each link is either queued for mail or returned.

mod columns;
mod date;
mod list;
pub(crate) mod mail;
mod plan;
mod status;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use selvedge_api::invitations::{Invitations, UserImport, UserResend};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::change::{Changed, Wanted};
use selvedge_broker_context::input::Input;
use selvedge_broker_context::read::POSITION_HEADER;
use selvedge_broker_core::background;
use selvedge_domain::Body;

use self::plan::{Plan, Planner};
use super::accounts::{invitation_link, stored_invitation};
use crate::Context;

/// How long to wait for this broker to apply a change whose proposal has timed out; within the limit of a request.
const APPLY_WAIT: Duration = Duration::from_secs(90);

/// Creates and invites up to 10,000 local users: all of them, or none if a row is bad. Existing users are skipped,
/// unless a directory has provisioned them and they need a first invitation.
#[utoipa::path(post, operation_id = "import_users", path = "/api/v1/users/import", tag = "identity", request_body = UserImport,
    responses((status = 200, body = Invitations), (status = 409, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn import(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(request): Input<UserImport>,
) -> Result<Response, Problem> {
    run(context, caller, wanted, "user.import", request.dry_run, move |planner| planner.import(&request)).await
}

/// Invites existing users who have no passkey or password, in place of any earlier invitation.
#[utoipa::path(post, operation_id = "resend_invitations", path = "/api/v1/users/resend", tag = "identity", request_body = UserResend,
    responses((status = 200, body = Invitations), (status = 404, body = Problem), (status = 409, body = Problem)))]
pub(crate) async fn resend(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(request): Input<UserResend>,
) -> Result<Response, Problem> {
    run(context, caller, wanted, "user.resend", request.dry_run, move |planner| planner.resend(&request)).await
}

async fn run(
    context: Arc<Context>,
    caller: Caller,
    wanted: Wanted,
    action: &'static str,
    is_dry_run: bool,
    make_plan: impl FnOnce(&Planner) -> Result<Plan, Problem> + Send + 'static,
) -> Result<Response, Problem> {
    let state = context.newest().await?;
    let progress = context.imports.begin(caller.id);
    let planner = Planner {
        state,
        actor: caller.actor.clone(),
        progress: progress.clone(),
        node: context.cluster.node(),
        now_ms: context.cluster.now_ms(),
    };
    let planned = background::scan(move || -> Result<Plan, Problem> {
        let plan = make_plan(&planner)?;
        if is_dry_run && plan.answer.problems.is_empty() {
            planner.progress.step("checking the list as a whole", 0);
            planner.check(plan.command.clone())?;
        }
        Ok(plan)
    });
    let plan = planned.await.map_err(|error| Problem::internal(&error))??;
    if let Some(first) = plan.answer.problems.first().filter(|_| !is_dry_run) {
        context.record_direct(&caller, action, "users", "invalid").await;
        return Err(Problem::invalid(format!("nobody was invited: {first}; a preview lists every bad row")));
    }
    if is_dry_run || plan.secrets.is_empty() {
        return Ok(Json(plan.answer).into_response());
    }
    progress.step("saving all users in one transaction", 0);
    // The mail must be sent even if the caller disconnects.
    selvedge_proto::spawn(commit(context, caller, wanted, action, plan))
        .await
        .map_err(|error| Problem::internal(&error))?
}

async fn commit(
    context: Arc<Context>,
    caller: Caller,
    wanted: Wanted,
    action: &'static str,
    Plan { command, secrets, answer }: Plan,
) -> Result<Response, Problem> {
    let target = if secrets.len() == 1 { "1 user".to_owned() } else { format!("{} users", secrets.len()) };
    let outcome = context.change(&caller, &wanted, action, &target, Body::InviteUsers(command)).await;
    deliver(context, outcome, secrets, answer).await
}

/// Mails or returns the links, if their invitations were stored.
pub async fn deliver(
    context: Arc<Context>,
    outcome: Result<Changed, Problem>,
    secrets: Vec<String>,
    mut answer: Invitations,
) -> Result<Response, Problem> {
    let (state, changed) = match outcome.and_then(|changed| Ok((changed.state(&context)?, changed))) {
        Ok((state, changed)) => (state, Some(changed)),
        // Applying a long list can outlast its proposal. A retry cannot help: only this request has the secrets.
        Err(unknown) if unknown.outcome.is_some() => match context.cluster.linearizable(APPLY_WAIT).await {
            Ok(state) if stored_invitation(&state, &secrets).is_ok() => (state, None),
            _ => return Err(unknown),
        },
        Err(refused) => return Err(refused),
    };
    let position = changed.as_ref().map_or(state.position(), |changed| changed.done.position);
    let delivered = tokio::task::spawn_blocking(move || -> Result<Response, Problem> {
        let (_, expires_ms) = stored_invitation(&state, &secrets)?;
        answer.expires_ms = Some(expires_ms);
        answer.position = Some(position);
        for (user, secret) in answer.users.iter_mut().zip(&secrets) {
            user.invitation = Some(invitation_link(&context, secret));
        }
        answer.notes.extend(mail::send(
            &context,
            &state,
            &mut answer.users,
            &secrets,
            expires_ms,
            mail::Occasion::Invitation,
        ));
        answer.users.iter_mut().filter(|user| user.mail_to.is_some()).for_each(|user| user.invitation = None);
        Ok(match changed {
            Some(changed) => changed.answer(StatusCode::OK, answer),
            None => ([(POSITION_HEADER, position.to_string())], Json(answer)).into_response(),
        })
    });
    delivered.await.map_err(|error| Problem::internal(&error))?
}
