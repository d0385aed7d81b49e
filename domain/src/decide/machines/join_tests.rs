use std::collections::BTreeMap;

use crate::command::{
    Actor, Apply, AvailabilityChange, AvailabilityChanges, Body, CreateEnrolKey, Join, Leave, Outcome, Publish,
    RejectedCode, RemoveEnded, Revoke, RevokeMade, Service, Subject,
};
use crate::decide::{BeginEpoch, Beyond};
use crate::id::Id;
use crate::limits::EPHEMERAL_OFFLINE_MS;
use crate::name::Host;
use crate::policy::{Context, PolicyIndex, Principal, Request, decide};
use crate::rows::{ClaimValues, Connector, EnrolKind, Ephemeral, JoinRule, Proof, Segment, Token, Transport};
use crate::segment::{Endpoint, SegmentIndex};
use crate::spec::{Key, Kind, Object};
use crate::state::{Changes, IndexKey, Table};
use crate::testing::{NODE, Replica, apply, broker_fields, enrol, group_objects, init, key, objects, put, segment};

const RULE: &str = "kind: JoinRule\nname: r\nissuer: https://i.test\naudience: a.test\n";
const PUBLISHING: &str =
    "claims: {namespace: shop}\nconnector_group: g\npublish: {domain: k.test, segment_groups: [apps]}";

fn with_rule(rest: &str) -> Replica {
    let mut replica = Replica::new();
    replica.done(replica.owner(), apply([group_objects(), objects("kind: SegmentGroup\nname: apps")].concat()));
    write(&mut replica, rest);
    replica
}

fn write(replica: &mut Replica, rest: &str) {
    replica.done(replica.owner(), apply(objects(&format!("{RULE}{rest}"))));
}

fn delete(kind: Kind, name: &str) -> Body {
    Body::Apply(Apply { deletes: vec![Key { kind, name: name.to_owned() }.into()], ..Apply::default() })
}

fn rule(replica: &Replica) -> JoinRule {
    replica.state.find(IndexKey::name("r")).unwrap()
}

fn proof(namespace: &str) -> Proof {
    let claim = |name: &str| (name.to_owned(), ClaimValues { values: vec![namespace.to_owned()] });
    let claims = BTreeMap::from([claim("namespace"), claim("sub")]);
    Proof { issuer: "https://i.test".into(), audience: "a.test".into(), key: String::new(), claims }
}

fn join(replica: &Replica, namespace: &str, key: u32) -> Body {
    let key_sha256 = key.to_be_bytes().repeat(8);
    Body::Join(Join {
        rule: rule(replica).id(),
        proof: proof(namespace),
        key_sha256,
        name: "pod".into(),
        ..Join::default()
    })
}

fn joined(replica: &mut Replica, namespace: &str, key: u32) -> Ephemeral {
    let id = replica.done(Actor::BROKER, join(replica, namespace, key))[0];
    replica.state.by_id(id).unwrap()
}

fn sweep(replica: &mut Replica) {
    let ids = [replica.state.ended_identities(replica.now_ms), replica.state.abandoned_connectors(replica.now_ms)];
    replica.done(Actor::BROKER, Body::RemoveEnded(RemoveEnded { ids: ids.concat() }));
}

fn seen(connector: Id, up: bool) -> Body {
    let change = AvailabilityChange { connector, stream: 1, up, ..AvailabilityChange::default() };
    Body::Availability(AvailabilityChanges { changes: vec![change] })
}

fn publish(replica: &Replica, services: &[(&str, u32)]) -> Body {
    let service = |(name, port): &(&str, u32)| Service { name: (*name).to_owned(), tcp: vec![*port], udp: Vec::new() };
    let services = services.iter().map(service).collect();
    Body::Publish(Publish { expect_revision: None, rule: rule(replica).id(), proof: proof("shop"), services })
}

fn published(replica: &Replica) -> Vec<String> {
    replica.state.rows::<Segment>().filter(|row| !row.published_by.is_empty()).flat_map(|row| row.hosts).collect()
}

