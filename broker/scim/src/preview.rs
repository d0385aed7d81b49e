//! Who would gain or lose access by a sync's run. Its changes are applied to a copy of the state, with the directory's
//! own permissions, and both states are compared.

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
use selvedge_domain::policy::Principal;
use selvedge_domain::policy::effects::{self, Certainty, Direction, Effect, IndexedState, Target};
use selvedge_domain::rows::{Group, User};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Changes, Command, Id, State as Applied};
use serde_json::Value;

use super::error::Error;
use super::resource::user_fields;
use super::{Asked, Shaped};
use crate::ScimContext;

/// Time limit for one request's computation.
const TIME_MAX: Duration = Duration::from_secs(25);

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
    let indexes = context.decider.indexes(before);
    let indexed = IndexedState::new(before, &indexes.segments, &indexes.policies);
    let has_time = || Instant::now() <= deadline;
    let comparison = effects::compare(&indexed, &indexed.similar(&trial.state), before.time_ms(), &has_time);
    // It is complete unless the time has run out.
    check_time(deadline)?;
    let changes = names.into_iter().map(|(id, user_name)| {
        let [gains, loses] = [Direction::Gain, Direction::Loss].map(|direction| {
            let own = comparison
                .effects
                .iter()
                .filter(|(it, concerned)| it.direction == direction && concerned.contains(&Principal::User(id)));
            Vec::from_iter(BTreeSet::from_iter(own.map(|(effect, _)| label(effect))))
        });
        UserAccessChange { user_name, gains, loses }
    });
    Ok(SyncAccess { users: changes.filter(|it| !it.gains.is_empty() || !it.loses.is_empty()).collect() })
}

fn label(effect: &Effect) -> String {
    let name = match &effect.target {
        Target::Role(role) => format!("administrator role {role}"),
        Target::Delegation(_) => "administrator role lead".to_owned(),
        Target::Account(name, account) => format!("the account {account} on {name}"),
        other => other.name().to_owned(),
    };
    if effect.certainty == Certainty::Always && effect.from_ms.is_none() {
        name
    } else {
        format!("{name} (conditional)")
    }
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
        let attributes = without(fields.attributes, &user.withdrawn);
        let fields = UserFields { user_name: name.clone(), active: user.active, attributes, ..fields };
        let id = old.as_ref().map(User::id);
        let key = IndexKey::scoped(self.asked.directory, &name);
        // The run frees the name first, though that change may be in another request.
        if let Some(other) = self.state.find::<User>(key).filter(|it| it.id != id && !it.external_id.is_empty()) {
            let fields = UserFields { user_name: other.id().to_string(), ..fields_of(&other) };
            self.apply(Body::ReplaceUser(ReplaceUser { id: other.id(), version: None, keeps_active: false, fields }))?;
        }
        let created = self.apply(match id {
            Some(id) => Body::ReplaceUser(ReplaceUser { id, version: None, keeps_active: false, fields }),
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

/// Removes attributes from the stored form, in which those of an extension are one level down.
fn without(attributes: String, names: &[String]) -> String {
    let Some(Value::Object(mut fields)) = serde_json::from_str(&attributes).ok().filter(|_| !names.is_empty()) else {
        return attributes;
    };
    fields.retain(|name, _| !names.contains(name));
    fields.values_mut().filter_map(Value::as_object_mut).for_each(|it| it.retain(|name, _| !names.contains(name)));
    Value::Object(fields).to_string()
}

fn check_time(deadline: Instant) -> Result<(), Error> {
    if Instant::now() > deadline {
        return Err(Error::bad("tooMany", "the preview of access timed out: there are too many users or applications"));
    }
    Ok(())
}
