//! Names of objects in policies: resolving them, keeping them current, and finding those that no longer resolve.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use cedar_policy::EntityId;

use super::nesting::string_length;
use super::reads::profiles_in;
use super::tree::Tree;
use crate::id::Id;
use crate::rows::{self, Policy, Reference};
use crate::spec::Rule;
use crate::state::{IndexKey, State, Table};

/// The application, application group or software that has a name now.
pub(crate) fn resolve(state: &State, kind: &str, name: &str) -> Option<Id> {
    state.find_id(table_of(kind)?, &IndexKey::name(name))
}

/// Returns true if the object that a reference is bound to exists.
pub fn is_there(state: &State, reference: &Reference) -> bool {
    let table = reference.holder_kind().map(rows::HolderKind::table).or_else(|| table_of(&reference.kind));
    table.zip(reference.id).is_some_and(|(table, id)| state.stored(table, &id.key()).is_some())
}

/// The name that `get` prints for a reference: as written, while that is its object's name.
pub fn name_now(state: &State, reference: &Reference) -> String {
    if let Some(kind) = reference.holder_kind() {
        return state.spelling(kind, reference);
    }
    let renamed = reference.id.filter(|_| resolve(state, &reference.kind, &reference.name) != reference.id);
    let name = renamed.and_then(|id| match table_of(&reference.kind)? {
        // The name is the second field, and precedes the hosts.
        Table::Segment => state.head::<rows::Segment>(Table::Segment, id, 2).map(|row| row.name),
        Table::SegmentGroup => state.by_id::<rows::SegmentGroup>(id).map(|row| row.name),
        _ => None,
    });
    name.unwrap_or_else(|| reference.name.clone())
}

fn table_of(kind: &str) -> Option<Table> {
    match kind {
        "Segment" => Some(Table::Segment),
        "SegmentGroup" => Some(Table::SegmentGroup),
        "Software" => Some(Table::Software),
        _ => None,
    }
}

/// The text of a policy, with the current names of the objects it refers to. `is_same` returns true if two names are
/// equal.
pub fn text_now(state: &State, policy: &Policy, is_same: impl Fn(&str, &str) -> bool) -> String {
    let mut text = policy.source.clone();
    let now = names_now(state, &policy.references);
    if now.iter().zip(&policy.references).all(|(now, reference)| *now == reference.name) {
        return text;
    }
    let position = reference_finder(policy, is_same);
    for (kind, at) in literals(&policy.source).into_iter().rev() {
        let Some(written) = unescaped(kind, &policy.source[at.clone()]) else { continue };
        let found = position(kind, &written).map(|found| &now[found]);
        if let Some(now) = found.filter(|now| **now != written) {
            text.replace_range(at, &format!("\"{}\"", EntityId::new(now).escaped()));
        }
    }
    text
}

/// The names that `get` prints for an object's references. Two that share a holder or a name stay as they were written.
pub fn names_now<'a>(state: &State, references: impl IntoIterator<Item = &'a Reference>) -> Vec<String> {
    let now = Vec::from_iter(references.into_iter().map(|reference| (reference, name_now(state, reference))));
    let keys = |(reference, name): &(&Reference, String)| {
        let meanings = reference.id.map(Ok).into_iter().chain([Err(name.to_lowercase())]);
        Vec::from_iter(meanings.filter_map(|meaning| Some((reference.holder_kind()?, meaning))))
    };
    let mut uses = BTreeMap::<_, usize>::new();
    now.iter().flat_map(keys).for_each(|key| *uses.entry(key).or_default() += 1);
    now.into_iter()
        .map(|one| if keys(&one).iter().any(|key| uses[key] > 1) { one.0.name.clone() } else { one.1 })
        .collect()
}

/// The short form of a policy, with the current names of the objects it refers to.
pub fn rule_now(state: &State, policy: &Policy, rule: &Rule, is_same: impl Fn(&str, &str) -> bool) -> Rule {
    let position = reference_finder(policy, is_same);
    let current = names_now(state, &policy.references);
    let now = |kind: &str, names: &[String]| {
        let one = |written: &String| position(kind, written).map_or(written.clone(), |at| current[at].clone());
        names.iter().map(one).collect()
    };
    Rule {
        groups: now("Group", &rule.groups),
        users: now("User", &rule.users),
        workloads: now("Workload", &rule.workloads),
        segments: now("Segment", &rule.segments),
        segment_groups: now("SegmentGroup", &rule.segment_groups),
        ..rule.clone()
    }
}

/// Finds the position of a reference by its kind and written name. Only a name with another spelling needs a search.
fn reference_finder(policy: &Policy, is_same: impl Fn(&str, &str) -> bool) -> impl Fn(&str, &str) -> Option<usize> {
    let references = &policy.references;
    let exact = BTreeMap::from_iter(references.iter().enumerate().rev().map(|(at, it)| ((&*it.kind, &*it.name), at)));
    move |kind, written| {
        let search = || references.iter().position(|it| it.kind == kind && is_same(&it.name, written));
        exact.get(&(kind, written)).copied().or_else(search)
    }
}

/// The names of one kind in the text of a policy.
pub(crate) fn names_in(text: &str, kind: &str) -> Vec<String> {
    let name = |(_, at): (&str, Range<usize>)| match &text[at] {
        literal if literal.contains('\\') => unescaped(kind, literal),
        literal => Some(literal.trim_matches('"').to_owned()),
    };
    literals(text).into_iter().filter(|(own, _)| *own == kind).filter_map(name).collect()
}

