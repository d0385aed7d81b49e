//! Finds the groups whose members a policy may take access from.

use std::collections::{BTreeMap, BTreeSet};

use super::cautious::folded;
use super::polarity::{GroupTest, Polarity, group_tests};
use crate::rows::{Group, Policy, Reference};
use crate::{Id, State};

impl State {
    /// A policy that may take access away from a group's members, by the group or by the attribute `groups`.
    pub fn denying(&self, group: Id) -> Option<String> {
        let by_attribute = || {
            let names = self.attribute_values_of(group).into_iter().filter(|name| !name.is_empty());
            let names = Some(BTreeSet::from_iter(names.map(|name| folded(&name)))).filter(|names| !names.is_empty())?;
            self.group_tests(Polarity::Denies).find(|(_, test)| concerns(test, &names)).map(|(policy, _)| policy)
        };
        self.denying_by_reference(group).or_else(by_attribute)
    }

    /// The groups of a directory for which [`Self::denying`] finds a policy.
    pub fn denied_groups(&self, directory: Id) -> Vec<Id> {
        let values = BTreeSet::from_iter(self.group_tests(Polarity::Denies).map(|(_, test)| test.value));
        let is_denied = |group: &Group| {
            self.denying_by_reference(group.id()).is_some()
                || names_of(group).into_iter().map(Some).chain([None]).any(|name| values.contains(&name))
        };
        self.rows_of::<Group>(directory, 0).filter(is_denied).map(|group| group.id()).collect()
    }

    /// The names and IDs of a group that policies deny in the attribute `groups`, which a rename must not lift.
    pub(crate) fn denied_names(&self, group: &Group) -> Vec<String> {
        let mut names = names_of(group);
        let values = BTreeSet::from_iter(self.group_tests(Polarity::Denies).filter_map(|(_, test)| test.value));
        names.retain(|name| values.contains(name));
        Vec::from_iter(names)
    }

    /// Returns true if a policy may grant access to a group's members by the attribute `groups`.
    pub(crate) fn grants_by_attribute(&self, group: &Group) -> bool {
        let names = names_of(group);
        self.group_tests(Polarity::Grants).any(|(_, test)| concerns(&test, &names))
    }

    fn denying_by_reference(&self, group: Id) -> Option<String> {
        let ids = BTreeSet::from_iter(self.predecessors([group]).into_iter().chain([group]));
        let denies = |it: &Reference| it.denies && it.holders().any(|id| ids.contains(&id));
        let mut policies = self.policies_naming(ids.iter().copied());
        policies.find(|it| !it.expired && it.references.iter().any(denies)).map(|policy| policy.name)
    }

    /// The comparisons with `groups` that may have this effect, each with the name of its policy.
    fn group_tests(&self, wanted: Polarity) -> impl Iterator<Item = (String, GroupTest)> {
        self.rows::<Policy>().filter(|policy| !policy.expired).flat_map(move |policy| {
            let tests = group_tests(&policy.template).into_iter();
            let tests = tests.filter(move |test| [wanted, Polarity::Either].contains(&test.polarity));
            tests.map(move |test| (policy.name.clone(), test))
        })
    }
}

/// The texts with which policies may compare the attribute `groups`, which may also mean a provider's claim.
pub(crate) struct GroupComparisons(BTreeMap<Option<String>, String>);

impl GroupComparisons {
    pub fn read(state: &State) -> Self {
        let tests = |policy: Policy| {
            group_tests(&policy.template).into_iter().map(move |test| (test.value, policy.name.clone()))
        };
        Self(state.rows().flat_map(tests).collect())
    }

    /// A policy that may compare the attribute with a text.
    pub fn with(&self, text: &str) -> Option<&String> {
        self.0.get(&Some(folded(text))).or_else(|| self.0.get(&None))
    }
}

/// The values that a group adds to the attribute `groups`, folded.
fn names_of(group: &Group) -> BTreeSet<String> {
    let names = [group.display_name.as_str(), &group.external_id].into_iter().chain(group.aliases()).map(folded);
    names.filter(|name| !name.is_empty()).collect()
}

fn concerns(test: &GroupTest, names: &BTreeSet<String>) -> bool {
    test.value.as_ref().is_none_or(|value| names.contains(value))
}

#[cfg(test)]
mod tests {
    use crate::command::{Body, GroupFields};
    use crate::testing::{Replica, apply, objects};

    #[test]
    fn a_group_is_denied_by_a_deny_an_exception_or_an_attribute() {
        let forbid = |condition: &str| {
            let condition = condition.replace("GROUPS", r#"principal.getTag("groups")"#);
            let guard = r#"principal.hasTag("groups")"#;
            format!("cedar: 'forbid(principal is User, action, resource) when {{ {guard} && {condition} }};'")
        };
        for (rule, is_denied) in [
            ("allow: {groups: [temps]}", false),
            ("allow: {directories: [demo], when: {attributes: {groups: [temps]}}}", false),
            ("deny: {unless: {attributes: {groups: [temps]}}}", false),
            ("allow: {directories: [demo], unless: {attributes: {groups: [temps]}}}", true),
            ("deny: {groups: [others]}", false),
            ("deny: {groups: [temps]}", true),
            ("deny: {directories: [demo], when: {attributes: {groups: [Temps]}}}", true),
            ("deny: {directories: [demo], when: {attributes: {groups: [id-1]}}}", true),
            (r#"cedar: 'permit(principal, action, resource) unless { principal in Group::"temps" };'"#, true),
            ("deny: {when: {attributes: {groups: [' Temps ']}}}", true),
            ("deny: {when: {attributes: {department: [temps]}}}", false),
            ("deny: {when: {attributes: {department: [temps], groups: [others]}}}", false),
            (&forbid(r#"GROUPS.contains("temps") == false"#), false),
            (&forbid(r#"GROUPS.contains("temps") != false"#), true),
            (&forbid(r#"(if GROUPS.contains("temps") then false else true)"#), true),
            (&forbid(r#"GROUPS.contains(context.observed.host)"#), true),
            (&forbid(r#"!["staff"].containsAll(GROUPS)"#), true),
            (&forbid(r#"!GROUPS.isEmpty()"#), true),
        ] {
            let mut replica = Replica::new();
            replica.done(replica.owner(), apply(objects(&format!("{{kind: Policy, name: p, {rule}}}"))));
            let fields =
                GroupFields { display_name: "temps (id-1)".into(), external_id: "id-1".into(), members: Vec::new() };
            let id = replica.done(replica.directory(), Body::CreateGroup(fields))[0];
            let directory = replica.state.group_named("temps (id-1)").unwrap().directory.unwrap();
            assert_eq!(replica.state.denied_groups(directory) == [id], is_denied, "{rule}");
            assert_eq!(replica.state.denying(id).is_some(), is_denied, "{rule}");
        }
    }
}
