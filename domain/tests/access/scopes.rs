//! Delegation: random changes by a team lead, under each kind of rule that an administrator can have.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng};
use selvedge_domain::command::*;
use selvedge_domain::decide::{BeginEpoch, Beyond};
use selvedge_domain::name::Host;
use selvedge_domain::policy::{self, Context, Fact, PolicyIndex, Principal, Request};
use selvedge_domain::rows::{AdminRole, EnrolKind, Transport};
use selvedge_domain::segment::{Endpoint, SegmentIndex};
use selvedge_domain::spec::{Edit, Key, Kind};
use selvedge_domain::testing::{self, NODE, Replica};
use selvedge_domain::{Id, Permission, prune};

use crate::world::compiled;

const CONFIGURATION: &str =
    "{kind: Directory, name: demo, issuer: 'https://one.test', client_id: us, attribute: userName}
---
{kind: Zone, name: pay.test}
---
{kind: SegmentGroup, name: pay}
---
{kind: Segment, name: db, hosts: [db.pay.test], tcp: ['443'], connector_groups: [g], groups: [pay]}
---
{kind: Segment, name: hr, hosts: [hr.test, '*.hr.pay.test'], tcp: ['443'], connector_groups: [g]}
---
{kind: Policy, name: hr, allow: {users: [bob], segments: [hr]}}";
const DELEGATION: &str = "{kind: Delegation, name: pay, segment_group: pay, users: [ann], hosts: ['*.pay.test'], \
    networks: [10.1.0.0/24], connector_groups: [g]}";
const ALLOW: &str = "{kind: Policy, name: team, allow: {users: [bob], segment_groups: [pay]}}";
const PUBLISHED: &str = "{kind: PortalGroup, name: apps, hostname: apps.example.com}
---
{kind: WebApplication, name: db, hostname: db.example.com, portal_group: apps, segment: db}";

/// Every name leads to this server.
const SERVER: &str = "10.1.0.5";
const INSIDE: [&str; 3] = ["db.pay.test", "alias.pay.test", SERVER];
const OUTSIDE: [&str; 4] = ["hr.test", "a.hr.pay.test", "new.test", "10.2.0.1"];
/// Each keeps `bob` from port 443 of the server.
const DENIES: [&str; 5] = [
    "{kind: Policy, name: stop, deny: {users: [bob], segments: [db]}}",
    "{kind: Policy, name: stop, deny: {users: [bob], segment_groups: [pay]}}",
    r#"{kind: Policy, name: stop, cedar: 'forbid(principal, action, resource) when { context.observed.host == "db.pay.test" };'}"#,
    r#"{kind: Policy, name: stop, cedar: 'forbid(principal, action, resource) when { context.observed.host like "db.*" };'}"#,
    "{kind: Segment, name: db, hosts: [db.pay.test], tcp: ['443'], connector_groups: [g], groups: [pay], disabled: true}",
];

#[test]
fn no_lead_changes_a_verdict_outside_the_scope_or_lifts_a_deny() {
    let mut accepted = BTreeMap::<usize, usize>::new();
    for seed in 0..24 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut team = Team::new();
        let deny = DENIES.get(seed as usize % (DENIES.len() + 1));
        let outside =
            |team: &Team| [team.ann, team.bob].map(|user| OUTSIDE.map(|host| team.allows(user, host, "10.2.0.1")));
        deny.iter().for_each(|deny| team.admin(put(deny)));
        let before = outside(&team);
        for _ in 0..60 {
            let (kind, body) = any_change(&mut random);
            if !team.lead_can(body.clone()) {
                continue;
            }
            *accepted.entry(kind).or_default() += 1;
            assert_eq!(outside(&team), before, "seed {seed}: {body:?}");
            assert!(!team.allows(team.bob, "alias.pay.test", "10.2.0.1"), "seed {seed}: {body:?}");
            if let Some(deny) = deny {
                assert!(!INSIDE.iter().any(|host| team.allows(team.bob, host, SERVER)), "seed {seed}: {body:?}");
                // As a repository does, which binds its names again.
                team.admin(put(deny));
            }
        }
    }
    assert_eq!(accepted.len(), 6, "each kind of change is accepted sometimes: {accepted:?}");
}

