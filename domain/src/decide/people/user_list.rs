//! Groups that administrators define as lists of users, for those that no directory has.
//!
//! **Invariant:** a list admits the person who had a name when it was written, or the first who gets it; never a later
//! person of the same name. Where a policy takes access away from the list, it takes it from that later person too.

use std::collections::BTreeSet;

use crate::command::{PolicyReference, Rejected, RejectedCode};
use crate::decide::policy::reference;
use crate::decide::{Draft, invalid, not_found};
use crate::event::{Deleted, Event, MembersChanged};
use crate::id::Id;
use crate::limits::LISTED_USERS_MAX;
use crate::rows::{Directory, Group, LISTED, ListedUser, Members, Reference, User};
use crate::state::{IndexKey, Shared, State, Table, Unnamed, decoded};
use crate::{Feature, spec};

/// Creates or replaces a group. `restored` has its users in the revision that a rollback returns to.
pub(crate) fn put(draft: &mut Draft, group: &spec::Group, restored: Option<Vec<Reference>>) -> Result<(), Rejected> {
    let name = &group.name;
    if name.contains('/') {
        return Err(invalid(format!("group `{name}`: the name must not contain `/`")));
    }
    if group.users.len() > LISTED_USERS_MAX {
        let message = format!("group `{name}`: at most {LISTED_USERS_MAX} users; a directory can have larger groups");
        return Err(Rejected::new(RejectedCode::Limit, message));
    }
    let old = draft.state.find::<Group>(IndexKey::name(name));
    let pushed = |directory: &Directory| draft.state.is_taken::<Group>(IndexKey::scoped(directory.id(), name), None);
    // A rollback may bring back the twin of a directory's group.
    if old.is_none()
        && !(restored.is_some() && draft.state.supports(Feature::LocalGroups))
        && let Some(directory) = draft.state.rows::<Directory>().find(pushed)
    {
        let message = format!("group `{name}`: directory `{}` already has a group of this name", directory.name);
        return Err(Rejected::new(RejectedCode::Conflict, message));
    }
    let users =
        listed(draft, group, restored.as_ref().or(old.as_ref().map(|old| &old.users)).map_or(&[], Vec::as_slice))?;
    let now_ms = draft.now_ms();
    let row = match &old {
        Some(old) => Group { display_name: name.clone(), users, ..old.clone() },
        None => {
            let number = draft.state.meta.group_number_next;
            draft.state.meta.group_number_next += 1;
            let id = Some(draft.next_id());
            Group { id, number, display_name: name.clone(), created_ms: now_ms, users, ..Group::default() }
        }
    };
    draft.ids.push(row.id());
    if old.as_ref() == Some(&row) {
        return Ok(());
    }
    store(draft, &row);
    if old.is_none() {
        let waiting = reference::awaiting(draft, "Group", None, name);
        waiting.into_iter().for_each(|policy| draft.emit(Event::PolicyPut(policy)));
    }
    Ok(())
}

/// Writes a list that has changed, and its members.
pub(crate) fn store(draft: &mut Draft, list: &Group) {
    draft.emit(Event::GroupPut(Group { modified_ms: draft.now_ms(), version: list.version + 1, ..list.clone() }));
    update_members(draft, list);
}

/// Deletes a group that was created here. Policies that name it wait for a new one.
pub(crate) fn delete(draft: &mut Draft, name: &str) -> Result<(), Rejected> {
    let group = draft
        .state
        .find::<Group>(IndexKey::name(name))
        .or_else(|| draft.state.local_group(name))
        .ok_or_else(|| not_found("Group", name))?;
    draft.need_role(group.role(), || format!("deleting the group `{name}`"))?;
    let (id, name) = (group.id(), group.display_name);
    draft.emit(Event::Deleted(Deleted { table: Table::Group as u32, id: Some(id), name: name.clone() }));
    let bereft = reference::bereft(draft, "Group", id, group.directory.or(Some(Id::default())), &name);
    bereft.into_iter().for_each(|policy| draft.emit(Event::PolicyPut(policy)));
    Ok(())
}

