//! Denies that must hold although a fact is unknown, or a segment is narrower.

use proptest::prelude::*;

use super::*;
use crate::command::{Actor, ApplyPut, Body, ChangeGroup, GroupFields};
use crate::name::Host;
use crate::rows::{Transport, User};
use crate::segment::SegmentIndex;
use crate::testing::{self, Replica};

const EVERYBODY: &str = "{kind: Policy, name: all, cedar: 'permit(principal, action, resource);'}";
const CRM: &str = "{kind: Segment, name: crm, hosts: [crm.internal], tcp: ['443'], connector_groups: [g]}";
const PROD: &str = "{kind: Segment, name: prod, hosts: ['*.prod.internal'], networks: [10.1.0.0/16], tcp: ['443'], connector_groups: [g]}
---
{kind: Segment, name: db, hosts: [db.prod.internal], networks: [10.1.2.0/24], tcp: ['443', '5432'], connector_groups: [g]}";

/// A cluster with `crm`, the user `ann`, a permit for everybody, and these objects.
struct Cluster {
    replica: Replica,
    ann: Id,
}

impl Cluster {
    fn new(objects: &[&str]) -> Self {
        let mut replica = Replica::new();
        let ann = replica.user("ann");
        let mut puts: Vec<ApplyPut> = testing::group_objects();
        puts.extend([CRM, EVERYBODY].iter().chain(objects).flat_map(|text| testing::objects(text)));
        replica.done(replica.owner(), testing::apply(puts));
        Self { replica, ann }
    }

    fn apply(&mut self, text: &str) {
        let owner: Actor = self.replica.owner();
        self.replica.done(owner, testing::apply(testing::objects(text)));
    }

    fn explain(&self, target: &str, context: &Context) -> Explanation {
        let (host, port) = target.rsplit_once(':').unwrap();
        let endpoint =
            Endpoint { host: Host::parse(host).unwrap(), port: port.parse().unwrap(), transport: Transport::Tcp };
        let request = Request { principal: Principal::User(self.ann), endpoint, context: context.clone() };
        let state = &self.replica.state;
        let explanation = explain(state, &SegmentIndex::build(state), &PolicyIndex::build(state), &request);
        assert!(!matches!(explanation.reason, Reason::PolicyError { .. }), "{explanation}");
        explanation
    }

    fn allows(&self, target: &str, context: &Context) -> bool {
        self.explain(target, context).allowed
    }
}

fn unknown(fact: Fact) -> Context {
    Context { unknown: [fact].into(), ..Context::default() }
}

fn teams(value: &str) -> Context {
    Context { claims: [("teams".to_owned(), vec![value.to_owned()])].into(), ..Context::default() }
}

/// Checks that these objects deny a request that is allowed without them.
#[track_caller]
fn closes(objects: &[&str], target: &str, context: &Context) -> Cluster {
    assert!(Cluster::new(&[]).allows(target, context), "denied without {objects:?}");
    let cluster = Cluster::new(objects);
    assert!(!cluster.allows(target, context), "still allowed: {objects:?}");
    cluster
}

#[test]
fn a_deny_applies_if_its_fact_is_unknown_but_not_if_it_is_absent() {
    let attribute = Fact::Attribute("teams".into());
    for (rule, fact) in [
        ("deny: {when: {attributes: {teams: [contractors]}}}", attribute.clone()),
        (
            r#"cedar: 'forbid(principal, action, resource) when { principal.hasTag("teams") && principal.getTag("teams").contains("x") };'"#,
            attribute,
        ),
        ("deny: {when: {posture: [infected]}}", Fact::Posture("infected".into())),
        ("deny: {when: {platform: [windows]}}", Fact::Platform),
        ("deny: {when: {program: [nc]}}", Fact::Program),
        (
            r#"cedar: 'forbid(principal, action, resource) when { context.observed has country && context.observed.country == "KP" };'"#,
            Fact::Country,
        ),
        (
            "cedar: 'forbid(principal, action, resource) when { context has attested.firewall && !context.attested.firewall };'",
            Fact::Attested,
        ),
        (
            "cedar: 'forbid(principal, action, resource) when { context has auth_age && context.auth_age > 60 };'",
            Fact::LoginTime,
        ),
        (
            r#"cedar: 'forbid(principal, action, resource) unless { !context.posture.contains("infected") };'"#,
            Fact::Posture("infected".into()),
        ),
    ] {
        let policy = format!("{{kind: Policy, name: no, {rule}}}");
        let cluster = closes(&[&policy], "crm.internal:443", &unknown(fact.clone()));
        assert!(cluster.allows("crm.internal:443", &Context::default()), "{rule}");
        assert_eq!(cluster.explain("crm.internal:443", &unknown(fact)).unknown.len(), 1, "{rule}");
    }
}

