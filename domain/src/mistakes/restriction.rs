//! Restrictions that would restrict nobody, given what else exists.

use std::collections::BTreeSet;

use cedar_policy::pst::{BinaryOp, Expr, Var};
use serde_json::Value;

use crate::State;
use crate::command::ApplyPut;
use crate::policy::{
    Account, ActionKind, Effects, EntityKind, Expression as _, Tree, each_restricting, names_now, profiles_in,
    pushed_names,
};
use crate::register::{Resolver, Usage, is_same_name};
use crate::rows::{Directory, HolderKind, Policy, Posture, Segment, SegmentGroup, User};
use crate::spec::{self, Object};
use crate::state::IndexKey;

/// Attributes of users in SCIM's core schema and its enterprise extension.
///
/// **Source** RFC 7643, sections 4.1 and 4.3.
const ATTRIBUTES: [&str; 27] = [
    "userName",
    "name",
    "displayName",
    "nickName",
    "profileUrl",
    "title",
    "userType",
    "preferredLanguage",
    "locale",
    "timezone",
    "active",
    "emails",
    "phoneNumbers",
    "ims",
    "photos",
    "addresses",
    "groups",
    "entitlements",
    "roles",
    "x509Certificates",
    "externalId",
    "employeeNumber",
    "costCenter",
    "organization",
    "division",
    "department",
    "manager",
];

/// What a name in a restriction stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NameKind {
    /// A user, group or workload.
    Holder(HolderKind),
    /// A posture check.
    Posture,
    /// An attribute of users.
    Attribute,
}

impl NameKind {
    /// The kind in a message.
    pub fn noun(self) -> &'static str {
        match self {
            Self::Holder(kind) => kind.noun(),
            Self::Posture => "posture check",
            Self::Attribute => "attribute",
        }
    }
}

/// The names through which a policy would take access away, but that mean nothing, even after the transaction `puts`.
/// Names in its `waits_for`, and those that its stored version restricts, are left out.
pub fn unknown_names(state: &State, put: &ApplyPut, puts: &[ApplyPut]) -> Vec<(NameKind, String)> {
    let (Some(Object::Policy(written)), Some(compiled)) = (&put.object, &put.compiled) else { return Vec::new() };
    let effects = Effects::of(&compiled.template);
    let holders = compiled.references.iter().enumerate().filter_map(|(at, reference)| {
        let kind = HolderKind::of(&reference.kind)?;
        let is_unknown = !has_holder(state, kind, &reference.name) && !effects.admits(at);
        is_unknown.then(|| (NameKind::Holder(kind), reference.name.clone()))
    });
    let mut unknown = Vec::from_iter(holders.chain(unknown_in_conditions(state, &compiled.template)));
    unknown.retain(|(kind, name)| {
        !written.waits_for.iter().any(|awaited| is_same_name(awaited, name))
            && !objects(puts).any(|object| creates(state, object, *kind, name))
    });
    if !unknown.is_empty()
        && let Some(stored) = state.find::<Policy>(IndexKey::name(&written.name))
    {
        let mut held = Vec::from_iter(in_conditions(&stored.template));
        for (reference, printed) in stored.references.iter().zip(names_now(state, &stored.references)) {
            if let Some(kind) = reference.holder_kind().filter(|_| reference.denies) {
                held.extend([printed, reference.name.clone()].map(|name| (NameKind::Holder(kind), name)));
            }
        }
        unknown.retain(|(kind, name)| !held.iter().any(|(own, held)| own == kind && is_same_name(held, name)));
    }
    unknown
}

/// The value of `waits_for` in an export of a policy.
pub fn waits_for(state: &State, policy: &Policy) -> Vec<String> {
    let waiting = policy.references.iter().filter(|reference| {
        reference.denies
            && reference.id.is_none()
            && reference.holder_kind().is_some_and(|kind| !has_holder(state, kind, &reference.name))
    });
    let others = unknown_in_conditions(state, &policy.template).into_iter().map(|(_, name)| name);
    Vec::from_iter(BTreeSet::from_iter(waiting.map(|reference| reference.name.clone()).chain(others)))
}

/// SCIM's standard attributes, and the claims that directories pass on.
pub fn declared_attributes(state: &State) -> Vec<String> {
    let claims = state.rows::<Directory>().filter_map(|row| row.login).flat_map(|login| login.claims.into_keys());
    ATTRIBUTES.map(str::to_owned).into_iter().chain(claims).collect()
}

