use std::collections::BTreeSet;

use super::*;
use crate::command::{Apply, ApplyPut, Body, ChangeGroup, GroupFields};
use crate::id::Id;
use crate::name::Host;
use crate::policy::{Context, Request, decide};
use crate::rows::{Transport, User};
use crate::spec::{self, Object};
use crate::testing::{Replica, apply, group_objects};

const DAY_MS: u64 = 86_400_000;

/// A company in which everybody may use everything below `internal`: `s0` to `s5` are in `sales`, `e0` to `e2` in
/// `engineering`, and `temp` in no group.
struct Company {
    replica: Replica,
    uses: Vec<Use>,
}

impl Company {
    fn new() -> Self {
        let mut replica = Replica::new();
        let (owner, directory) = (replica.owner(), replica.directory());
        replica.done(owner.clone(), apply(group_objects()));
        let segment = spec::Segment {
            name: "everything".to_owned(),
            hosts: vec!["*.internal".to_owned()],
            tcp: vec!["1-65535".to_owned()],
            connector_groups: vec!["g".to_owned()],
            ..spec::Segment::default()
        };
        replica.done(owner.clone(), apply(vec![ApplyPut::new(Object::Segment(segment), None)]));
        let mut company = Self { replica, uses: Vec::new() };
        company.policy(r#"{"name": "open", "cedar": "permit(principal, action, resource);"}"#);
        for (group, users) in [("sales", 0..6), ("engineering", 0..3)] {
            let name = |number| format!("{}{number}", &group[..1]);
            let members: Vec<Id> = users.map(|number| company.replica.user(&name(number))).collect();
            let fields = GroupFields { display_name: group.to_owned(), ..GroupFields::default() };
            let id = company.replica.done(directory.clone(), Body::CreateGroup(fields))[0];
            let change = ChangeGroup { id, add: members, ..ChangeGroup::default() };
            company.replica.done(directory.clone(), Body::ChangeGroup(change));
        }
        company.replica.user("temp");
        company
    }

    fn policy(&mut self, json: &str) {
        let mut policy: spec::Policy = serde_json::from_str(json).unwrap();
        crate::policy::expand(&mut policy).unwrap();
        let compiled = crate::policy::compile(&policy).unwrap();
        let put = ApplyPut::new(Object::Policy(policy), Some(compiled));
        self.replica.done(self.replica.owner(), apply(vec![put]));
    }

    fn used(&mut self, user: &str, host: &str, port: u16, first_day: u64) {
        let principal = Principal::User(self.replica.state.user_named(user).unwrap().id());
        let endpoint = Endpoint { host: Host::parse(host).unwrap(), port, transport: Transport::Tcp };
        let (first_ms, last_ms) = (first_day * DAY_MS, 30 * DAY_MS);
        let permits = Vec::new();
        let standing = Standing::Denied;
        self.uses.push(Use { principal, endpoint, sessions: 3, refused: 0, first_ms, last_ms, standing, permits });
    }

    /// Evaluates what was used, as brokers do.
    fn judged(&self) -> Vec<Use> {
        let state = &self.replica.state;
        let (segments, policies) = (SegmentIndex::build(state), PolicyIndex::build(state));
        let judge = |one: &Use| {
            let inputs = crate::policy::Inputs::of(state, one.principal, &Context::default());
            let (verdict, permits) = inputs.permitted(&segments, &policies, &one.endpoint, one.last_ms);
            let standing = match verdict.allowed {
                true => Standing::Allowed,
                false if verdict.simulated_differs == Some(true) => Standing::Suspended,
                false => Standing::Denied,
            };
            Use { standing, permits, ..one.clone() }
        };
        self.uses.iter().map(judge).collect()
    }

    fn draft(&self) -> Draft {
        let state = &self.replica.state;
        let (segments, policies, uses) = (SegmentIndex::build(state), PolicyIndex::build(state), self.judged());
        Survey::new(state, &segments, &policies, &uses).draft(&[])
    }

    /// Applies a draft, with the permits that it replaces simulated.
    fn apply(&mut self, draft: &Draft) {
        let mut puts: Vec<ApplyPut> = Vec::new();
        puts.extend(draft.segments.iter().map(|one| ApplyPut::new(Object::Segment(one.clone()), None)));
        puts.extend(draft.groups.iter().map(|one| ApplyPut::new(Object::Group(one.clone()), None)));
        let replaced = draft.replaced.iter().filter_map(|id| self.replica.state.by_id::<crate::rows::Policy>(*id));
        let replaced = replaced.map(|row| spec::Policy {
            name: row.name,
            cedar: row.source,
            simulate: true,
            ..spec::Policy::default()
        });
        for mut policy in draft.suggestions.iter().map(|one| one.policy.clone()).chain(replaced) {
            crate::policy::expand(&mut policy).unwrap();
            let compiled = crate::policy::compile(&policy).unwrap();
            puts.push(ApplyPut::new(Object::Policy(policy), Some(compiled)));
        }
        self.replica.done(self.replica.owner(), Body::Apply(Apply { puts, ..Apply::default() }));
    }

    fn is_allowed(&self, user: Id, host: &str, port: u16) -> bool {
        let state = &self.replica.state;
        let (segments, policies) = (SegmentIndex::build(state), PolicyIndex::build(state));
        let endpoint = Endpoint { host: Host::parse(host).unwrap(), port, transport: Transport::Tcp };
        let request = Request { principal: Principal::User(user), endpoint, context: Context::default() };
        decide(state, &segments, &policies, &request).allowed
    }

    /// Names of the users who may use an application.
    fn users_of(&self, host: &str, port: u16) -> BTreeSet<String> {
        let users = self.replica.state.rows::<User>();
        users.filter(|user| self.is_allowed(user.id(), host, port)).map(|user| user.user_name).collect()
    }
}

fn names(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|&name| name.to_owned()).collect()
}

