//! An administrator says that holders are the same or different, or frees a name.
//!
//! **Invariant:** a name stays with an earlier holder for as long as an object uses it for them.

use std::collections::{BTreeMap, BTreeSet};

use super::{binding, join, link, link_by_external_id, link_by_name, row_of};
use crate::command::{FreeName, HolderPair, SettleNames, Settlement};
use crate::decide::people::bar;
use crate::decide::people::local::conflict;
use crate::decide::policy::{delegation, revision};
use crate::decide::{Draft, invalid, not_found};
use crate::limits::SETTLED_PAIRS_MAX;
use crate::register::is_same_name;
use crate::rows::{Bar, Holder, HolderKind, Reference, Succession};
use crate::state::{Shared, Table};
use crate::words::some_of;
use crate::{Event, Id, Permission, Rejected, RejectedCode, State};

pub(crate) fn settle(draft: &mut Draft, settle: &SettleNames) -> Result<(), Rejected> {
    draft.need(Permission::Manage)?;
    if settle.same.len() + settle.different.len() + settle.free.len() > SETTLED_PAIRS_MAX {
        return Err(Rejected::new(
            RejectedCode::Limit,
            format!("at most {SETTLED_PAIRS_MAX} names can be settled at once"),
        ));
    }
    super::former_members::release(draft, &settle.released);
    let has_moved = same(draft, &settle.same)?;
    let has_released = different(draft, &settle.different)?;
    let has_bound = free(draft, &settle.free)?;
    if has_moved || has_released || has_bound {
        draft.state.rows().try_for_each(|row| delegation::check_references(draft.state, &row))?;
        revision::next(draft, "settled names");
    }
    Ok(())
}

/// Settles new users with the earlier holders of their names.
pub(crate) fn settle_new(draft: &mut Draft, users: impl Iterator<Item = (Id, Settlement)>) -> Result<(), Rejected> {
    let mut command = SettleNames::default();
    for (later, settlement) in users {
        let earlier = draft.state.reuse(later).map(|reuse| reuse.earlier).unwrap_or_default();
        let pair = |earlier: &Id| HolderPair { earlier: *earlier, later };
        match settlement {
            Settlement::Open => {}
            Settlement::Same => command.same.extend(draft.state.latest_predecessor(later).as_ref().map(pair)),
            Settlement::Different => command.different.extend(earlier.iter().map(pair)),
        }
    }
    settle(draft, &command)
}

/// Gives each later holder the earlier one's place. Returns true if that changes the configuration.
fn same(draft: &mut Draft, pairs: &[HolderPair]) -> Result<bool, Rejected> {
    let mut places = BTreeMap::new();
    for &HolderPair { earlier, later } in pairs {
        let kind = kind_of(draft.state, earlier, later)?;
        let series = Vec::from_iter([earlier].into_iter().chain(draft.state.successors(earlier).map(|(id, _)| id)));
        let last = draft.state.follow(earlier);
        if last != earlier && last != later && draft.state.exists(kind, last) {
            let [earlier, last] = [earlier, last].map(|id| draft.state.exact_name(kind, id));
            return Err(conflict(format!(
                "`{earlier}` is already the same as `{last}`: settle these as different first"
            )));
        }
        for id in series.into_iter().filter(|id| *id != later) {
            let old = row_of(draft.state, kind, id);
            let mut row = Holder { is_pushed_again: false, ..old.clone() };
            if id == last {
                row = join(draft, row, later);
                if draft.state.exists(kind, id) {
                    let taken = names_taken(draft.state, &row, later);
                    row.names.retain(|name| !taken.iter().any(|taken| is_same_name(taken, name)));
                } else {
                    row.successor = Some(later);
                }
            }
            if row != old {
                draft.emit(Event::HolderPut(row));
            }
            places.insert(id, later);
        }
        if kind == HolderKind::User {
            bar::share(draft, earlier, later)?;
        }
    }
    let place = |id: Id| places.get(&id).copied().unwrap_or(id);
    rewrite(draft, places.keys().copied(), |state, reference| {
        let kind = reference.holder_kind();
        let is_alive = |id: &Id| kind.is_some_and(|kind| state.exists(kind, *id));
        let living = Vec::from_iter(reference.namesakes.iter().copied().filter(is_alive));
        reference.replace_holders(place);
        reference.namesakes.extend(living);
        reference.replace_holders(|id| id);
    })
}

