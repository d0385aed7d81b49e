use super::ca;
use crate::command::{CaStep, CertificateIssued, ChangeCa, Forget, PutSealingKey, Revoke, Subject};
use crate::decide::Draft;
use crate::rows::AuthorityStanding::{Compromised, Retired, Trusted, Unknown};
use crate::rows::{CaAuthority, CaImported, Certificate, EnrolKind, KeyShare};
use crate::testing::{NODE, Replica, SEALING_KEY, authority, broker, change_ca, enrol, key};
use crate::{Actor, Body, RejectedCode};

const OWN: Subject = Subject::Broker(NODE);

fn published() -> Replica {
    let mut replica = Replica::new();
    replica.done(Actor::BROKER, Body::PutSealingKey(PutSealingKey { public_key: SEALING_KEY.to_vec() }));
    step(&mut replica, CaStep::Publish(authority(0)));
    replica
}

#[track_caller]
fn step(replica: &mut Replica, step: CaStep) {
    replica.now_ms += 1;
    replica.done(replica.owner(), Body::ChangeCa(change_ca(&replica.state, step)));
}

#[track_caller]
fn refused(replica: &mut Replica, step: CaStep) -> RejectedCode {
    replica.refused(replica.owner(), Body::ChangeCa(change_ca(&replica.state, step)))
}

fn certificate(
    replica: &Replica,
    of: Subject,
    authority: u64,
    knows: Option<u64>,
    replaces: &str,
) -> CertificateIssued {
    CertificateIssued {
        serial: replica.state.position().to_string(),
        subject: format!("spiffe://demo.test/{of}"),
        key_sha256: vec![1; 32],
        not_after_ms: replica.now_ms + 1_000,
        of: Some(of),
        authority,
        knows,
        replaces: replaces.to_owned(),
    }
}

/// Returns the serial number.
#[track_caller]
fn certify(replica: &mut Replica, of: Subject, authority: u64, knows: Option<u64>, replaces: &str) -> String {
    replica.now_ms += 1;
    let issued = certificate(replica, of, authority, knows, replaces);
    replica.done(Actor::BROKER, Body::CertificateIssued(issued.clone()));
    issued.serial
}

/// A workload with two instances.
fn workload(replica: &mut Replica) -> Subject {
    replica.done(replica.owner(), key(EnrolKind::Workload, "billing", 2));
    replica.done(replica.enrolment(), enrol(EnrolKind::Workload, 1));
    Subject::Workload(*replica.done(replica.enrolment(), enrol(EnrolKind::Workload, 2)).last().unwrap())
}

/// How many holders block the next step if all are connected, and if none is.
fn blocking(replica: &Replica) -> [usize; 2] {
    let ca = replica.state.ca().unwrap();
    let holders = replica.state.certificate_holders(replica.now_ms);
    [true, false].map(|is_connected| holders.iter().filter(|holder| ca.is_blocked_by(holder, is_connected)).count())
}

#[test]
fn a_rotation_goes_through_its_phases_in_order_and_waits_for_brokers() {
    let mut replica = published();
    step(&mut replica, CaStep::Start(authority(5)));
    for early in [CaStep::Publish(authority(0)), CaStep::Start(authority(6)), CaStep::SignNew(()), CaStep::Finish(())] {
        assert_eq!(refused(&mut replica, early), RejectedCode::Conflict);
    }
    certify(&mut replica, OWN, 0, Some(5), "");
    let stale = Body::ChangeCa(change_ca(&replica.state, CaStep::RollBack(())));
    step(&mut replica, CaStep::SignNew(()));
    assert_eq!(replica.refused(Actor::BROKER, stale), RejectedCode::Conflict);
    assert_eq!(refused(&mut replica, CaStep::Finish(())), RejectedCode::Conflict);
    certify(&mut replica, OWN, 5, Some(5), "");
    step(&mut replica, CaStep::Finish(()));
    let standings = [0, 5, 6].map(|serial| replica.state.authority_standing(serial));
    assert_eq!(standings, [Retired, Trusted { expires_ms: u64::MAX }, Unknown]);
    assert_eq!(refused(&mut replica, CaStep::RollBack(())), RejectedCode::Conflict);
}

#[test]
fn an_abandoned_authority_never_returns() {
    let mut replica = published();
    step(&mut replica, CaStep::Start(authority(5)));
    certify(&mut replica, OWN, 5, Some(5), "");
    step(&mut replica, CaStep::SignNew(()));
    step(&mut replica, CaStep::RollBack(()));
    assert_eq!(replica.state.ca().unwrap().signing().serial, 0);
    assert_eq!(refused(&mut replica, CaStep::Abandon(())), RejectedCode::Conflict);
    certify(&mut replica, OWN, 0, Some(5), "");
    step(&mut replica, CaStep::Abandon(()));
    assert_eq!(replica.state.authority_standing(5), Retired);
    assert_eq!(refused(&mut replica, CaStep::Start(authority(5))), RejectedCode::Conflict);
}

