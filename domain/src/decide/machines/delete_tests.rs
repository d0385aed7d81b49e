//! Deleting revoked machines and workloads.

use crate::command::*;
use crate::id::Id;
use crate::rows::{self, AdminRole, EnrolKind};
use crate::spec::{Key, Kind, Object};
use crate::state::IndexKey;
use crate::testing::{NODE, Replica, apply, enrol, key};

const HOMES: &str = "{kind: Region, name: eu, latitude: 1, longitude: 1}\n---\n\
    {kind: ConnectorGroup, name: home, region: eu}\n---\n{kind: Site, name: home}\n---\n\
    {kind: PortalGroup, name: home, hostname: apps.example.com}";
const PLACED: &str = "{kind: Workload, name: billing, site: home, addresses: [10.0.0.5]}";
const KINDS: [EnrolKind; 5] =
    [EnrolKind::Connector, EnrolKind::Gateway, EnrolKind::Agent, EnrolKind::Portal, EnrolKind::Workload];

fn file(text: &str) -> Body {
    let objects = crate::document::parse("f", text, &|_, _| Err(String::new())).unwrap();
    let put = |(_, object)| {
        let compiled = if let Object::Policy(policy) = &object { crate::policy::compile(policy).ok() } else { None };
        ApplyPut::new(object, compiled)
    };
    apply(objects.into_iter().map(put).collect())
}

fn policy(name: &str, cedar: &str) -> Body {
    file(&format!("kind: Policy\nname: {name}\ncedar: '{cedar}'\n"))
}

fn revoke(subject: Subject) -> Body {
    Body::Revoke(Revoke { subject: Some(subject) })
}

fn certificate(subject: Subject, serial: &str) -> Body {
    let (serial, key_sha256) = (serial.to_owned(), vec![1; 32]);
    Body::CertificateIssued(CertificateIssued { serial, key_sha256, of: Some(subject), ..Default::default() })
}

fn enrolled(replica: &mut Replica, kind: EnrolKind) -> Subject {
    replica.done(replica.owner(), file(HOMES));
    replica.done(replica.owner(), key(kind, "home", 2));
    kind.subject(replica.done(replica.enrolment(), enrol(kind, 1))[0]).unwrap()
}

/// Creates the workload `billing` without a site.
fn billing(replica: &mut Replica, secret: u8) -> Id {
    let Body::CreateEnrolKey(create) = key(EnrolKind::Workload, "billing", 1) else { panic!("a key") };
    replica.done(replica.owner(), Body::CreateEnrolKey(CreateEnrolKey { secret_sha256: vec![secret; 32], ..create }));
    replica.state.find::<rows::Workload>(IndexKey::name("billing")).unwrap().id()
}

#[test]
fn what_is_revoked_can_be_deleted_and_never_gets_a_certificate_again() {
    for kind in KINDS {
        let mut replica = Replica::new();
        let (owner, subject) = (replica.owner(), enrolled(&mut replica, kind));
        replica.done(Actor::BROKER, certificate(subject, "01"));
        assert_eq!(replica.refused(owner.clone(), Body::delete(subject)), RejectedCode::InUse);
        replica.done(owner.clone(), revoke(subject));
        replica.done(owner.clone(), Body::delete(subject));
        assert_eq!(replica.state.count(subject.table()), 0);

        assert_eq!(replica.refused(Actor::BROKER, certificate(subject, "02")), RejectedCode::Forbidden);
        for body in [Body::delete(subject), revoke(subject), Body::Release(Release::of(subject))] {
            assert_eq!(replica.refused(owner.clone(), body), RejectedCode::NotFound);
        }
        // Repeating the enrolment does not bring the row back.
        replica.propose_with(replica.enrolment(), enrol(kind, 1), None);
        assert_eq!(replica.state.count(subject.table()), 0);
    }
}

