//! Renames groups, applications and application groups.
//!
//! **Invariant:** a rename changes no verdict. The object keeps its ID, to which policies are bound; whatever stores its
//! name instead is rewritten here, or makes the rename fail.

use std::collections::BTreeSet;

use super::mentions::Mentions;
use super::{managed, publish, reference};
use crate::command::Apply;
use crate::decide::people::local::conflict;
use crate::decide::{Draft, check_name, invalid, not_found};
use crate::policy::{is_there, resolve};
use crate::rows::{Group, JoinRule, Policy, Receiver, Reference, Segment, SegmentGroup, WebApplication};
use crate::spec::{Edit, Key, Kind};
use crate::state::{IndexKey, Shared, Table};
use crate::{Event, Id, Rejected, State};

/// Former names that an object remembers.
const FORMER_NAMES_MAX: usize = 10;

/// The renames that a rollback implies. Clients compare revisions by name, so they ask to delete a renamed object and to
/// create it again: such deletions are removed.
pub(crate) fn reversed(
    now: &State,
    then: &State,
    change: &Apply,
    deletes: &mut Vec<Key>,
) -> Result<Vec<Edit>, Rejected> {
    let mut renames = Vec::new();
    let mut renamed = BTreeSet::new();
    for key in change.puts.iter().filter_map(|put| Some(put.object.as_ref()?.key())) {
        let Some(id) = then.id_of(&key).filter(|id| now.id_of(&key) != Some(*id)) else { continue };
        let Some(name) = name_of(now, id) else { continue };
        if then.id_of(&Key { kind: key.kind, name: name.clone() }).is_some_and(|other| other != id) {
            return Err(conflict(format!(
                "`{name}` was another object's name then: rename it to `{}` first",
                key.name
            )));
        }
        renamed.insert(id);
        renames.push(Edit::rename(key.kind, &name, &key.name));
    }
    // A group may be missing from the earlier objects although it existed: its members were not recorded yet.
    let was_local = |id: Id| then.group_without_users(id).is_some_and(|group| group.is_local || group.is_kept);
    deletes.retain(|key| !now.id_of(key).is_some_and(|id| renamed.contains(&id) || was_local(id)));
    Ok(renames)
}

/// Makes the renames of a transaction.
pub(crate) fn all(draft: &mut Draft, change: &Apply, reversed: &[Edit]) -> Result<(), Rejected> {
    let mut mentions = None;
    for edit in reversed.iter().chain(&change.edits) {
        match &edit.new_name {
            Some(new) => {
                rename(draft, change, &mut mentions, &Key { kind: edit.kind(), name: edit.name.clone() }, new)?
            }
            None if edit.disabled.is_none() => return Err(invalid("an edit needs `new_name` or `disabled`")),
            None => {}
        }
    }
    let objects = change.puts.iter().filter_map(|put| put.object.as_ref());
    for object in objects.filter(|object| change.restores.is_none() && !object.is_published()) {
        if let Some(old) = object.renamed_from()
            && draft.state.id_of(&old).is_some()
            && draft.state.id_of(&object.key()).is_none()
        {
            rename(draft, change, &mut mentions, &old, &object.key().name)?;
        }
    }
    Ok(())
}

/// Returns true if an administrator has renamed the object of a reference, so that `written` no longer means it.
pub(crate) fn is_renamed(state: &State, reference: &Reference, written: &str) -> bool {
    let may_be_renamed = || {
        matches!(reference.kind.as_str(), "Segment" | "SegmentGroup")
            || reference.id.and_then(|id| state.by_id::<Group>(id)).is_some_and(|group| !group.former_names.is_empty())
    };
    is_there(state, reference) && resolve(state, &reference.kind, written).ok() != reference.id && may_be_renamed()
}

/// `mentions` is filled when the first group of a transaction is renamed.
fn rename(
    draft: &mut Draft,
    change: &Apply,
    mentions: &mut Option<Mentions>,
    old: &Key,
    new: &str,
) -> Result<(), Rejected> {
    check_name(new)?;
    match old.kind {
        Kind::Segment => segment(draft, &old.name, new)?,
        Kind::SegmentGroup => segment_group(draft, &old.name, new)?,
        Kind::Group => group(draft, change, mentions, &old.name, new)?,
        _ => return Err(invalid("only groups, applications and application groups can be renamed")),
    }
    if let Some(repository) = draft.state.managed_by(old) {
        managed::set(draft, old, "");
        managed::set(draft, &Key { kind: old.kind, name: new.to_owned() }, &repository);
    }
    Ok(())
}

