use super::*;
use crate::command::{
    Actor, Body, CreateEnrolKey, DeleteConnector, DeleteUser, GrantOffline, RejectedCode, Revoke, Subject,
};
use crate::decide::{BeginEpoch, Beyond};
use crate::rows::EnrolKind;
use crate::testing::{self, CLUSTER_ID, NODE, Replica, apply, objects};

const HOUR_MS: u64 = 3_600_000;

fn segment(name: &str, more: &str) -> Body {
    apply(objects(&format!(
        "{{kind: Segment, name: {name}, hosts: [{name}.internal], tcp: ['22'], connector_groups: [g], {more}}}"
    )))
}

/// `ssh` has `offline_for: 1h`, `wiki` has none, and the connector has its grant.
fn granted_replica() -> (Replica, Id) {
    let mut replica = Replica::new();
    replica.done(replica.owner(), apply(testing::group_objects()));
    replica.done(replica.owner(), segment("ssh", "offline_for: 60m"));
    replica.done(replica.owner(), segment("wiki", ""));
    let Body::CreateEnrolKey(key) = testing::key(EnrolKind::Connector, "g", 1) else { unreachable!() };
    replica.done(replica.owner(), Body::CreateEnrolKey(CreateEnrolKey { ephemeral: true, ..key }));
    let connector = replica.done(replica.enrolment(), testing::enrol(EnrolKind::Connector, 1))[0];
    assert!(granted(&replica.state, connector, replica.now_ms).is_empty(), "nothing before the log has it");
    replica.done(Actor::BROKER, Body::GrantOffline(GrantOffline { connectors: vec![connector] }));
    (replica, connector)
}

#[test]
fn the_setting_is_bounded() {
    let (mut replica, _) = granted_replica();
    assert_eq!(applications(&replica.state)[0].spec(&replica.state).offline_for, "1h");
    replica.done(replica.owner(), segment("ssh", "offline_for: 7d"));
    for wrong in ["169h", "0s", "-1h", "1", "soon", "99999999999999999999d", "1h, hold_s: 0"] {
        let (period, more) = wrong.split_once(',').unwrap_or((wrong, ""));
        let body = segment("ssh", &format!("offline_for: '{period}',{more}"));
        assert_eq!(replica.refused(replica.owner(), body), RejectedCode::Invalid, "{wrong}");
    }
}

#[test]
fn no_connector_is_told_a_deadline_beyond_its_grant() {
    let (replica, connector) = granted_replica();
    let until_ms = outstanding(&replica.state, replica.now_ms)[0].until_ms;
    for now_ms in (replica.now_ms..until_ms + HOUR_MS).step_by(10_000) {
        let told_ms = granted(&replica.state, connector, now_ms).into_values().sum::<u64>();
        assert!(told_ms == 0 || now_ms + told_ms * 105 / 95 < until_ms);
        let is_due = is_renewal_due(&replica.state, connector, &applications(&replica.state), now_ms);
        assert!(is_due || told_ms == HOUR_MS, "renewed before it falls short");
    }
    assert!(!is_renewal_due(&replica.state, connector, &applications(&replica.state), replica.now_ms + 60_000));
    assert_eq!(outstanding(&replica.state, until_ms), []);
}

#[test]
fn a_grant_outlasts_its_setting_and_a_revocation_until_the_connector_is_deleted() {
    let (mut replica, connector) = granted_replica();
    let before = outstanding(&replica.state, replica.now_ms);
    assert_eq!(before[0].applications, ["ssh"]);
    replica.done(replica.owner(), segment("ssh", "offline_for: 1m"));
    replica.done(Actor::BROKER, Body::GrantOffline(GrantOffline { connectors: vec![connector] }));
    assert_eq!(Vec::from_iter(granted(&replica.state, connector, replica.now_ms).into_values()), [60_000]);
    replica.done(replica.owner(), Body::Revoke(Revoke { subject: Some(Subject::Connector(connector)) }));
    assert!(granted(&replica.state, connector, replica.now_ms).is_empty());
    assert_eq!(outstanding(&replica.state, replica.now_ms), before);
    replica.done(replica.owner(), Body::DeleteConnector(DeleteConnector { connector }));
    assert_eq!(outstanding(&replica.state, replica.now_ms), []);
}

#[test]
fn a_silent_ephemeral_connector_is_kept_until_its_grant_ends() {
    let (replica, connector) = granted_replica();
    let until_ms = outstanding(&replica.state, replica.now_ms)[0].until_ms;
    assert_eq!(replica.state.abandoned_connectors(until_ms - 1), []);
    assert_eq!(replica.state.abandoned_connectors(until_ms), [connector]);
}

#[test]
fn after_a_restore_every_connector_may_have_renewed() {
    let (mut replica, _) = granted_replica();
    let restored_ms = replica.now_ms + 24 * HOUR_MS;
    let begin = BeginEpoch {
        cluster_id: CLUSTER_ID,
        epoch: 2,
        broker: testing::broker_fields(NODE + 1),
        owner_sha256: [10; 32],
        holds: true,
        beyond: Beyond::default(),
        sealing_key: Vec::new(),
    };
    replica.state.begin_epoch(restored_ms, &begin, &mut replica.changes).unwrap();
    assert_eq!(outstanding(&replica.state, restored_ms + HOUR_MS).len(), 1);
}

#[test]
fn only_changes_that_may_take_offline_access_away_raise_the_floor() {
    let (mut replica, _) = granted_replica();
    let ann = replica.user("ann");
    let (owner, directory) = (&replica.owner(), &replica.directory());
    let deny = |name: &str, resource: &str| {
        apply(objects(&format!("{{kind: Policy, name: {name}, cedar: 'forbid(principal, action, {resource});'}}")))
    };
    let wildcard = "{kind: Segment, name: all, hosts: ['*.internal'], tcp: ['22'], connector_groups: [g]}";
    let mut floor = Floor::default();
    assert_eq!(floor.at(replica.state.position()), replica.state.position(), "unseen events count");
    for (what, actor, body, raises) in [
        ("a new user", directory, Body::CreateUser(testing::user("bob")), false),
        ("another application", owner, segment("wiki", "idle_timeout_s: 60"), false),
        ("a deny on that", owner, deny("a", r#"resource in Segment::"wiki""#), false),
        ("a deny on this one", owner, deny("b", r#"resource in Segment::"ssh""#), true),
        ("a deny on all", owner, deny("c", "resource"), true),
        ("an overlapping application", owner, apply(objects(wildcard)), true),
        ("the end of the setting", owner, segment("ssh", ""), true),
        (
            "a deleted user, while a grant lasts",
            directory,
            Body::DeleteUser(DeleteUser { id: ann, version: None }),
            true,
        ),
    ] {
        let before = floor.at(replica.state.position());
        replica.changes = Default::default();
        replica.done(actor.clone(), body);
        floor.follow(&replica.state, &Vec::from_iter(&replica.changes.events));
        let position = replica.state.position();
        assert_eq!(floor.at(position), if raises { position } else { before }, "{what}");
    }
}
