//! What else has to change so that a group, application or application group can be deleted.
//!
//! **Invariant:** a rule that loses its last subject or application is deleted: with an empty list it would match all.
//! **Invariant:** a deny rule is changed only if it protects nothing that remains.

use std::collections::BTreeMap;

use crate::name::is_in_zone;
use crate::segment::parse_network;
use crate::spec::{Key, Kind, Object, Policy, Rule, Segment, Zone};

/// The deletion of an object with its dependents, as one transaction.
#[derive(Debug, Default)]
pub struct Deletion {
    /// The object, and those that serve only it.
    pub deletes: Vec<Key>,
    /// Objects that remain, without their references to it.
    pub changed: Vec<Object>,
    /// Policies that go on naming a deleted group, and apply to the next group of that name.
    pub kept: Vec<Key>,
    /// Objects that an administrator has to change first, and why.
    pub blockers: Vec<(Key, &'static str)>,
    /// Applications whose policies decide about the deleted application's hosts afterwards.
    pub wider: Vec<String>,
}

/// The object to delete, among the others.
struct Target<'a> {
    key: &'a Key,
    /// The names that mean it, in lower case.
    names: Vec<String>,
    /// A deny rule that names it also protects other applications.
    protects_others: bool,
}

impl Deletion {
    /// Plans a deletion. `objects` are as the API lists them, with current names, and with local groups if `key` is a
    /// group.
    pub fn plan(objects: &[Object], key: &Key) -> Self {
        let mut target = Target { key, names: vec![key.name.to_lowercase()], protects_others: false };
        let qualified = format!("local/{}", target.names[0]);
        let is_twin = |object: &Object| matches!(object, Object::Group(it) if it.name.to_lowercase() == qualified);
        if key.kind == Kind::Group && !objects.iter().any(is_twin) {
            target.names.push(qualified);
        }
        let segments = objects.iter().filter_map(|it| if let Object::Segment(it) = it { Some(it) } else { None });
        let (own, others): (Vec<&Segment>, Vec<&Segment>) = segments.partition(|it| target.is(Kind::Segment, &it.name));
        let own = own.first().copied();
        target.protects_others = others.iter().any(|other| match own {
            // Any name may resolve into its networks.
            Some(own) => !own.networks.is_empty() || covers(own, other) || covers(other, own),
            None => other.groups.iter().any(|name| target.is(Kind::SegmentGroup, name)),
        });
        let wider = others.iter().filter(|other| own.is_some_and(|own| Self::takes_over(other, own)));
        let wider = wider.map(|other| other.name.clone()).collect();
        let mut deletion = Self { deletes: vec![key.clone()], wider, ..Self::default() };
        for object in objects {
            match object {
                Object::Zone(zone) if own.is_some_and(|own| serves_only(zone, own, &others)) => {
                    deletion.deletes.push(object.key());
                }
                Object::Policy(policy) => deletion.add_policy(&target, policy),
                _ => deletion.add(&target, object),
            }
        }
        deletion
    }

    /// Plans several deletions, each on top of those before it.
    pub fn plan_all(mut objects: Vec<Object>, keys: &[Key]) -> Self {
        let mut all = Self::default();
        let mut changed = BTreeMap::new();
        for key in keys {
            let one = Self::plan(&objects, key);
            objects.retain(|object| !one.deletes.contains(&object.key()));
            for new in one.changed {
                if let Some(old) = objects.iter_mut().find(|object| object.key() == new.key()) {
                    let mut next = new.clone();
                    // The next plan finds a rule's names in its Cedar.
                    if let (Object::Policy(next), Object::Policy(old)) = (&mut next, &*old) {
                        next.cedar.clone_from(&old.cedar);
                    }
                    *old = next;
                }
                changed.insert(new.key(), new);
            }
            for deleted in one.deletes {
                changed.remove(&deleted);
                if !all.deletes.contains(&deleted) {
                    all.deletes.push(deleted);
                }
            }
            all.kept.extend(one.kept);
            all.blockers.extend(one.blockers);
            all.wider.extend(one.wider);
        }
        Self { changed: changed.into_values().collect(), ..all }
    }

