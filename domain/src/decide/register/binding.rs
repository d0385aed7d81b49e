//! Keeps references in step with the register: a waiting name gets its first holder, a restricting name its holders in other
//! directories, and a deleted holder's place goes to their successor.

use std::collections::{BTreeMap, BTreeSet};

use super::{note, note_references};
use crate::decide::people::{local_group, user_list};
use crate::decide::{Draft, invalid};
use crate::end_date::is_later;
use crate::policy::{Effects, name_now};
use crate::register::{NamingObject, Resolver, Usage, is_same_name};
use crate::rows::{Group, Holder, HolderKind, Policy, Reference, Succession};
use crate::state::{Shared, Table};
use crate::{Event, Id, Rejected, State};

/// Resolves the names of a list, a delegation or an application's owners. `earlier` has the references that a rollback returns to.
pub(crate) fn resolve_all<'a>(
    draft: &mut Draft,
    object: &str,
    names: impl IntoIterator<Item = (HolderKind, &'a String)>,
    usage: Usage,
    stored: &[Reference],
    earlier: Option<&[Reference]>,
) -> Result<Vec<Reference>, Rejected> {
    let resolver = resolver(draft, stored, earlier);
    let references = names.into_iter().map(|(kind, name)| resolver.resolve(kind, name, usage));
    let references =
        references.collect::<Result<Vec<_>, _>>().map_err(|error| invalid(format!("{object}: {error}")))?;
    note_references(draft, &references);
    Ok(references)
}

pub(crate) fn resolver<'a>(
    draft: &'a Draft,
    stored: &'a [Reference],
    earlier: Option<&'a [Reference]>,
) -> Resolver<'a> {
    Resolver::new(draft.state, earlier.unwrap_or(stored))
        .rolling_back(earlier.is_some())
        .picking_living(draft.picks_living)
}

/// Returns true if two references hold the same, and `get` prints the same for them.
pub(crate) fn is_equivalent(state: &State, one: &Reference, other: &Reference) -> bool {
    (one.id, &one.namesakes, one.denies) == (other.id, &other.namesakes, other.denies)
        && (one.name == other.name || is_same_name(&name_now(state, one), &name_now(state, other)))
}

/// The stored references with the names that a new version has for them; none if they are the same. Storing only that is no change,
/// but tells which names the files still use.
pub(crate) fn respelt(state: &State, stored: &[Reference], new: &[Reference]) -> Option<Vec<Reference>> {
    let by_id = BTreeMap::from_iter(new.iter().map(|reference| (reference.id, reference)));
    let respell = |(at, old): (usize, &Reference)| {
        let mut candidates = new.get(at).into_iter().chain(by_id.get(&old.id).copied());
        let name = &candidates.find(|new| is_equivalent(state, old, new)).unwrap_or(old).name;
        Reference { name: name.clone(), ..old.clone() }
    };
    Some(Vec::from_iter(stored.iter().enumerate().map(respell))).filter(|respelt| respelt != stored)
}

/// Updates the objects that concern holders who have just got their names. Returns true if that needs a revision.
pub(crate) fn bind(draft: &mut Draft, kind: HolderKind, ids: &[Id]) -> bool {
    let mut names = Vec::new();
    for &id in ids {
        let name = draft.state.identity(kind, id).map(|identity| identity.name);
        for name in name.into_iter().chain(source_name(draft.state, id)) {
            if draft.state.ids_sharing(Table::Policy, &Policy::testing(kind, &name)).next().is_some() {
                note(draft, kind, id);
            }
            names.push(name);
        }
    }
    bind_names(draft, kind, ids, &names)
}

