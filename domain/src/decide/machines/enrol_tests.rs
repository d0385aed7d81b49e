//! Enrolment: who can use a secret, and for how long.

use crate::command::*;
use crate::command::{CreateToken, PutDirectory, ReplaceUser, Revoke};
use crate::id::Id;
use crate::rows::{AdminRole, EnrolKind};
use crate::state::Table;
use crate::testing::{NODE, Replica, apply, enrol, group_objects, key, user};

#[test]
fn an_enrolment_secret_has_limited_uses_and_a_repeated_request_does_not_count() {
    let mut replica = Replica::new();
    let owner = replica.owner();
    replica.done(owner.clone(), apply(group_objects()));
    replica.done(owner.clone(), key(EnrolKind::Connector, "g", 1));
    assert_eq!(replica.refused(replica.enrolment(), enrol(EnrolKind::Device, 1)), RejectedCode::KeyMismatch);
    let first = replica.done(replica.enrolment(), enrol(EnrolKind::Connector, 1));
    assert_eq!(replica.done(replica.enrolment(), enrol(EnrolKind::Connector, 1)), first);
    assert_eq!(replica.refused(replica.enrolment(), enrol(EnrolKind::Connector, 2)), RejectedCode::KeyExhausted);
    replica.now_ms += 60_000;
    assert_eq!(replica.refused(replica.enrolment(), enrol(EnrolKind::Connector, 1)), RejectedCode::KeyVoid);
    let unknown = Body::Enrol(Enrol {
        secret_sha256: vec![0; 32],
        kind: 1,
        key_sha256: vec![1; 32],
        name: String::new(),
        node: 0,
    });
    assert_eq!(replica.refused(replica.enrolment(), unknown), RejectedCode::KeyUnknown);
}

#[test]
fn a_join_token_can_be_reused_only_for_the_broker_that_it_enrolled() {
    let mut replica = Replica::new();
    replica.done(replica.owner(), key(EnrolKind::Broker, "", 1));
    let join = |node| {
        Body::Enrol(Enrol {
            secret_sha256: vec![7; 32],
            kind: EnrolKind::Broker as i32,
            key_sha256: vec![1; 32],
            name: "b".into(),
            node,
        })
    };
    replica.done(replica.enrolment(), join(8));
    replica.done(replica.enrolment(), join(8));
    for other in [NODE, 9] {
        assert_eq!(replica.refused(replica.enrolment(), join(other)), RejectedCode::Conflict);
    }
}

#[test]
fn a_code_of_a_disabled_user_enrols_nothing() {
    let mut replica = Replica::new();
    let owner = replica.owner();
    let ann = replica.user("ann");
    replica.done(owner, key(EnrolKind::Device, "ann", 1));
    let fields = UserFields { active: false, ..user("ann") };
    replica.done(
        replica.directory(),
        Body::ReplaceUser(ReplaceUser { id: ann, version: None, keeps_active: false, fields }),
    );
    assert_eq!(replica.refused(replica.enrolment(), enrol(EnrolKind::Device, 1)), RejectedCode::KeyVoid);
}

#[test]
fn a_code_from_before_a_user_was_disabled_stays_void_when_they_are_active_again() {
    let mut replica = Replica::new();
    let ann = replica.user("ann");
    replica.done(replica.owner(), key(EnrolKind::Device, "ann", 2));
    replica.done(replica.enrolment(), enrol(EnrolKind::Device, 1));
    for active in [false, true] {
        let fields = UserFields { active, ..user("ann") };
        replica.done(
            replica.directory(),
            Body::ReplaceUser(ReplaceUser { id: ann, version: None, keeps_active: false, fields }),
        );
    }
    for device in [1, 2] {
        assert_eq!(replica.refused(replica.enrolment(), enrol(EnrolKind::Device, device)), RejectedCode::KeyVoid);
    }
}

#[test]
fn no_secret_is_created_for_a_revoked_workload() {
    let mut replica = Replica::new();
    let owner = replica.owner();
    replica.done(owner.clone(), key(EnrolKind::Workload, "billing", 9));
    let workload = replica.done(replica.enrolment(), enrol(EnrolKind::Workload, 1))[0];
    replica.done(owner.clone(), Body::Revoke(Revoke { subject: Some(Subject::Workload(workload)) }));
    assert_eq!(replica.refused(replica.enrolment(), enrol(EnrolKind::Workload, 2)), RejectedCode::KeyVoid);
    let Body::CreateEnrolKey(create) = key(EnrolKind::Workload, "billing", 9) else { panic!("a key") };
    let again = Body::CreateEnrolKey(CreateEnrolKey { secret_sha256: vec![6; 32], ..create });
    assert_eq!(replica.refused(owner, again), RejectedCode::Conflict);
}

#[test]
fn an_enrolment_must_use_the_secret_that_the_caller_presented() {
    let mut replica = Replica::new();
    let owner = replica.owner();
    replica.done(owner.clone(), apply(group_objects()));
    replica.done(owner, key(EnrolKind::Connector, "g", 1));
    let other = Actor::enrolment(Id::new(1, 1));
    assert_eq!(replica.refused(other, enrol(EnrolKind::Connector, 1)), RejectedCode::Forbidden);
}

#[test]
fn a_secret_has_only_one_holder_whatever_its_kind() {
    let mut replica = Replica::new();
    let owner = replica.owner();
    replica.done(owner.clone(), apply(group_objects()));
    let Body::CreateEnrolKey(enrolment) = key(EnrolKind::Connector, "g", 1) else { panic!("a key") };
    let token = |secret| {
        Body::CreateToken(CreateToken {
            name: "t".into(),
            role: AdminRole::Admin as i32,
            secret_sha256: secret,
            life_ms: 0,
            ..Default::default()
        })
    };
    let directory = |name: &str, secret| Body::PutDirectory(PutDirectory { name: name.into(), token_sha256: secret });
    let enrolment = |secret| Body::CreateEnrolKey(CreateEnrolKey { secret_sha256: secret, ..enrolment.clone() });
    replica.done(owner.clone(), enrolment([7; 32].to_vec()));
    for (of, secret) in [("the owner", [9; 32]), ("a directory", [5; 32]), ("an enrolment", [7; 32])] {
        for body in [token(secret.to_vec()), directory("other", secret.to_vec()), enrolment(secret.to_vec())] {
            assert_eq!(replica.refused(owner.clone(), body.clone()), RejectedCode::Conflict, "{of}: {body:?}");
        }
    }
    replica.done(owner, directory("demo", [5; 32].to_vec()));
}

#[test]
fn only_a_revoked_connector_can_be_deleted_and_what_brokers_reported_about_it_goes_too() {
    let mut replica = Replica::new();
    let owner = replica.owner();
    replica.done(owner.clone(), apply(group_objects()));
    replica.done(owner.clone(), key(EnrolKind::Connector, "g", 1));
    let connector = replica.done(replica.enrolment(), enrol(EnrolKind::Connector, 1))[0];
    let report = AvailabilityChange { connector, stream: 1, up: true, down: Vec::new() };
    replica.done(Actor::BROKER, Body::Availability(AvailabilityChanges { changes: vec![report] }));
    let delete = Body::DeleteConnector(DeleteConnector { connector });
    assert_eq!(replica.refused(owner.clone(), delete.clone()), RejectedCode::InUse);
    replica.done(owner.clone(), Body::Revoke(Revoke { subject: Some(Subject::Connector(connector)) }));
    replica.done(owner, delete);
    assert_eq!([Table::Connector, Table::Availability].map(|table| replica.state.count(table)), [0, 0]);
}