#[test]
fn after_ten_thousand_joins_have_expired_the_state_is_as_it_was() {
    for target in ["workload: w", "connector_group: g"] {
        let mut replica = with_rule(&format!("claims: {{namespace: shop}}\n{target}"));
        let before: Vec<_> = replica.state.all_rows().collect();
        for key in 0..10_000 {
            // Without the checks of `done`, which read the whole state after each command.
            let request = join(&replica, "shop", key);
            let Outcome::Done { ids, .. } = replica.apply(NODE, Actor::BROKER, request) else { panic!("refused") };
            let identity: Ephemeral = replica.state.by_id(*ids.last().unwrap()).unwrap();
            if let Some(Subject::Connector(connector)) = identity.subject {
                assert!(matches!(replica.apply(NODE, Actor::BROKER, seen(connector, true)), Outcome::Done { .. }));
            }
        }
        assert_eq!(replica.state.count(Table::Ephemeral), 10_000);
        replica.now_ms += 3_600_000;
        sweep(&mut replica);
        assert!(replica.state.all_rows().eq(before), "{target}");
    }
}

#[test]
fn a_renewal_keeps_the_identity_and_only_for_the_same_subject() {
    let mut replica = with_rule("claims: {namespace: [shop, mail]}\nconnector_group: g\nlife_s: 60");
    let first = joined(&mut replica, "shop", 1);
    replica.now_ms += 50_000;
    assert_eq!(joined(&mut replica, "shop", 1).subject, first.subject);
    assert_eq!(replica.refused(Actor::BROKER, join(&replica, "mail", 1)), RejectedCode::Conflict);
    replica.now_ms += 50_000;
    replica.done(Actor::BROKER, Body::RemoveEnded(RemoveEnded { ids: vec![first.id()] }));
    sweep(&mut replica);
    assert_eq!((replica.state.count(Table::Ephemeral), replica.state.count(Table::Connector)), (1, 1));
    replica.done(Actor::BROKER, Body::Leave(Leave { id: first.id() }));
    assert_eq!((replica.state.count(Table::Ephemeral), replica.state.count(Table::Connector)), (0, 0));
}

#[test]
fn narrowing_or_deleting_a_rule_ends_those_who_no_longer_match() {
    let mut replica = with_rule("claims: {namespace: [shop, mail]}\nconnector_group: g");
    let (shop, _) = (joined(&mut replica, "shop", 1), joined(&mut replica, "mail", 2));
    write(&mut replica, "claims: {namespace: 'sh*'}\nconnector_group: g");
    assert_eq!(replica.state.rows::<Ephemeral>().collect::<Vec<_>>(), [shop]);
    assert_eq!(replica.refused(Actor::BROKER, join(&replica, "mail", 2)), RejectedCode::Forbidden);
    write(&mut replica, "claims: {namespace: shop}\nworkload: w");
    assert_eq!((replica.state.count(Table::Ephemeral), replica.state.count(Table::Connector)), (0, 0));
    joined(&mut replica, "shop", 1);
    replica.done(replica.owner(), delete(Kind::JoinRule, "r"));
    assert_eq!(replica.state.count(Table::Ephemeral), 0);
}

#[test]
fn removing_a_key_from_a_rule_ends_those_who_were_verified_with_it() {
    let rest = |keys: &str| format!("claims: {{namespace: shop}}\nworkload: w\nkeys: {keys}");
    let mut replica = with_rule(&rest("old"));
    assert_eq!(replica.refused(Actor::BROKER, join(&replica, "shop", 1)), RejectedCode::Forbidden);
    let Body::Join(request) = join(&replica, "shop", 1) else { unreachable!() };
    replica.done(Actor::BROKER, Body::Join(Join { proof: Proof { key: "old".into(), ..proof("shop") }, ..request }));
    write(&mut replica, &rest("old new"));
    assert_eq!(replica.state.count(Table::Ephemeral), 1);
    write(&mut replica, &rest("new"));
    assert_eq!(replica.state.count(Table::Ephemeral), 0);
}

#[test]
fn what_was_revoked_can_neither_renew_nor_leave() {
    for target in ["workload: w", "connector_group: g"] {
        let mut replica = with_rule(&format!("claims: {{namespace: shop}}\n{target}"));
        let identity = joined(&mut replica, "shop", 1);
        replica.done(replica.owner(), Body::Revoke(Revoke { subject: identity.subject }));
        assert_eq!(replica.refused(Actor::BROKER, join(&replica, "shop", 1)), RejectedCode::Forbidden);
        assert_eq!(replica.refused(Actor::BROKER, Body::Leave(Leave { id: identity.id() })), RejectedCode::Forbidden);
    }
}

