//! Finds the holders whom a request to settle a name means.

use std::collections::BTreeSet;

use prost::Message as _;
use selvedge_api::names::{SettleRequest, SettledPair, Settlement, objects_in_words};
use selvedge_broker_audit::clipped;
use selvedge_broker_context::{Problem, spelling};
use selvedge_domain::command::{FreeName, HolderPair, SettleNames};
use selvedge_domain::rows::{Directory, Holder, HolderKind, Succession, User};
use selvedge_domain::state::IndexKey;
use selvedge_domain::words::some_of;
use selvedge_domain::{Id, State};

use crate::api::ROWS_MAX;

#[derive(Default)]
pub(super) struct Plan {
    pub command: SettleNames,
    /// The name in the request, without a directory or ID.
    name: Option<(HolderKind, String)>,
}

impl Plan {
    pub fn new(state: &State, request: &SettleRequest) -> Result<Self, Problem> {
        match (&request.name, request.by_external_id) {
            (Some(name), false) if request.settlement == Settlement::Released => Self::release(state, name, request),
            (Some(name), false) if request.directory.is_none() => {
                Self::for_name(state, &spelling::composed(name), request)
            }
            (None, true) if request.settlement == Settlement::Same && request.earlier.is_none() => {
                let find = |name: &String| {
                    let directory = state.find::<Directory>(IndexKey::name(name));
                    directory
                        .map(|row| row.id())
                        .ok_or_else(|| Problem::not_found(format!("directory `{}` not found", clipped(name))))
                };
                let mut same = state.provisioned_again(request.directory.as_ref().map(find).transpose()?);
                same.retain(|pair| {
                    request
                        .kind
                        .is_none_or(|kind| state.holder_view(pair.later).is_some_and(|it| it.kind == kind.into()))
                });
                Ok(Self { command: SettleNames { same, ..SettleNames::default() }, name: None })
            }
            _ => Err(Problem::invalid(
                "give either `name`, or `by_external_id` with `same`; only that takes a `directory`",
            )),
        }
    }

    fn release(state: &State, group: &str, request: &SettleRequest) -> Result<Self, Problem> {
        let chosen =
            request.earlier.as_ref().map(|user| state.holders_ever(HolderKind::User, &spelling::composed(user)));
        let groups = state.holders_ever(HolderKind::Group, &spelling::composed(group)).into_iter();
        let pairs = groups.flat_map(|earlier| {
            state.former_members(earlier).into_iter().map(move |later| HolderPair { earlier, later })
        });
        let released =
            Vec::from_iter(pairs.filter(|pair| chosen.as_ref().is_none_or(|users| users.contains(&pair.later))));
        if released.is_empty() {
            return Err(Problem::not_found(format!("the group `{}` has no such former member", clipped(group))));
        }
        Ok(Self { command: SettleNames { released, ..SettleNames::default() }, name: None })
    }

    fn for_name(state: &State, text: &str, request: &SettleRequest) -> Result<Self, Problem> {
        let kind = kind_of(state, text, request)?;
        let name = state.bare_name(kind, text).to_owned();
        let mut former = state.holders_ever(kind, text);
        former.retain(|id| state.has_given_up(*id, &name));
        let later = state.living_holder(kind, text);
        let chosen = request.earlier.as_deref().map(|earlier| only_holder(state, kind, earlier, later)).transpose()?;
        let mut command = SettleNames::default();
        match (later, request.settlement) {
            (Some(later), Settlement::Same) => {
                let earlier = chosen.map_or_else(|| latest(state, kind, later), Ok)?;
                command.same.push(HolderPair { earlier, later });
            }
            (Some(later), Settlement::Different) => {
                let inherited =
                    state.reuse(later).map_or_else(|| Vec::from_iter(state.predecessors([later])), |it| it.earlier);
                // An earlier settlement may have left them the name.
                let mut others = state.holders_ever(kind, &name);
                others.retain(|id| state.has_given_up(*id, &name) && state.follow(*id) != later);
                let earlier =
                    chosen.map_or_else(|| BTreeSet::from_iter(inherited.into_iter().chain(others)), |id| [id].into());
                if earlier.is_empty() {
                    return Err(nothing_to_settle(state, kind, later));
                }
                command.different.extend(earlier.into_iter().map(|earlier| HolderPair { earlier, later }));
            }
            (_, Settlement::Released) => unreachable!("`new` has handled it"),
            (None, _) if former.iter().any(|group| !state.former_members(*group).is_empty()) => {
                let why = format!(
                    "the former members of `{name}` are still denied: preview their release with `--release --dry-run`"
                );
                return Err(Problem::conflict(why));
            }
            (None, _) if former.len() < state.holders_ever(kind, text).len() => {
                return Err(Problem::conflict(format!("several directories have `{name}`: write `directory/{name}`")));
            }
            (None, Settlement::Same) => {
                let why =
                    format!("`{text}` means nobody who exists: name the later holder, with this one as `--earlier`");
                return Err(Problem::conflict(why));
            }
            (None, Settlement::Different) => {
                former.retain(|id| chosen.is_none_or(|chosen| chosen == *id));
                command.free.extend(former.into_iter().map(|holder| FreeName { holder, name: name.clone() }));
            }
        }
        Ok(Self { command, name: Some((kind, name)) })
    }