    /// Returns true if an application's policies would decide about a host of another one, once that is deleted.
    pub fn takes_over(wider: &Segment, deleted: &Segment) -> bool {
        wider.internet == deleted.internet && !wider.exit && !deleted.exit && covers(wider, deleted)
    }

    /// Why the deletion cannot be made, if it has blockers.
    pub fn refusal(&self) -> Option<String> {
        let line = |(key, why): &(Key, &str)| format!("{:?} `{}` {why}: change or delete it first", key.kind, key.name);
        (!self.blockers.is_empty()).then(|| Vec::from_iter(self.blockers.iter().map(line)).join("\n"))
    }

    fn add(&mut self, target: &Target<'_>, object: &Object) {
        let mut changed = object.clone();
        match &mut changed {
            Object::Segment(segment) if !object.is_published() => {
                segment.groups.retain(|name| !target.is(Kind::SegmentGroup, name));
                segment.owners.retain(|name| !target.is(Kind::Group, name));
            }
            Object::WebApplication(web) if target.is(Kind::Segment, &web.segment) => self.deletes.push(object.key()),
            Object::Delegation(delegation) if target.is(Kind::SegmentGroup, &delegation.segment_group) => {
                self.blockers.push((object.key(), "delegates this group"));
            }
            Object::Delegation(delegation) => delegation.groups.retain(|name| !target.is(Kind::Group, name)),
            Object::JoinRule(rule) => {
                let mut groups = rule.publish.iter().flat_map(|publish| &publish.segment_groups);
                if groups.any(|name| target.is(Kind::SegmentGroup, name)) {
                    self.blockers.push((object.key(), "publishes into this group"));
                }
            }
            _ => {}
        }
        if changed != *object {
            self.changed.push(changed);
        }
    }

    fn add_policy(&mut self, target: &Target<'_>, policy: &Policy) {
        let kind = target.key.kind;
        if !crate::policy::names_in(&policy.cedar, &format!("{kind:?}")).iter().any(|name| target.is(kind, name)) {
            return;
        }
        let key = Key { kind: Kind::Policy, name: policy.name.clone() };
        let mut changed = Policy { cedar: String::new(), ..policy.clone() };
        match changed.allow.as_deref_mut().or(changed.deny.as_deref_mut()) {
            // A deny also covers the group's namesakes.
            _ if kind == Kind::Group && policy.allow.is_none() => self.kept.push(key),
            None => self.blockers.push((key, "is written in Cedar")),
            Some(_) if policy.deny.is_some() && target.protects_others => {
                self.blockers.push((key, "also denies access through other applications"));
            }
            Some(rule) => match target.remove_from(rule) {
                true => self.changed.push(Object::Policy(changed)),
                false => self.deletes.push(key),
            },
        }
    }
}

impl Target<'_> {
    fn is(&self, kind: Kind, name: &str) -> bool {
        kind == self.key.kind && self.names.contains(&name.to_lowercase())
    }

    /// Returns false if it was the rule's last subject or application.
    fn remove_from(&self, rule: &mut Rule) -> bool {
        rule.groups.retain(|name| !self.is(Kind::Group, name));
        rule.segments.retain(|name| !self.is(Kind::Segment, name));
        rule.segment_groups.retain(|name| !self.is(Kind::SegmentGroup, name));
        match self.key.kind {
            Kind::Group => {
                [&rule.groups, &rule.users, &rule.workloads, &rule.directories].iter().any(|names| !names.is_empty())
            }
            _ => !rule.segments.is_empty() || !rule.segment_groups.is_empty(),
        }
    }
}

/// Returns true if a wildcard or network of `wide` contains a narrower host or network of `narrow`.
fn covers(wide: &Segment, narrow: &Segment) -> bool {
    let contains =
        |pattern: &str, host: &str| pattern != host && pattern.strip_prefix('*').is_some_and(|it| host.ends_with(it));
    let networks = |segment: &Segment| Vec::from_iter(segment.networks.iter().filter_map(|it| parse_network(it)));
    let inner = networks(narrow);
    wide.hosts.iter().any(|pattern| narrow.hosts.iter().any(|host| contains(pattern, host)))
        || networks(wide).iter().any(|outer| inner.iter().any(|inner| outer != inner && outer.contains(inner)))
}

