//! Creates, reads, replaces, patches and deletes a group. A group may contain every user, so the work runs on blocking
//! threads.
//!
//! **Invariant:** a request with a nested group never succeeds, because that group's members would escape a deny unnoticed.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use selvedge_broker_context::input::Whole;
use selvedge_broker_context::read::Seen;
use selvedge_broker_context::shut_out::Unconfirmed as _;
use selvedge_broker_context::{Problem, spelling};
use selvedge_domain::command::{Body, ChangeGroup, DeleteGroup, GroupFields, GroupMembers};
use selvedge_domain::rows::Group;
use selvedge_domain::state::{IndexKey, Table};
use selvedge_domain::{Id, State as Applied};

use super::attributes::Resource;
use super::error::Error;
use super::patch::{self, GroupChange};
use super::resource::{group_fields, group_tag, member, members};
use super::stream::{self, Row, Writer};
use super::{ATTEMPTS_MAX, Answer, Asked, Freshness, Shaped, body, marked};
use crate::ScimContext;

pub(super) async fn create(State(context): State<Arc<ScimContext>>, asked: Asked, whole: Shaped<Whole>) -> Answer {
    let group = blocking(move || group_fields(body(&whole.0)?)).await?;
    let mut state = context.cluster.state();
    if any_is_newer(&state, &group.members) {
        state = context.newest().await?;
    }
    if let Some(nested) = nested_group(&state, group.nested.as_deref(), &group.members) {
        return Err(nesting_error(&nested, "The group was not created"));
    }
    let name = spelling::awaited(&state, "Group", &group.display_name);
    if spelling::forms(&name).any(|form| form != name && named(&state, asked.directory, &form).is_some()) {
        return Err(Problem::conflict(format!("group `{name}` already exists")).into());
    }
    let unknown = group.unknown + unknown(&state, &group.members);
    let fields = GroupFields { display_name: name.clone(), external_id: group.external_id, members: group.members };
    let changed =
        context.change(&asked.caller, &asked.wanted, "group.create", &name, Body::CreateGroup(fields)).await?;
    let id = changed.done.ids.first().copied().unwrap_or_default();
    context.ignored.members(&asked.caller.name, id, unknown);
    let state = changed.state(&context)?;
    let group = state.by_id::<Group>(id).ok_or_else(|| Error::not_found("group", &id.to_string()))?;
    Ok(marked(answer(&asked, state, StatusCode::CREATED, group).await?, &changed))
}

pub(super) async fn read(Seen(state): Seen, Path(id): Path<String>, asked: Asked) -> Answer {
    let group = own(&asked, &state, &id)?;
    if asked.is_unchanged(&group_tag(&group)) {
        return Ok(StatusCode::NOT_MODIFIED.into_response());
    }
    answer(&asked, state, StatusCode::OK, group).await
}

pub(super) async fn replace(
    State(context): State<Arc<ScimContext>>,
    Path(id): Path<String>,
    asked: Asked,
    whole: Shaped<Whole>,
) -> Answer {
    let new = blocking(move || group_fields(body(&whole.0)?)).await?;
    change(&context, &asked, &id, "group.replace", move |_, _| {
        Ok(GroupChange {
            display_name: Some(new.display_name.clone()),
            external_id: Some(new.external_id.clone()),
            members: Some(new.members.iter().copied().collect()),
            unknown: new.unknown,
            nested: new.nested.clone(),
            ..Default::default()
        })
    })
    .await
}

pub(super) async fn patch(
    State(context): State<Arc<ScimContext>>,
    Path(id): Path<String>,
    asked: Asked,
    whole: Shaped<Whole>,
) -> Answer {
    let patch = blocking(move || patch::parse(body(&whole.0)?, Resource::Group)).await?;
    patch.ignored.iter().for_each(|path| context.ignored.attribute(&asked.caller.name, path));
    let base = asked.base.clone();
    change(&context, &asked, &id, "group.patch", move |state, group| {
        let present = || members(state, group).map(|user| (user.id(), member(&user, &base))).collect();
        patch::group_change(&patch.operations, present)
    })
    .await
}