/// Ends each later holder's inheritance from the earlier one, and gives back any place that they took. Returns true if that changes
/// the configuration.
fn different(draft: &mut Draft, pairs: &[HolderPair]) -> Result<bool, Rejected> {
    pairs.iter().try_for_each(|pair| separate(draft, pair))?;
    for &HolderPair { earlier, later } in pairs {
        let inherits = draft.state.predecessors([later]);
        if inherits.contains(&earlier) {
            let kind = kind_of(draft.state, earlier, later)?;
            let [earlier, later] = [earlier, later].map(|id| draft.state.exact_name(kind, id));
            return Err(conflict(format!(
                "`{later}` would still inherit from `{earlier}` through another holder: settle `{later}` without naming one"
            )));
        }
        if inherits.is_empty() {
            bar::release(draft, later)?;
        }
    }
    let released = BTreeSet::from_iter(pairs.iter().map(|pair| (Some(pair.earlier), pair.later)));
    let holders = BTreeSet::from_iter(pairs.iter().flat_map(|pair| [pair.earlier, pair.later]));
    let same = BTreeMap::from_iter(holders.iter().map(|id| (Some(*id), draft.state.same_as(*id))));
    let has_changed = rewrite(draft, holders.into_iter(), |state, reference| {
        let is_other = |earlier: &mut Id| same.get(&reference.id).is_some_and(|same| !same.contains(earlier));
        let id = reference.taken_from.take_if(is_other).or(reference.id);
        reference.id = id;
        let heirs = state.heirs(reference.namesakes.extract_if(.., |namesake| released.contains(&(id, *namesake))));
        if let Some(kind) = reference.holder_kind().filter(|_| !heirs.is_empty()) {
            // Those who have the name too were covered as a released namesake's heirs.
            let different = id.and_then(|id| state.by_id::<Holder>(id)).unwrap_or_default().different;
            let holders = state.holders(kind, &reference.name).into_iter();
            reference.namesakes.extend(holders.filter(|holder| heirs.contains(holder) && !different.contains(holder)));
        }
        reference.replace_holders(|id| id);
    })?;
    let uses = Uses::of(draft.state, pairs.iter().map(|pair| pair.earlier));
    for &HolderPair { earlier, later } in pairs {
        let kind = kind_of(draft.state, earlier, later)?;
        let old = row_of(draft.state, kind, earlier);
        let taken = names_taken(draft.state, &old, later);
        let mut row = old.clone();
        let is_needed = |name: &str| uses.has(earlier, name) || holds_place(draft.state, &old, name);
        row.names.retain(|name| !taken.iter().any(|taken| is_same_name(taken, name)) || is_needed(name));
        if row.names.is_empty() && !draft.state.exists(kind, earlier) && draft.state.by_id::<Bar>(earlier).is_none() {
            row.external_ids.clear();
        }
        if row != old {
            draft.emit(Event::HolderPut(row));
        }
    }
    Ok(has_changed)
}

/// Cuts the links between two holders. The later one's heirs go on inheriting through their own names.
fn separate(draft: &mut Draft, &HolderPair { earlier, later }: &HolderPair) -> Result<(), Rejected> {
    let kind = kind_of(draft.state, earlier, later)?;
    let old = row_of(draft.state, kind, earlier);
    let mut row = old.clone();
    // Those who are the same as the later holder may have the link.
    let mut same = draft.state.same_as(later);
    if same.contains(&earlier) {
        same.clear();
    }
    same.insert(later);
    let mut others = draft.state.heirs([later]);
    others.retain(|id| *id != earlier && !same.contains(id));
    row.predecessors.retain(|link| !same.contains(&link.id));
    row.successor.take_if(|successor| *successor == later);
    row.different = Vec::from_iter(&BTreeSet::from_iter(row.different) | &same);
    let is_linked = draft.state.predecessors([later]).contains(&earlier);
    if row != old || is_linked {
        draft.emit(Event::HolderPut(row.clone()));
    }
    same.into_iter().for_each(|heir| unlink(draft, kind, heir, earlier));
    for id in others.into_iter().filter(|_| is_linked) {
        let mut heir = row_of(draft.state, kind, id);
        let names = names_of(draft.state, kind, id);
        if names.iter().any(|name| row.names.iter().any(|own| is_same_name(own, name))) {
            link(draft.state, &mut heir, [row.clone()], Succession::Name);
        }
        if external_ids_of(draft.state, kind, id).iter().any(|own| row.external_ids.contains(own)) {
            link(draft.state, &mut heir, [row.clone()], Succession::ExternalId);
        }
        draft.put_quiet(&heir);
    }
    Ok(())
}

fn unlink(draft: &mut Draft, kind: HolderKind, id: Id, earlier: Id) {
    let mut heir = row_of(draft.state, kind, id);
    if !heir.different.contains(&earlier) {
        heir.different.push(earlier);
    }
    if heir.predecessors.extract_if(.., |link| link.id == earlier).count() > 0 {
        // That link may have stood for a series of holders.
        let external_ids = external_ids_of(draft.state, kind, id);
        names_of(draft.state, kind, id).iter().for_each(|name| link_by_name(draft.state, &mut heir, name));
        external_ids.iter().for_each(|external_id| link_by_external_id(draft.state, &mut heir, external_id));
    }
    draft.put_quiet(&heir);
}