/// Like [`bind`], with the names that the holders have got.
pub(super) fn bind_names(draft: &mut Draft, kind: HolderKind, ids: &[Id], names: &[String]) -> bool {
    let names = BTreeSet::from_iter(names.iter().map(|name| Shared::written(kind.as_str(), name)));
    let links = ids.iter().filter_map(|id| draft.state.by_id::<Holder>(*id)).flat_map(|row| row.predecessors);
    let replaced =
        Vec::from_iter(links.filter(|link| link.by() == Succession::Same).map(|link| Shared::Named(link.id)));
    let mut needs_revision = false;
    for old in draft.state.objects_with(names.iter().cloned().chain(replaced)) {
        let mut new = old.clone();
        rebind(draft.state, &mut new, |reference| names.contains(&Shared::written(&reference.kind, &reference.name)));
        merge_entries(&mut new);
        if new == old {
            continue;
        }
        note_references(draft, new.references());
        match new {
            NamingObject::Policy(policy) => {
                draft.emit(Event::PolicyPut(policy));
                needs_revision = true;
            }
            NamingObject::List(list) => user_list::store(draft, &list),
            NamingObject::Segment(segment) => draft.put_unrevised(&segment),
            // Nobody becomes a lead by getting a name.
            NamingObject::Delegation(_) => {}
        }
    }
    needs_revision
}

/// Gives an object's references to successors, and resolves again those that `is_concerned` and that wait or restrict.
pub(crate) fn rebind(state: &State, object: &mut NamingObject, is_concerned: impl Fn(&Reference) -> bool) {
    let template = if let NamingObject::Policy(policy) = &*object { policy.template.clone() } else { String::new() };
    let effects = Effects::of(&template);
    let fixed = match object {
        NamingObject::Policy(_) => None,
        NamingObject::List(_) => Some(Usage::Both),
        NamingObject::Segment(_) => Some(Usage::Grants),
        NamingObject::Delegation(_) => return,
    };
    for (at, reference) in object.references_mut().iter_mut().enumerate() {
        let Some(kind) = reference.holder_kind() else { continue };
        reference.replace_holders(|id| state.follow(id));
        if !(reference.id.is_none() || reference.denies) || !is_concerned(reference) {
            continue;
        }
        let usage = fixed.unwrap_or_else(|| effects.usage(at));
        // While its directory does not exist, somebody whose whole name is `corp/ann` must not get that access.
        if usage != Usage::Restricts
            && reference.id.is_none()
            && reference.name.contains('/')
            && state.parse_name(kind, &reference.name).directory.is_none()
        {
            continue;
        }
        if let Ok(found) = Resolver::new(state, std::slice::from_ref(reference)).resolve(kind, &reference.name, usage) {
            (reference.id, reference.namesakes) = (found.id, found.namesakes);
        }
    }
}

/// A user who is now listed twice keeps the first entry, with the earlier end date.
pub(super) fn merge_entries(object: &mut NamingObject) {
    let NamingObject::List(Group { users: entries, .. }) = object else { return };
    let mut places = BTreeMap::<Id, usize>::new();
    for entry in std::mem::take(entries) {
        match entry.id.map(|id| *places.entry(id).or_insert(entries.len())).and_then(|at| entries.get_mut(at)) {
            Some(first) => {
                if is_later(first.expires_ms, entry.expires_ms) {
                    first.expires_ms = entry.expires_ms;
                }
                first
                    .namesakes
                    .extend(entry.namesakes.into_iter().chain(entry.taken_from).chain(first.taken_from.take()));
                first.replace_holders(|id| id);
            }
            None => entries.push(entry),
        }
    }
}

/// Stores an object whose holders an administrator has changed.
pub(super) fn store(draft: &mut Draft, object: NamingObject) -> Result<(), Rejected> {
    match object {
        NamingObject::Policy(policy) => draft.emit(Event::PolicyPut(policy)),
        NamingObject::Delegation(delegation) => draft.emit(Event::DelegationPut(delegation)),
        NamingObject::Segment(segment) => draft.emit(Event::SegmentPut(segment)),
        NamingObject::List(list) => {
            draft.need_role(list.role(), || format!("changing the members of `{}`", list.display_name))?;
            user_list::store(draft, &local_group::placed(draft.state, list)?);
        }
    }
    Ok(())
}

/// See [`crate::rows::Group::source_name`].
pub(super) fn source_name(state: &State, id: Id) -> Option<String> {
    state.group_without_users(id)?.source_name().map(str::to_owned)
}
