//! Exporting, reapplying, pruning and rolling back groups as the CLI does, and what must hold afterwards.

use std::collections::{BTreeMap, BTreeSet};

use selvedge_domain::command::Apply;
use selvedge_domain::rows::AdminRole::{Admin, Unspecified};
use selvedge_domain::rows::{Group, User};
use selvedge_domain::spec::{self, Key, Object};
use selvedge_domain::{Body, Id, State, policy, prune, testing};

use crate::checks::Property::{self, *};
use crate::steps::Object::{Allow, Deny, List};
use crate::steps::Step::{self, *};
use crate::steps::Target;
use crate::world::World;

#[derive(Default)]
pub struct GroupFiles {
    file: Vec<Object>,
    /// The groups that an invitation has created, or that have had a role.
    invited: BTreeSet<Id>,
    /// Since the export: the groups and names of members who were deleted, or whose membership has expired.
    ended: BTreeSet<(Id, String)>,
    /// The last state of each revision.
    revisions: BTreeMap<u64, State>,
}

impl GroupFiles {
    pub fn export(&mut self, state: &State) {
        let written = |group: Group| {
            let users = members(state, &group).into_values().collect();
            Object::Group(spec::Group { name: state.unique_name(&group), users, ..Default::default() })
        };
        self.file = own(state).map(written).collect();
        self.ended.clear();
    }

    pub fn reapply(&self, state: &State, prunes: bool) -> Option<Body> {
        let deletes = if prunes { pruned(state, &self.file) } else { Vec::new() };
        (!self.file.is_empty()).then(|| change(self.file.clone(), deletes, None))
    }

    /// Follows a step, which is none if it was refused, and returns any violation.
    pub fn after(&mut self, step: Option<Step>, before: &State, after: &State) -> Option<(Property, String)> {
        let violation = match step {
            Some(RollBackGroups(back)) => self.check_rollback(policy::revision(before) - back, before, after),
            Some(ReapplyGroups(_) | PruneGroups) => self.check_file(before, after),
            _ => None,
        };
        for group in own(before) {
            let now = after.by_id::<Group>(group.id()).map(|group| members(after, &group)).unwrap_or_default();
            for (user, name) in members(before, &group).into_iter().filter(|(user, _)| !now.contains_key(user)) {
                let until_ms = after.by_id::<User>(user).map_or(1, |user| user.member_until_ms(group.number));
                if (1..=after.time_ms()).contains(&until_ms) {
                    self.ended.insert((group.id(), name));
                }
            }
            now.into_values().for_each(|name| _ = self.ended.remove(&(group.id(), name)));
        }
        // These may take a name off a list, after which it is free.
        if let Some(Step::Apply(List(..)) | Rollback(_) | RollBackGroups(_) | Regroup(..)) = step {
            self.ended.clear();
        }
        if let Some(ReapplyGroups(_)) = step {
            let is_listed = |id: &Id, name: &String| {
                let group = after.by_id::<Group>(*id).map(|group| after.unique_name(&group));
                let has = |it: &spec::Group| Some(&it.name) == group.as_ref() && it.users.contains(name);
                self.file.iter().any(|object| matches!(object, Object::Group(it) if has(it)))
            };
            self.ended.retain(|(id, name)| is_listed(id, name));
        }
        self.invited.extend(own(after).filter(|group| group.is_local).map(|group| group.id()));
        if let Some(Rollback(_) | RollBackGroups(_)) = step {
            // To before it had a role.
            self.invited.retain(|id| after.by_id::<Group>(*id).is_some_and(|it| it.is_local || it.is_kept));
        }
        self.revisions.insert(policy::revision(after), after.clone());
        violation
    }

    fn check_rollback(&self, revision: u64, before: &State, after: &State) -> Option<(Property, String)> {
        let then = self.revisions.get(&revision);
        for group in own(after) {
            let has_role = group.role() != Unspecified;
            for earlier in then.into_iter().chain(has_role.then_some(before)) {
                let old = earlier.by_id::<Group>(group.id()).or_else(|| earlier.listed_group(&group.display_name));
                // It was deleted and has returned, or somebody has got a name that it waited for.
                if before.by_id::<Group>(group.id()).is_none()
                    || old.iter().flat_map(|it| &it.users).any(|it| it.id.is_none())
                {
                    continue;
                }
                let had = old.map(|old| members(earlier, &old)).unwrap_or_default();
                if let Some((_, name)) = members(after, &group).into_iter().find(|(id, _)| !had.contains_key(id)) {
                    return Some((RollbacksUndoMembers, format!("{name} is in {}", group.display_name)));
                }
            }
        }
        None
    }

    fn check_file(&self, before: &State, after: &State) -> Option<(Property, String)> {
        for group in own(before) {
            let Some(now) = after.by_id::<Group>(group.id()) else {
                if self.invited.contains(&group.id()) {
                    return Some((InvitedGroupsAreNotPruned, format!("{} is deleted", group.display_name)));
                }
                continue;
            };
            let had = members(before, &group);
            let mut joined = members(after, &now).into_iter().filter(|(id, _)| !had.contains_key(id));
            if let Some((_, name)) = joined.find(|(_, name)| self.ended.contains(&(group.id(), name.clone()))) {
                return Some((FilesAdmitNobodyElse, format!("{name} has joined {}", group.display_name)));
            }
        }
        None
    }
}

pub fn prune(state: &State) -> Body {
    let file = vec![Object::Group(spec::Group { name: "other".into(), ..Default::default() })];
    let deletes = pruned(state, &file);
    change(file, deletes, None)
}

