//! Who would gain or lose access by a sync's run. Its changes are applied to a copy of the state, with the directory's
//! own permissions, and both states are judged as in an access review.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::State;
use selvedge_api::sync::{PREVIEW_USERS_MAX, PreviewGroup, PreviewUser, SyncAccess, SyncPreview, UserAccessChange};
use selvedge_broker_context::input::{Whole, json};
use selvedge_broker_context::{Problem, spelling};
use selvedge_broker_core::background;
use selvedge_domain::command::{Body, ChangeGroup, GroupFields, ReplaceUser, UserFields};
use selvedge_domain::policy::{self, Entitlements, PolicyIndex, Principal};
use selvedge_domain::rows::{AdminRole, Group, Segment, User};
use selvedge_domain::segment::SegmentIndex;
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Changes, Command, Id, State as Applied};
use serde_json::Value;

use super::error::Error;
use super::resource::user_fields;
use super::{Asked, Shaped};
use crate::ScimContext;

/// Time limit for one request's computation.
const TIME_MAX: Duration = Duration::from_secs(25);

/// Names of applications and roles, by user.
type Access = BTreeMap<Id, BTreeSet<String>>;

/// `POST /Sync/preview`.
pub(super) async fn preview(
    State(context): State<Arc<ScimContext>>,
    asked: Asked,
    Shaped(Whole(bytes)): Shaped<Whole>,
) -> Result<Json<SyncAccess>, Error> {
    let SyncPreview { users } = json(&bytes)?;
    if users.len() > PREVIEW_USERS_MAX {
        return Err(Error::value(format!("a preview can have at most {PREVIEW_USERS_MAX} users")));
    }
    // Previews must not queue up in front of administrators' reviews.
    let permit = context.limits.reviews.clone().try_acquire_owned().map_err(|_| Problem::too_many(1))?;
    let before = context.newest().await?;
    let compared = background::scan(move || {
        let _permit = permit;
        compare(&context, &asked, &before, users)
    });
    compared.await.map_err(|error| Problem::internal(&error))?.map(Json)
}

fn compare(
    context: &ScimContext,
    asked: &Asked,
    before: &Applied,
    users: Vec<PreviewUser>,
) -> Result<SyncAccess, Error> {
    let deadline = Instant::now() + TIME_MAX;
    let mut trial =
        Trial { state: before.clone(), asked, node: context.cluster.node(), new_groups: BTreeMap::new(), deadline };
    let mut names = BTreeMap::new();
    for user in users {
        if let Some(row) = trial.put_user(&user)? {
            trial.set_groups(&row, &user.groups)?;
            names.insert(row.id(), user.user_name);
        }
    }
    let after = trial.state;
    let ids = Vec::from_iter(names.keys().copied());
    let indexes = context.decider.indexes(before);
    let had = access(before, &indexes.segments, &indexes.policies, &ids, deadline)?;
    // Not through the decider, which would use these indexes for the next real revision.
    let has = access(&after, &indexes.segments.rebuild(&after), &indexes.policies.rebuild(&after), &ids, deadline)?;
    let changes = names.into_iter().filter(|(id, _)| had[id] != has[id]).map(|(id, user_name)| UserAccessChange {
        user_name,
        gains: has[&id].difference(&had[&id]).cloned().collect(),
        loses: had[&id].difference(&has[&id]).cloned().collect(),
    });
    Ok(SyncAccess { users: changes.collect() })
}

/// A copy of the state that the changes are made to.
struct Trial<'a> {
    state: Applied,
    asked: &'a Asked,
    node: u64,
    new_groups: BTreeMap<String, Id>,
    deadline: Instant,
}