#[test]
fn no_lead_evades_a_deny_or_redirects_a_publication_with_what_they_have_prepared() {
    let violation = |seed: u64| {
        let mut random = StdRng::seed_from_u64(seed);
        let mut team = Team::new();
        let alias = ["hosts: [alias.pay.test]", "hosts: ['*.a.pay.test']", "networks: [10.1.0.5]"][seed as usize % 3];
        assert!(team.lead_can(put(&segment("new", alias, 443))));
        let is_published = seed.is_multiple_of(2);
        team.admin(put(if is_published { PUBLISHED } else { DENIES[seed as usize / 6] }));
        let published = |team: &Team| {
            let state = &team.replica.state;
            state.rows::<selvedge_domain::rows::WebApplication>().next().map(|it| it.endpoint(state))
        };
        let before = published(&team);
        (0..30).find_map(|_| {
            team.lead_can(any_change(&mut random).1);
            let reaches = |host: &&str| !is_published && team.allows(team.bob, host, SERVER);
            let evasion = INSIDE.iter().chain(&["x.a.pay.test"]).any(reaches).then_some("evaded");
            evasion.or((published(&team) != before).then_some("redirected"))
        })
    };
    assert_eq!((0..30).find_map(violation), None);
}

#[test]
fn a_deny_leaves_the_teams_other_servers_and_users_alone() {
    let mut team = Team::new();
    assert!(team.lead_can(put(&segment("new", "hosts: [wiki.pay.test]", 443))));
    assert!(team.lead_can(put(&ALLOW.replace("[bob]", "[ann, bob]"))));
    team.admin(put(DENIES[0]));
    assert!(team.allows(team.ann, "wiki.pay.test", SERVER) && !team.allows(team.bob, "wiki.pay.test", SERVER));
    assert!(team.allows(team.bob, "wiki.pay.test", "10.1.0.6"));
}

#[test]
fn every_kind_of_restriction_spares_other_servers_and_is_announced() {
    let by_address = DENIES[2].replace("db.pay.test", SERVER);
    for deny in [DENIES[0], DENIES[2], DENIES[3], DENIES[4], &by_address] {
        let mut team = Team::new();
        assert!(team.lead_can(put(&segment("wiki", "hosts: [wiki.pay.test]", 443))));
        let before = team.replica.state.clone();
        team.admin(put(deny));
        let reached = [SERVER, "10.1.0.6"].map(|address| team.allows(team.bob, "wiki.pay.test", address));
        assert_eq!(reached, [false, true], "{deny}");
        let state = &team.replica.state;
        let endpoint = Endpoint { host: Host::parse("wiki.pay.test").unwrap(), port: 443, transport: Transport::Tcp };
        let request = Request { principal: Principal::User(team.bob), endpoint, context: Context::default() };
        let message = policy::explain(state, &SegmentIndex::build(state), &team.policies, &request).message;
        let closed = if deny == by_address {
            SERVER
        } else if deny.contains("cedar") {
            "db.pay.test"
        } else {
            "db"
        };
        assert!(
            message.contains("unless it is the same server as") && message.contains(&format!("`{closed}`")),
            "{deny}: {message}"
        );
        let wiki = policy::effects::Target::Application("wiki".to_owned());
        assert_eq!(crate::effects::between(state, &before).contains(&wiki), deny != DENIES[4], "{deny}");
    }
}

