//! Names in policies and groups that do not resolve, and what their authors may have meant.

use std::collections::BTreeSet;

use selvedge_api::config::Unresolved;
use selvedge_domain::command::{ApplyPut, PolicyReference};
use selvedge_domain::rows::{self, Reference};
use selvedge_domain::spec::{Key, Kind, Object};
use selvedge_domain::state::{IndexKey, Table};
use selvedge_domain::{Id, State, policy};

/// Least similarity of a name that is suggested, from 0 to 1.
const SIMILARITY_MIN: f64 = 0.7;
/// Most names that are compared: all users of a large installation would take too long.
const COMPARED_MAX: usize = 20_000;

/// Most names for which a similar one is looked up.
const EXPLAINED_MAX: usize = 20;

/// Unresolved names in all policies and groups.
pub fn unresolved(state: &State) -> Vec<Unresolved> {
    find(state, state.rows(), |_| true)
}

/// Unresolved names in the stored versions of some objects.
pub fn unresolved_in<'a>(state: &State, objects: impl Iterator<Item = &'a Object>) -> Vec<Unresolved> {
    let keys: Vec<_> = objects.map(Object::key).collect();
    let names = |kind| keys.iter().filter(move |key| key.kind == kind).map(|key| &key.name);
    let groups: std::collections::BTreeSet<String> = names(Kind::Group).map(|name| name.to_lowercase()).collect();
    let policies = names(Kind::Policy).filter_map(|name| state.find(IndexKey::name(name)));
    find(state, policies, |group| groups.contains(&group.to_lowercase()))
}

fn find(
    state: &State,
    policies: impl Iterator<Item = rows::Policy>,
    is_asked: impl Fn(&str) -> bool,
) -> Vec<Unresolved> {
    let mut unresolved = Vec::new();
    let one = |reference: &Reference, name: String, why: &str| Unresolved {
        kind: reference.kind.clone(),
        name,
        why: why.to_owned(),
        ..Unresolved::default()
    };
    let missing = |reference: &Reference| {
        let why = if reference.id.is_some() { "deleted" } else { "not_found" };
        let name = policy::name_now(state, reference);
        match unconfirmed_holder(state, reference) {
            Some(id) => Unresolved { similar: Some(format!("{name}#{id}")), ..one(reference, name, "unconfirmed") },
            None => one(reference, name, why),
        }
    };
    for row in policies {
        let is_missing = |name: &String| {
            let profile = state.find::<rows::Posture>(IndexKey::name(name));
            profile.is_none_or(|row| row.profile.name != *name)
        };
        let profile = |name| Unresolved {
            kind: "Posture".to_owned(),
            name,
            why: "not_found".to_owned(),
            ..Unresolved::default()
        };
        let names = policy::unresolved(state, &row).map(missing);
        let names = names.chain(policy::profiles(&row).into_iter().filter(is_missing).map(profile));
        let names = names.chain(policy::mistaken(state, &row).map(|found| one(found, found.name.clone(), "renamed")));
        unresolved.extend(names.map(|found| Unresolved { policy: row.name.clone(), ..found }));
    }
    for row in state.rows_of::<rows::Group>(Id::default(), 0).filter(|row| is_asked(&row.display_name)) {
        let names = row.users.iter().filter(|user| !policy::is_there(state, user)).map(missing);
        unresolved.extend(names.map(|found| Unresolved { group: row.display_name.clone(), ..found }));
    }
    unresolved.sort();
    unresolved
}

/// The GitHub user or team that has taken a waiting name.
fn unconfirmed_holder(state: &State, reference: &Reference) -> Option<Id> {
    let kind = reference.holder_kind()?;
    if reference.id.is_some() {
        return None;
    }
    state.living_holder(kind, &reference.name).filter(|id| state.is_self_named(kind, *id))
}

/// The same, with similar names, for people who have just written them.
pub fn with_similar(state: &State, mut unresolved: Vec<Unresolved>) -> Vec<Unresolved> {
    for one in unresolved.iter_mut().filter(|one| one.why == "not_found").take(EXPLAINED_MAX) {
        one.similar = similar(&one.name, &names(state, &one.kind));
    }
    unresolved
}

