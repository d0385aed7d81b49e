//! Keeps the members of a denied group denied when the group is deleted, or a file or rollback leaves them out.

use std::collections::BTreeSet;

use super::row_of;
use crate::Id;
use crate::command::HolderPair;
use crate::decide::Draft;
use crate::event::Event;
use crate::policy::members;
use crate::rows::{Holder, HolderKind};
use crate::state::{IndexKey, Table};

/// Before an event is applied: holds the members of a deleted group, and releases those who are removed from its successor.
pub(crate) fn follow(draft: &mut Draft, event: &Event) {
    match event {
        Event::Deleted(gone) if gone.table == Table::Group as u32 && !draft.loosens => {
            let Some(group) = gone.id.filter(|group| draft.state.denying(*group).is_some()) else { return };
            // A deny of the attribute `groups` needs its names.
            super::note(draft, HolderKind::Group, group);
            super::give_up(draft, HolderKind::Group, group, None);
            let users = Vec::from_iter(members(draft.state, group));
            hold(draft, group, users);
        }
        Event::MembersChanged(change) if !change.removed.is_empty() && draft.state.has_former_members() => {
            let user = |number: &u32| draft.state.find_id(Table::User, &IndexKey::Number(*number));
            let users = BTreeSet::from_iter(change.removed.iter().filter_map(user));
            // The event of the removal stands for these.
            for row in without(draft, change.group.into_iter().flat_map(|group| series(draft, group)), &users) {
                draft.put_quiet(&row);
            }
        }
        _ => {}
    }
}

/// Keeps these users under a group's restrictions.
pub(crate) fn hold(draft: &mut Draft, group: Id, users: Vec<Id>) {
    if !users.is_empty() {
        let row = row_of(draft.state, HolderKind::Group, group);
        let former_members = Vec::from_iter(BTreeSet::from_iter(row.former_members.iter().copied().chain(users)));
        draft.put_quiet(&Holder { former_members, ..row });
    }
}

/// Releases users whom somebody removes from a group, although they are no longer in it.
pub(crate) fn remove(draft: &mut Draft, group: Id, users: &[Id]) {
    if draft.state.has_former_members() {
        for row in without(draft, series(draft, group), &BTreeSet::from_iter(users.iter().copied())) {
            draft.emit(Event::HolderPut(row));
        }
    }
}

/// Releases all former members of a group.
pub(crate) fn remove_all(draft: &mut Draft, group: Id) {
    let users = Vec::from_iter(series(draft, group).flat_map(|id| draft.state.former_members(id)));
    remove(draft, group, &users);
}

/// An administrator releases users. In each pair, the group is the earlier holder.
pub(crate) fn release(draft: &mut Draft, pairs: &[HolderPair]) {
    let users = BTreeSet::from_iter(pairs.iter().map(|pair| pair.later));
    for row in without(draft, pairs.iter().map(|pair| pair.earlier), &users) {
        draft.emit(Event::HolderPut(row));
    }
}

/// A group, and those that it has replaced.
fn series(draft: &Draft, group: Id) -> impl Iterator<Item = Id> + use<> {
    draft.state.same_as(group).into_iter().chain([group])
}

/// The rows of these groups that change if the users are no longer among their former members.
fn without(draft: &Draft, groups: impl Iterator<Item = Id>, users: &BTreeSet<Id>) -> Vec<Holder> {
    let rows = BTreeSet::from_iter(groups).into_iter().filter_map(|id| draft.state.by_id::<Holder>(id));
    let mut rows = Vec::from_iter(rows.filter(|row| row.former_members.iter().any(|user| users.contains(user))));
    rows.iter_mut().for_each(|row| row.former_members.retain(|user| !users.contains(user)));
    rows
}