/// An application that an administrator has written.
pub(crate) fn own_segment(state: &State, name: &str) -> Result<Segment, Rejected> {
    publish::check_is_not_published(state, name)?;
    let found = state.find::<Segment>(IndexKey::name(name)).filter(|row| !row.is_withdrawn());
    found.ok_or_else(|| not_found("application", name))
}

/// A group that was created here.
pub(crate) fn own_group(state: &State, name: &str) -> Result<Group, Rejected> {
    match state.editable_groups(name).pop().or_else(|| state.group_named(name).ok()) {
        Some(group) if group.is_pushed() => {
            Err(conflict(format!("the group `{name}` belongs to a directory: change it there")))
        }
        found => found.ok_or_else(|| not_found("group", name)),
    }
}

fn segment(draft: &mut Draft, old: &str, new: &str) -> Result<(), Rejected> {
    let mut row = own_segment(draft.state, old)?;
    let id = row.id();
    if row.name == new {
        return Ok(());
    }
    if draft.state.is_taken::<Segment>(IndexKey::name(new), row.id) {
        return Err(taken("application", new));
    }
    // An administrator's files may still have the name that would be forgotten.
    if draft.scope.is_some() && row.former_names.len() == FORMER_NAMES_MAX {
        return Err(conflict(format!("`{old}` was renamed {FORMER_NAMES_MAX} times: ask an administrator")));
    }
    let mut forgotten = draft.state.former_names(old);
    replace_name(&mut row.name, &mut row.former_names, new);
    forgotten.retain(|name| !row.former_names.contains(name));
    draft.emit(Event::SegmentPut(row));
    for mut application in draft.state.sharing::<WebApplication>(&Shared::Named(id)) {
        new.clone_into(&mut application.spec.segment);
        draft.emit(Event::WebApplicationPut(application));
    }
    for mut receiver in Vec::from_iter(draft.state.rows::<Receiver>()) {
        let Some(filter) = receiver.full.as_mut().and_then(|full| full.filter.as_mut()) else { continue };
        let has = |name: &str| filter.segments.iter().any(|listed| is_same(listed, name));
        // The old name stays, for undelivered records and the ends of open sessions.
        if has(old) && !has(new) {
            // Otherwise repeated renames would grow the filter without limit.
            filter.segments.retain(|listed| !forgotten.contains(listed));
            filter.segments.push(new.to_owned());
            draft.emit(Event::ReceiverPut(receiver));
        }
    }
    Ok(())
}

fn segment_group(draft: &mut Draft, old: &str, new: &str) -> Result<(), Rejected> {
    let row = draft.state.find::<SegmentGroup>(IndexKey::name(old));
    let mut row = row.ok_or_else(|| not_found("application group", old))?;
    let id = row.id();
    if row.name == new {
        return Ok(());
    }
    if draft.state.is_taken::<SegmentGroup>(IndexKey::name(new), row.id) {
        return Err(taken("application group", new));
    }
    replace_name(&mut row.name, &mut row.former_names, new);
    draft.emit(Event::SegmentGroupPut(row));
    for mut rule in Vec::from_iter(draft.state.rows::<JoinRule>().filter(|it| it.segment_groups.contains(&id))) {
        let names = rule.spec.publish.iter_mut().flat_map(|publish| &mut publish.segment_groups);
        names.filter(|name| is_same(name, old)).for_each(|name| new.clone_into(name));
        draft.emit(Event::JoinRulePut(rule));
    }
    Ok(())
}