impl Trial<'_> {
    /// None if the log would refuse to create the user.
    fn put_user(&mut self, user: &PreviewUser) -> Result<Option<User>, Error> {
        let old = user.id.as_ref().map(|id| super::user::own(self.asked, &self.state, id)).transpose()?;
        let name = spelling::awaited(&self.state, "User", &user.user_name);
        let fields = match user.attributes.clone() {
            Value::Object(mut resource) => {
                resource.insert("userName".to_owned(), name.clone().into());
                user_fields(resource.into(), Some(user.active))?
            }
            _ => old.as_ref().map_or_else(UserFields::default, fields_of),
        };
        let fields = UserFields { user_name: name.clone(), active: user.active, ..fields };
        let id = old.as_ref().map(User::id);
        let key = IndexKey::scoped(self.asked.directory, &name);
        // The run frees the name first, though that change may be in another request.
        if let Some(other) = self.state.find::<User>(key).filter(|it| it.id != id && !it.external_id.is_empty()) {
            let fields = UserFields { user_name: other.id().to_string(), ..fields_of(&other) };
            self.apply(Body::ReplaceUser(ReplaceUser { id: other.id(), version: None, fields }))?;
        }
        let created = self.apply(match id {
            Some(id) => Body::ReplaceUser(ReplaceUser { id, version: None, fields }),
            None => Body::CreateUser(fields),
        })?;
        Ok(id.or(created).and_then(|id| self.state.by_id(id)))
    }

    fn set_groups(&mut self, user: &User, groups: &[PreviewGroup]) -> Result<(), Error> {
        let is_synced = |group: &Group| group.directory == user.directory && !group.external_id.is_empty();
        let current = BTreeSet::from_iter(self.state.groups_of(user).filter(is_synced).map(|group| group.id()));
        let mut wanted = BTreeSet::new();
        for group in groups {
            wanted.extend(self.put_group(group)?);
        }
        for &id in wanted.difference(&current) {
            self.apply(Body::ChangeGroup(ChangeGroup { id, add: vec![user.id()], ..ChangeGroup::default() }))?;
        }
        for &id in current.difference(&wanted) {
            self.apply(Body::ChangeGroup(ChangeGroup { id, remove: vec![user.id()], ..ChangeGroup::default() }))?;
        }
        Ok(())
    }

    /// None if the log would refuse to create the group.
    fn put_group(&mut self, group: &PreviewGroup) -> Result<Option<Id>, Error> {
        let id = match &group.id {
            Some(id) => Some(id.parse::<Id>().map_err(|_| Error::not_found("group", id))?),
            None => self.new_groups.get(&group.name).copied(),
        };
        let name = spelling::awaited(&self.state, "Group", &group.name);
        let rename =
            |id, name| Body::ChangeGroup(ChangeGroup { id, display_name: Some(name), ..ChangeGroup::default() });
        if let Some(named) = self.state.find::<Group>(IndexKey::scoped(self.asked.directory, &name)) {
            if named.id == id || named.external_id.is_empty() {
                return Ok(id);
            }
            self.apply(rename(named.id(), named.id().to_string()))?;
        }
        if let Some(id) = id {
            self.apply(rename(id, name))?;
            return Ok(Some(id));
        }
        let fields = GroupFields { display_name: name, external_id: group.external_id.clone(), members: Vec::new() };
        let created = self.apply(Body::CreateGroup(fields))?;
        self.new_groups.extend(created.map(|id| (group.name.clone(), id)));
        Ok(created)
    }

    /// Returns the ID of the first event, which is that of a new row. A refused command changes nothing, as in a run.
    fn apply(&mut self, body: Body) -> Result<Option<Id>, Error> {
        check_time(self.deadline)?;
        let command = Command::new(self.asked.caller.actor.clone(), self.node, None, body);
        let mut changes = Changes::default();
        let _outcome = self.state.apply(self.state.time_ms(), &command, &mut changes);
        Ok(changes.events.first().and_then(|event| event.id))
    }
}

fn fields_of(user: &User) -> UserFields {
    let User { user_name, external_id, display_name, active, attributes, .. } = user.clone();
    UserFields { user_name, external_id, display_name, active, attributes }
}

/// The result has an entry for each of `ids`.
fn access(
    state: &Applied,
    segments: &SegmentIndex,
    policies: &PolicyIndex,
    ids: &[Id],
    deadline: Instant,
) -> Result<Access, Error> {
    let mut access: Access = ids.iter().map(|id| (*id, BTreeSet::new())).collect();
    let mut logins_by_user = BTreeMap::new();
    let is_admitted = |user: &User| user.is_enabled() && !state.is_held(user.id(), user.vouched_epoch);
    for user in ids.iter().filter_map(|id| state.by_id::<User>(*id)).filter(is_admitted) {
        let roles = state.roles_of(&user).filter(|role| *role != AdminRole::Unspecified);
        access.insert(user.id(), roles.map(|role| format!("administrator role {}", role.name())).collect());
        let with_claims = |login| policy::Context::default().with_login(state, user.id(), Some(login));
        let mut logins = Vec::from_iter(state.logins_of(user.id()).into_iter().map(with_claims));
        if logins.is_empty() {
            logins.push(policy::Context::default());
        }
        logins_by_user.insert(user.id(), logins);
    }
    for segment in state.rows::<Segment>() {
        check_time(deadline)?;
        let entitlements = Entitlements::new(state, segments, policies, segment.id());
        for (id, logins) in &logins_by_user {
            if let Some(found) = entitlements.of(Principal::User(*id), logins) {
                let suffix = if found.is_conditional { " (conditional)" } else { "" };
                access.entry(*id).or_default().insert(format!("{}{suffix}", segment.name));
            }
        }
    }
    Ok(access)
}

fn check_time(deadline: Instant) -> Result<(), Error> {
    if Instant::now() > deadline {
        return Err(Error::bad("tooMany", "the preview of access timed out: there are too many users or applications"));
    }
    Ok(())
}