#[test]
fn an_exception_from_a_permit_applies_if_its_fact_is_unknown() {
    let mut cluster = Cluster::new(&[]);
    cluster.apply("{kind: Policy, name: all, allow: {users: [ann], unless: {attributes: {teams: [contractors]}}}}");
    assert!(!cluster.allows("crm.internal:443", &unknown(Fact::Attribute("teams".into()))));
    assert_eq!(cluster.explain("crm.internal:443", &Context::default()).absent, ["teams"]);
    assert!(cluster.allows("crm.internal:443", &teams("staff")));
}

#[test]
fn case_gets_nobody_past_a_deny_and_nobody_a_permit() {
    let deny = "{kind: Policy, name: no, deny: {when: {attributes: {teams: [contractors]}}}}";
    closes(&[deny], "crm.internal:443", &teams("Contractors"));
    let mut cluster = closes(&[&deny.replace("teams", "Teams")], "crm.internal:443", &teams("contractors"));
    cluster.apply("{kind: Policy, name: all, allow: {users: [ann], when: {attributes: {teams: [staff]}}}}");
    assert!(cluster.allows("crm.internal:443", &teams("staff")));
    assert!(!cluster.allows("crm.internal:443", &teams("Staff")));
}

#[test]
fn a_qualified_or_renamed_group_is_denied_but_not_permitted_by_its_plain_name() {
    let mut cluster = Cluster::new(&[]);
    let policy =
        |clause: &str| format!("{{kind: Policy, name: no, deny: {{{clause}: {{attributes: {{groups: [temps]}}}}}}}}");
    let members = cluster.replica.state.rows::<User>().map(|user| user.id()).collect();
    let group = GroupFields { display_name: "new".into(), external_id: "7".into(), members };
    let id = cluster.replica.done(cluster.replica.directory(), Body::CreateGroup(group))[0];
    cluster.apply(&policy("when"));
    assert!(cluster.allows("crm.internal:443", &Context::default()));
    for name in ["Temps (7)", "interns", "guests"] {
        let rename = ChangeGroup { id, display_name: Some(name.into()), ..ChangeGroup::default() };
        cluster.replica.done(cluster.replica.directory(), Body::ChangeGroup(rename));
        assert!(!cluster.allows("crm.internal:443", &Context::default()), "{name}");
    }
    cluster.apply(&policy("unless"));
    assert!(!cluster.allows("crm.internal:443", &Context::default()));
}

#[test]
fn a_deny_covers_what_narrower_segments_take_from_it_on_its_own_ports() {
    let nobody = Context::default();
    for rule in [
        "name: no, deny: {segments: [prod]}",
        "name: no, deny: {users: [ann], segments: [prod, crm]}",
        r#"name: no, cedar: 'forbid(principal, action, resource is Endpoint in Segment::"prod");'"#,
        r#"name: all, cedar: 'permit(principal, action, resource) unless { resource in Segment::"prod" };'"#,
        r#"name: no, cedar: 'forbid(principal, action, resource) when { if resource in Segment::"prod" then true else false };'"#,
        r#"name: no, cedar: 'forbid(principal, action, resource) when { (resource in Segment::"prod") == (context.observed.port > 0) };'"#,
    ] {
        let mut cluster = Cluster::new(&[PROD]);
        assert!(cluster.allows("db.prod.internal:443", &nobody));
        cluster.apply(&format!("{{kind: Policy, {rule}}}"));
        assert!(!cluster.allows("db.prod.internal:443", &nobody) && !cluster.allows("10.1.2.3:443", &nobody), "{rule}");
        assert!(cluster.allows("db.prod.internal:5432", &nobody), "{rule}");
    }
    // A permit does not reach that far.
    let mut cluster = Cluster::new(&[PROD]);
    cluster.apply("{kind: Policy, name: all, allow: {users: [ann], segments: [prod]}}");
    assert!(!cluster.allows("db.prod.internal:443", &nobody));
}

