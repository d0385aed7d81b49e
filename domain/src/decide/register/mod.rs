//! Writes the name register when users, groups and workloads are named, created, renamed or deleted.
//!
//! **Invariant:** every ID in a reference has a row here, so giving up a name changes no object, and makes no revision.

pub(crate) mod binding;
pub(crate) mod former_members;
pub(crate) mod restore;
pub(crate) mod settle;
#[cfg(test)]
mod tests;

use crate::decide::Draft;
use crate::decide::policy::revision;
use crate::register::{Identity, Inherited, is_same_name};
use crate::rows::{Holder, HolderKind, Reference, Succession};
use crate::state::{Shared, Table};
use crate::{Event, Id, State};

/// Some directories give one `externalId` to many users. Whoever takes it inherits from only so many of them.
const EXTERNAL_ID_HOLDERS_MAX: usize = 16;

/// Starts remembering the names of the holders in some references. For a name that is still waiting, those are all its holders.
pub(crate) fn note_references(draft: &mut Draft, references: &[Reference]) {
    for reference in references {
        let Some(kind) = reference.holder_kind() else { continue };
        let candidates = if reference.id.is_none() { draft.state.holders(kind, &reference.name) } else { Vec::new() };
        reference.holders().chain(candidates).for_each(|id| note(draft, kind, id));
    }
}

/// Starts remembering the names of a living holder.
pub(crate) fn note(draft: &mut Draft, kind: HolderKind, id: Id) {
    if draft.state.stored(Table::Holder, &id.key()).is_none() && draft.state.exists(kind, id) {
        draft.put_quiet(&row_of(draft.state, kind, id));
    }
}

/// Before a holder is deleted, or gets the `new` name and `externalId`.
pub(crate) fn give_up(draft: &mut Draft, kind: HolderKind, id: Id, new: Option<(&str, &str)>) {
    let Some((mut row, old)) = draft.state.by_id::<Holder>(id).zip(draft.state.identity(kind, id)) else { return };
    row.directory = old.directory;
    if new.is_none_or(|(name, _)| !is_same_name(name, &old.name)) {
        row.names.retain(|name| !is_same_name(name, &old.name));
        row.names.push(old.name);
    }
    if !old.external_id.is_empty() && new.is_none_or(|(_, external_id)| external_id != old.external_id) {
        row.external_ids.retain(|external_id| *external_id != old.external_id);
        row.external_ids.push(old.external_id);
        let others = Vec::from_iter(draft.state.sharing_external_id(kind, id).take(2));
        row.shared_external_id |= !others.is_empty();
        // A directory may push the replacement first.
        if let [heir] = others[..] {
            let mut heir = row_of(draft.state, kind, heir);
            link(draft.state, &mut heir, [row.clone()], Succession::ExternalId);
            draft.put_quiet(&heir);
        }
    }
    row.had_no_directory = new.is_none() && draft.state.group_head(id).is_some_and(|group| group.directory.is_none());
    draft.put_quiet(&row);
}

/// After a holder was created or changed outside a transaction of the configuration. `old` is none for a new one.
pub(crate) fn arrive(draft: &mut Draft, kind: HolderKind, id: Id, old: Option<&Identity>) {
    take(draft, kind, id, old);
    if binding::bind(draft, kind, &[id]) {
        revision::next(draft, "");
    }
}

/// The same within a transaction, which makes the revision.
pub(crate) fn arrive_in_transaction(draft: &mut Draft, kind: HolderKind, id: Id, old: Option<&Identity>) {
    take(draft, kind, id, old);
    binding::bind(draft, kind, &[id]);
}