#[test]
fn a_rule_is_revoked_with_its_maker_and_keeps_its_group() {
    let mut replica = with_rule(PUBLISHING);
    assert_eq!(replica.refused(replica.owner(), delete(Kind::ConnectorGroup, "g")), RejectedCode::InUse);
    assert_eq!(replica.refused(replica.owner(), delete(Kind::SegmentGroup, "apps")), RejectedCode::InUse);
    joined(&mut replica, "shop", 1);
    replica.done(replica.owner(), Body::RevokeMade(RevokeMade { maker: rule(&replica).maker.unwrap().id }));
    assert_eq!((replica.state.count(Table::JoinRule), replica.state.count(Table::Connector)), (0, 0));
}

#[test]
fn a_connector_of_an_ephemeral_key_is_removed_after_an_hour_offline() {
    for ephemeral in [true, false] {
        let mut replica = with_rule(PUBLISHING);
        let Body::CreateEnrolKey(create) = key(EnrolKind::Connector, "g", 5) else { unreachable!() };
        replica.done(replica.owner(), Body::CreateEnrolKey(CreateEnrolKey { ephemeral, ..create }));
        let [gone, online, revoked] =
            [1, 2, 3].map(|key| replica.done(replica.enrolment(), enrol(EnrolKind::Connector, key))[0]);
        replica.done(Actor::BROKER, seen(online, true));
        replica.done(replica.owner(), Body::Revoke(Revoke { subject: Some(Subject::Connector(revoked)) }));
        replica.now_ms += EPHEMERAL_OFFLINE_MS;
        replica.done(Actor::BROKER, seen(gone, false));
        sweep(&mut replica);
        assert_eq!(replica.state.count(Table::Connector), 3);
        replica.now_ms += EPHEMERAL_OFFLINE_MS;
        sweep(&mut replica);
        let left: Vec<Id> = replica.state.rows::<Connector>().map(|row| row.id()).collect();
        assert_eq!(left, if ephemeral { vec![online, revoked] } else { vec![gone, online, revoked] });
    }
}

#[test]
fn a_publisher_gets_only_free_names_below_its_domain() {
    let mut replica = with_rule(PUBLISHING);
    replica.done(
        replica.owner(),
        apply(vec![
            segment("theirs", "db.shop.k.test", "22"),
            segment("pay", "*.pay.k.test", "22"),
            segment("all", "*.test", "22"),
        ]),
    );
    let services = [
        ("web.shop", 80),
        ("db.shop", 5432),
        ("db.pay", 80),
        ("*", 80),
        ("", 80),
        ("A", 80),
        ("zero", 0),
        ("a.b.", 80),
    ];
    replica.done(Actor::BROKER, publish(&replica, &services));
    assert_eq!(published(&replica), ["web.shop.k.test"]);
    let row = replica.state.find::<Segment>(IndexKey::name("web.shop.k.test")).unwrap().spec(&replica.state);
    assert_eq!((row.connector_groups, row.groups), (vec!["g".to_owned()], vec!["apps".to_owned()]));

    let before = replica.state.position();
    replica.done(Actor::BROKER, publish(&replica, &services));
    assert_eq!(replica.state.position(), before);
    let overlapping =
        objects(&format!("{RULE}{PUBLISHING}").replace("name: r", "name: s").replace("k.test", "x.k.test"));
    assert_eq!(replica.refused(replica.owner(), apply(overlapping)), RejectedCode::Conflict);
    write(&mut replica, "claims: {namespace: shop}\nconnector_group: g");
    assert!(published(&replica).is_empty());
    assert_eq!(replica.refused(Actor::BROKER, publish(&replica, &services)), RejectedCode::Forbidden);
}

