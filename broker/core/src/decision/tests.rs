//! Whatever changes between requests, verdicts agree with Cedar's own authoriser over the whole policy set.

use std::collections::{BTreeSet, HashSet};

use cedar_policy::{Authorizer, Decision, Entities, Entity, EntityUid, PolicySet};
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use selvedge_domain::command::{ApplyPut, Body, ChangeGroup, GroupFields, ReplaceUser, UserFields};
use selvedge_domain::name::Host;
use selvedge_domain::policy::{Context, Principal};
use selvedge_domain::rows::{Policy, Segment, SegmentGroup, Transport, User};
use selvedge_domain::segment::{Endpoint, SegmentIndex};
use selvedge_domain::testing::{Replica, apply};
use selvedge_domain::{Id, policy, spec};

use super::Decider;

const USERS: usize = 4;
const GROUPS: usize = 3;
const APPLICATIONS: usize = 3;
const NOW_MS: u64 = 1_800_000_000_000;

/// What happens next: kind, and three numbers.
type Step = (u8, usize, usize, usize);

/// Users, groups and applications that change at random, and the decider under test.
struct Organisation {
    replica: Replica,
    decider: std::sync::Arc<Decider>,
    users: Vec<Id>,
    groups: Vec<Id>,
    allowed: usize,
}

impl Organisation {
    fn new() -> Self {
        let mut replica = Replica { now_ms: NOW_MS, ..Replica::new() };
        let users = (0..USERS).map(|n| replica.done(replica.directory(), Body::CreateUser(user(n, true)))[0]).collect();
        let group = |n| GroupFields { display_name: format!("g{n}"), ..GroupFields::default() };
        let groups = (0..GROUPS).map(|n| replica.done(replica.directory(), Body::CreateGroup(group(n)))[0]).collect();
        let application = |n: usize| {
            spec::Object::Segment(spec::Segment {
                name: format!("s{n}"),
                hosts: vec![if n == 0 { "*.internal".into() } else { format!("app{n}.internal") }],
                tcp: vec!["443".into()],
                inclusive: n == 1,
                connector_groups: vec!["dc".into()],
                groups: if n < 2 { vec!["office".into()] } else { Vec::new() },
                ..spec::Segment::default()
            })
        };
        let mut objects = vec![
            spec::Object::Region(spec::Region {
                name: "eu".into(),
                latitude: 50.0,
                longitude: 8.0,
                ..Default::default()
            }),
            spec::Object::ConnectorGroup(spec::ConnectorGroup { name: "dc".into(), region: "eu".into() }),
            spec::Object::SegmentGroup(spec::SegmentGroup { name: "office".into(), ..Default::default() }),
        ];
        objects.extend((0..APPLICATIONS).map(application));
        let puts = objects.into_iter().map(|object| ApplyPut::new(object, None)).collect();
        replica.done(replica.owner(), apply(puts));
        Self { replica, decider: Decider::new(), users, groups, allowed: 0 }
    }

    fn step(&mut self, (kind, a, b, c): Step) {
        let (who, group) = (self.users[a % USERS], self.groups[b % GROUPS]);
        match kind {
            0 => {
                let cedar = text(c, a % GROUPS, b % APPLICATIONS);
                let written = spec::Policy { name: format!("p{}", (a + b) % 4), cedar, ..spec::Policy::default() };
                let compiled = policy::compile(&written).unwrap();
                let puts = vec![ApplyPut::new(spec::Object::Policy(written), Some(compiled))];
                self.replica.done(self.replica.owner(), apply(puts));
            }
            1 => {
                let (add, remove) = if c % 2 == 0 { (vec![who], vec![]) } else { (vec![], vec![who]) };
                self.replica.done(
                    self.replica.directory(),
                    Body::ChangeGroup(ChangeGroup { id: group, add, remove, ..ChangeGroup::default() }),
                );
            }
            2 => {
                let replace =
                    ReplaceUser { id: who, version: None, keeps_active: false, fields: user(a % USERS, c % 4 != 0) };
                self.replica.done(self.replica.directory(), Body::ReplaceUser(replace));
            }
            _ => self.ask(who, b % (APPLICATIONS + 1), c),
        }
    }