/// Links a holder to those who have given up their new name or `externalId`. The caller must then [`binding::bind`].
pub(crate) fn take(draft: &mut Draft, kind: HolderKind, id: Id, old: Option<&Identity>) {
    if draft.state.count(Table::Holder) == 0 {
        return;
    }
    let Some(new) = draft.state.identity(kind, id) else { return };
    let before = row_of(draft.state, kind, id);
    let mut row = before.clone();
    if old.is_none_or(|old| !is_same_name(&old.name, &new.name)) {
        row.names.retain(|name| !is_same_name(name, &new.name));
        link_by_name(draft.state, &mut row, &new.name);
        binding::source_name(draft.state, id).inspect(|name| link_by_name(draft.state, &mut row, name));
    }
    if !new.external_id.is_empty() && old.is_none_or(|old| old.external_id != new.external_id) {
        link_by_external_id(draft.state, &mut row, &new.external_id);
    }
    if row != before {
        draft.put_quiet(&row);
    }
    if kind == HolderKind::Group && old.is_none() {
        let is_pushed = draft.state.group_without_users(id).is_some_and(|group| group.is_pushed());
        let is_self_named = draft.state.is_self_named(kind, id);
        let has_left_place = |earlier: &Holder| {
            earlier.successor.is_none()
                && earlier.directory == new.directory
                && !(is_pushed && earlier.had_no_directory)
                && (!is_self_named || earlier.external_ids.contains(&new.external_id))
                && !draft.state.exists(kind, earlier.id())
                && earlier.names.last().is_some_and(|name| is_same_name(name, &new.name))
        };
        let key = Shared::awaited(kind.as_str(), &new.name);
        for earlier in Vec::from_iter(draft.state.former_holders(&key, None).filter(has_left_place)) {
            let earlier = join(draft, Holder { successor: Some(id), is_pushed_again: is_pushed, ..earlier }, id);
            draft.put_quiet(&earlier);
        }
    }
}

/// Gives a group the place of a deleted one, whatever that was called last.
pub(crate) fn replace_group(draft: &mut Draft, deleted: Id, new: Id, is_pushed_again: bool) {
    let last = draft.state.follow(deleted);
    if let Some(earlier) = draft.state.by_id::<Holder>(last).filter(|_| !draft.state.exists(HolderKind::Group, last)) {
        let earlier = join(draft, Holder { successor: Some(new), is_pushed_again, ..earlier }, new);
        draft.put_quiet(&earlier);
    }
}

/// Before a user is merged into another: gives that one the restrictions that the first has inherited.
pub(crate) fn pass_on_inheritance(draft: &mut Draft, from: Id, to: Id) {
    if draft.state.inherited(from, &[]) != Inherited::default() {
        let mut heir = row_of(draft.state, HolderKind::User, to);
        heir.inherit_from(from, Succession::Name);
        draft.emit(Event::HolderPut(heir));
    }
}

/// Makes two holders share their restrictions. Returns the earlier one's row, for the caller to store.
fn join(draft: &mut Draft, mut earlier: Holder, later: Id) -> Holder {
    let mut row = row_of(draft.state, earlier.kind(), later);
    row.inherit_from(earlier.id(), Succession::Same);
    row.different.retain(|id| *id != earlier.id());
    draft.put_quiet(&row);
    earlier.inherit_from(later, Succession::Same);
    earlier.different.retain(|id| *id != later);
    earlier
}

/// A holder's row, which may not be stored yet.
pub(crate) fn row_of(state: &State, kind: HolderKind, id: Id) -> Holder {
    state.by_id(id).unwrap_or_else(|| {
        let directory = state.identity(kind, id).and_then(|identity| identity.directory);
        Holder { id: Some(id), kind: kind as i32, directory, ..Holder::default() }
    })
}

pub(crate) fn link_by_name(state: &State, heir: &mut Holder, name: &str) {
    let (key, directory) = (Shared::awaited(heir.kind().as_str(), name), heir.directory.clone());
    link(state, heir, state.former_holders(&key, directory.as_deref()).rev(), Succession::Name);
}

pub(crate) fn link_by_external_id(state: &State, heir: &mut Holder, external_id: &str) {
    let latest = state.ids_sharing(Table::Holder, &Holder::with_external_id(heir.kind(), external_id)).rev();
    let directory = heir.directory.clone();
    let is_near = |row: &Holder| row.directory.is_none() || directory.is_none() || row.directory == directory;
    let earlier = latest.filter_map(|id| state.by_id(id)).filter(is_near).take(EXTERNAL_ID_HOLDERS_MAX);
    link(state, heir, earlier, Succession::ExternalId);
}

/// Links an heir to those of some holders from whom they do not inherit yet. With the latest first, one link covers a long series.
pub(crate) fn link(state: &State, heir: &mut Holder, earlier: impl IntoIterator<Item = Holder>, by: Succession) {
    let reached = |id: Id| state.predecessors([id]).into_iter().chain([id]);
    let mut covered = std::collections::BTreeSet::from_iter(heir.predecessors.iter().flat_map(|link| reached(link.id)));
    for row in earlier {
        let is_settled = row.different.contains(&heir.id()) || heir.different.contains(&row.id());
        if row.id != heir.id && !is_settled && !covered.contains(&row.id()) {
            heir.inherit_from(row.id(), by);
            covered.extend(reached(row.id()));
        }
    }
}