#[test]
fn administrators_cannot_delete_a_published_segment_but_can_apply_their_export() {
    let mut replica = with_rule(PUBLISHING);
    replica.done(Actor::BROKER, publish(&replica, &[("web", 80)]));
    let exported = replica.state.find::<Segment>(IndexKey::name("web.k.test")).unwrap().spec(&replica.state);
    assert_eq!(replica.refused(replica.owner(), delete(Kind::Segment, "web.k.test")), RejectedCode::Conflict);
    replica.done(Actor::BROKER, publish(&replica, &[]));
    replica.done(replica.owner(), apply(vec![put(Object::Segment(exported))]));
    assert_eq!(replica.state.count(Table::Segment), 0);
}

#[test]
fn a_permit_for_a_published_segment_outlives_its_withdrawal_and_a_deny_is_refused() {
    let mut replica = with_rule(PUBLISHING);
    let id = |replica: &Replica| replica.state.find::<Segment>(IndexKey::name("web.k.test")).map(|row| row.id());
    replica.done(Actor::BROKER, publish(&replica, &[("web", 80)]));
    let first = id(&replica);
    let policy = |effect: &str| {
        apply(objects(&format!("kind: Policy\nname: p\n{effect}: {{users: [ann], segments: [web.k.test]}}")))
    };
    assert_eq!(replica.refused(replica.owner(), policy("deny")), RejectedCode::Invalid);
    replica.done(replica.owner(), policy("allow"));
    replica.done(Actor::BROKER, publish(&replica, &[]));
    assert!(published(&replica).is_empty());
    replica.done(Actor::BROKER, publish(&replica, &[("web", 81)]));
    assert_eq!((id(&replica), published(&replica).len()), (first, 1));
    replica.done(replica.owner(), delete(Kind::JoinRule, "r"));
    replica.done(replica.owner(), delete(Kind::Policy, "p"));
    assert_eq!(id(&replica), None);
}

#[test]
fn a_restore_voids_rules_until_they_are_applied_again_and_removes_no_connector_of_a_key() {
    let mut replica = with_rule(PUBLISHING);
    let Body::CreateEnrolKey(create) = key(EnrolKind::Connector, "g", 5) else { unreachable!() };
    replica.done(replica.owner(), Body::CreateEnrolKey(CreateEnrolKey { ephemeral: true, ..create }));
    let keyed = replica.done(replica.enrolment(), enrol(EnrolKind::Connector, 1))[0];
    joined(&mut replica, "shop", 1);
    replica.now_ms += EPHEMERAL_OFFLINE_MS;
    let begin = BeginEpoch {
        cluster_id: init().cluster_id.try_into().unwrap(),
        epoch: 2,
        broker: broker_fields(99),
        owner_sha256: [0xe9; 32],
        holds: false,
        beyond: Beyond::default(),
        sealing_key: Vec::new(),
    };
    replica.state.begin_epoch(replica.now_ms, &begin, &mut Changes::default()).unwrap();
    let is_done = |replica: &mut Replica, actor, body| matches!(replica.apply(99, actor, body), Outcome::Done { .. });
    let request = join(&replica, "shop", 1);
    assert!(!is_done(&mut replica, Actor::BROKER, request.clone()));
    assert!(replica.state.abandoned_connectors(replica.now_ms).is_empty());
    let owner = Actor::token(replica.state.find::<Token>(IndexKey::secret(&[0xe9; 32])).unwrap().id(), 1);
    assert!(is_done(&mut replica, owner, apply(objects(&format!("{RULE}{PUBLISHING}")))));
    assert!(is_done(&mut replica, Actor::BROKER, request));
    let epochs: Vec<u32> = replica.state.rows::<Connector>().map(|row| row.id().epoch).collect();
    assert_eq!(epochs, [keyed.epoch, 2]);
}