#[test]
fn a_denied_network_applies_to_the_address_that_a_name_resolves_to() {
    let objects = [PROD, "{kind: Policy, name: no, deny: {segments: [prod]}}"];
    let resolved = |address: &str| Context { resolved: address.parse().ok(), ..Context::default() };
    closes(&objects, "crm.internal:443", &resolved("::ffff:10.1.2.3"));
    let cluster = closes(&objects, "crm.internal:443", &unknown(Fact::Address));
    assert!(cluster.allows("crm.internal:443", &resolved("10.2.0.1")));
}

#[test]
fn the_tests_of_policies_keep_their_results() {
    let deny = "{kind: Policy, name: no, deny: {when: {platform: [windows]}}, tests: [{user: ann, to: 'crm.internal:443', allowed: true}]}";
    let cluster = Cluster::new(&[deny]);
    assert_eq!(check_expected(&cluster.replica.state, 1).met, 1);
}

#[test]
fn a_step_up_asks_for_no_more_than_is_needed() {
    let mut cluster = Cluster::new(&[PROD]);
    cluster.apply(
        "{kind: Policy, name: all, allow: {users: [ann], segments: [crm], when: {login_method: [mfa]}}}
---
{kind: Policy, name: gold, allow: {users: [ann], segments: [prod], when: {login_level: [gold, silver]}}}
---
{kind: Policy, name: weak, deny: {when: {login_method: [sms]}}}",
    );
    let state = &cluster.replica.state;
    let (segments, policies) = (SegmentIndex::build(state), PolicyIndex::build(state));
    let needed = |host: &str| {
        let endpoint = Endpoint { host: Host::parse(host).unwrap(), port: 443, transport: Transport::Tcp };
        let request = |context: &Context| Request {
            principal: Principal::User(cluster.ann),
            endpoint: endpoint.clone(),
            context: context.clone(),
        };
        let found = step_up(&policies, &unknown(Fact::LoginMethods), |context| {
            decide(state, &segments, &policies, &request(context))
        });
        found.map(|(needed, _)| (needed.methods.join(" "), needed.levels.join(" ")))
    };
    assert_eq!(needed("crm.internal"), Some(("mfa".into(), String::new())));
    assert_eq!(needed("a.prod.internal"), Some((String::new(), "silver,gold".into())));
    assert_eq!(needed("db.prod.internal"), None);
}

/// Conditions about every fact that can be unknown, in the ways that Cedar has to ask for them.
const CONDITIONS: [&str; 19] = [
    "context has auth_age && context.auth_age < 300",
    "context has auth_age",
    r#"context.auth_methods.contains("mfa")"#,
    r#"["gold"].containsAny(context.auth_levels)"#,
    "context has claimed",
    r#"context has claimed.program && context.claimed.program like "s*""#,
    r#"context has claimed && context.claimed has platform && context.claimed.platform != "linux""#,
    r#"(if context.observed has country then context.observed.country else "") == "DE""#,
    "context has attested.firewall && context.attested.firewall",
    r#"context has attested && {a: context.attested}.a has os"#,
    r#"context.posture.contains("a")"#,
    r#"context.posture.containsAll(["a", "b"])"#,
    r#"["a"].containsAll(context.posture)"#,
    "context.posture.isEmpty()",
    r#"principal.hasTag("teams")"#,
    r#"principal.hasTag("teams") && principal.getTag("teams").contains("x")"#,
    r#"principal.hasTag("teams") && principal.getTag("teams") == ["X"]"#,
    r#"resource in Segment::"prod""#,
    "context.observed.port == 443",
];

fn condition() -> impl Strategy<Value = String> {
    let simple = proptest::sample::select(&CONDITIONS[..]).prop_map(|text| format!("({text})"));
    simple.prop_recursive(3, 8, 3, |inner| {
        (0..6u8, inner.clone(), inner.clone(), inner).prop_map(|(form, a, b, c)| match form {
            0 => format!("({a} && {b})"),
            1 => format!("({a} || {b})"),
            2 => format!("(!{a})"),
            3 => format!("({a} == {b})"),
            4 => format!("({a} != true)"),
            _ => format!("(if {a} then {b} else {c})"),
        })
    })
}