    pub fn total(&self) -> usize {
        self.command.same.len() + self.command.different.len() + self.command.free.len() + self.command.released.len()
    }

    pub fn digest(&self) -> String {
        hex::encode(&selvedge_domain::sha256(&[&self.command.encode_to_vec()])[..16])
    }

    pub fn pairs(&self, before: &State) -> Vec<SettledPair> {
        let pairs =
            self.command.same.iter().chain(&self.command.different).map(|pair| (pair.earlier, Some(pair.later)));
        let describe = |(earlier, later): (Id, Option<Id>)| {
            let earlier = before.holder_view(earlier)?;
            let later = later.map(|id| before.exact_name(earlier.kind, id));
            Some(SettledPair { kind: earlier.kind.noun().to_owned(), earlier: earlier.exact_name, later })
        };
        pairs
            .chain(self.command.free.iter().map(|free| (free.holder, None)))
            .take(ROWS_MAX)
            .filter_map(describe)
            .chain(self.command.released.iter().take(ROWS_MAX).filter_map(|pair| {
                let earlier = before.holder_view(pair.earlier)?.exact_name;
                let later = Some(before.exact_name(HolderKind::User, pair.later));
                Some(SettledPair { kind: HolderKind::User.noun().to_owned(), earlier, later })
            }))
            .collect()
    }

    /// The effects that a comparison of access does not show.
    pub fn notes(&self, before: &State, after: &State) -> Vec<String> {
        let mut notes = Vec::new();
        let pairs = || self.command.same.iter().chain(&self.command.different);
        let users = BTreeSet::from_iter(pairs().flat_map(|pair| [pair.earlier, pair.later]));
        for (old, new) in users.into_iter().filter_map(|id| before.by_id::<User>(id).zip(after.by_id::<User>(id))) {
            let name = &new.user_name;
            if old.disabled != new.disabled {
                notes.push(format!(
                    "the user `{name}` is {}",
                    if new.disabled { "disabled too" } else { "no longer disabled" }
                ));
            }
            match new.expires_ms {
                same if same == old.expires_ms => {}
                0 => notes.push(format!("the user `{name}` no longer has an end date")),
                date => {
                    notes.push(format!("the user `{name}` gets the end date {}", selvedge_domain::end_date::text(date)))
                }
            }
        }
        let moved = before.named_by(&self.command.same.iter().map(|pair| pair.earlier).collect());
        let moved = Vec::from_iter(BTreeSet::from_iter(moved.into_values().flatten()));
        if !moved.is_empty() {
            notes.push(format!("the later holder takes the earlier one's place in {}", objects_in_words(&moved)));
        }
        let earlier = BTreeSet::from_iter(self.command.different.iter().map(|pair| pair.earlier));
        let had = before.named_by(&earlier);
        let mut returned = after.named_by(&earlier);
        returned.iter_mut().for_each(|(id, keys)| keys.retain(|key| had.get(id).is_none_or(|had| !had.contains(key))));
        let returned = Vec::from_iter(BTreeSet::from_iter(returned.into_values().flatten()));
        if !returned.is_empty() {
            notes.push(format!("the earlier holder gets their place back in {}", objects_in_words(&returned)));
        }
        if let Some((kind, name)) = self.name.as_ref().filter(|_| self.command.same.is_empty()) {
            let kept = BTreeSet::from_iter(
                after.holders_ever(*kind, name).into_iter().filter(|id| after.has_given_up(*id, name)),
            );
            let objects = Vec::from_iter(after.named_by(&kept).into_values().flatten());
            notes.push(match after.holders(*kind, name)[..] {
                [] => format!("the name `{name}` is free: a file that still has this name means its next holder"),
                [_] if kept.is_empty() => {
                    format!("the name `{name}` now means only its present holder, also in older files")
                }
                _ if objects.is_empty() => format!("the name `{name}` still has several holders"),
                _ => format!("the name `{name}` is not freed, and keeps its meaning in {}", objects_in_words(&objects)),
            });
        }
        notes
    }
}