    /// Compares a verdict with that of plain Cedar, and `who-can` with asking for each user.
    fn ask(&mut self, who: Id, application: usize, circumstances: usize) {
        let host = Host::parse(&format!("app{application}.internal")).unwrap();
        let endpoint = Endpoint { host, port: if circumstances == 7 { 80 } else { 443 }, transport: Transport::Tcp };
        let context = Context {
            now_ms: NOW_MS + circumstances as u64 / 4,
            auth_time_ms: Some(NOW_MS - if circumstances.is_multiple_of(2) { 100_000 } else { 9_000_000 }),
            posture: if circumstances.is_multiple_of(3) { vec!["managed".into()] } else { Vec::new() },
            ..Context::default()
        };
        let reaches =
            |user| self.decider.decide(&self.replica.state, Principal::User(user), &endpoint, &context).allowed;
        let allowed = reaches(who);
        assert_eq!(allowed, self.plain_cedar(who, &endpoint, &context), "{who} {endpoint} {context:?}");
        let everybody: BTreeSet<_> = self.users.iter().copied().filter(|user| reaches(*user)).collect();
        let indexes = self.decider.indexes(&self.replica.state);
        let found = policy::might_reach(&self.replica.state, &indexes.segments, &indexes.policies, &endpoint);
        let found = found.into_iter().filter_map(|principal| match principal {
            Principal::User(id) => reaches(id).then_some(id),
            _ => None,
        });
        assert_eq!(found.collect::<BTreeSet<_>>(), everybody, "{endpoint}");
        self.allowed += usize::from(allowed);
    }

    /// A permit applies to the segments that match. A forbid also applies to the wildcard that they hide.
    fn plain_cedar(&self, who: Id, endpoint: &Endpoint, context: &Context) -> bool {
        let matched = SegmentIndex::build(&self.replica.state).matched(endpoint);
        let mut segments: Vec<_> = matched.iter().map(|segment| segment.name.to_string()).collect();
        if segments.is_empty() || self.authorize(who, &segments, context).decision() == Decision::Deny {
            return false;
        }
        segments.push("s0".into());
        self.replica.state.by_id::<User>(who).unwrap().is_enabled()
            && self.authorize(who, &segments, context).decision() == Decision::Allow
    }

    fn authorize(&self, who: Id, segments: &[String], context: &Context) -> cedar_policy::Response {
        let user: User = self.replica.state.by_id(who).unwrap();

        let (caller, target) = (uid("User", &user.user_name), uid("Endpoint", "target"));
        let groups: HashSet<_> =
            self.replica.state.groups_of(&user).map(|group| uid("Group", &group.display_name)).collect();
        let segments = segments.iter().map(|name| uid("Segment", name)).collect();
        let title = cedar_policy::RestrictedExpression::new_set([cedar_policy::RestrictedExpression::new_string(
            "chief".into(),
        )]);
        let tags = if user.user_name == "u0" { vec![("title".to_owned(), title)] } else { Vec::new() };
        let mut entities = vec![
            Entity::new_with_tags(caller.clone(), [], groups, tags).unwrap(),
            Entity::new_no_attrs(target.clone(), segments),
        ];
        for row in self.replica.state.rows::<Segment>() {
            let groups = row
                .groups
                .iter()
                .map(|id| uid("SegmentGroup", &self.replica.state.by_id::<SegmentGroup>(*id).unwrap().name));
            entities.push(Entity::new_no_attrs(uid("Segment", &row.name), groups.collect()));
        }
        let entities = Entities::from_entities(entities, None).unwrap();
        let json = serde_json::json!({ "posture": context.posture, "auth_age": context.auth_age_s() });
        let context = cedar_policy::Context::from_json_value(json, None).unwrap();
        let request = cedar_policy::Request::new(caller, uid("Action", "connect"), target, context, None).unwrap();
        let texts: Vec<String> = self.replica.state.rows::<Policy>().map(|row| row.source).collect();
        let set: PolicySet = texts.concat().parse().unwrap();
        let response = Authorizer::new().is_authorized(&request, &set, &entities);
        assert_eq!(response.diagnostics().errors().count(), 0);
        response
    }
}