#[test]
fn a_draft_permits_the_groups_that_use_an_application_and_nobody_else() {
    let mut company = Company::new();
    for number in 0..5 {
        company.used(&format!("s{number}"), "crm.internal", 443, 1);
    }
    company.used("e0", "build1.internal", 22, 1);
    company.used("e1", "build2.internal", 22, 1);
    // Administrators of the same host.
    company.used("e2", "crm.internal", 22, 1);
    company.used("e0", "crm.internal", 22, 1);
    let draft = company.draft();
    let segments: Vec<&str> = draft.segments.iter().map(|one| one.name.as_str()).collect();
    assert_eq!(segments, ["crm", "crm-22", "build", "everything"]);
    assert!(draft.groups.is_empty(), "{:?}", draft.groups);
    assert_eq!(draft.suggestions.len(), 2, "one policy for each group: {:?}", draft.suggestions);
    let sales = draft.suggestions.iter().find(|one| one.policy.name == "crm-for-sales").expect("a policy for sales");
    assert_eq!((sales.used, sales.permitted), (5, 6));
    assert_eq!(draft.replaced.len(), 1);

    company.apply(&draft);
    assert_eq!(company.users_of("crm.internal", 443), names(&["s0", "s1", "s2", "s3", "s4", "s5"]));
    assert_eq!(company.users_of("crm.internal", 22), names(&["e0", "e1", "e2"]));
    assert!(company.users_of("crm.internal", 80).is_empty() && company.users_of("hr.internal", 443).is_empty());
    assert_eq!(company.draft(), Draft::default(), "there is nothing left to suggest");

    // A newly used application becomes an addition.
    company.used("e1", "wiki.internal", 443, 31);
    let addition = company.draft();
    assert_eq!(addition.segments.len(), 1);
    assert_eq!((addition.suggestions.len(), addition.replaced.len()), (1, 0), "{addition:?}");
    company.apply(&addition);
    assert_eq!(company.users_of("wiki.internal", 443), names(&["e1"]));
}

#[test]
fn users_whom_no_group_describes_become_a_new_one() {
    let mut company = Company::new();
    for user in ["s0", "e0", "temp"] {
        company.used(user, "plan.internal", 443, 1);
        company.used(user, "budget.internal", 443, 1);
    }
    let draft = company.draft();
    assert_eq!(draft.groups.len(), 1, "{draft:?}");
    assert_eq!(draft.groups[0].users.iter().cloned().collect::<BTreeSet<_>>(), names(&["s0", "e0", "temp"]));
    assert_eq!(draft.suggestions.len(), 1);
    company.apply(&draft);
    assert_eq!(company.users_of("plan.internal", 443), names(&["s0", "e0", "temp"]));
}