#[test]
fn claims_meet_only_permits_that_are_about_workloads() {
    let reads = r#"when { principal.hasTag("groups") && principal.getTag("groups").contains("admins") };"#;
    for (scope, allowed) in
        [("principal", false), ("principal is Workload", true), (r#"principal == Workload::"w""#, true)]
    {
        let mut replica = with_rule("claims: {namespace: shop}\nworkload: w");
        let policy = objects(&format!("kind: Policy\nname: p\ncedar: 'permit({scope}, action, resource) {reads}'"));
        replica.done(replica.owner(), apply([vec![segment("db", "db.test", "80")], policy].concat()));
        let state = &replica.state;
        let context = Context { claims: [("groups".into(), vec!["admins".into()])].into(), ..Context::default() };
        let endpoint = Endpoint { host: Host::parse("db.test").unwrap(), port: 80, transport: Transport::Tcp };
        let request = Request { principal: Principal::Workload(rule(&replica).target), endpoint, context };
        let verdict = decide(state, &SegmentIndex::build(state), &PolicyIndex::build(state), &request);
        assert_eq!(verdict.allowed, allowed, "{scope}");
    }
}

#[test]
fn no_wildcard_can_take_over_a_withdrawn_name_from_a_deny_on_its_group() {
    let deny = || objects("kind: Policy\nname: p\ndeny: {workloads: [w], segment_groups: [apps]}");
    let wildcard = |host| vec![segment("all", host, "80")];
    for (first, second) in [(deny(), wildcard("*.test")), (wildcard("*.test"), deny())] {
        let mut replica = with_rule(PUBLISHING);
        replica.done(replica.owner(), apply(first));
        assert_eq!(replica.refused(replica.owner(), apply(second)), RejectedCode::Invalid);
    }
    let mut replica = with_rule(PUBLISHING);
    replica.done(replica.owner(), apply([deny(), wildcard("*.other.test")].concat()));
}

#[test]
fn no_wildcard_within_the_domain_can_take_a_published_name_from_a_deny_on_its_group() {
    let mut replica = with_rule(PUBLISHING);
    let services = vec![Service { name: "db.shop".into(), tcp: vec![80], udp: Vec::new() }];
    replica.done(
        Actor::BROKER,
        Body::Publish(Publish { expect_revision: None, rule: rule(&replica).id(), proof: proof("shop"), services }),
    );
    replica
        .done(replica.owner(), apply(objects("kind: Policy\nname: p\ndeny: {workloads: [w], segment_groups: [apps]}")));
    let wildcard = |host| apply(vec![segment("all", host, "80")]);
    assert_eq!(replica.refused(replica.owner(), wildcard("*.shop.k.test")), RejectedCode::Invalid);
    replica.done(replica.owner(), wildcard("*.mail.k.test"));
}

#[test]
fn a_service_that_would_break_a_test_is_refused_and_the_others_are_published() {
    let mut replica = with_rule(PUBLISHING);
    replica.user("ann");
    let policy = "{kind: Policy, name: p, allow: {users: [ann], segment_groups: [apps]}, \
    tests: [{user: ann, to: 'db.k.test:5432', allowed: false}]}";
    replica.done(replica.owner(), apply(objects(policy)));
    let mut tested = |services: &[(&str, u32)]| {
        let Body::Publish(mut wanted) = publish(&replica, services) else { unreachable!() };
        let refused = crate::policy::keep_tests(
            &replica.state,
            &rule(&replica),
            &mut wanted,
            crate::testing::NODE,
            replica.now_ms,
        );
        replica.done(Actor::BROKER, Body::Publish(wanted));
        assert_eq!(crate::policy::check_expected(&replica.state, replica.now_ms).met, 1);
        [Vec::from_iter(refused.into_keys()).join(" "), published(&replica).join(" ")]
    };
    assert_eq!(tested(&[("db", 5_432), ("web", 80)]), ["db", "web.k.test"]);
    assert_eq!(tested(&[("db", 80)]), ["", "db.k.test"]);
    assert_eq!(tested(&[("db", 5_432)]), ["db", "db.k.test"], "it keeps its earlier ports");
}

#[test]
fn an_administrators_segment_displaces_a_published_one_and_can_be_denied() {
    for (name, host) in [("db.k.test", "db.k.test"), ("own", "db.k.test"), ("own", "'*.k.test'")] {
        let mut replica = with_rule(PUBLISHING);
        replica.done(Actor::BROKER, publish(&replica, &[("db", 80)]));
        let segment = format!("{{kind: Segment, name: {name}, hosts: [{host}], tcp: ['80'], connector_groups: [g]}}");
        let deny = format!("{{kind: Policy, name: p, deny: {{segments: [{name}]}}}}");
        replica.done(replica.owner(), apply([objects(&segment), objects(&deny)].concat()));
        assert_eq!(published(&replica), [""; 0]);
        replica.done(Actor::BROKER, publish(&replica, &[("db", 80)]));
        assert_eq!(published(&replica), [""; 0]);
    }
}