fn user(number: usize, active: bool) -> UserFields {
    UserFields {
        user_name: format!("u{number}"),
        active,
        attributes: if number == 0 { r#"{"title": "chief"}"#.into() } else { "{}".into() },
        ..UserFields::default()
    }
}

fn text(kind: usize, group: usize, application: usize) -> String {
    let (effect, principal, resource, condition) = match kind % 8 {
        0 | 1 => (
            "permit",
            format!("principal in Group::\"g{group}\""),
            format!("resource in Segment::\"s{application}\""),
            "true",
        ),
        2 => (
            "permit",
            format!("principal == User::\"u{group}\""),
            "resource".into(),
            "context.posture.contains(\"managed\")",
        ),
        3 => (
            "forbid",
            "principal".into(),
            format!("resource in Segment::\"s{application}\""),
            "context has auth_age && context.auth_age > 3600",
        ),
        4 => (
            "forbid",
            format!("principal in Group::\"g{group}\""),
            "resource".into(),
            "!context.posture.contains(\"managed\")",
        ),
        5 => (
            "permit",
            "principal is User".into(),
            "resource in SegmentGroup::\"office\"".into(),
            "principal in [Group::\"g0\", Group::\"g2\"]",
        ),
        6 => (
            "permit",
            "principal is User".into(),
            "resource".into(),
            "principal.hasTag(\"title\") && principal.getTag(\"title\").contains(\"chief\")",
        ),
        _ => ("permit", "principal".into(), "resource in Segment::\"s0\"".into(), "true"),
    };
    format!("{effect}({principal}, action, {resource}) when {{ {condition} }};\n")
}

fn uid(kind: &str, id: &str) -> EntityUid {
    EntityUid::from_type_name_and_id(kind.parse().unwrap(), cedar_policy::EntityId::new(id))
}

#[test]
fn verdicts_agree_with_plain_cedar_and_who_can_with_asking_for_each_user() {
    let (asked, allowed) = (std::cell::Cell::new(0), std::cell::Cell::new(0));
    let config = Config { failure_persistence: None, ..Config::with_cases(64) };
    let mut runner = TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let step = (0..9_u8, 0..12_usize, 0..12_usize, 0..8_usize);
    let result = runner.run(&proptest::collection::vec(step, 20..60), |steps| {
        let mut organisation = Organisation::new();
        asked.set(asked.get() + steps.iter().filter(|(kind, ..)| *kind > 2).count());
        steps.into_iter().for_each(|step| organisation.step(step));
        allowed.set(allowed.get() + organisation.allowed);
        Ok(())
    });
    if let Err(error) = result {
        panic!("{error}");
    }
    assert!(allowed.get() * 10 > asked.get() && allowed.get() < asked.get(), "{} of {}", allowed.get(), asked.get());
}

#[test]
fn a_loop_that_holds_a_state_keeps_its_indexes_while_policies_change() {
    let mut organisation = Organisation::new();
    let held = organisation.replica.state.clone();
    let first = organisation.decider.indexes(&held);
    for change in 0..8 {
        organisation.step((0, 0, 0, change));
        organisation.decider.indexes(&organisation.replica.state);
        assert!(
            std::sync::Arc::ptr_eq(&first, &organisation.decider.indexes(&held)),
            "built again after change {change}"
        );
    }
}