#[test]
fn conditions_and_forbids_of_broad_policies_stay_in_force() {
    let mut company = Company::new();
    company.policy(r#"{"name": "open", "allow": {"groups": ["sales"], "when": {"posture": ["managed"]}}}"#);
    company.policy(r#"{"name": "never", "deny": {"users": ["s1"], "segments": ["everything"]}}"#);
    (0..3).for_each(|number| company.used(&format!("s{number}"), "crm.internal", 443, 1));
    // Nobody has a managed device here, so these were not permitted.
    assert!(company.draft().suggestions.is_empty());

    company.policy(r#"{"name": "open", "cedar": "permit(principal, action, resource);"}"#);
    let draft = company.draft();
    company.apply(&draft);
    assert!(!company.users_of("crm.internal", 443).contains("s1"), "the forbid about the broad segment still applies");
    assert!(company.users_of("crm.internal", 443).contains("s2"));
}

#[test]
fn a_draft_says_whom_it_would_have_denied_later() {
    let mut company = Company::new();
    for number in 0..4 {
        company.used(&format!("s{number}"), "crm.internal", 443, 1);
    }
    company.used("s4", "crm.internal", 443, 28);
    company.used("temp", "crm.internal", 443, 29);
    let draft = company.draft();
    let later = draft.later.expect("there were new uses");
    assert_eq!((later.new, later.missed), (2, 1), "`s4` is in the group, `temp` is not");
    let missed: Vec<&String> = draft.suggestions.iter().flat_map(|one| &one.missed).collect();
    assert_eq!(missed, ["temp"]);
}

#[test]
fn a_permit_can_be_kept_and_one_with_conditions_in_cedar_is() {
    let mut company = Company::new();
    company.used("temp", "crm.internal", 443, 1);
    let state = &company.replica.state;
    let (segments, policies, uses) = (SegmentIndex::build(state), PolicyIndex::build(state), company.judged());
    let kept = Survey::new(state, &segments, &policies, &uses).draft(&["Open".to_owned()]);
    assert_eq!((kept.suggestions.len(), kept.kept.len()), (0, 1));
    company.policy(
        r#"{"name": "open", "cedar": "permit(principal, action, resource) when { context.clock.hour < 25 };"}"#,
    );
    let draft = company.draft();
    assert!(draft.suggestions.is_empty() && draft.kept[0].why.contains("Cedar"), "{draft:?}");
}

#[test]
fn a_permit_that_opens_an_exit_is_kept() {
    let mut company = Company::new();
    let lines = "{kind: Segment, name: out, exit: true, tcp: ['1-65535'], connector_groups: [g]}
        {kind: Segment, name: crm, internet: true, hosts: ['*.crm.example'], tcp: ['443'], connector_groups: [g]}
        {kind: Policy, name: out, allow: {action: egress, groups: [sales]}}";
    for line in lines.lines() {
        company.replica.done(company.replica.owner(), apply(crate::testing::objects(line.trim())));
    }
    company.used("s0", "eu.crm.example", 443, 1);
    let draft = company.draft();
    assert!(draft.replaced.is_empty() && draft.kept[0].why.contains("exit"), "{draft:?}");
}

#[test]
fn a_segment_inside_an_inclusive_one_is_not_opened_to_its_users() {
    let mut company = Company::new();
    let segment = |name: &str, host: &str, inclusive| spec::Segment {
        name: name.to_owned(),
        hosts: vec![host.to_owned()],
        tcp: vec!["443".to_owned()],
        connector_groups: vec!["g".to_owned()],
        inclusive,
        ..spec::Segment::default()
    };
    let both = [segment("finance", "*.finance.corp", false), segment("corp", "*.corp", true)];
    let puts = both.map(|one| ApplyPut::new(Object::Segment(one), None)).to_vec();
    company.replica.done(company.replica.owner(), apply(puts));
    company.used("s0", "books.finance.corp", 443, 1);
    let draft = company.draft();
    assert!(draft.suggestions.is_empty() && draft.kept[0].why.contains("inclusive"), "{draft:?}");
}

#[test]
fn hosts_of_one_application_are_recognised_by_their_names() {
    let mut company = Company::new();
    for (host, port) in
        [("crm.internal", 443), ("crm-api.internal", 8443), ("web1.internal", 80), ("web2.internal", 80)]
    {
        company.used("s0", host, port, 1);
    }
    let state = &company.replica.state;
    let (segments, policies, uses) = (SegmentIndex::build(state), PolicyIndex::build(state), company.judged());
    let survey = Survey::new(state, &segments, &policies, &uses);
    let found: Vec<(String, usize)> =
        survey.applications().into_iter().map(|one| (one.name, one.parts.len())).collect();
    assert!(found.contains(&("crm".to_owned(), 2)) || found.contains(&("crm-api".to_owned(), 2)), "{found:?}");
    assert!(found.contains(&("web".to_owned(), 1)), "{found:?}");
}
