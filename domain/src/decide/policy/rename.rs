//! Renames groups, applications and application groups.
//!
//! **Invariant:** a rename changes no verdict. The object keeps its ID, to which policies are bound; whatever stores its
//! name instead is rewritten here, or makes the rename fail.

use std::collections::BTreeSet;

use super::{managed, publish};
use crate::command::Apply;
use crate::decide::people::local::conflict;
use crate::decide::{Draft, check_name, invalid, not_found, register};
use crate::policy::GroupComparisons;
use crate::register::{NamingObject, is_same_name};
use crate::rows::{Group, HolderKind, JoinRule, Receiver, Reference, Segment, SegmentGroup, WebApplication};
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
    let mut comparisons = None;
    for edit in reversed.iter().chain(&change.edits) {
        match &edit.new_name {
            Some(new) => {
                rename(draft, change, &mut comparisons, &Key { kind: edit.kind(), name: edit.name.clone() }, new)?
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
            rename(draft, change, &mut comparisons, &old, &object.key().name)?;
        }
    }
    Ok(())
}

/// `comparisons` is filled when the first group of a transaction is renamed.
fn rename(
    draft: &mut Draft,
    change: &Apply,
    comparisons: &mut Option<GroupComparisons>,
    old: &Key,
    new: &str,
) -> Result<(), Rejected> {
    check_name(new)?;
    match old.kind {
        Kind::Segment => segment(draft, &old.name, new)?,
        Kind::SegmentGroup => segment_group(draft, &old.name, new)?,
        Kind::Group => group(draft, change, comparisons, &old.name, new)?,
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
        let has = |name: &str| filter.segments.iter().any(|listed| is_same_name(listed, name));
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
        names.filter(|name| is_same_name(name, old)).for_each(|name| new.clone_into(name));
        draft.emit(Event::JoinRulePut(rule));
    }
    Ok(())
}

fn group(
    draft: &mut Draft,
    change: &Apply,
    comparisons: &mut Option<GroupComparisons>,
    old: &str,
    new: &str,
) -> Result<(), Rejected> {
    let mut row = own_group(draft.state, old)?;
    if row.display_name == new {
        return Ok(());
    }
    draft.need_role(row.role(), || format!("renaming the group `{old}`"))?;
    check_group_name(draft.state, &row, new, change.restores.is_some())?;
    let comparisons = comparisons.get_or_insert_with(|| GroupComparisons::read(draft.state));
    if let Some((name, policy)) =
        [row.display_name.as_str(), new].into_iter().find_map(|name| Some((name, comparisons.with(name)?)))
    {
        return Err(conflict(format!(
            "policy `{policy}` compares the attribute `groups` with `{name}`, so the rename would change access: \
             make it name the group itself first"
        )));
    }
    let id = row.id();
    let identity = draft.state.identity(HolderKind::Group, id);
    // Files name the group itself, even if no rule does.
    register::note(draft, HolderKind::Group, id);
    register::give_up(draft, HolderKind::Group, id, Some((new, &row.external_id)));
    new.clone_into(&mut row.display_name);
    draft.emit(Event::GroupPut(Group { version: row.version + 1, modified_ms: draft.now_ms(), ..row }));
    register::arrive_in_transaction(draft, HolderKind::Group, id, identity.as_ref());
    Ok(())
}

/// Rejects a name under which a group would gain or lose anything, unless a rollback gives it back.
fn check_group_name(state: &State, group: &Group, new: &str, is_rollback: bool) -> Result<(), Rejected> {
    if new.contains('/') {
        return Err(invalid("a group's name must not contain `/`"));
    }
    if state.all_named(Table::Group, new).iter().any(|id| *id != group.id()) {
        return Err(taken("group", new));
    }
    if is_rollback || is_same_name(&group.display_name, new) {
        return Ok(());
    }
    let key = Shared::awaited(HolderKind::Group.as_str(), new);
    let earlier =
        Vec::from_iter(state.former_holders(&key, Some("")).map(|row| row.id()).filter(|id| *id != group.id()));
    let inherited = BTreeSet::from_iter(state.predecessors(earlier.clone()).into_iter().chain(earlier));
    let would_cover = |it: &Reference| {
        let written = state.parse_name(HolderKind::Group, &it.name);
        let has_name =
            is_same_name(written.name, new) && written.directory.is_none_or(|it| it.is_empty()) && written.id.is_none();
        let restricts = || has_name || it.holders().any(|id| inherited.contains(&id));
        it.holder_kind() == Some(HolderKind::Group)
            && if it.denies {
                restricts() && !state.restricted(it).contains(&group.id())
            } else {
                it.id.is_none() && has_name
            }
    };
    let objects = state.objects_with(inherited.iter().copied().map(Shared::Named).chain([key.clone()]));
    match objects.iter().find(|object| object.references().iter().any(would_cover)) {
        Some(object @ NamingObject::Segment(_)) => {
            Err(conflict(format!("{object} already names `{new}` as an owner: change it, or choose another name")))
        }
        Some(object) => Err(conflict(format!(
            "{object} already names `{new}`, and would apply to this group: change it, or choose another name"
        ))),
        None => Ok(()),
    }
}

fn replace_name(name: &mut String, former_names: &mut Vec<String>, new: &str) {
    former_names.insert(0, std::mem::replace(name, new.to_owned()));
    former_names.retain(|former| !is_same_name(former, new));
    former_names.truncate(FORMER_NAMES_MAX);
}

pub(crate) fn name_of(state: &State, id: Id) -> Option<String> {
    let segment = state.by_id::<Segment>(id).map(|row| row.name);
    let group = || state.by_id::<Group>(id).filter(|row| !row.is_pushed()).map(|row| state.unique_name(&row));
    segment.or_else(|| state.by_id::<SegmentGroup>(id).map(|row| row.name)).or_else(group)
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