/// Circumstances in which every fact is known; each bit chooses a value.
fn known(bits: u16) -> Context {
    let has = |bit: u16| bits >> bit & 1 == 1;
    let text = |bit, text: &str| has(bit).then(|| text.to_owned());
    Context {
        now_ms: 1_000_000,
        auth_time_ms: Some(if has(0) { 0 } else { 999_000 }),
        auth_methods: text(1, "mfa").into_iter().collect(),
        auth_levels: text(2, "gold").into_iter().collect(),
        claimed: Some(Claimed { program: text(3, "ssh"), platform: text(4, "macos") })
            .filter(|it| *it != Claimed::default()),
        country: text(5, "DE").or(text(6, "FR")),
        attested: has(7).then(|| Attested { firewall: Some(has(8)), os: text(9, "debian"), ..Attested::default() }),
        posture: [text(10, "a"), text(11, "b")].into_iter().flatten().collect(),
        claims: text(12, if has(13) { "x" } else { "X" })
            .map(|value| ("teams".to_owned(), vec![value]))
            .into_iter()
            .collect(),
        resolved: Some(if has(14) { [10, 1, 0, 1] } else { [10, 2, 0, 1] }.into()),
        ..Context::default()
    }
}

fn forget(context: &mut Context, fact: Fact) {
    match &fact {
        Fact::LoginTime => context.auth_time_ms = Some(context.now_ms),
        Fact::LoginMethods => context.auth_methods.clear(),
        Fact::LoginLevels => context.auth_levels.clear(),
        Fact::Program => context.claimed.iter_mut().for_each(|claimed| claimed.program = None),
        Fact::Platform => context.claimed.iter_mut().for_each(|claimed| claimed.platform = None),
        Fact::Country => context.country = None,
        Fact::Attested => context.attested = None,
        Fact::Address => context.resolved = None,
        Fact::Posture(name) => context.posture.retain(|other| other != name),
        Fact::Attribute(name) => drop(context.claims.remove(name)),
    }
    context.claimed = context.claimed.take().filter(|claimed| *claimed != Claimed::default());
    context.unknown.insert(fact);
}

fn facts() -> Vec<Fact> {
    let named = [Fact::Posture("a".into()), Fact::Posture("b".into()), Fact::Attribute("teams".into())];
    let login = [Fact::LoginTime, Fact::LoginMethods, Fact::LoginLevels];
    [Fact::Program, Fact::Platform, Fact::Country, Fact::Attested, Fact::Address]
        .into_iter()
        .chain(login)
        .chain(named)
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(if std::env::var_os("SELVEDGE_LONG").is_some() { 200 } else { 100 }))]

    #[test]
    fn making_a_fact_unknown_never_turns_a_denial_into_a_permit(
        (permit, forbid) in (condition(), condition()),
        clauses in proptest::array::uniform2(proptest::sample::select(&["when", "unless"][..])),
        values in proptest::collection::vec(any::<u16>(), 6),
        order in Just(facts()).prop_shuffle(),
    ) {
        let mut cluster = Cluster::new(&[PROD]);
        cluster.apply(&format!(
            "{{kind: Policy, name: all, cedar: 'permit(principal, action, resource) {} {{ {permit} }};'}}\n---\n\
             {{kind: Policy, name: no, cedar: 'forbid(principal, action, resource) {} {{ {forbid} }};'}}",
            clauses[0], clauses[1]
        ));
        let state = &cluster.replica.state;
        let (segments, policies) = (SegmentIndex::build(state), PolicyIndex::build(state));
        let endpoint = Endpoint { host: Host::parse("crm.internal").unwrap(), port: 443, transport: Transport::Tcp };
        for bits in values {
            let mut request = Request { principal: Principal::User(cluster.ann), endpoint: endpoint.clone(), context: known(bits) };
            let mut was_allowed = decide(state, &segments, &policies, &request).allowed;
            for fact in &order {
                forget(&mut request.context, fact.clone());
                let verdict = decide(state, &segments, &policies, &request);
                prop_assert!(!matches!(verdict.reason, Reason::PolicyError { .. }), "{:?}", verdict.reason);
                prop_assert!(was_allowed || !verdict.allowed, "allowed without {fact:?} in {:?}", known(bits));
                was_allowed = verdict.allowed;
            }
        }
    }
}