fn group(
    draft: &mut Draft,
    change: &Apply,
    mentions: &mut Option<Mentions>,
    old: &str,
    new: &str,
) -> Result<(), Rejected> {
    let mut row = own_group(draft.state, old)?;
    if row.display_name == new {
        return Ok(());
    }
    draft.need_role(row.role(), || format!("renaming the group `{old}`"))?;
    let mentions = mentions.get_or_insert_with(|| Mentions::read(draft.state));
    let (policies, segments) = mentions.of(draft.state, &row, new);
    check_group_name(draft.state, &row, new, &policies, &segments)?;
    let followers = followers_of_group(draft.state, &row, new, policies, segments);
    mentions.renamed(&row, new);
    let (id, old_name) = (row.id(), row.display_name.clone());
    replace_name(&mut row.display_name, &mut row.former_names, new);
    draft.emit(Event::GroupPut(Group { version: row.version + 1, modified_ms: draft.now_ms(), ..row }));
    followers.into_iter().for_each(|event| draft.emit(event));
    // A file may deny the group by this name, although applying it changed nothing. A rollback undoes that file too.
    if change.restores.is_none() {
        let is_deny = |policy: &Policy| policy.references.iter().any(|it| it.denies && it.id == Some(id));
        for policy in reference::with_former_name(draft.state, id, &old_name).into_iter().filter(is_deny) {
            draft.emit(Event::PolicyPut(policy));
        }
    }
    Ok(())
}

/// Rejects a name under which a group would gain or lose anything.
fn check_group_name(
    state: &State,
    group: &Group,
    new: &str,
    policies: &[Policy],
    segments: &[Segment],
) -> Result<(), Rejected> {
    if new.contains('/') {
        return Err(invalid("a group's name must not contain `/`"));
    }
    if state.all_named(Table::Group, new).iter().any(|id| *id != group.id()) {
        return Err(taken("group", new));
    }
    let has_name = |it: &Reference| {
        let mut names = [it.name.as_str(), it.awaited()].into_iter().chain(it.denied_names());
        it.kind == "Group" && names.any(|name| is_same(state.without_local_prefix(name), new))
    };
    let would_cover = |it: &Reference| {
        (it.id.is_none() || it.denies) && it.id != group.id && !it.namesakes.contains(&group.id()) && has_name(it)
    };
    for policy in policies {
        if policy.references.iter().any(would_cover) {
            return Err(conflict(format!(
                "policy `{}` already names `{new}`, and would apply to this group: change it, or choose another name",
                policy.name
            )));
        }
        if let Some(name) =
            [group.display_name.as_str(), new].into_iter().find(|name| crate::policy::compares_groups(policy, name))
        {
            return Err(conflict(format!(
                "policy `{}` compares the attribute `groups` with `{name}`, so the rename would change access: \
                 make it name the group itself first",
                policy.name
            )));
        }
    }
    let waits = |owner: &Reference| has_name(owner) && state.owner_id(owner).is_none();
    match segments.iter().find(|segment| segment.owners.iter().any(waits)) {
        Some(segment) => Err(conflict(format!(
            "application `{}` already names `{new}` as an owner: change it, or choose another name",
            segment.name
        ))),
        None => Ok(()),
    }
}

/// Policy tests and owners of applications, which can find a group by its name alone.
fn followers_of_group(
    state: &State,
    group: &Group,
    new: &str,
    policies: Vec<Policy>,
    segments: Vec<Segment>,
) -> Vec<Event> {
    let mut events = Vec::new();
    for mut policy in policies {
        let before = policy.tests.clone();
        let names = policy.tests.iter_mut().flat_map(|test| &mut test.groups);
        names.filter(|name| resolve(state, "Group", name).ok() == group.id).for_each(|name| new.clone_into(name));
        if policy.tests != before {
            events.push(Event::PolicyPut(policy));
        }
    }
    for mut segment in segments {
        let before = segment.owners.clone();
        for owner in segment.owners.iter_mut().filter(|it| state.owner_id(it) == group.id) {
            owner.id = group.id;
            owner.directory = Some(group.directory.unwrap_or_default());
            owner.last_name.clear();
            new.clone_into(&mut owner.name);
        }
        if segment.owners != before {
            events.push(Event::SegmentPut(segment));
        }
    }
    events
}

fn replace_name(name: &mut String, former_names: &mut Vec<String>, new: &str) {
    former_names.insert(0, std::mem::replace(name, new.to_owned()));
    former_names.retain(|former| !is_same(former, new));
    former_names.truncate(FORMER_NAMES_MAX);
}