/// Forgets names that holders have given up, and a deleted holder with their last name. Returns true if that changes the configuration.
fn free(draft: &mut Draft, names: &[FreeName]) -> Result<bool, Rejected> {
    let uses = Uses::of(draft.state, names.iter().map(|free| free.holder));
    let mut has_bound = false;
    for FreeName { holder, name } in names {
        let mut row = draft.state.by_id::<Holder>(*holder).ok_or_else(|| not_found("earlier holder", holder))?;
        let kind = row.kind();
        if holds_place(draft.state, &row, name) {
            return Err(conflict(format!("`{name}` is a deleted group's last name: free `{}` first", row.names[0])));
        }
        if row.names.extract_if(.., |own| is_same_name(own, name)).count() == 0 {
            return Err(conflict(format!(
                "`{name}` is not a former name of `{}`",
                draft.state.exact_name(kind, *holder)
            )));
        }
        if let Some(objects) = uses.0.get(&(*holder, Shared::written("", name))) {
            return Err(conflict(format!(
                "`{name}` is still used by {}: remove or replace it there first, in a group with `selvedge group remove-member`",
                some_of(objects)
            )));
        }
        if kind == HolderKind::User && draft.state.bar_named(name).is_some() {
            return Err(conflict(format!(
                "`{name}` was disabled, and so is its next holder: run `selvedge user enable` first"
            )));
        }
        let is_erased = row.names.is_empty() && !draft.state.exists(kind, *holder);
        if is_erased {
            row.external_ids.clear();
        }
        draft.emit(Event::HolderPut(row));
        if is_erased && !draft.state.is_named(*holder) && draft.state.heirs([*holder]).is_empty() {
            draft.delete_quiet(Table::Holder, holder.key().to_vec());
        }
        has_bound |= binding::bind(draft, kind, &draft.state.holders(kind, name));
    }
    Ok(has_bound)
}

/// Returns true if without this name, a new group could take a deleted one's place under a name that it had given up.
fn holds_place(state: &State, row: &Holder, name: &str) -> bool {
    matches!(&row.names[..], [_, .., last] if is_same_name(last, name))
        && row.kind() == HolderKind::Group
        && !state.exists(row.kind(), row.id())
}

/// The objects that use a name for a holder.
struct Uses(BTreeMap<(Id, Shared), Vec<String>>);

impl Uses {
    fn of(state: &State, holders: impl Iterator<Item = Id>) -> Self {
        let holders = BTreeSet::from_iter(holders);
        let mut uses = BTreeMap::<_, Vec<_>>::new();
        for object in state.objects_naming(holders.iter().copied()) {
            for reference in object.references() {
                let Some(kind) = reference.holder_kind() else { continue };
                let living = reference.namesakes.iter().copied().filter(|id| state.exists(kind, *id));
                for id in reference.id.into_iter().chain(living).filter(|id| holders.contains(id)) {
                    let name = Shared::written("", state.parse_name(kind, &reference.name).name);
                    uses.entry((id, name)).or_default().push(object.to_string());
                }
            }
        }
        Self(uses)
    }

    fn has(&self, holder: Id, name: &str) -> bool {
        self.0.contains_key(&(holder, Shared::written("", name)))
    }
}

/// Changes the references of the objects that name some holders. Returns true if any has changed.
fn rewrite(
    draft: &mut Draft,
    holders: impl Iterator<Item = Id>,
    change: impl Fn(&State, &mut Reference),
) -> Result<bool, Rejected> {
    let mut has_changed = false;
    for old in draft.state.objects_naming(holders) {
        let mut new = old.clone();
        new.references_mut().iter_mut().for_each(|reference| change(draft.state, reference));
        binding::merge_entries(&mut new);
        if new != old {
            binding::store(draft, new)?;
            has_changed = true;
        }
    }
    Ok(has_changed)
}

fn kind_of(state: &State, earlier: Id, later: Id) -> Result<HolderKind, Rejected> {
    let [one, other] = [earlier, later].map(|id| state.holder_view(id).ok_or_else(|| not_found("holder", id)));
    let (one, other) = (one?, other?);
    if one.kind != other.kind || earlier == later {
        return Err(invalid("settling needs two users, two groups or two workloads"));
    }
    if other.is_deleted {
        return Err(conflict(format!("`{}` was deleted: the later holder must exist", other.exact_name)));
    }
    Ok(one.kind)
}

/// The names that a later holder has had in an earlier one's directory.
fn names_taken(state: &State, earlier: &Holder, later: Id) -> Vec<String> {
    let is_near = earlier.directory.is_none() || earlier.directory == row_of(state, earlier.kind(), later).directory;
    if is_near { names_of(state, earlier.kind(), later) } else { Vec::new() }
}

/// Every name that a holder has had.
fn names_of(state: &State, kind: HolderKind, id: Id) -> Vec<String> {
    row_of(state, kind, id).names.into_iter().chain(state.identity(kind, id).map(|identity| identity.name)).collect()
}

/// Every `externalId` that a holder has had.
fn external_ids_of(state: &State, kind: HolderKind, id: Id) -> Vec<String> {
    let current = state.identity(kind, id).map(|identity| identity.external_id);
    row_of(state, kind, id).external_ids.into_iter().chain(current).collect()
}