#[test]
fn deleting_needs_an_administrator_and_is_not_for_brokers() {
    let mut replica = Replica::new();
    let (owner, subject) = (replica.owner(), enrolled(&mut replica, EnrolKind::Gateway));
    replica.done(owner.clone(), revoke(subject));
    let token = CreateToken {
        name: "t".into(),
        role: AdminRole::Auditor as i32,
        secret_sha256: vec![3; 32],
        life_ms: 0,
        ..Default::default()
    };
    let auditor = Actor::token(replica.done(owner.clone(), Body::CreateToken(token))[0], 1);
    for actor in [auditor, replica.directory(), Actor::BROKER] {
        assert_eq!(replica.refused(actor, Body::delete(subject)), RejectedCode::Forbidden);
    }
    for subject in [None, Some(Subject::Broker(NODE))] {
        assert_eq!(
            replica.refused(owner.clone(), Body::DeleteRevoked(DeleteRevoked { subject })),
            RejectedCode::Invalid
        );
    }
}

#[test]
fn a_later_workload_of_the_same_name_inherits_bars_but_neither_permits_nor_secrets() {
    let mut replica = Replica::new();
    let (owner, old) = (replica.owner(), billing(&mut replica, 7));
    let policies = [
        ("permit", r#"permit(principal == Workload::"billing", action, resource);"#),
        ("forbid", r#"forbid(principal == Workload::"billing", action, resource);"#),
        ("all-but", r#"permit(principal, action, resource) unless { principal == Workload::"billing" };"#),
        ("only", r#"forbid(principal, action, resource) unless { principal == Workload::"billing" };"#),
    ];
    let apply_all = |replica: &mut Replica| {
        policies.map(|(name, cedar)| {
            replica.done(replica.owner(), policy(name, cedar));
        })
    };
    let bound = |replica: &Replica| {
        policies.map(|(name, _)| {
            let reference = &replica.state.find::<rows::Policy>(IndexKey::name(name)).unwrap().references[0];
            if reference.denies { replica.state.restricted(reference).pop_last() } else { reference.id }
        })
    };
    apply_all(&mut replica);
    replica.done(owner.clone(), revoke(Subject::Workload(old)));
    replica.done(owner, Body::delete(Subject::Workload(old)));
    apply_all(&mut replica);
    assert_eq!(bound(&replica), [Some(old); 4]);

    let new = billing(&mut replica, 6);
    assert_eq!(bound(&replica), [old, new, new, old].map(Some));
    apply_all(&mut replica);
    assert_eq!(bound(&replica), [old, new, new, old].map(Some), "applying the same files changes nothing");
    assert_eq!(replica.refused(replica.enrolment(), enrol(EnrolKind::Workload, 1)), RejectedCode::KeyVoid);
}

#[test]
fn a_workload_stays_while_it_blocks_addresses() {
    let mut replica = Replica::new();
    let owner = replica.owner();
    replica.done(owner.clone(), file(&format!("{HOMES}\n---\n{PLACED}")));
    let subject = replica.state.enrolled_named(EnrolKind::Workload, "billing")[0].subject;
    replica.done(owner.clone(), revoke(subject));
    let remove = |kind, name: &str| {
        Body::Apply(Apply { deletes: vec![Key { kind, name: name.to_owned() }.into()], ..Apply::default() })
    };
    assert_eq!(replica.refused(owner.clone(), Body::delete(subject)), RejectedCode::InUse);
    replica.done(owner.clone(), remove(Kind::Workload, "billing"));
    replica.done(owner, Body::delete(subject));
}

#[test]
fn revoking_a_portal_keeps_the_rest_of_its_row() {
    let mut replica = Replica::new();
    let subject = enrolled(&mut replica, EnrolKind::Portal);
    let portal = subject.id().unwrap();
    replica.done(Actor::BROKER, Body::PublishSigningKey(PublishSigningKey { portal, key: vec![4; 65] }));
    let before = replica.state.by_id::<rows::Portal>(portal).unwrap();
    replica.done(replica.owner(), revoke(subject));
    assert_eq!(replica.state.by_id(portal), Some(rows::Portal { revoked: true, generation: 2, ..before }));
}
