//! Tries the same change for several users on a copy of the state.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use selvedge_api::people::{UserAction, UsersChange, UsersPreview};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::input::Input;
use selvedge_domain::command::{ChangeUser, Disable, Disabled, GroupChanges, UserChange};
use selvedge_domain::{Body, Command, Id};

use crate::Context;
use crate::api::id_of;
use crate::api::policy::{effects, preview};

const USERS_MAX: usize = 200;

/// Shows who would gain and lose access if several users were disabled, enabled, deleted or regrouped. Changes nothing.
#[utoipa::path(post, operation_id = "preview_users", path = "/api/v1/users/preview", tag = "identity",
    request_body = UsersChange,
    responses((status = 200, body = UsersPreview), (status = 404, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn preview(
    State(context): State<Arc<Context>>,
    caller: Caller,
    Input(change): Input<UsersChange>,
) -> Result<Json<UsersPreview>, Problem> {
    if change.users.len() > USERS_MAX {
        return Err(Problem::invalid(format!("at most {USERS_MAX} users at once")));
    }
    let users = change.users.iter().map(|id| id_of(id)).collect::<Result<Vec<_>, _>>()?;
    let before = context.newest().await?;
    let needs_group = matches!(change.action, UserAction::AddToGroup | UserAction::RemoveFromGroup);
    if needs_group && before.editable_group_ids(&change.group).is_empty() {
        return Err(Problem::not_found("`group` must name an existing group that no directory manages"));
    }
    let (actor, node, now_ms) = (caller.actor.clone(), context.cluster.node(), context.cluster.now_ms());
    let mut after = selvedge_domain::State::clone(&before);
    let tried = tokio::task::spawn_blocking(move || {
        let mut refused = BTreeMap::new();
        for user in users {
            match preview::after(&after, now_ms, &Command::new(actor.clone(), node, None, body(&change, user))) {
                Ok((changed, _)) => after = changed,
                Err(problem) => _ = refused.insert(user.to_string(), problem.detail.to_string()),
            }
        }
        (after, refused)
    });
    let (after, refused) = tried.await.map_err(|error| Problem::internal(&error))?;
    let access = effects::of_preview(&context, &caller, before, Arc::new(after)).await?;
    Ok(Json(UsersPreview { access, refused }))
}

fn body(change: &UsersChange, user: Id) -> Body {
    let disable = |disabled| Body::Disable(Disable { subject: Some(Disabled::User(user)), disabled });
    let group = vec![change.group.clone()];
    let change = match change.action {
        UserAction::Disable => return disable(true),
        UserAction::Enable => return disable(false),
        UserAction::Delete => UserChange::Delete(()),
        UserAction::AddToGroup => UserChange::Groups(GroupChanges { add: group, remove: Vec::new() }),
        UserAction::RemoveFromGroup => UserChange::Groups(GroupChanges { add: Vec::new(), remove: group }),
    };
    Body::ChangeUser(ChangeUser { user, change: Some(change) })
}