/// The name that a quoted string in a policy stands for.
fn unescaped(kind: &str, literal: &str) -> Option<String> {
    let policy = format!("permit(principal == {kind}::{literal}, action, resource);");
    let policy: cedar_policy::Policy = policy.parse().ok()?;
    policy.entity_literals().first().map(|uid| uid.id().unescaped().to_owned())
}

/// References of a policy that concern nobody who exists.
pub fn unresolved<'a>(state: &'a State, policy: &'a Policy) -> impl Iterator<Item = &'a Reference> {
    let restricts_somebody = |reference: &Reference| {
        let exists = |id| reference.holder_kind().is_some_and(|kind| state.exists(kind, id));
        reference.denies && state.restricted(reference).into_iter().any(exists)
    };
    policy.references.iter().filter(move |reference| !is_there(state, reference) && !restricts_somebody(reference))
}

/// Posture profiles that a policy asks for.
pub fn profiles(policy: &Policy) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    if let Some(Ok(tree)) = Tree::parse_if(&policy.template, &["posture"]) {
        tree.clauses.iter().for_each(|clause| profiles_in(&clause.body, &mut names));
    }
    names
}

/// References that grant access under a former name, which somebody else has now.
pub fn mistaken<'a>(state: &'a State, policy: &'a Policy) -> impl Iterator<Item = &'a Reference> {
    policy.references.iter().filter(|reference| {
        let holder = || state.living_holder(reference.holder_kind()?, &reference.name);
        !reference.denies
            && is_there(state, reference)
            && name_now(state, reference) != reference.name
            && holder().is_some_and(|id| Some(id) != reference.id)
    })
}

/// The text of a policy without its names.
pub(crate) fn without_names(text: &str) -> String {
    let mut bare = text.to_owned();
    literals(text).into_iter().rev().for_each(|(_, at)| bare.replace_range(at, ""));
    bare
}

/// The entities in a text, such as `Group::"sales"`: type, and position of the string including its quotes.
fn literals(text: &str) -> Vec<(&str, Range<usize>)> {
    let (mut found, mut at) = (Vec::new(), 0);
    // The last word, and whether it was followed by `::`.
    let (mut word, mut is_type) = ("", false);
    while let Some(next) = text[at..].chars().next() {
        let rest = &text[at..];
        let length = match next {
            '"' => {
                let length = string_length(rest);
                if is_type {
                    found.push((word, at..at + length));
                }
                (word, is_type) = ("", false);
                length
            }
            '/' if rest.starts_with("//") => rest.find(['\n', '\r']).unwrap_or(rest.len()),
            c if c.is_alphanumeric() || c == '_' => {
                let length = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
                (word, is_type) = (&rest[..length], false);
                length
            }
            ':' if rest.starts_with("::") => {
                is_type = !word.is_empty();
                2
            }
            c => {
                if !c.is_whitespace() {
                    (word, is_type) = ("", false);
                }
                c.len_utf8()
            }
        };
        at += length;
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::{Effects, compile};
    use crate::spec;

    #[test]
    fn names_are_found_only_outside_strings_and_comments() {
        let text = "permit(principal in Group :: \"a\\\"b\", action == Action::\"connect\", resource) // Group::\"x\"\n\
                    when { principal in [Group::\"c\", Group::\"ü\"] && context.observed.host == \"User::\\\"d\\\"\" };";
        let found: Vec<_> = literals(text).into_iter().map(|(kind, at)| (kind, &text[at])).collect();
        let expected = [("Group", "\"a\\\"b\""), ("Action", "\"connect\""), ("Group", "\"c\""), ("Group", "\"ü\"")];
        assert_eq!(found, expected);
        assert_eq!(without_names("a in Group::\"x\" == \"x\""), "a in Group:: == \"x\"");
    }

    #[test]
    fn a_quoted_name_is_parsed_as_cedar_parses_it() {
        for (literal, name) in
            [("\"Driver's\"", "Driver's"), ("\"caf\\u{e9} \\\"x\\\"\"", "café \"x\""), ("\"\\'\"", "'")]
        {
            assert_eq!(unescaped("Group", literal).as_deref(), Some(name));
        }
    }

    #[test]
    fn names_that_take_access_away_are_told_apart_from_names_that_grant_it() {
        for (cedar, expected) in [
            ("permit(principal == User::\"a\", action, resource);", false),
            ("forbid(principal == User::\"a\", action, resource);", true),
            ("permit(principal, action, resource) when { principal == User::\"a\" };", false),
            ("permit(principal, action, resource) when { principal != User::\"a\" };", true),
            ("permit(principal, action, resource) when { !(principal in [User::\"a\"]) };", true),
            ("permit(principal, action, resource) unless { principal == User::\"a\" };", true),
            ("forbid(principal, action, resource) unless { principal == User::\"a\" };", false),
            ("forbid(principal, action, resource) when { if principal == User::\"a\" then true else false };", false),
            ("permit(principal, action, resource) when { if principal != User::\"a\" then false else true };", false),
            ("forbid(principal, action, resource) when { (principal == User::\"a\") == false };", false),
            ("permit(principal == User::\"a\", action, resource) unless { principal == User::\"a\" };", false),
        ] {
            let policy =
                spec::Policy { name: "p".to_owned(), cedar: cedar.to_owned(), simulate: false, ..Default::default() };
            assert_eq!(Effects::of(&compile(&policy).unwrap().template).excludes(0), expected, "{cedar}");
        }
    }
}
