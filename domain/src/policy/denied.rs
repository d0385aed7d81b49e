//! Finds the groups whose members a policy may take access from.

use std::collections::BTreeSet;

use serde_json::Value;

use super::cautious::{folded, granting};
use crate::rows::{Group, Policy, Reference};
use crate::state::Shared;
use crate::{Id, State};

impl State {
    /// A policy that may take access away from a group's members, by the group or by the attribute `groups`.
    pub fn denying(&self, group: Id) -> Option<String> {
        let by_attribute = || {
            let group = self.by_id::<Group>(group)?;
            self.attribute_conditions(Effect::Denies).find(|(_, text)| mentions(text, &group)).map(|(name, _)| name)
        };
        self.denying_by_reference(group).or_else(by_attribute)
    }

    /// The groups of a directory for which [`Self::denying`] finds a policy.
    pub fn denied_groups(&self, directory: Id) -> Vec<Id> {
        let conditions: String = self.attribute_conditions(Effect::Denies).map(|(_, text)| text).collect();
        let is_denied = |group: &Group| self.denying_by_reference(group.id()).is_some() || mentions(&conditions, group);
        self.rows_of::<Group>(directory, 0).filter(is_denied).map(|group| group.id()).collect()
    }

    /// The names and IDs of a group that policies deny in the attribute `groups`, which a rename must not lift.
    pub(crate) fn denied_names(&self, group: &Group) -> Vec<String> {
        let conditions: String = self.attribute_conditions(Effect::Denies).map(|(_, text)| text).collect();
        Vec::from_iter(BTreeSet::from_iter(mentioned(&conditions, group)))
    }

    fn denying_by_reference(&self, group: Id) -> Option<String> {
        let denies = |it: &Reference| it.denies && (it.id == Some(group) || it.namesakes.contains(&group));
        let mut policies = self.sharing::<Policy>(&Shared::Named(group)).into_iter();
        policies.find(|it| !it.expired && it.references.iter().any(denies)).map(|policy| policy.name)
    }

    /// Returns true if a policy may grant access to a group's members by the attribute `groups`.
    pub(crate) fn grants_by_attribute(&self, group: &Group) -> bool {
        self.attribute_conditions(Effect::Grants).any(|(_, conditions)| mentions(&conditions, group))
    }

    /// For each policy that reads attributes: its name, and the conditions that may have this effect, as lower-case JSON.
    fn attribute_conditions(&self, effect: Effect) -> impl Iterator<Item = (String, String)> {
        self.rows::<Policy>().filter(|it| !it.expired && it.template.contains("getTag")).map(move |policy| {
            let json: Value = serde_json::from_str(&policy.template).unwrap_or_default();
            // What takes access away would grant it in a policy of the opposite kind.
            let conditions = granting(&json["conditions"], policy.is_deny() == (effect == Effect::Grants));
            (policy.name, conditions.iter().map(|it| it.to_string().to_lowercase()).collect())
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Grants,
    Denies,
}

fn mentions(conditions: &str, group: &Group) -> bool {
    mentioned(conditions, group).next().is_some()
}

fn mentioned(conditions: &str, group: &Group) -> impl Iterator<Item = String> {
    let names = [group.display_name.as_str(), &group.external_id].into_iter().chain(group.aliases()).map(folded);
    names.filter(move |name| !name.is_empty() && conditions.contains(&Value::from(name.as_str()).to_string()))
}

#[cfg(test)]
mod tests {
    use crate::command::{Body, GroupFields};
    use crate::testing::{Replica, apply, objects};

    #[test]
    fn a_group_is_denied_by_a_deny_an_exception_or_an_attribute() {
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