/// Returns true if an attribute is declared, or some user has it. May read every user.
pub fn is_known_attribute(state: &State, name: &str) -> bool {
    let has_it = |user: User| {
        let attributes: Value = serde_json::from_str(&user.attributes).unwrap_or_default();
        pushed_names(&attributes).any(|pushed| pushed.eq_ignore_ascii_case(name))
    };
    // SCIM's names ignore case, and those of claims do not.
    ATTRIBUTES.iter().any(|standard| standard.eq_ignore_ascii_case(name))
        || declared_attributes(state).iter().any(|declared| declared == name)
        || state.rows::<User>().any(has_it)
}

/// Why a `forbid` would never be evaluated after the transaction `puts`, with the correction.
pub fn never_evaluated(state: &State, put: &ApplyPut, puts: &[ApplyPut]) -> Option<String> {
    let (Some(Object::Policy(written)), Some(compiled)) = (&put.object, &put.compiled) else { return None };
    if let Some(application) = private_in_egress_deny(state, written, puts) {
        return Some(format!(
            "policy `{}`: application `{application}` is not on the internet, so a deny of `egress` never applies: remove `action`",
            written.name
        ));
    }
    let tree = Tree::parse_if(&compiled.template, &["assume", "account"])?.ok()?;
    if !tree.forbids() || !needs_account(&tree) {
        return None;
    }
    let wrong = |why: String| Some(format!("policy `{}`: {why}", written.name));
    if !tree.actions().is_empty() && !tree.actions().iter().any(|action| ActionKind::Assume.is(action)) {
        return wrong("only the action `assume` has an account: write `action == Action::\"assume\"`".to_owned());
    }

    let given = Vec::from_iter(objects(puts).filter_map(|object| match object {
        Object::Segment(segment) => Some(segment),
        _ => None,
    }));
    let kept = |row: &Segment| !given.iter().any(|segment| is_same_name(&segment.name, &row.name));
    let effects = Effects::of_tree(&tree);
    let mut groups = Vec::new();
    let mut names_application = false;
    for (_, reference) in compiled.references.iter().enumerate().filter(|(at, _)| !effects.admits(*at)) {
        let name = &reference.name;
        if reference.kind == "SegmentGroup" {
            groups.push(name);
        } else if reference.kind == "Segment" {
            names_application = true;
            let new = given.iter().find(|segment| is_same_name(&segment.name, name)).map(|segment| segment.credential);
            if new.or_else(|| state.find::<Segment>(IndexKey::name(name)).map(|row| row.credential)) == Some(0) {
                return wrong(format!(
                    "application `{name}` has no `credential`, so its accounts are never checked: set `credential`, \
                     or deny connecting"
                ));
            }
        }
    }
    let is_named = |group: &str| groups.iter().any(|name| is_same_name(name, group));
    let has_new = |segment: &&spec::Segment| {
        segment.credential != 0 && (groups.is_empty() || segment.groups.iter().any(|group| is_named(group)))
    };
    let has_stored = |row: Segment| {
        let mut own = row.groups.iter().filter_map(|id| state.by_id::<SegmentGroup>(*id));
        row.credential != 0 && kept(&row) && (groups.is_empty() || own.any(|group| is_named(&group.name)))
    };
    if names_application || given.iter().any(has_new) || state.rows::<Segment>().any(has_stored) {
        return None;
    }
    wrong(
        "none of its applications has a `credential`, so accounts are never checked: set `credential`, or deny \
         connecting"
            .to_owned(),
    )
}

fn private_in_egress_deny<'a>(state: &State, policy: &'a spec::Policy, puts: &[ApplyPut]) -> Option<&'a String> {
    let rule = policy.deny.as_ref().filter(|rule| rule.action() == spec::Action::Egress)?;
    rule.segments.iter().find(|name| {
        let given = objects(puts).find_map(|object| match object {
            Object::Segment(segment) if is_same_name(&segment.name, name) => Some(segment.internet || segment.exit),
            _ => None,
        });
        given.or_else(|| state.find::<Segment>(IndexKey::name(name)).map(|row| row.internet)) == Some(false)
    })
}

