//! Pairs the names in a new version of a policy or list with the references of the stored version.
//!
//! **Invariant:** a name stays with its user, group or workload in any case, and after renames.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use crate::command::PolicyReference;
use crate::policy::{directory_of, is_there, name_now, resolve};
use crate::rows::{Directory, Reference};
use crate::{Id, State};

/// What `corp/ann` means where `ann` was written before.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AddedDirectory {
    /// Whoever has the name now. This is how a policy is pointed at a successor.
    BindsAfresh,
    /// The same user or group, unless that belongs to another directory.
    ChangesNothing,
}

/// For each new name, its old reference: matched by the object's current name, then by the name as written, then by
/// another spelling. Only spellings of one name share a reference.
pub(crate) fn matched<'a>(
    state: &State,
    old: &'a [Reference],
    new: &[PolicyReference],
    added: AddedDirectory,
) -> Vec<Option<&'a Reference>> {
    let current = Vec::from_iter(old.iter().map(|reference| name_now(state, reference)));
    let by_current =
        BTreeMap::from_iter(old.iter().zip(&current).enumerate().map(|(at, (it, name))| ((&it.kind, name), at)));
    let by_written = BTreeMap::from_iter(old.iter().enumerate().map(|(at, it)| ((&it.kind, &it.name), at)));
    let mut found = vec![None; new.len()];
    let mut is_taken = vec![false; old.len()];
    for names in [by_current, by_written] {
        for (place, PolicyReference { kind, name }) in found.iter_mut().zip(new).filter(|(place, _)| place.is_none()) {
            if let Some(&at) = names.get(&(kind, name)).filter(|at| !is_taken[**at]) {
                is_taken[at] = true;
                *place = old.get(at);
            }
        }
    }
    match_spellings(state, old, &current, new, added, &mut found);
    found
}

/// Gives the names that have no reference yet one that has had the same name in any spelling. `current` has the current
/// names of the references, or is empty.
pub(crate) fn match_spellings<'a>(
    state: &State,
    old: &'a [Reference],
    current: &[String],
    new: &[PolicyReference],
    added: AddedDirectory,
    found: &mut [Option<&'a Reference>],
) {
    if old.is_empty() || !found.contains(&None) {
        return;
    }
    let directories = Directories::of(state);
    let mut candidates: BTreeMap<String, Vec<&Reference>> = BTreeMap::new();
    // The name under which each object is already in the new version.
    let mut listed_as: BTreeMap<Id, String> = BTreeMap::new();
    for (written, place) in new.iter().zip(&*found) {
        let (_, bare) = directories.split(&written.name);
        match place {
            Some(reference) => listed_as.extend(reference.id.map(|id| (id, bare))),
            None => _ = candidates.insert(bare, Vec::new()),
        }
    }
    // Current names take precedence, and later entries over earlier ones.
    let by_current = old.iter().zip(current.iter().map(String::as_str)).rev();
    let by_earlier = old.iter().rev().flat_map(|it| it.names().map(move |name| (it, name)));
    for (reference, name) in by_current.chain(by_earlier).filter(|(it, _)| has_been_bound(it)) {
        if let Some(references) = candidates.get_mut(&directories.split(name).1) {
            references.push(reference);
        }
    }
    for (written, place) in new.iter().zip(found).filter(|(_, place)| place.is_none()) {
        let (directory, bare) = directories.split(&written.name);
        let holder = LazyCell::new(|| resolve(state, &written.kind, &written.name).ok());
        let fits = |old: &&Reference| {
            let was_qualified = directories.split(&old.name).0.is_some();
            let may_mean_it = match directory {
                Some(_) if !was_qualified && added == AddedDirectory::BindsAfresh => false,
                Some(directory) => directories.may_have(state, directory, old),
                None if !was_qualified => true,
                // Dropping the directory means another directory's user or group, if that has the name now.
                None => holder.is_none_or(|id| directories.may_have(state, home(state, &written.kind, id), old)),
            };
            let is_free = old.id.and_then(|id| listed_as.get(&id)).is_none_or(|name| *name == bare);
            old.kind == written.kind && may_mean_it && is_free
        };
        *place = candidates[&bare].iter().copied().find(fits);
        listed_as.extend(place.and_then(|reference| reference.id).map(|id| (id, bare)));
    }
}

/// Returns true for the name of a group that administrators have created.
pub(crate) fn is_created_here(state: &State, written: &PolicyReference) -> bool {
    let group = || state.group_without_users(state.group_id_named(&written.name).ok()?);
    written.kind == "Group" && group().is_some_and(|group| !group.is_pushed())
}

/// The directory of a user or group; the default ID for a group that has none.
pub(crate) fn home(state: &State, kind: &str, id: Id) -> Id {
    let reference = Reference { kind: kind.to_owned(), id: Some(id), ..Reference::default() };
    directory_of(state, &reference).unwrap_or_default()
}

fn has_been_bound(reference: &Reference) -> bool {
    matches!(reference.kind.as_str(), "User" | "Group" | "Workload")
        && (reference.id.is_some() || reference.directory.is_some() || !reference.namesakes.is_empty())
}

/// The directories that names can begin with.
pub(crate) struct Directories {
    by_name: BTreeMap<String, Id>,
    local: Option<Id>,
}

impl Directories {
    pub fn of(state: &State) -> Self {
        let by_name = state.rows::<Directory>().map(|row| (row.name.to_lowercase(), row.id())).collect();
        Self { by_name, local: state.local_directory().and_then(|local| local.id) }
    }

    /// The directory in a name, if it has one, and the rest in lower case.
    pub fn split(&self, name: &str) -> (Option<Id>, String) {
        let name = name.to_lowercase();
        match name.split_once('/').and_then(|(prefix, rest)| Some((*self.by_name.get(prefix)?, rest))) {
            Some((directory, rest)) => (Some(directory), rest.to_owned()),
            None => (None, name),
        }
    }

    /// Returns true unless the object of a reference is known to belong to another directory.
    fn may_have(&self, state: &State, directory: Id, reference: &Reference) -> bool {
        let home = match is_there(state, reference) {
            true => Some(directory_of(state, reference).unwrap_or_default()),
            false => reference.directory.or_else(|| self.split(&reference.name).0),
        };
        home.is_none_or(|home| self.are_same(home, directory))
    }

    /// Groups that were created here count as local, although some have no directory.
    pub fn are_same(&self, one: Id, other: Id) -> bool {
        let [one, other] = [one, other].map(|id| if id == Id::default() { self.local.unwrap_or(id) } else { id });
        one == other
    }
}