/// The users of a list. Each name stays with the person who had it in the list before.
fn listed(draft: &Draft, group: &spec::Group, old: &[Reference]) -> Result<Vec<Reference>, Rejected> {
    let written: Vec<PolicyReference> =
        group.users.iter().map(|name| PolicyReference { kind: "User".to_owned(), name: name.clone() }).collect();
    let before = reference::matched(draft.state, old, &written);
    let dates = super::end_date::of_members(group)?;
    let (mut users, mut seen) = (Vec::new(), BTreeSet::new());
    for (PolicyReference { kind, name }, before) in written.iter().zip(before) {
        let user = reference::refer(draft.state, before, kind, name, || false).map_err(|error| {
            invalid(match error {
                Unnamed::Unknown => format!("group `{}`: user `{name}` not found", group.name),
                Unnamed::Ambiguous => {
                    let group = &group.name;
                    format!("group `{group}`: several directories have user `{name}`: write `directory/{name}`")
                }
            })
        })?;
        if seen.insert(user.id.map_or_else(|| Err(name.to_lowercase()), Ok)) {
            users.push(Reference { expires_ms: dates[name.as_str()], ..user });
        } else if dates[name.as_str()] != 0 {
            return Err(invalid(format!("group `{}`: `{name}` has an end date, and is listed twice", group.name)));
        }
    }
    Ok(users)
}

/// Makes the members of a group those of its list.
fn update_members(draft: &mut Draft, group: &Group) {
    let mut will = BTreeSet::new();
    for listed in &group.users {
        let Some(row) = listed.id.and_then(|id| draft.state.stored(Table::User, &id.key())) else { continue };
        let user: ListedUser = decoded(row);
        if !crate::end_date::has_passed(listed.expires_ms, draft.now_ms()) {
            will.insert(user.number);
        }
        if listed.expires_ms != 0 || !user.membership_ends.is_empty() {
            let user = decoded(row);
            super::end_date::put_membership(draft, user, group, listed.expires_ms);
        }
    }
    let is: BTreeSet<u32> =
        draft.state.rows_under::<Members>(&group.number.to_be_bytes()).flat_map(|chunk| chunk.users).collect();
    let (added, removed): (Vec<u32>, Vec<u32>) =
        (will.difference(&is).copied().collect(), is.difference(&will).copied().collect());
    if !added.is_empty() || !removed.is_empty() {
        draft.emit(Event::MembersChanged(MembersChanged { group: group.id, added, removed }));
    }
}

/// Before a user gives up their name: the lists remember the directory and the last name, by which a namesake is recognised.
pub(crate) fn remember_name(draft: &mut Draft, user: &User) {
    if !draft.is_cautious() || draft.state.count_of::<Group>(Id::default()) == 0 {
        return;
    }
    let lists: Vec<Group> = draft.state.groups_of(user).filter(|group| group.directory.is_none()).collect();
    let names = reference::names_of(draft.state, user.directory, &user.user_name);
    for mut list in lists {
        // An earlier name that somebody else has now must go on denying them.
        let has_successor = |listed: &Reference| {
            listed.directory.is_some()
                && draft.state.supports(Feature::NameHandover)
                && reference::found(draft.state, listed, || true)
                    .or_else(|| draft.state.user_id_named(listed.awaited()).ok())
                    .is_some_and(|id| id != user.id())
        };
        for listed in list.users.iter_mut().filter(|listed| listed.id == user.id && !has_successor(listed)) {
            listed.directory = user.directory;
            if !names.iter().any(|name| IndexKey::name(name) == IndexKey::name(&listed.name)) {
                listed.last_name.clone_from(&user.user_name);
            }
        }
        draft.emit(Event::GroupPut(list));
    }
}

impl State {
    /// The lists that have a deleted or renamed user with this user's name. `own` are the groups that the user is in.
    pub(crate) fn lists_of_namesakes(&self, user: &User, own: &[Id]) -> Vec<Id> {
        if self.count_of::<Group>(Id::default()) == 0 {
            return Vec::new();
        }
        let names = reference::names_of(self, user.directory, &user.user_name);
        let is_namesake = |listed: &Reference| {
            listed.directory.is_none_or(|directory| Some(directory) == user.directory)
                && names.iter().any(|name| IndexKey::name(name) == IndexKey::name(listed.awaited()))
                && listed.id.is_some_and(|id| {
                    let has_given_it_up =
                        listed.directory.is_some() && id != user.id() && self.supports(Feature::NameHandover);
                    has_given_it_up || self.stored(Table::User, &id.key()).is_none()
                })
        };
        let lists = names
            .iter()
            .flat_map(|name| self.ids_sharing(Table::Group, &Shared::awaited(LISTED, name)).collect::<Vec<_>>());
        lists
            .filter(|id| {
                !own.contains(id) && self.by_id::<Group>(*id).is_some_and(|list| list.users.iter().any(is_namesake))
            })
            .collect()
    }
}