/// Refuses a literal that no account equals.
pub(super) fn account(name: &str) -> Result<(), String> {
    match Account::is_valid_name(name) {
        true => Ok(()),
        false => Err(format!("`{name}` is not one account: list each, and write patterns with `like`")),
    }
}

/// The posture checks and attributes through which a policy takes access away, and that do not exist.
pub(super) fn unknown_in_conditions(state: &State, template: &str) -> Vec<(NameKind, String)> {
    let exists = |(kind, name): &(NameKind, String)| match kind {
        NameKind::Posture => state.find::<Posture>(IndexKey::name(name)).is_some_and(|row| row.profile.name == *name),
        _ => is_known_attribute(state, name),
    };
    in_conditions(template).into_iter().filter(|name| !exists(name)).collect()
}

fn in_conditions(template: &str) -> BTreeSet<(NameKind, String)> {
    let mut names = BTreeSet::new();
    let Some(Ok(tree)) = Tree::parse_if(template, &["hasTag", "posture"]) else { return names };
    // The claims of workloads are up to their issuers.
    let is_about_users = !tree.names_kind(EntityKind::Workload);
    each_restricting(&tree, &mut |expression| {
        if is_about_users && let Some((BinaryOp::HasTag, Expr::Var(Var::Principal), name)) = expression.as_binary() {
            names.extend(name.as_text().map(|name| (NameKind::Attribute, name.to_owned())));
        }
        if expression.as_containment().is_some() {
            let mut profiles = BTreeSet::new();
            profiles_in(expression, &mut profiles);
            names.extend(profiles.into_iter().map(|name| (NameKind::Posture, name)));
        }
    });
    names
}

/// Returns true if anybody has this name, or has had it according to the register.
fn has_holder(state: &State, kind: HolderKind, name: &str) -> bool {
    // A wrong ID has an error of its own.
    !Resolver::new(state, &[]).resolve(kind, name, Usage::Restricts).is_ok_and(|reference| reference.id.is_none())
}

fn objects(puts: &[ApplyPut]) -> impl Iterator<Item = &Object> {
    puts.iter().filter_map(|put| put.object.as_ref())
}

/// Returns true if applying an object gives a name its meaning.
fn creates(state: &State, object: &Object, kind: NameKind, name: &str) -> bool {
    match (kind, object) {
        (NameKind::Holder(HolderKind::Group), Object::Group(group)) => {
            let written = state.parse_name(HolderKind::Group, name);
            written.directory.is_none_or(|directory| directory.is_empty())
                && is_same_name(written.name, state.bare_name(HolderKind::Group, &group.name))
        }
        (NameKind::Holder(HolderKind::Workload), Object::Workload(workload)) => is_same_name(&workload.name, name),
        (NameKind::Holder(HolderKind::Workload), Object::JoinRule(rule)) => is_same_name(&rule.workload, name),
        (NameKind::Posture, Object::Posture(profile)) => profile.name == name,
        (NameKind::Attribute, Object::Directory(directory)) => directory.claims.contains_key(name),
        _ => false,
    }
}