/// Corrections for names of objects that must exist, but are neither in the state nor applied with those that refer to
/// them.
pub fn misspelt(state: &State, puts: &[ApplyPut]) -> Vec<String> {
    let keys = puts.iter().filter_map(|put| put.object.as_ref()).map(Object::key);
    let given: BTreeSet<(Kind, String)> = keys.map(|key| (key.kind, key.name.to_lowercase())).collect();
    let unknown = puts
        .iter()
        .flat_map(required)
        .filter(|(_, kind, name)| !given.contains(&(*kind, name.to_lowercase())) && !exists(state, *kind, name));
    let correction = |(owner, kind, name): (Key, Kind, String)| {
        let given = given.iter().filter(|(given, _)| *given == kind).map(|(_, name)| name.clone());
        let known: Vec<String> = names(state, &format!("{kind:?}")).into_iter().chain(given).collect();
        let similar = similar(&name, &known)?;
        Some(format!("{:?} `{}`: {kind:?} `{name}` not found; did you mean `{similar}`?", owner.kind, owner.name))
    };
    unknown.take(EXPLAINED_MAX).filter_map(correction).collect()
}

/// What an object refers to and must exist: its own key, and kind and name of the other.
fn required(put: &ApplyPut) -> Vec<(Key, Kind, String)> {
    let Some(object) = &put.object else { return Vec::new() };
    let all = |kind: Kind, names: &[String]| names.iter().map(|name| (object.key(), kind, name.clone())).collect();
    match object {
        Object::ConnectorGroup(group) => all(Kind::Region, std::slice::from_ref(&group.region)),
        Object::Segment(segment) => {
            let groups: Vec<_> = all(Kind::SegmentGroup, &segment.groups);
            [all(Kind::ConnectorGroup, &segment.connector_groups), groups].concat()
        }
        Object::Policy(_) => {
            let references = put.compiled.iter().flat_map(|compiled| &compiled.references);
            let one = |reference: &PolicyReference| {
                let kind = match reference.kind.as_str() {
                    "Segment" => Kind::Segment,
                    "SegmentGroup" => Kind::SegmentGroup,
                    _ => return None,
                };
                Some((object.key(), kind, reference.name.clone()))
            };
            references.filter_map(one).collect()
        }
        _ => Vec::new(),
    }
}

fn exists(state: &State, kind: Kind, name: &str) -> bool {
    let name = IndexKey::name(name);
    match kind {
        Kind::Region => state.find::<rows::Region>(name).is_some(),
        Kind::ConnectorGroup => state.find::<rows::ConnectorGroup>(name).is_some(),
        // A rollback or an older file may use a former name.
        Kind::SegmentGroup => {
            state.find::<rows::SegmentGroup>(name.clone()).is_some()
                || state
                    .rows::<rows::SegmentGroup>()
                    .flat_map(|row| row.former_names)
                    .any(|it| IndexKey::name(&it) == name)
        }
        Kind::Segment => {
            state.find::<rows::Segment>(name.clone()).is_some()
                || state.rows::<rows::Segment>().flat_map(|row| row.former_names).any(|it| IndexKey::name(&it) == name)
        }
        _ => true,
    }
}

/// The names of the objects of one kind.
pub fn names(state: &State, kind: &str) -> Vec<String> {
    match kind {
        "User" if state.count(Table::User) > COMPARED_MAX => Vec::new(),
        "User" => state.rows::<rows::User>().map(|row| row.user_name).collect(),
        "Group" => state.rows::<rows::Group>().take(COMPARED_MAX).map(|row| row.display_name).collect(),
        "Workload" => state.rows::<rows::Workload>().take(COMPARED_MAX).map(|row| row.name).collect(),
        "Segment" => state.rows::<rows::Segment>().map(|row| row.name).collect(),
        "SegmentGroup" => state.rows::<rows::SegmentGroup>().map(|row| row.name).collect(),
        "ConnectorGroup" => state.rows::<rows::ConnectorGroup>().map(|row| row.name).collect(),
        "Region" => state.rows::<rows::Region>().map(|row| row.name).collect(),
        "Posture" => state.rows::<rows::Posture>().map(|row| row.profile.name).collect(),
        _ => Vec::new(),
    }
}

/// The name that is most similar to `name`, if any is.
pub fn similar(name: &str, known: &[String]) -> Option<String> {
    let written = name.to_lowercase();
    let likeness = |known: &&String| strsim::normalized_damerau_levenshtein(&written, &known.to_lowercase());
    let best = known.iter().max_by(|one, other| likeness(one).total_cmp(&likeness(other)))?;
    let is_typo = name.chars().count() > 2 && strsim::damerau_levenshtein(&written, &best.to_lowercase()) == 1;
    (is_typo || likeness(&best) >= SIMILARITY_MIN).then(|| best.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_typing_error_is_recognised_and_another_word_is_not() {
        let known = ["sales", "support", "engineering"].map(str::to_owned);
        let of = |name| similar(name, &known);
        assert_eq!(similar("crn", &["crm".to_owned()]), Some("crm".into()));
        assert_eq!(
            (of("slaes"), of("Engineerin"), of("finance")),
            (Some("sales".into()), Some("engineering".into()), None)
        );
    }
}