pub fn roll_back(state: &State, revisions: u64) -> Option<Body> {
    let revision = policy::revision(state).checked_sub(revisions)?;
    let earlier = state.at_revision(revision)?;
    let (now, then) = (listed(state), listed(&earlier));
    let rebound = state.rebound_since(&earlier);
    let differs = |object: &Object| !now.contains(object) || rebound.contains(&object.key());
    let deletes =
        prune::missing(&prune::keys(&now), &Vec::from_iter(then.iter().map(Object::key).chain([any_group()])));
    Some(change(then.into_iter().filter(differs).collect(), deletes, Some(revision)))
}

fn any_group() -> Key {
    Key { kind: spec::Kind::Group, name: String::new() }
}

/// The groups that `get` shows.
fn listed(state: &State) -> Vec<Object> {
    state.listed_groups().map(|group| Object::Group(state.group_spec(&group))).collect()
}

fn pruned(state: &State, file: &[Object]) -> Vec<Key> {
    let there = prune::for_scope(state, None, prune::keys(&listed(state)));
    prune::missing(&there, &prune::kept(&there, file))
}

fn change(objects: Vec<Object>, deletes: Vec<Key>, restores: Option<u64>) -> Body {
    let puts = objects.into_iter().map(testing::put).collect();
    Body::Apply(Apply { puts, deletes: deletes.into_iter().map(Into::into).collect(), restores, ..Apply::default() })
}

fn own(state: &State) -> impl Iterator<Item = Group> {
    state.rows::<Group>().filter(|group| !group.is_pushed())
}

/// The current members, with their qualified names.
fn members(state: &State, group: &Group) -> BTreeMap<Id, String> {
    let current = state.members_of(group).into_iter().filter(|it| state.group_ids_of(it).any(|id| id == group.id()));
    let name = |user: &User| format!("{}/{}", crate::model::directory_name(state, user.directory), user.user_name);
    current.map(|user| (user.id(), name(&user).to_lowercase())).collect()
}

#[test]
fn rollbacks_files_and_pruning_leave_the_members_of_invited_groups_right() {
    let ann = AddUser("ann", "sales", false);
    let bob = AddUser("bob", "", false);
    let cases: [&[Step]; 4] = [
        &[ann, bob, Step::Apply(Allow("one", "sales")), Regroup("local/bob", "sales", true), RollBackGroups(1)],
        &[
            ann,
            Role("sales", Admin),
            ExportGroups,
            DeleteLocalUser("local/ann"),
            AddUser("ann", "", false),
            ReapplyGroups(false),
        ],
        &[ann, ExportGroups, EndDate("local/ann", Some("sales"), 300), Wait(301), ReapplyGroups(false)],
        &[
            ann,
            Step::Apply(Deny("one", Target::Group("sales"))),
            PushUser("demo/bob"),
            Regroup("demo/bob", "sales", true),
            PruneGroups,
        ],
    ];
    for steps in cases {
        let world = World::after(steps);
        assert!(world.violations.is_empty() && world.refused.is_empty(), "{:?} {:?}", world.violations, world.refused);
    }
}

#[test]
fn a_rollback_removes_the_namesake_of_a_deleted_member() {
    let first = [AddUser("ann", "", false), Regroup("local/ann", "temps", true), DeleteLocalUser("local/ann")];
    let world = World::after(&[&first[..], &[Import("ann", "temps"), RollBackGroups(1)]].concat());
    assert!(world.refused.is_empty() && world.violations.is_empty(), "{:?} {:?}", world.refused, world.violations);
    assert!(members(world.state(), &world.state().group_named("temps").unwrap()).is_empty());
}

#[test]
fn a_file_does_not_admit_the_successor_of_a_removed_administrator() {
    let start = [AddUser("ann", "sales", false), AddUser("bob", "sales", false), Role("sales", Admin), ExportGroups];
    let removal = [Regroup("local/ann", "sales", false), DeleteLocalUser("local/ann"), AddUser("ann", "", false)];
    let world = World::after(&[&start[..], &removal, &[ReapplyGroups(false)]].concat());
    let admins = world.state().group_named("sales").unwrap();
    assert!(matches!(world.refused[..], [ReapplyGroups(_)]), "{:?}", world.refused);
    assert_eq!(Vec::from_iter(members(world.state(), &admins).into_values()), ["local/bob"]);
}

#[test]
fn a_file_means_the_member_who_had_a_name_however_often_they_are_renamed() {
    let start = [AddUser("ann", "sales", false), RenameUser("local/ann", "bob"), ExportGroups];
    let later = [RenameUser("local/bob", "lee"), RenameUser("local/lee", "kim"), AddUser("bob", "", false)];
    let world = World::after(&[&start[..], &later, &[ReapplyGroups(false)]].concat());
    assert!(world.refused.is_empty() && world.violations.is_empty(), "{:?} {:?}", world.refused, world.violations);
    let group = world.state().group_named("sales").unwrap();
    assert_eq!(Vec::from_iter(members(world.state(), &group).into_values()), ["local/kim"]);
}

#[test]
fn a_rollback_removes_an_administrator_but_adds_none() {
    let start = [AddUser("ann", "sales", false), AddUser("bob", "", false), Role("sales", Admin)];
    let swap = [Regroup("local/bob", "sales", true), Regroup("local/ann", "sales", false), RollBackGroups(2)];
    let world = World::after(&[&start[..], &swap].concat());
    assert!(world.refused.is_empty() && world.violations.is_empty(), "{:?} {:?}", world.refused, world.violations);
    assert_eq!(members(world.state(), &world.state().group_named("sales").unwrap()), BTreeMap::new());
}
