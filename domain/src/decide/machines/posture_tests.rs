//! Reports about devices: who may make them, in which order, and what they change.

use std::collections::BTreeMap;

use crate::command::*;
use crate::id::Id;
use crate::rows::{AdminRole, DeviceFacts, EnrolKind};
use crate::spec::{self, Accepted, CLIENT, Object};
use crate::testing::{Replica, apply, enrol, key, user};

const HOUR_MS: u64 = 3_600_000;

fn profile(source: &str) -> spec::Posture {
    let accepted = Accepted { any: vec!["true".into()] };
    spec::Posture {
        name: "encrypted".into(),
        facts: [("disk_encrypted".to_owned(), accepted)].into(),
        source: source.into(),
        max_age_s: 3_600,
        ..Default::default()
    }
}

fn put(profile: spec::Posture) -> Body {
    apply(vec![ApplyPut::new(Object::Posture(Box::new(profile)), None)])
}

fn report(device: Id, source: &str, number: u64, encrypted: bool) -> DeviceFacts {
    let facts: BTreeMap<_, _> = [("disk_encrypted".to_owned(), encrypted.to_string())].into();
    DeviceFacts { device, source: source.into(), number, at_ms: 0, facts }
}

/// A device, and a token that may report about it.
fn replica() -> (Replica, Id, Actor) {
    let mut replica = Replica::new();
    replica.done(replica.directory(), Body::CreateUser(user("ann")));
    replica.done(replica.owner(), key(EnrolKind::Device, "ann", 1));
    let device = *replica.done(replica.enrolment(), enrol(EnrolKind::Device, 9)).last().unwrap();
    let token = CreateToken {
        name: "intune".into(),
        role: AdminRole::Reporter as i32,
        secret_sha256: vec![77; 32],
        life_ms: 100 * HOUR_MS,
        ..Default::default()
    };
    let id = replica.done(replica.owner(), Body::CreateToken(token))[0];
    (replica, device, Actor::token(id, 1))
}

#[test]
fn a_device_reports_in_order_and_only_changes_are_events() {
    let (mut replica, device, _) = replica();
    replica.done(replica.owner(), put(profile("")));
    let satisfied = |replica: &Replica| replica.state.posture_of(device, replica.now_ms).profiles == ["encrypted"];
    assert!(!satisfied(&replica));
    replica.done(Actor::BROKER, Body::ReportFacts(report(device, CLIENT, 1, true)));
    assert!(satisfied(&replica));
    let again = replica.refused(Actor::BROKER, Body::ReportFacts(report(device, CLIENT, 1, false)));
    assert_eq!(again, RejectedCode::Conflict, "a replayed report");

    // Confirming what is known writes no journal row, but keeps the facts fresh.
    let before = replica.state.position();
    replica.now_ms += HOUR_MS / 2;
    replica.done(Actor::BROKER, Body::ReportFacts(report(device, CLIENT, 2, true)));
    assert_eq!(replica.state.position(), before);
    replica.now_ms += HOUR_MS - 1;
    assert!(satisfied(&replica));
    replica.now_ms += 1;
    assert!(!satisfied(&replica), "the last report is an hour old");
    replica.done(Actor::BROKER, Body::ReportFacts(report(device, CLIENT, 3, true)));
    assert!(satisfied(&replica) && replica.state.position() > before);
    replica.done(Actor::BROKER, Body::ReportFacts(report(device, CLIENT, 4, false)));
    assert!(!satisfied(&replica));
}

#[test]
fn a_reporting_token_can_do_nothing_else_and_cannot_speak_for_the_device() {
    let (mut replica, device, reporter) = replica();
    replica.done(replica.owner(), put(profile("intune")));
    replica.done(Actor::BROKER, Body::ReportFacts(report(device, CLIENT, 1, true)));
    assert!(replica.state.posture_of(device, replica.now_ms).profiles.is_empty(), "another source");
    replica.done(reporter.clone(), Body::ReportFacts(report(device, "Intune", 0, true)));
    assert_eq!(replica.state.posture_of(device, replica.now_ms).profiles, ["encrypted"]);

    let refused = |replica: &mut Replica, actor: Actor, body: Body| replica.refused(actor, body);
    let forged = Body::ReportFacts(report(device, "Client", 0, true));
    assert_eq!(refused(&mut replica, reporter.clone(), forged), RejectedCode::Invalid);
    let forged = Body::ReportFacts(report(device, CLIENT, 9, true));
    assert_eq!(refused(&mut replica, reporter.clone(), forged), RejectedCode::Invalid);
    assert_eq!(refused(&mut replica, reporter.clone(), put(profile(""))), RejectedCode::Forbidden);
    let disable = Disable { subject: Some(Disabled::Device(device)), disabled: true };
    assert_eq!(refused(&mut replica, reporter.clone(), Body::Disable(disable)), RejectedCode::Forbidden);

    let old = DeviceFacts { at_ms: replica.now_ms - 1, ..report(device, "intune", 0, false) };
    assert_eq!(refused(&mut replica, reporter.clone(), Body::ReportFacts(old)), RejectedCode::Conflict);
    let future = DeviceFacts { at_ms: replica.now_ms + HOUR_MS, ..report(device, "intune", 0, false) };
    assert_eq!(refused(&mut replica, reporter.clone(), Body::ReportFacts(future)), RejectedCode::Invalid);
    let stranger = Body::ReportFacts(report(Id::new(1, 99_999), "intune", 0, true));
    assert_eq!(refused(&mut replica, reporter, stranger), RejectedCode::NotFound);
}