/// After a user was created or renamed: adds the user to the groups whose lists wait for the name.
pub(crate) fn appeared(draft: &mut Draft, names: &[String]) {
    for name in names {
        for mut group in draft.state.sharing::<Group>(&Shared::awaited("User", name)) {
            let mut is_changed = false;
            for user in group.users.iter_mut().filter(|user| user.id.is_none()) {
                if let Some(id) = reference::found(draft.state, user, || false) {
                    (user.id, is_changed) = (Some(id), true);
                }
            }
            if is_changed {
                group.version += 1;
                group.modified_ms = draft.now_ms();
                draft.emit(Event::GroupPut(group.clone()));
                update_members(draft, &group);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Apply, Body, DeleteUser, GroupFields, ReplaceUser, SetGroupRole};
    use crate::rows::{AdminRole, Policy};
    use crate::testing::{Replica, apply, user};

    fn group(name: &str, users: &[&str]) -> Body {
        let users = users.iter().map(|&user| user.to_owned()).collect();
        let group = spec::Object::Group(spec::Group { name: name.to_owned(), users, ..Default::default() });
        apply(vec![crate::command::ApplyPut::new(group, None)])
    }

    fn members(replica: &Replica, name: &str) -> Vec<Id> {
        let group = replica.state.group_named(name).expect("the group exists");
        replica.state.rows::<User>().filter(|user| user.groups.contains(&group.number)).map(|user| user.id()).collect()
    }

    #[test]
    fn a_list_admits_who_has_a_name_or_gets_it_first_and_never_a_successor() {
        let mut replica = Replica::new();
        let (owner, directory) = (replica.owner(), replica.directory());
        let ann = replica.user("ann");
        replica.done(owner.clone(), group("oncall", &["ann", "demo/bob", "Ann"]));
        assert_eq!(members(&replica, "oncall"), [ann]);
        let bob = replica.user("bob");
        assert_eq!(members(&replica, "oncall"), [ann, bob]);

        let renamed = ReplaceUser { id: ann, version: None, fields: user("anna") };
        replica.done(directory.clone(), Body::ReplaceUser(renamed));
        replica.done(owner.clone(), group("oncall", &["anna", "demo/bob"]));
        assert_eq!(members(&replica, "oncall"), [ann, bob]);
        replica.done(directory.clone(), Body::DeleteUser(DeleteUser { id: ann, version: None }));
        let other = replica.user("anna");
        replica.done(owner.clone(), group("oncall", &["anna", "demo/bob"]));
        assert_eq!(members(&replica, "oncall"), [bob], "a namesake is somebody else");
        replica.done(owner.clone(), group("oncall", &["demo/anna"]));
        assert_eq!(members(&replica, "oncall"), [other]);
    }

    #[test]
    fn policies_follow_a_group_that_is_deleted_and_made_again() {
        let mut replica = Replica::new();
        let (owner, directory) = (replica.owner(), replica.directory());
        let cedar = "permit(principal in Group::\"oncall\", action, resource);".to_owned();
        let policy = spec::Policy { name: "p".to_owned(), cedar, ..spec::Policy::default() };
        let compiled = crate::policy::compile(&policy).ok();
        let policy = crate::command::ApplyPut::new(spec::Object::Policy(policy), compiled);
        replica.done(owner.clone(), apply(vec![policy]));
        let bound = |replica: &Replica| replica.state.rows::<Policy>().next().expect("applied").references[0].id;
        let revision = |replica: &Replica| crate::policy::revision(&replica.state);
        let before = revision(&replica);
        let id = replica.done(owner.clone(), group("oncall", &[]))[0];
        assert_eq!((bound(&replica), revision(&replica)), (Some(id), before + 1));
        let delete = spec::Key { kind: spec::Kind::Group, name: "OnCall".to_owned() };
        replica.done(owner.clone(), Body::Apply(Apply { deletes: vec![delete.into()], ..Apply::default() }));
        assert_eq!((bound(&replica), revision(&replica)), (None, before + 2));
        let id = replica.done(owner.clone(), group("oncall", &["ann"]))[0];
        assert_eq!(bound(&replica), Some(id));

        let role = SetGroupRole { group: id, role: AdminRole::Admin as i32 };
        assert_eq!(replica.refused(owner.clone(), Body::SetGroupRole(role)), RejectedCode::Invalid);
        let fields = |name: &str| GroupFields { display_name: name.to_owned(), ..GroupFields::default() };
        replica.done(directory.clone(), Body::CreateGroup(fields("sales")));
        assert_eq!(replica.refused(owner, group("Sales", &[])), RejectedCode::Conflict);
        replica.done(directory, Body::CreateGroup(fields("oncall")));
        assert_eq!(replica.state.group_named("oncall").map(|group| group.id()), Ok(id), "it cannot be taken over");
    }
}
