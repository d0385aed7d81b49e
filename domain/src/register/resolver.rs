//! Turns the name of a user, group or workload into a reference, for every kind of object.

use std::collections::{BTreeMap, BTreeSet};

use super::Written;
use crate::rows::{Holder, HolderKind, Reference};
use crate::state::{IndexKey, Shared, Table};
use crate::{Id, State};

/// Candidates that an error lists.
const CANDIDATES_MAX: usize = 5;

/// What a name does in an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Usage {
    Grants,
    Restricts,
    /// In a list, which policies can both allow and deny, or in a condition that can go either way.
    Both,
    Leads,
}

/// Why a name cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unresolvable {
    #[error("{noun} `{name}` has had several holders: write {candidates}, or see `selvedge name show '{name}'`")]
    Ambiguous { noun: &'static str, name: String, candidates: String },
    #[error("no {noun} with the ID {id} has the name `{name}`: see `selvedge name show '{name}'`")]
    WrongId { noun: &'static str, name: String, id: Id },
}

/// Resolves the names in a new version of one object.
pub(crate) struct Resolver<'a> {
    state: &'a State,
    /// The references that the object has, by their written names.
    by_name: BTreeMap<(HolderKind, IndexKey), &'a Reference>,
    /// The same by their holders, preferring those whose place was not taken from another.
    held: BTreeMap<Id, &'a Reference>,
    is_rollback: bool,
    picks_living: bool,
}

impl<'a> Resolver<'a> {
    /// `held` are the references of the stored version.
    pub fn new(state: &'a State, held: &'a [Reference]) -> Self {
        let key =
            |reference: &'a Reference| Some(((reference.holder_kind()?, IndexKey::name(&reference.name)), reference));
        let by_name = held.iter().filter_map(key).collect();
        let (taken, own): (Vec<_>, Vec<_>) = held.iter().partition(|reference| reference.taken_from.is_some());
        let held = taken.iter().chain(&own).filter_map(|reference| Some((reference.id?, *reference))).collect();
        Self { state, by_name, held, is_rollback: false, picks_living: false }
    }

    /// For a rollback, whose `held` are those of the earlier version. It is never refused.
    pub fn rolling_back(self, is_rollback: bool) -> Self {
        Self { is_rollback, ..self }
    }

    /// For a form or command, in which a name that `get` did not print means whoever is called that now.
    pub fn picking_living(self, picks_living: bool) -> Self {
        Self { picks_living, ..self }
    }

    /// The reference for a name. It has no ID if the name waits for its first holder.
    pub fn resolve(&self, kind: HolderKind, text: &str, usage: Usage) -> Result<Reference, Unresolvable> {
        let state = self.state;
        let follow = |id| if usage == Usage::Leads { state.follow_as_lead(id) } else { state.follow(id) };
        let waiting = Reference { kind: kind.as_str().to_owned(), name: text.to_owned(), ..Reference::default() };
        let held_from = |id: Id| self.held.get(&id)?.taken_from;
        let before = self.by_name.get(&(kind, IndexKey::name(text))).copied();
        if self.picks_living
            && usage != Usage::Restricts
            && before.is_none_or(|before| !super::is_same_name(&state.spelling(kind, before), text))
            && let Some(id) = state.living_holder(kind, text)
        {
            let namesakes = self
                .held
                .get(&id)
                .filter(|_| usage == Usage::Both)
                .map(|held| held.namesakes.clone())
                .unwrap_or_default();
            return Ok(Reference { id: Some(id), namesakes, taken_from: held_from(id), ..waiting });
        }

        let written = state.parse_name(kind, text);
        let all = state.all_holders(kind, &written);
        let holders = state.followed(&all, usage == Usage::Leads);
        let held = holders.iter().chain(&all).rev().copied().find(|id| self.held.contains_key(id));
        let kept = before.and_then(|before| before.id).map(follow);
        let id = match (kept, &holders[..], written.id) {
            (Some(id), ..) => Some(id),
            (None, [], Some(id)) if before.is_none() && !self.is_rollback => {
                return Err(Unresolvable::WrongId { noun: kind.noun(), name: written.name.to_owned(), id });
            }
            // Anybody could have taken this name because it waits. An administrator confirms the holder by writing the ID.
            (None, [id], None) if before.is_some() && usage != Usage::Restricts && state.is_self_named(kind, *id) => {
                None
            }
            (None, [] | [_], _) => holders.first().copied(),
            // Which one does not matter, because it covers all.
            _ if usage == Usage::Restricts => holders.last().copied(),
            _ if before.is_some() => None,
            _ if held.is_some() || self.is_rollback => held.map(follow),
            _ => return Err(self.ambiguous(kind, text, &holders)),
        };
        let had = before.and_then(|before| before.id).or(held.filter(|held| Some(follow(*held)) == id));
        let taken_from = match before {
            Some(before) if before.id == id => before.taken_from,
            _ => had.filter(|had| Some(*had) != id).or(id.and_then(held_from)),
        };
        let mut reference = Reference { id, taken_from, ..waiting };
        if matches!(usage, Usage::Restricts | Usage::Both) {
            let others = [holders, self.named_in_source(kind, &written)].concat();
            reference.id = id.or(others.first().copied().filter(|_| usage == Usage::Restricts));
            // A member of a list keeps their namesakes under any name.
            let listed = || self.held.get(&id?).copied().filter(|held| usage == Usage::Both && !held.denies);
            reference.namesakes =
                self.namesakes(reference.id, before.filter(|_| kept.is_some()).or_else(listed), others);
        }
        Ok(reference)
    }

    /// The other holders whom a name restricts. If the object had this name, only those whom it does not cover yet are added.
    fn namesakes(&self, id: Option<Id>, before: Option<&Reference>, mut others: Vec<Id>) -> Vec<Id> {
        let state = self.state;
        others.retain(|other| Some(*other) != id);
        if let Some(before) = before {
            let known = BTreeSet::from_iter(before.holders().map(|id| state.follow(id)));
            let rows = known.iter().filter_map(|id| state.by_id::<Holder>(*id));
            let released = BTreeSet::from_iter(rows.flat_map(|row| row.different));
            let heirs = state.heirs(known.iter().copied());
            others.retain(|other| !heirs.contains(other) && !released.contains(other));
            others.extend(known.into_iter().filter(|known| Some(*known) != id));
        }
        Vec::from_iter(BTreeSet::from_iter(others))
    }

    /// The groups that have this name in their source, but were given another to tell them apart.
    fn named_in_source(&self, kind: HolderKind, written: &Written<'_>) -> Vec<Id> {
        if kind != HolderKind::Group || written.id.is_some() {
            return Vec::new();
        }
        let groups = self.state.ids_sharing(Table::Group, &Shared::awaited(kind.as_str(), written.name));
        let directory_of = |id: &Id| self.state.identity(kind, *id)?.directory;
        groups.filter(|id| written.directory.is_none() || directory_of(id) == written.directory).collect()
    }

    fn ambiguous(&self, kind: HolderKind, text: &str, holders: &[Id]) -> Unresolvable {
        let describe = |id: &Id| {
            let remark = if self.state.exists(kind, *id) { "" } else { " (deleted)" };
            format!("`{}`{remark}", self.state.exact_name(kind, *id))
        };
        let candidates = Vec::from_iter(holders.iter().rev().take(CANDIDATES_MAX).map(describe)).join(" or ");
        Unresolvable::Ambiguous { noun: kind.noun(), name: text.to_owned(), candidates }
    }
}
