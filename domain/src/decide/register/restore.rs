//! Replays who has held which names since a backup, so that their directory cannot push them again free of restrictions.

use std::collections::BTreeSet;

use super::{binding, link, link_by_external_id, link_by_name, row_of};
use crate::decide::Draft;
use crate::decide::policy::revision;
use crate::register::{Written, is_same_name};
use crate::rows::{Holder, HolderKind, Policy, Succession};
use crate::state::{Shared, Table};
use crate::{Id, State};

/// The names that a user or group is known to have had after a state was saved.
#[derive(Clone, Debug, PartialEq)]
pub struct Holding {
    /// The holder, whom the state may lack.
    pub id: Id,
    /// What they are.
    pub kind: HolderKind,
    /// As in [`Holder::directory`].
    pub directory: Option<String>,
    /// Their names.
    pub names: BTreeSet<String>,
    /// Their `externalId`s.
    pub external_ids: BTreeSet<String>,
}

pub(crate) fn replay(draft: &mut Draft, holdings: &[Holding]) {
    let saved = draft.state.clone();
    let mut has_bound = false;
    // A holder may inherit from one who comes later in the list.
    let mut has_changed = true;
    while std::mem::take(&mut has_changed) {
        for holding in holdings {
            let Some(row) = with_holding(&saved, draft.state, holding) else { continue };
            if draft.state.by_id(holding.id).as_ref() != Some(&row) {
                draft.put_quiet(&row);
                has_bound |= binding::bind_names(draft, holding.kind, &[holding.id], &row.names);
                has_changed = true;
            }
        }
    }
    if has_bound {
        revision::next(draft, "names that were taken after the backup");
    }
}

/// A holder's row with their later names; none if those have no bearing on the configuration.
fn with_holding(saved: &State, state: &State, holding: &Holding) -> Option<Holder> {
    let Holding { id, kind, .. } = *holding;
    let known = row_of(saved, kind, id);
    let current = saved.identity(kind, id);
    let mut row = row_of(state, kind, id);
    row.directory = row.directory.or_else(|| holding.directory.clone());
    let had =
        |name: &str| known.names.iter().chain(current.iter().map(|it| &it.name)).any(|own| is_same_name(own, name));
    let is_registered = |id: &Id| state.stored(Table::Holder, &id.key()).is_some();
    let mut is_restricted = false;
    for name in holding.names.iter().filter(|name| !had(name)) {
        let living = state.current_holders(kind, &Written { directory: row.directory.clone(), name, id: None });
        link(state, &mut row, living.into_iter().filter_map(|id| state.by_id(id)), Succession::Name);
        link_by_name(state, &mut row, name);
        if !row.names.iter().any(|own| is_same_name(own, name)) {
            // The last name of a deleted group decides who takes its place.
            row.names.insert(0, name.clone());
        }
        is_restricted |= restricts(state, kind, name);
    }
    let is_new = |external_id: &&String| {
        !known.external_ids.contains(external_id) && current.as_ref().is_none_or(|it| it.external_id != **external_id)
    };
    for external_id in holding.external_ids.iter().filter(is_new) {
        let is_near =
            |directory: &Id| row.directory.is_none() || state.directory_key(Some(*directory)) == row.directory;
        let keys =
            Vec::from_iter(state.directory_ids().filter(is_near).map(|it| Shared::External(it, external_id.clone())));
        let living =
            keys.iter().flat_map(|key| state.ids_sharing(kind.table(), key).take(super::EXTERNAL_ID_HOLDERS_MAX));
        link(state, &mut row, living.filter_map(|id| state.by_id(id)), Succession::ExternalId);
        link_by_external_id(state, &mut row, external_id);
        if !row.external_ids.contains(external_id) {
            row.external_ids.insert(0, external_id.clone());
        }
    }
    (is_registered(&id) || is_restricted || !row.predecessors.is_empty()).then_some(row)
}

/// Returns true if a policy or a list may restrict whoever takes a name.
fn restricts(state: &State, kind: HolderKind, name: &str) -> bool {
    let key = Shared::written(kind.as_str(), name);
    let has_name =
        |policy: Policy| policy.references.iter().any(|it| it.denies && Shared::written(&it.kind, &it.name) == key);
    state.ids_sharing(Table::Policy, &key).filter_map(|id| state.by_id(id)).any(has_name)
        || state.ids_sharing(Table::Group, &key).any(|list| kind == HolderKind::User && state.denying(list).is_some())
}