/// Returns true for a zone like those that are created together with an application.
fn serves_only(zone: &Zone, own: &Segment, others: &[&Segment]) -> bool {
    own.hosts.contains(&zone.name)
        && *zone == Zone { name: zone.name.clone(), ..Zone::default() }
        && !others.iter().flat_map(|other| &other.hosts).any(|host| is_in_zone(host, &zone.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_goes_with_the_last_of_several_deleted_groups() {
        let rules = "{kind: Policy, name: both, allow: {groups: [a, b]}}\n---\n\
            {kind: Policy, name: more, allow: {groups: [a, b, c]}}";
        let objects = Vec::from_iter(crate::testing::objects(rules).into_iter().filter_map(|put| put.object));
        let plan =
            Deletion::plan_all(objects, &["a", "b"].map(|name| Key { kind: Kind::Group, name: name.to_owned() }));
        assert_eq!(Vec::from_iter(plan.deletes.iter().map(|key| key.name.as_str())), ["a", "b", "both"]);
        let [Object::Policy(more)] = &plan.changed[..] else { panic!("{:?}", plan.changed) };
        assert_eq!((&more.allow.as_ref().unwrap().groups[..], more.cedar.as_str()), (&["c".to_owned()][..], ""));
    }

    #[test]
    fn no_list_is_emptied_and_no_deny_is_lifted() {
        let segments = "{kind: Segment, name: crm, hosts: [crm.test], groups: [office]}\n---\n\
            {kind: Segment, name: db, hosts: [db.wide.test]}\n---\n{kind: Segment, name: wide, hosts: ['*.wide.test']}";
        for (kind, name, policy, expected) in [
            (Kind::Segment, "CRM", "allow: {groups: [a], segments: [crm]}", "deleted"),
            (Kind::Segment, "crm", "allow: {groups: [a], segments: [crm, Crm]}", "deleted"),
            (Kind::Segment, "crm", "allow: {groups: [a], segments: [crm], segment_groups: [office]}", "changed"),
            (Kind::Segment, "crm", "allow: {groups: [crm]}", ""),
            (Kind::Segment, "crm", "deny: {segments: [crm]}", "deleted"),
            (Kind::Segment, "db", "deny: {segments: [db, crm]}", "blocks"),
            (Kind::Segment, "wide", "deny: {segments: [wide]}", "blocks"),
            (Kind::Segment, "crm", r#"cedar: 'permit(principal, action, resource in Segment::"crm");'"#, "blocks"),
            (Kind::SegmentGroup, "empty", "allow: {groups: [a], segment_groups: [empty]}", "deleted"),
            (Kind::SegmentGroup, "office", "deny: {segment_groups: [office]}", "changed blocks"),
            (Kind::Group, "a", "allow: {groups: [local/a], segments: [crm]}", "deleted"),
            (Kind::Group, "a", "allow: {groups: [a], users: [ann]}", "changed"),
            (Kind::Group, "a", "allow: {groups: [corp/a]}", ""),
            (Kind::Group, "a", "deny: {groups: [a]}", "kept"),
        ] {
            let puts = crate::testing::objects(&format!("{segments}\n---\n{{kind: Policy, name: p, {policy}}}"));
            let objects = Vec::from_iter(puts.into_iter().filter_map(|put| put.object));
            let plan = Deletion::plan(&objects, &Key { kind, name: name.to_owned() });
            let found = [
                "deleted ".repeat(plan.deletes.len() - 1),
                "changed ".repeat(plan.changed.len()),
                "kept ".repeat(plan.kept.len()),
                "blocks ".repeat(plan.blockers.len()),
            ];
            assert_eq!(found.concat().trim_end(), expected, "{name}: {policy}");
            assert_eq!(plan.wider.len(), usize::from(name == "db"));
        }
    }
}