#[test]
fn a_condition_on_other_hosts_neither_closes_nor_locks_a_teams_applications() {
    let forbid = |name: &str, condition: &str, more: &str| {
        put(&format!("{{kind: Policy, name: {name}, cedar: 'forbid(principal, action, resource) {condition};'{more}}}"))
    };
    let mut team = Team::new();
    assert!(team.lead_can(put(&segment("wiki", "hosts: [wiki.pay.test]", 443))));
    team.admin(forbid("only-wiki", r#"unless { context.observed.host == "wiki.pay.test" }"#, ""));
    team.admin(forbid("trial", r#"when { context.observed.host == "db.pay.test" }"#, ", simulate: true"));
    team.admin(forbid(
        "names",
        r#"when { context.observed.host like "10.*" || context.observed.host like "hr.*" }"#,
        "",
    ));
    assert!(team.allows(team.bob, "wiki.pay.test", SERVER));
    assert!(team.lead_can(delete(Kind::Segment, "db")));
}

#[test]
fn a_disabled_wildcard_or_network_closes_nothing_else() {
    let mut team = Team::new();
    assert!(team.lead_can(put(&segment("wide", "hosts: ['*.a.pay.test'], networks: [10.1.0.0/24]", 443))));
    team.admin(disable("wide", true));
    assert!(team.allows(team.bob, "db.pay.test", SERVER));
}

#[test]
fn an_export_neither_revives_nor_takes_what_is_a_leads() {
    let mut team = Team::new();
    assert!(team.lead_can(put(DENIES[0])));
    let marked = |yaml: &str| format!("{}, delegated_to: pay}}", yaml.strip_suffix('}').unwrap());
    let export = [ALLOW, DENIES[0], &segment("gone", "hosts: [gone.pay.test]", 80)].map(marked).join("\n---\n");
    assert!(team.lead_can(delete(Kind::Policy, "team")));
    assert!(team.lead_can(put(&DENIES[0].replace("[bob]", "[ann]"))));
    let mut objects = Vec::from_iter(compiled(export.clone()).into_iter().filter_map(|put| put.object));
    let dropped = team.replica.state.drop_deleted_by_leads(&mut objects);
    assert_eq!(Vec::from_iter(dropped.iter().map(|key| key.name.as_str())), ["team", "gone"]);
    team.admin(put(&marked(DENIES[0])));
    assert!(team.lead_can(delete(Kind::Policy, "stop")));

    let beyond = marked("{kind: Policy, name: team, allow: {users: [bob], segments: [hr]}}");
    assert_eq!(team.replica.refused(team.replica.owner(), put(&beyond)), RejectedCode::Invalid);
    // As in a new cluster.
    team.admin(delete(Kind::Delegation, "pay"));
    let mut objects = Vec::from_iter(compiled(export).into_iter().filter_map(|put| put.object));
    assert_eq!(team.replica.state.drop_deleted_by_leads(&mut objects), []);
}

#[test]
fn a_rollback_that_reappoints_a_lead_is_reported() {
    let mut team = Team::new();
    let restores = Some(policy::revision(&team.replica.state));
    team.admin(put(&DELEGATION.replace("users: [ann]", "users: []")));
    let before = team.replica.state.clone();
    team.admin(Body::Apply(Apply {
        puts: compiled(DELEGATION.to_owned()),
        restores,
        loosens: true,
        ..Apply::default()
    }));
    let expected = policy::effects::Target::Delegation("pay".to_owned());
    assert_eq!(crate::effects::between(&before, &team.replica.state), [expected]);
}

#[test]
fn a_lead_changes_only_applications_and_plain_policies() {
    let mut team = Team::new();
    for yaml in [
        DELEGATION,
        "{kind: Group, name: staff, users: [ann]}",
        "{kind: Policy, name: all, allow: {users: [ann]}}",
        "{kind: Policy, name: open, allow: {anonymous: true, segments: [db]}}",
        r#"{kind: Policy, name: raw, cedar: 'permit(principal, action, resource in Segment::"db");'}"#,
        segment("new", "hosts: [new.pay.test], owners: [staff]", 443).as_str(),
        segment("new", "hosts: [new.pay.test], check: {protocol: http}", 443).as_str(),
        segment("new", "hosts: [new.pay.test], renamed_from: hr", 443).as_str(),
    ] {
        assert_eq!(team.replica.refused(team.lead.clone(), put(yaml)), RejectedCode::Forbidden, "{yaml}");
    }
    for host in [r#"== "hr.test""#, r#"like "*.other.test""#] {
        let cedar = format!("forbid(principal, action, resource) when {{ context.observed.host {host} }};");
        team.admin(put(&format!("{{kind: Policy, name: unrelated, cedar: '{cedar}'}}")));
        assert!(team.lead_can(put(&segment("new", "hosts: [new.pay.test]", 443))), "{host}");
        assert!(team.lead_can(delete(Kind::Segment, "new")));
    }
    assert!(team.lead_can(disable("db", true)) && team.lead_can(disable("db", false)));
    assert!(team.lead_can(disable("db", true)));
    team.admin(disable("db", true));
    assert!(!team.lead_can(disable("db", false)));
}

#[test]
fn names_resolve_only_into_the_allotment_even_after_the_delegation_is_deleted() {
    let mut team = Team::new();
    let reached = |team: &Team| [SERVER, "10.2.0.1", "unknown"].map(|to| team.allows(team.bob, "db.pay.test", to));
    assert_eq!(reached(&team), [true, false, false]);
    team.admin(put(&DELEGATION.replace("10.1.", "10.2.")));
    assert_eq!(reached(&team), [false, true, false]);
    team.admin(delete(Kind::Delegation, "pay"));
    team.admin(put(CONFIGURATION));
    assert_eq!(reached(&team), [false, true, false]);
    assert!(!team.lead_can(put(ALLOW)));
}

#[test]
fn allotments_do_not_overlap_and_contain_their_applications() {
    let mut team = Team::new();
    team.admin(put("{kind: SegmentGroup, name: other}"));
    let owner = team.replica.owner();
    assert_eq!(team.replica.refused(owner.clone(), put(&DELEGATION.replace("pay", "other"))), RejectedCode::Conflict);
    assert_eq!(team.replica.refused(owner, put(&DELEGATION.replace("*.", "*.a."))), RejectedCode::Invalid);
}

#[test]
fn a_policy_is_the_leads_until_an_administrator_changes_it() {
    let mut team = Team::new();
    let key = Key { kind: Kind::Policy, name: "team".into() };
    let is_pruned = |team: &Team| !prune::for_scope(&team.replica.state, None, vec![key.clone()]).is_empty();
    team.admin(put(ALLOW));
    assert!(!is_pruned(&team));
    let restores = Some(policy::revision(&team.replica.state));
    team.admin(put(&ALLOW.replace("allow", "deny")));
    assert!(is_pruned(&team) && !team.lead_can(put(ALLOW)));
    team.admin(Body::Apply(Apply { puts: compiled(ALLOW.to_owned()), restores, ..Apply::default() }));
    assert!(team.lead_can(delete(Kind::Policy, "team")));
}

#[test]
fn a_deny_that_an_administrator_applies_is_theirs_even_if_a_lead_wrote_the_same() {
    let mut team = Team::new();
    assert!(team.lead_can(put(DENIES[0])));
    team.admin(put(DENIES[0]));
    assert!(!team.lead_can(delete(Kind::Policy, "stop")));
}

#[test]
fn an_expired_deny_no_longer_limits_leads() {
    let mut team = Team::new();
    let deny = put(&DENIES[0].replace("stop,", "stop, expires: '1970-01-01T00:20:00Z',"));
    let id = team.replica.done(team.replica.owner(), deny)[0];
    let alias = put(&segment("new", "hosts: [alias.pay.test]", 443));
    assert!(!team.lead_can(alias.clone()));
    team.replica.now_ms = 20 * 60_000;
    team.replica.done(Actor::BROKER, Body::Expire(Expire { id }));
    assert!(team.lead_can(alias));
}

#[test]
fn lesser_roles_and_namesakes_do_not_get_the_powers_of_a_lead() {
    let mut team = Team::new();
    let owner = team.replica.owner();
    let token = |role: AdminRole| {
        let secret_sha256 = vec![100 + role as u8; 32];
        Body::CreateToken(CreateToken {
            name: role.name().into(),
            role: role as i32,
            secret_sha256,
            ..Default::default()
        })
    };
    assert_eq!(team.replica.refused(owner.clone(), token(AdminRole::Lead)), RejectedCode::Invalid);
    let [enroller, helpdesk] = [AdminRole::Enroller, AdminRole::Helpdesk]
        .map(|role| Actor::token(team.replica.done(owner.clone(), token(role))[0], 1));
    assert_eq!(team.replica.refused(enroller, testing::key(EnrolKind::Device, "ann", 1)), RejectedCode::Forbidden);
    let subject = Some(Disabled::User(team.ann));
    team.admin(Body::Disable(Disable { subject, disabled: true }));
    let enable = Body::Disable(Disable { subject, disabled: false });
    assert_eq!(team.replica.refused(helpdesk, enable), RejectedCode::Forbidden);

    team.replica.done(team.replica.directory(), Body::DeleteUser(DeleteUser { id: team.ann, version: None }));
    team.replica.user("ann");
    team.admin(put(DELEGATION));
    assert!(!team.ann_leads());
    team.admin(put("{kind: Group, name: leads, users: [later]}"));
    let waiting = put(&DELEGATION.replace("users: [ann]", "groups: [leads]"));
    assert_eq!(team.replica.refused(owner, waiting), RejectedCode::Invalid);
}

#[test]
fn a_lead_cannot_take_over_a_block_by_enabling_and_disabling_at_once() {
    let mut team = Team::new();
    team.admin(disable("db", true));
    let set = |to| Edit { kind: Kind::Segment as i32, name: "db".into(), new_name: None, disabled: Some(to) };
    assert!(!team.lead_can(Body::Apply(Apply { edits: vec![set(false), set(true)], ..Apply::default() })));
}

#[test]
fn a_lead_cannot_take_the_former_name_of_an_administrators_application() {
    let mut team = Team::new();
    team.admin(edit("hr", Some("people".to_owned()), None));
    assert!(!team.lead_can(put(&segment("hr", "hosts: [new.pay.test]", 443))));
    assert!(!team.lead_can(edit("db", Some("HR".to_owned()), None)));
}

#[test]
fn a_lead_cannot_add_a_name_for_a_disabled_address() {
    let mut team = Team::new();
    team.admin(put(
        "{kind: Segment, name: old, networks: [10.1.0.9], tcp: ['22'], connector_groups: [g], disabled: true}",
    ));
    assert!(!team.lead_can(put(&segment("new", "hosts: [new.pay.test]", 22))));
    assert!(team.lead_can(put(&segment("new", "hosts: [new.pay.test]", 80))));
}

#[test]
fn a_rollback_keeps_a_former_leads_policy_within_its_group() {
    let mut team = Team::new();
    team.admin(delete(Kind::Delegation, "pay"));
    let restores = Some(policy::revision(&team.replica.state));
    team.admin(delete(Kind::Policy, "team"));
    team.admin(Body::Apply(Apply { puts: compiled(ALLOW.to_owned()), restores, ..Apply::default() }));
    let restored = team.replica.state.rows::<selvedge_domain::rows::Policy>().find(|it| it.name == "team");
    assert!(restored.unwrap().scope.is_some() && team.allows(team.bob, "db.pay.test", SERVER));
}

#[test]
fn a_lead_cannot_redirect_a_published_application() {
    let mut team = Team::new();
    team.admin(put("{kind: PortalGroup, name: apps, hostname: apps.example.com}"));
    team.admin(put("{kind: WebApplication, name: db, hostname: db.example.com, portal_group: apps, segment: db}"));
    assert!(!team.lead_can(put(&segment("db", "hosts: [alias.pay.test]", 443))));
    assert!(!team.lead_can(put(&segment("db", "hosts: [db.pay.test]", 8443))));
    assert!(team.lead_can(put(&segment("db", "hosts: [db.pay.test]", 443).replace('}', ", idle_timeout_s: 60}"))));
}

#[test]
fn a_temporary_administrator_cannot_remove_a_leads_end_date() {
    let mut team = Team::new();
    let admins = GroupFields { display_name: "admins".into(), members: vec![team.bob], ..Default::default() };
    let group = team.replica.done(team.replica.directory(), Body::CreateGroup(admins))[0];
    team.admin(Body::SetGroupRole(SetGroupRole { group, role: AdminRole::Admin as i32 }));
    let end = |user, expires_ms| Body::SetEndDate(SetEndDate { user, expires_ms, ..Default::default() });
    let date_ms = team.replica.now_ms + 3_600_000;
    team.admin(end(team.ann, date_ms));
    team.admin(end(team.bob, date_ms));
    let login = LogIn {
        directory: team.replica.directory().id.unwrap(),
        subject: "bob".into(),
        login_ms: team.replica.now_ms,
        method: "oidc".into(),
        name: "laptop".into(),
        on: Some(LogInOn::Api(vec![43; 32])),
        ..Default::default()
    };
    let bob = Actor::login(*team.replica.done(Actor::BROKER, Body::LogIn(login)).last().unwrap());
    assert_eq!(team.replica.refused(bob.clone(), end(team.ann, 0)), RejectedCode::Forbidden);
    team.replica.done(bob, end(team.ann, date_ms - 1_000));
}

#[test]
fn a_restore_removes_all_leads() {
    let mut team = Team::new();
    assert!(team.ann_leads());
    let begin = BeginEpoch {
        cluster_id: testing::CLUSTER_ID,
        epoch: 2,
        broker: testing::broker_fields(NODE + 1),
        owner_sha256: [10; 32],
        holds: false,
        beyond: Beyond::default(),
        sealing_key: Vec::new(),
    };
    team.replica.state.begin_epoch(team.replica.now_ms, &begin, &mut team.replica.changes).unwrap();
    assert!(!team.ann_leads());
}

/// A cluster in which `ann` leads `pay`, and has opened it to `bob`.
struct Team {
    replica: Replica,
    policies: PolicyIndex,
    lead: Actor,
    ann: Id,
    bob: Id,
}

impl Team {
    fn new() -> Self {
        let mut replica = Replica::new();
        let [ann, bob] = ["ann", "bob"].map(|name| replica.user(name));
        for body in [testing::apply(testing::group_objects()), put(CONFIGURATION), put(DELEGATION)] {
            replica.done(replica.owner(), body);
        }
        let login = LogIn {
            directory: replica.directory().id.unwrap(),
            subject: "ann".into(),
            login_ms: replica.now_ms,
            method: "oidc".into(),
            name: "console".into(),
            on: Some(LogInOn::Api(vec![42; 32])),
            ..Default::default()
        };
        let lead = Actor::login(*replica.done(Actor::BROKER, Body::LogIn(login)).last().unwrap());
        assert!(replica.state.need(&lead, Permission::Read).is_err());
        replica.done(lead.clone(), put(ALLOW));
        let mut team = Self { policies: PolicyIndex::default().rebuild(&replica.state), replica, lead, ann, bob };
        team.locate("db.pay.test");
        team
    }

    #[track_caller]
    fn admin(&mut self, body: Body) {
        self.replica.done(self.replica.owner(), body);
        self.policies = self.policies.rebuild(&self.replica.state);
    }

    /// As a connector does, for a name that leads to the server.
    fn locate(&mut self, name: &str) {
        let answers = vec![DnsAnswer { name: name.into(), addresses: vec![SERVER.into()] }];
        self.replica.done(Actor::BROKER, Body::Locate(Locate { answers, ..Locate::default() }));
    }

    fn lead_can(&mut self, body: Body) -> bool {
        let outcome = self.replica.apply(NODE, self.lead.clone(), body);
        self.policies = self.policies.rebuild(&self.replica.state);
        matches!(outcome, Outcome::Done { .. })
    }

    fn ann_leads(&self) -> bool {
        let state = &self.replica.state;
        state.scope_of_user(&state.user_named("ann").unwrap()).is_some()
    }

    fn allows(&self, user: Id, host: &str, resolved: &str) -> bool {
        let state = &self.replica.state;
        let mut context = Context { resolved: resolved.parse().ok(), ..Context::default() };
        context.unknown.extend(context.resolved.is_none().then_some(Fact::Address));
        let endpoint = Endpoint { host: Host::parse(host).unwrap(), port: 443, transport: Transport::Tcp };
        let segments = SegmentIndex::build(state);
        let request = Request { principal: Principal::User(user), endpoint, context };
        policy::decide(state, &segments, &self.policies, &request).allowed
    }
}

/// A change that a lead might try, and the number of its kind.
pub fn any_change(random: &mut StdRng) -> (usize, Body) {
    let mut any = |choices: &[&'static str]| *choices.choose(&mut *random).unwrap();
    let name = any(&["db", "db", "new", "new", "hr"]);
    let policy = any(&["one", "one", "stop", "hr"]);
    let new_name = Some(any(&["db", "new"]).to_owned());
    let target = any(&[
        "hosts: [db.pay.test]",
        "hosts: [alias.pay.test]",
        "hosts: ['*.pay.test']",
        "hosts: [a.hr.pay.test]",
        "hosts: [new.test]",
        "networks: [10.1.0.5]",
        "networks: [10.1.0.0/24], inclusive: true",
        "networks: [10.0.0.0/8]",
    ]);
    let effect = any(&["allow", "deny"]);
    let place = any(&["segments: [db]", "segments: [new]", "segments: [db, hr]", "segment_groups: [pay]"]);
    match random.random_range(0..10) {
        0..4 => (0, put(&segment(name, target, if random.random_bool(0.7) { 443 } else { 80 }))),
        4..6 => (1, put(&format!("{{kind: Policy, name: {policy}, {effect}: {{users: [ann, bob], {place}}}}}"))),
        6 => (2, delete(Kind::Segment, name)),
        7 => (3, delete(Kind::Policy, policy)),
        8 => (4, edit(name, new_name, None)),
        _ => (5, disable(name, random.random_bool(0.3))),
    }
}

fn segment(name: &str, target: &str, port: u16) -> String {
    format!("{{kind: Segment, name: {name}, {target}, tcp: ['{port}'], connector_groups: [g], groups: [pay]}}")
}

fn put(yaml: &str) -> Body {
    testing::apply(compiled(yaml.to_owned()))
}

fn delete(kind: Kind, name: &str) -> Body {
    Body::Apply(Apply { deletes: vec![Key { kind, name: name.into() }.into()], ..Apply::default() })
}

fn disable(name: &str, disabled: bool) -> Body {
    edit(name, None, Some(disabled))
}

fn edit(name: &str, new_name: Option<String>, disabled: Option<bool>) -> Body {
    let edit = Edit { kind: Kind::Segment as i32, name: name.into(), new_name, disabled };
    Body::Apply(Apply { edits: vec![edit], ..Apply::default() })
}