/// Returns true if a policy can only match a request for an account.
fn needs_account(policy: &Tree) -> bool {
    let is_assume = |side: &Expr| side.as_entity().is_some_and(|uid| ActionKind::Assume.is(uid));
    let requires_it = |condition: &Expr| match condition.as_binary() {
        Some((BinaryOp::Eq, left, right)) => is_assume(left) || is_assume(right),
        _ => condition.tested_path().is_some_and(|path| path == ["account"]),
    };
    policy.is_only_about(ActionKind::Assume) || policy.requirements().any(requires_it)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mistakes::stored;
    use crate::testing::{self, Replica, apply, group_objects};

    fn company() -> Replica {
        let mut replica = Replica::new();
        replica.user("ann");
        replica.done(replica.owner(), apply(group_objects()));
        let file = "{kind: Group, name: contractors}\n---\n\
            {kind: Segment, name: wiki, hosts: [wiki.test], tcp: ['80'], connector_groups: [g]}";
        replica.done(replica.owner(), apply(testing::objects(file)));
        replica
    }

    /// The unknown names in the first object of a file.
    fn unknown(replica: &Replica, file: &str) -> String {
        let puts = testing::objects(file);
        Vec::from_iter(unknown_names(&replica.state, &puts[0], &puts).into_iter().map(|(_, name)| name)).join(" ")
    }

    #[test]
    fn a_restriction_needs_names_that_exist_or_that_it_waits_for() {
        let replica = company();
        for (fields, others, expected) in [
            ("deny: {groups: [Contractors, contracters]}", "", "contracters"),
            ("deny: {users: [ann, anne]}", "", "anne"),
            ("deny: {workloads: [job]}", "", "job"),
            ("deny: {workloads: [job]}", "\n---\n{kind: Workload, name: job, site: a, addresses: [10.0.0.1]}", ""),
            ("deny: {groups: [temps]}, waits_for: [Temps]", "", ""),
            ("deny: {groups: [temps, local/temps]}", "\n---\n{kind: Group, name: temps}", ""),
            ("deny: {users: [temps]}", "\n---\n{kind: Group, name: temps}", "temps"),
            ("allow: {groups: [temps], when: {posture: [a], attributes: {b: c}}}", "", ""),
            ("cedar: 'permit(principal, action, resource) unless { principal in Group::\"temps\" };'", "", "temps"),
            ("deny: {when: {attributes: {Department: a, departmnt: b}}}", "", "departmnt"),
            ("allow: {groups: [contractors], unless: {attributes: {departmnt: b}}}", "", "departmnt"),
            ("deny: {workloads: [job], when: {attributes: {branch: b}}}, waits_for: [job]", "", ""),
            ("deny: {when: {posture: [infected]}}", "", "infected"),
            ("deny: {when: {posture: [infected]}}", "\n---\n{kind: Posture, name: infected, files: [/a]}", ""),
            ("deny: {unless: {posture: [managed]}}", "", ""),
        ] {
            assert_eq!(
                unknown(&replica, &format!("{{kind: Policy, name: p, {fields}}}{others}")),
                expected,
                "{fields}"
            );
        }
    }

    #[test]
    fn a_stored_policy_keeps_its_unknown_names_and_its_export_lists_them() {
        let mut replica = company();
        let policy = |name: &str, groups: &str| {
            format!("{{kind: Policy, name: {name}, deny: {{groups: [{groups}], when: {{attributes: {{clan: a}}}}}}}}")
        };
        replica.done(replica.owner(), apply(testing::objects(&policy("p", "contractors, temps"))));
        assert_eq!(unknown(&replica, &policy("p", "temps, interns")), "interns");
        assert_eq!(unknown(&replica, &policy("q", "temps")), "temps clan");
        let row = replica.state.find(IndexKey::name("p")).unwrap();
        assert_eq!(waits_for(&replica.state, &row), ["clan", "temps"]);
        assert!(stored(&replica.state)[0].1.contains("`clan`"));
    }

    #[test]
    fn a_forbid_of_accounts_needs_an_application_that_checks_them() {
        let mut replica = company();
        let db =
            "\n---\n{kind: Segment, name: db, hosts: [db.test], tcp: ['22'], connector_groups: [g], credential: ssh}";
        let assume = r#"action == Action::"assume""#;
        let file = |scope: &str| format!("{{kind: Policy, name: p, cedar: 'forbid(principal, {scope};'}}");
        for (scope, others, expected) in [
            (format!(r#"{assume}, resource in Segment::"wiki")"#), db, "application `wiki` has no `credential`"),
            (format!(r#"{assume}, resource in Segment::"db")"#), db, ""),
            (format!("{assume}, resource)"), "", "none of its applications"),
            (format!("{assume}, resource)"), db, ""),
            (format!(r#"{assume}, resource in SegmentGroup::"office")"#), db, "none of its applications"),
            (format!("action, resource) when {{ {assume} }}"), "", "none of its applications"),
            (
                r#"action == Action::"connect", resource) when { context has account }"#.to_owned(),
                db,
                "only the action",
            ),
            (r#"action in [Action::"connect", Action::"assume"], resource)"#.to_owned(), "", ""),
        ] {
            let puts = testing::objects(&(file(&scope) + others));
            let said = never_evaluated(&replica.state, &puts[0], &puts).unwrap_or_default();
            assert!(said.contains(expected) && said.is_empty() == expected.is_empty(), "{scope}: {said}");
        }
        replica.done(replica.owner(), apply(testing::objects(&file(&format!("{assume}, resource)")))));
        assert!(stored(&replica.state)[0].1.contains("never checked"));
    }
}
