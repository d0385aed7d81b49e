//! Disables and enables groups and applications.
//!
//! **Invariant:** only an explicit `disabled: false` enables an object, so that older files and programs cannot.
//! **Invariant:** a disabled group has no administrator's role.

use super::rename::{own_group, own_segment};
use super::revision;
use crate::command::Apply;
use crate::decide::people::local::conflict;
use crate::decide::{Draft, invalid};
use crate::rows::{AdminRole, DISABLED, Group, HolderKind, Segment};
use crate::spec::{Key, Kind};
use crate::state::{IndexKey, Shared, Table};
use crate::{Event, Id, Rejected, State};

/// Rejects a file from before a disabled object was renamed: it would create an enabled copy.
pub(crate) fn check_no_copies(draft: &Draft, change: &Apply) -> Result<(), Rejected> {
    let state = &*draft.state;
    let objects = change.puts.iter().filter_map(|put| put.object.as_ref());
    let unstated = objects.filter(|it| it.disabled().is_none() && !it.is_published());
    // `renamed_from` stays in files, so either name may be out of date.
    let names = unstated.map(|object| Vec::from_iter([object.key()].into_iter().chain(object.renamed_from())));
    let created = names.filter(|keys| keys.iter().all(|key| state.id_of(key).is_none()));
    for key in created.flatten().filter(|_| change.restores.is_none()) {
        let former = Shared::awaited(DISABLED, &key.name);
        let renamed = match key.kind {
            Kind::Segment => state.sharing::<Segment>(&former).pop().map(|row| row.name),
            Kind::Group => {
                let holders = state.holders(HolderKind::Group, &key.name).into_iter();
                holders
                    .filter_map(|id| state.group_without_users(id))
                    .find(|row| row.disabled)
                    .map(|row| row.display_name)
            }
            _ => None,
        };
        if let Some(name) = renamed.filter(|_| !key.name.is_empty()) {
            let current = Key { kind: key.kind, name: name.clone() };
            if draft.scope.as_ref().is_some_and(|scope| !scope.manages(state, &current)) {
                return Err(conflict(format!("the name `{}` is not available: choose another", key.name)));
            }
            return Err(conflict(format!(
                "`{}` was renamed to `{name}`, which is disabled: use that name, or add `disabled: false` to create \
                 another object",
                key.name
            )));
        }
    }
    Ok(())
}

/// Disables and enables the objects of a transaction, once they exist. `then` is the state that a rollback returns to.
pub(crate) fn all(draft: &mut Draft, change: &Apply, then: Option<&State>) -> Result<(), Rejected> {
    for object in change.puts.iter().filter_map(|put| put.object.as_ref()).filter(|object| !object.is_published()) {
        let key = object.key();
        let was_disabled = then.is_some_and(|then| then.is_disabled(&key));
        if let Some(disabled) = object.disabled().or(was_disabled.then_some(true)) {
            set(draft, &key, disabled)?;
        }
    }
    for edit in &change.edits {
        if let Some(disabled) = edit.disabled {
            let name = edit.new_name.as_ref().unwrap_or(&edit.name).clone();
            set(draft, &Key { kind: edit.kind(), name }, disabled)?;
        }
    }
    Ok(())
}

/// In a restore: disables what was disabled after the state was saved.
pub(crate) fn repeat(draft: &mut Draft, ids: &[Id]) {
    let before = draft.state.position();
    ids.iter().for_each(|id| store(draft, *id, true));
    if draft.state.position() != before {
        revision::next(draft, "disabled after the backup was made");
    }
}

fn set(draft: &mut Draft, key: &Key, disabled: bool) -> Result<(), Rejected> {
    let name = &key.name;
    let id = match key.kind {
        Kind::Segment => own_segment(draft.state, name)?.id(),
        Kind::Group => {
            // A directory may have taken it over while it was disabled.
            let group = draft.state.editable_groups(name).pop().filter(|group| group.disabled);
            let group = group.map_or_else(|| own_group(draft.state, name), Ok)?;
            if disabled && group.role() != AdminRole::Unspecified {
                return Err(conflict(format!("the group `{name}` has an administrator's role: remove the role first")));
            }
            group.id()
        }
        _ => return Err(invalid("only groups and applications can be disabled")),
    };
    store(draft, id, disabled);
    Ok(())
}

fn store(draft: &mut Draft, id: Id, disabled: bool) {
    let disabled_by_lead = disabled && draft.scope.is_some();
    let changes = |row: &Segment| row.disabled != disabled || (row.disabled_by_lead && !disabled_by_lead);
    if let Some(row) = draft.state.by_id::<Segment>(id).filter(changes) {
        // Only a restore finds a publisher here, from whom an administrator has taken the application over since.
        draft.emit(Event::SegmentPut(Segment { disabled, disabled_by_lead, published_by: String::new(), ..row }));
    }
    if let Some(row) = draft.state.by_id::<Group>(id).filter(|row| row.disabled != disabled) {
        draft.emit(Event::GroupPut(Group { disabled, version: row.version + 1, modified_ms: draft.now_ms(), ..row }));
    }
}

impl State {
    /// Returns true for a group or application that is disabled.
    pub fn is_disabled(&self, key: &Key) -> bool {
        let table = if key.kind == Kind::Group { Table::Group } else { Table::Segment };
        self.id_of(key).is_some_and(|id| self.is_listed_as_disabled(table, id))
    }

    /// Decodes the group only if the index lists it as disabled.
    pub(crate) fn is_disabled_group(&self, id: Id) -> bool {
        self.is_listed_as_disabled(Table::Group, id) && self.by_id::<Group>(id).is_some_and(|group| group.disabled)
    }

    fn is_listed_as_disabled(&self, table: Table, id: Id) -> bool {
        self.find_id(table, &IndexKey::Shared(Shared::awaited(DISABLED, ""), id)) == Some(id)
    }

    /// The disabled groups or applications, found without decoding a row.
    pub fn disabled_in(&self, table: Table) -> Vec<Id> {
        self.ids_sharing(table, &Shared::awaited(DISABLED, "")).collect()
    }
}