/// The kind whose holders of a name can be settled.
fn kind_of(state: &State, name: &str, request: &SettleRequest) -> Result<HolderKind, Problem> {
    let mut kinds =
        Vec::from_iter(HolderKind::ALL.into_iter().filter(|kind| request.kind.is_none_or(|it| *kind == it.into())));
    kinds.retain(|kind| !state.holders_ever(*kind, name).is_empty());
    let has_history = |kind: &HolderKind| {
        let rows = state.holders_ever(*kind, name).into_iter().filter_map(|id| state.by_id::<Holder>(id));
        rows.into_iter().any(|row| !row.names.is_empty() || !row.predecessors.is_empty())
    };
    if kinds.iter().any(has_history) {
        kinds.retain(has_history);
    }
    match kinds[..] {
        [kind] => Ok(kind),
        [] => {
            let noun = request.kind.map_or("user, group or workload", |kind| HolderKind::from(kind).noun());
            Err(Problem::not_found(format!("no {noun} is known as `{}`: see `selvedge name list`", clipped(name))))
        }
        _ => Err(Problem::conflict(format!("`{name}` is the name of several kinds: give the kind, such as `user`"))),
    }
}

fn only_holder(state: &State, kind: HolderKind, name: &str, later: Option<Id>) -> Result<Id, Problem> {
    let mut holders = state.holders_ever(kind, &spelling::composed(name));
    holders.retain(|id| Some(*id) != later);
    match holders[..] {
        [id] => Ok(id),
        [] => Err(Problem::not_found(format!(
            "no other {} is known to have had the name `{}`",
            kind.noun(),
            clipped(name)
        ))),
        _ => Err(choice(state, kind, &holders)),
    }
}

/// The earlier holder whom `same` means by default.
fn latest(state: &State, kind: HolderKind, later: Id) -> Result<Id, Problem> {
    let links = state.by_id::<Holder>(later).unwrap_or_default().predecessors;
    let taken = Vec::from_iter(links.iter().filter(|link| link.by() != Succession::Same).map(|link| link.id));
    let pushed_again =
        || state.predecessors([later]).into_iter().find(|id| state.follow(*id) == later && state.is_lead(*id));
    match taken[..] {
        [id] => Ok(id),
        [] => pushed_again()
            .or_else(|| state.reuse(later)?.earlier.pop())
            .ok_or_else(|| nothing_to_settle(state, kind, later)),
        _ => Err(choice(state, kind, &taken)),
    }
}

fn choice(state: &State, kind: HolderKind, holders: &[Id]) -> Problem {
    let names = Vec::from_iter(holders.iter().map(|id| format!("`{}`", state.exact_name(kind, *id))));
    Problem::conflict(format!("there are several earlier holders: choose one of {} with `--earlier`", some_of(&names)))
}

fn nothing_to_settle(state: &State, kind: HolderKind, later: Id) -> Problem {
    let name = state.exact_name(kind, later);
    Problem::conflict(format!("`{name}` has no unsettled earlier holder: to choose one, add `--earlier`"))
}