#[test]
fn force_leaves_only_a_minority_of_voters_behind() {
    let mut replica = published();
    replica.done(replica.owner(), broker(8));
    replica.done(replica.owner(), broker(9));
    step(&mut replica, CaStep::Start(authority(5)));
    let forced = Body::ChangeCa(ChangeCa { force: true, ..change_ca(&replica.state, CaStep::SignNew(())) });
    certify(&mut replica, OWN, 0, Some(5), "");
    assert_eq!(replica.refused(replica.owner(), forced.clone()), RejectedCode::Conflict);
    certify(&mut replica, Subject::Broker(8), 0, Some(5), "");
    assert_eq!(refused(&mut replica, CaStep::SignNew(())), RejectedCode::Conflict);
    replica.refused(replica.directory(), forced.clone());
    replica.done(replica.owner(), forced);
}

#[test]
fn each_instance_blocks_while_it_is_connected_or_needs_an_upgrade() {
    let mut replica = published();
    let billing = workload(&mut replica);
    let old_build = certify(&mut replica, billing, 0, None, "");
    let first = certify(&mut replica, billing, 0, Some(0), "");
    assert!(!replica.state.is_renewal_prompted(&first, Some(0)));
    step(&mut replica, CaStep::Start(authority(5)));
    certify(&mut replica, OWN, 5, Some(5), "");
    assert_eq!(blocking(&replica), [2, 1]);
    let second = certify(&mut replica, billing, 0, Some(5), &first);
    assert_eq!(blocking(&replica), [1, 1]);
    assert_eq!(
        [&old_build, &first, &second].map(|it| replica.state.is_renewal_prompted(it, Some(5))),
        [true, false, false]
    );
    step(&mut replica, CaStep::SignNew(()));
    assert_eq!(blocking(&replica), [2, 1]);
    replica.done(replica.owner(), Body::Revoke(Revoke { subject: Some(billing) }));
    assert_eq!(blocking(&replica), [0, 0]);
}

#[test]
fn an_old_build_keeps_its_last_certificate_and_blocks_until_it_is_revoked() {
    let mut replica = published();
    let billing = workload(&mut replica);
    certify(&mut replica, billing, 0, None, "");
    let last = certify(&mut replica, billing, 0, None, "");
    let kept_after_a_year = |replica: &mut Replica| {
        replica.now_ms += 365 * 86_400_000;
        let rows = replica.state.over(replica.now_ms);
        replica.done(Actor::BROKER, Body::Forget(Forget { rows }));
        Vec::from_iter(replica.state.rows::<Certificate>().map(|row| row.serial))
    };
    assert_eq!(kept_after_a_year(&mut replica), [last]);
    step(&mut replica, CaStep::Start(authority(5)));
    certify(&mut replica, OWN, 0, Some(5), "");
    assert_eq!(blocking(&replica), [1, 1]);
    replica.done(replica.owner(), Body::Revoke(Revoke { subject: Some(billing) }));
    assert!(kept_after_a_year(&mut replica).is_empty());
}

#[test]
fn an_import_limits_the_expiry_and_is_required_of_the_successor_until_a_renewal_drops_it() {
    let mut replica = published();
    let expires_ms = replica.now_ms + 100;
    let imported = Some(CaImported { expires_ms, ..CaImported::default() });
    step(&mut replica, CaStep::Import(CaAuthority { imported, ..authority(0) }));
    step(&mut replica, CaStep::Renew(authority(0)));
    assert_eq!(replica.state.authority_standing(0), Trusted { expires_ms });
    step(&mut replica, CaStep::Start(authority(5)));
    certify(&mut replica, OWN, 0, Some(5), "");
    assert_eq!(refused(&mut replica, CaStep::SignNew(())), RejectedCode::Conflict);
    replica.now_ms = expires_ms;
    step(&mut replica, CaStep::Renew(authority(0)));
    step(&mut replica, CaStep::SignNew(()));
}

#[test]
fn keys_are_shared_only_for_the_current_sealing_key_of_an_issuer() {
    let mut replica = published();
    replica.done(Actor::BROKER, Body::PutSealingKey(PutSealingKey { public_key: vec![4; 32] }));
    assert_eq!(replica.state.ca().unwrap().current.lacking(&replica.state).len(), 1);
    assert_eq!(refused(&mut replica, CaStep::Start(authority(5))), RejectedCode::Conflict);
    let share = |node| KeyShare { node, sealed: vec![2], sealing_key: vec![4; 32] };
    step(&mut replica, CaStep::Share(CaAuthority { shares: vec![share(99), share(NODE)], ..authority(0) }));
    assert_eq!(replica.state.ca().unwrap().current.shares, [share(NODE)]);
    assert_eq!(replica.state.ca_revision(), 1);
}

#[test]
fn an_emergency_compromises_both_authorities_and_stops_renewals_of_unknown_certificates() {
    let mut replica = published();
    let billing = workload(&mut replica);
    let known = certify(&mut replica, billing, 0, Some(0), "");
    step(&mut replica, CaStep::Start(authority(5)));
    let mut draft = Draft::by(&mut replica.state, &mut replica.changes, replica.now_ms, NODE, Actor::BROKER);
    ca::replace(&mut draft, 2, &authority(6), &[1]).unwrap();
    draft.finish(crate::history::Cause::Admin);
    assert_eq!([0, 5].map(|serial| replica.state.authority_standing(serial)), [Compromised; 2]);
    for (of, authority) in [(OWN, 0), (billing, 0), (billing, 6)] {
        let body = Body::CertificateIssued(certificate(&replica, of, authority, Some(0), "unknown"));
        assert_eq!(replica.refused(Actor::BROKER, body), RejectedCode::Conflict);
    }
    certify(&mut replica, billing, 6, Some(6), &known);
}