pub(crate) fn name_of(state: &State, id: Id) -> Option<String> {
    let segment = state.by_id::<Segment>(id).map(|row| row.name);
    let group = || state.by_id::<Group>(id).filter(|row| !row.is_pushed()).map(|row| state.unique_name(&row));
    segment.or_else(|| state.by_id::<SegmentGroup>(id).map(|row| row.name)).or_else(group)
}

pub(crate) fn is_same(one: &str, other: &str) -> bool {
    IndexKey::name(one) == IndexKey::name(other)
}

fn taken(noun: &str, name: &str) -> Rejected {
    conflict(format!("{noun} `{name}` already exists: choose another name"))
}

impl State {
    /// The earlier names of an application, under which it has records. Leaves out those that others have now.
    pub fn former_names(&self, application: &str) -> Vec<String> {
        let names = self.find::<Segment>(IndexKey::name(application)).into_iter().flat_map(|row| row.former_names);
        names.filter(|name| !self.is_taken::<Segment>(IndexKey::name(name), None)).collect()
    }

    /// The ID of an object of a kind that can be renamed.
    pub(crate) fn id_of(&self, key: &Key) -> Option<Id> {
        match key.kind {
            Kind::Segment => self.find_id(Table::Segment, &IndexKey::name(&key.name)),
            Kind::SegmentGroup => self.find_id(Table::SegmentGroup, &IndexKey::name(&key.name)),
            Kind::Group => self.editable_group_ids(&key.name).pop(),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::testing::{NODE, Replica, apply, group_objects, objects};
    use crate::{Body, Outcome};

    const NAME: &str = "[a-eA]";
    const SPELLING: &str = "(local/|demo/)?[a-eA]";

    fn mention(at: usize, kind: u8, name: &str) -> String {
        let policy = |fields: String| format!("{{kind: Policy, name: p{at}, {fields}}}");
        match kind {
            0 => policy(format!("allow: {{groups: [{name}]}}")),
            1 => policy(format!("deny: {{groups: [{name}]}}")),
            2 => policy(format!("deny: {{groups: [z], when: {{attributes: {{groups: ' {name} '}}}}}}")),
            3 => {
                policy(format!("allow: {{groups: [z]}}, tests: [{{groups: [{name}], to: 'a.test:1', allowed: false}}]"))
            }
            _ => format!(
                "{{kind: Segment, name: s{at}, hosts: [s{at}.test], tcp: ['1'], connector_groups: [g], \
                 owners: [{name}]}}"
            ),
        }
    }

    proptest! {
        #[test]
        fn mentions_find_every_row_that_a_scan_for_each_rename_finds(
            written in proptest::collection::vec((0..5u8, SPELLING), 1..5),
            renames in proptest::collection::vec((0..2usize, NAME), 1..6),
        ) {
            let mut replica = Replica::new();
            let owner = replica.owner();
            let groups = objects("{kind: Group, name: a}\n---\n{kind: Group, name: b}");
            let groups = replica.done(owner.clone(), apply(groups));
            let written = written.iter().enumerate().flat_map(|(at, (kind, name))| objects(&mention(at, *kind, name)));
            replica.done(owner.clone(), apply(written.chain(group_objects()).collect()));
            let mut mentions = Mentions::read(&replica.state);
            for (at, new) in renames {
                let state = &replica.state;
                let group: Group = state.by_id(groups[at]).unwrap();
                let plan = |(policies, segments): (Vec<Policy>, Vec<Segment>)| {
                    check_group_name(state, &group, &new, &policies, &segments)
                        .map(|()| followers_of_group(state, &group, &new, policies, segments))
                };
                let all = (state.rows().collect(), state.rows().collect());
                prop_assert_eq!(plan(mentions.of(state, &group, &new)), plan(all));
                let edits = vec![Edit::rename(Kind::Group, &group.display_name, &new)];
                let rename = Body::Apply(Apply { edits, ..Apply::default() });
                if let Outcome::Done { .. } = replica.apply(NODE, owner.clone(), rename) {
                    mentions.renamed(&group, &new);
                }
            }
        }
    }
}