/// Adds and removes individual members, so that concurrent changes all take effect. A change that depends on the
/// current members is written against the version that was read.
async fn change(
    context: &Arc<ScimContext>,
    asked: &Asked,
    id: &str,
    action: &'static str,
    change: impl Fn(&Applied, &Group) -> Result<GroupChange, Error> + Send + Sync + 'static,
) -> Answer {
    let change = Arc::new(change);
    let build = |state: Arc<Applied>, freshness| {
        let (change, directory) = (change.clone(), asked.directory);
        let found = own(asked, &state, id)
            .and_then(|group| Ok((asked.precondition(group.version, &group_tag(&group))?, group)));
        blocking(move || {
            let (insisted, group) = found?;
            let wish = change(&state, &group)?;
            let is_other = |name: &str| named(&state, directory, name).is_some_and(|other| other.id() != group.id());
            let members: Option<Vec<Id>> = wish.members.map(|members| members.into_iter().collect());
            let add: Vec<Id> = wish.add.into_iter().collect();
            // It may be a group. A filter may also look at members, whose changes the group's version does not cover.
            if freshness == Freshness::Local
                && (wish.depends || any_is_newer(&state, members.iter().flatten().chain(&add)))
            {
                return Err(Problem::cut_off().into());
            }
            let unknown =
                wish.unknown + unknown(&state, members.as_deref().unwrap_or_default()) + unknown(&state, &add);
            let nested = nested_group(&state, wish.nested.as_deref(), members.iter().flatten().chain(&add));
            let change = ChangeGroup {
                id: group.id(),
                version: insisted.or(wish.depends.then_some(group.version)),
                display_name: wish.display_name.map(|name| spelling::renamed(&name, &group.display_name, is_other)),
                external_id: wish.external_id,
                members: members.map(|ids| GroupMembers { ids }),
                add,
                remove: wish.remove.into_iter().collect(),
                has_nested_group: nested.is_some(),
            };
            Ok((change, unknown, nested))
        })
    };
    let mut attempt = 0;
    let mut refused_name: Option<Error> = None;
    loop {
        let (mut change, unknown, nested) = context.build(asked, attempt > 0, build).await?;
        if refused_name.is_some() {
            change.display_name = None;
        }
        // Keycloak sends the name with every change of members, so one that is taken would block all removals.
        let may_drop_name = change.display_name.is_some() && (change.members.is_some() || !change.remove.is_empty());
        let wanted = asked.wanted.of_attempt(action, attempt);
        attempt += 1;
        match context.change(&asked.caller, &wanted, action, &format!("group/{id}"), Body::ChangeGroup(change)).await {
            Ok(changed) => {
                // Only after the write, because the rest of the request may take access away.
                let nested = nested.map(|nested| nesting_error(&nested, "The rest of the request was applied"));
                if let Some(error) = nested.or(refused_name) {
                    return Ok(marked(error.into_response(), &changed));
                }
                let state = changed.state(context)?;
                let group = own(asked, &state, id)?;
                context.ignored.members(&asked.caller.name, group.id(), unknown);
                // A client that changes one member does not want to read all of them.
                let answer = match action == "group.patch" && !asked.projection.is_asked_for() {
                    true => {
                        asked.about(StatusCode::NO_CONTENT.into_response(), "Groups", group.id(), &group_tag(&group))
                    }
                    false => answer(asked, state, StatusCode::OK, group).await?,
                };
                return Ok(marked(answer, &changed));
            }
            Err(problem) if problem.code == "version_mismatch" && !asked.names_version() => {
                if attempt > ATTEMPTS_MAX {
                    return Err(Problem::unavailable("busy", "other requests keep changing this group").into());
                }
            }
            Err(problem) if may_drop_name && problem.status == 409 => {
                refused_name = Some(Error::from(problem).adding("the rest of the request was applied"));
            }
            Err(problem) => return Err(problem.into()),
        }
    }
}

pub(super) async fn delete(State(context): State<Arc<ScimContext>>, Path(id): Path<String>, asked: Asked) -> Answer {
    let build = |state: &Applied, freshness| {
        let group = match own(&asked, state, &id) {
            Ok(group) => group,
            Err(_) if asked.wanted.idempotency_key.is_some() && freshness == Freshness::Newest => {
                Group { id: id.parse().ok(), ..Group::default() }
            }
            Err(error) => return Err(error),
        };
        let version = asked.precondition(group.version, &group_tag(&group))?;
        Ok(Body::DeleteGroup(DeleteGroup { id: group.id(), version }))
    };
    let body = context.build(&asked, false, |state, freshness| std::future::ready(build(&state, freshness))).await?;
    let changed = context.change(&asked.caller, &asked.wanted, "group.delete", &format!("group/{id}"), body).await?;
    Ok(marked(StatusCode::NO_CONTENT.into_response(), &changed))
}

fn own(asked: &Asked, state: &Applied, id: &str) -> Result<Group, Error> {
    let group = id.parse().ok().and_then(|id| state.by_id::<Group>(id));
    group.filter(|group| group.directory == Some(asked.directory)).ok_or_else(|| Error::not_found("group", id))
}

fn named(state: &Applied, directory: Id, name: &str) -> Option<Group> {
    state.find(IndexKey::scoped(directory, name))
}

/// Returns true if one of these may have been created since this state.
fn any_is_newer<'a>(state: &Applied, ids: impl IntoIterator<Item = &'a Id>) -> bool {
    ids.into_iter().any(|id| *id > state.position())
}

/// Counts the IDs that do not belong to a user.
fn unknown(state: &Applied, ids: &[Id]) -> usize {
    ids.iter().filter(|id| state.stored(Table::User, &id.key()).is_none()).count()
}

/// The ID of the first member that is a group: `declared` as one, or among `ids`.
fn nested_group<'a>(state: &Applied, declared: Option<&str>, ids: impl IntoIterator<Item = &'a Id>) -> Option<String> {
    let stored = || ids.into_iter().find(|id| state.stored(Table::Group, &id.key()).is_some()).map(Id::to_string);
    declared.map(|id| id.chars().take(64).collect()).or_else(stored)
}

fn nesting_error(member: &str, outcome: &str) -> Error {
    Error::value(format!(
        "member `{member}` is a group, and nested groups are not supported: send its users as direct members. {outcome}"
    ))
}

async fn answer(asked: &Asked, state: Arc<Applied>, status: StatusCode, group: Group) -> Answer {
    let (base, projection) = (asked.base.clone(), asked.projection.clone());
    let (id, tag) = (group.id(), group_tag(&group));
    let make = move || Ok(Writer::one(state, base, projection, Row::Group(group)));
    let written = stream::answer(status, asked.caller.clone(), make).await?;
    Ok(asked.about(written, "Groups", id, &tag))
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Problem::internal(&error))?
}