#[test]
fn facts_of_a_revoked_device_are_deleted() {
    let (mut replica, device, _) = replica();
    replica.done(Actor::BROKER, Body::ReportFacts(report(device, CLIENT, 1, true)));
    assert!(replica.state.over(replica.now_ms).is_empty());
    replica.done(replica.owner(), Body::Revoke(Revoke { subject: Some(Subject::Device(device)) }));
    let over = replica.state.over(replica.now_ms);
    assert_eq!(over.len(), 1);
    replica.done(Actor::BROKER, Body::Forget(Forget { rows: over }));
    assert_eq!(replica.state.rows::<DeviceFacts>().count(), 0);
}

#[test]
fn profiles_that_no_device_could_satisfy_are_refused() {
    let (mut replica, ..) = replica();
    let fact = |name: &str, value: &str, source: &str| {
        let accepted = Accepted { any: vec![value.into()] };
        spec::Posture { facts: [(name.to_owned(), accepted)].into(), ..profile(source) }
    };
    let path = |path: &str| spec::RequiredFile { path: path.into(), sha256: String::new() };
    for (wrong, why) in [
        (fact("disk_encryption", "true", ""), "devices do not report `disk_encryption` themselves"),
        (fact("disk_encrypted", "yes", ""), "`true` or `false`, not `yes`"),
        (fact("os_version", "> 12", ""), "version as `>=12`"),
        (fact("os_version", ">= twelve", ""), "version as `>=12`"),
        (fact("compliant", "true", "CLIENT"), "use another name"),
        (spec::Posture { facts: BTreeMap::new(), ..profile("") }, "is required"),
        (spec::Posture { files: vec![path("agent")], ..profile("") }, "must be an absolute path"),
        (spec::Posture { files: vec![path("C:agent")], ..profile("") }, "must be an absolute path"),
        (spec::Posture { files: vec![path(r"\\server\agent")], ..profile("") }, "must be an absolute path"),
        (spec::Posture { files: vec![path("/agent")], ..profile("intune") }, "remove `source`"),
        (spec::Posture { max_age_s: 5, ..profile("") }, "`max_age_s` must be between"),
    ] {
        let (owner, name) = (replica.owner(), wrong.name.clone());
        let Outcome::Refused(said) = replica.propose_with(owner, put(wrong), None) else { panic!("{name}: {why}") };
        assert!(said.message.contains(why), "{said}");
    }
    replica.done(replica.owner(), put(fact("compliant", "true", "intune")));
}

#[test]
fn a_stored_minimum_that_cannot_be_compared_is_unknown() {
    let mut replica = Replica::new();
    let facts = [("os_version".to_owned(), Accepted { any: vec![">=22H2".into()] })].into();
    replica.done(replica.owner(), put(spec::Posture { facts, ..profile("intune") }));
    let facts = [("os_version".to_owned(), "6.1.7601".to_owned())].into();
    let reported = DeviceFacts { facts, at_ms: replica.now_ms, ..report(Id::new(1, 1), "intune", 0, true) };
    let standing = replica.state.posture_by(&[reported], replica.now_ms);
    assert_eq!((standing.profiles.is_empty(), standing.unknown.is_empty()), (true, false));
}

#[test]
fn a_device_can_have_any_visible_name() {
    for (name, is_enrolled) in [("Ann’s MacBook Pro (2)", true), ("Ann\nroot", false)] {
        let mut replica = Replica::new();
        replica.done(replica.directory(), Body::CreateUser(user("ann")));
        replica.done(replica.owner(), key(EnrolKind::Device, "ann", 1));
        let Body::Enrol(asked) = enrol(EnrolKind::Device, 9) else { panic!("an enrolment") };
        let outcome = replica.propose(replica.enrolment(), Body::Enrol(Enrol { name: name.into(), ..asked }));
        assert_eq!(matches!(outcome, Outcome::Done { .. }), is_enrolled, "{name}");
    }
}
