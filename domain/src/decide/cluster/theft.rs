//! Recovery from a stolen broker or a leaked backup.
//!
//! **Invariant:** afterwards no credential works that a broker could have seen or created, and no new secret is sealed for
//! a key from before. Certificates recorded since the theft lose their rows, so their holders return as after a restore:
//! with a chain of renewals from an older key, or through an administrator.

use std::collections::BTreeSet;

use super::{ca, epoch, secret};
use crate::command::{EmergencyRotation, RecoverFromTheft, Subject, Suspects};
use crate::decide::machines::{ephemeral, join_rule};
use crate::decide::people::{access, account, invitation_mail, login, portal_token};
use crate::decide::policy::delegation;
use crate::decide::{Draft, cluster, invalid};
use crate::rows::{
    Account, Broker, BrokerRole, Certificate, Cluster, Ephemeral, JoinRule, Login, LoginCode, PortalToken, Readmission,
    Row,
};
use crate::{Event, Rejected, RejectedCode};

pub(crate) fn recover(draft: &mut Draft, recovery: &RecoverFromTheft) -> Result<(), Rejected> {
    draft.need_broker()?;
    draft.need_broker_role(BrokerRole::Issuer)?;
    if recovery.stolen.contains(&draft.proposer) {
        return Err(invalid("a broker cannot report itself as stolen"));
    }
    for node in &recovery.stolen {
        access::void(draft, Subject::Broker(*node))?;
    }
    let Some(rotation) = &recovery.rotation else { return Ok(()) };
    let suspects = &rotation.suspects;
    if suspects.kept_sha256(draft.state) != rotation.kept_sha256 {
        let message =
            "a passkey or join rule has just changed: repeat the command; if this recurs, block the `web` port first";
        return Err(Rejected::new(RejectedCode::Conflict, message));
    }
    let is_alone = draft.state.rows::<Broker>().filter(|broker| !broker.removed).count() == 1;
    if !is_alone && let Some(Broker { name, .. }) = suspects.locked_out_broker(draft.state, draft.proposer) {
        let message =
            format!("broker `{name}` has just got a new certificate, and would be locked out: repeat the command");
        return Err(Rejected::new(RejectedCode::Conflict, message));
    }
    replace_keys(draft, rotation)?;
    let listed = BTreeSet::from_iter(&suspects.certificates);
    delete_rows(draft, |row: &Certificate| suspects.is_suspect(row, listed.contains(&row.serial)));
    // The thief may have a copy of this broker's disk. Its old key is needed only to stay connected to other brokers.
    if is_alone {
        delete_rows(draft, |row: &Certificate| row.subject.contains("/broker/"));
    }
    delete_rows(draft, |row: &Readmission| !row.rejected);
    revoke_credentials(draft, suspects)?;
    cluster::recover_owner(draft, &rotation.owner_sha256)
}

fn replace_keys(draft: &mut Draft, rotation: &EmergencyRotation) -> Result<(), Rejected> {
    let own = draft.proposer;
    // The thief may have published keys in any broker's name. Each broker publishes its own again.
    for broker in Vec::from_iter(draft.state.rows::<Broker>().filter(|broker| !broker.removed)) {
        let sealing_key = if broker.node == own { rotation.sealing_key.clone() } else { Vec::new() };
        draft.put_quiet(&Broker { sealing_key, checkpoint_key: Vec::new(), ..broker });
    }
    ca::replace(draft, rotation.expect_revision, &rotation.successor, &rotation.document)?;
    crate::decide::machines::phone::discard_all_keys(draft);
    super::server_key::drop_all(draft);
    secret::replace_all(draft, &rotation.secret_keys)?;
    super::web_certificate::cancel_orders(draft);
    let cluster = draft.state.cluster().unwrap_or_default();
    draft.emit(Event::ClusterPut(Cluster { knock_secret: rotation.knock_secret.clone(), ..cluster }));
    Ok(())
}

fn revoke_credentials(draft: &mut Draft, suspects: &Suspects) -> Result<(), Rejected> {
    // Also the sign-ins that do not count at present, such as a quarantined user's.
    for login in Vec::from_iter(draft.state.rows::<Login>()) {
        login::end(draft, &login);
    }
    delete_rows(draft, |_: &LoginCode| true);
    for token in Vec::from_iter(draft.state.rows::<PortalToken>().filter(|row| row.expires_ms > draft.now_ms())) {
        portal_token::end(draft, &token);
    }
    // The thief may have changed any group or identity provider, so nobody keeps a role.
    invitation_mail::remember_roles(draft);
    epoch::void_tokens(draft);
    delegation::remove_leads(draft);
    account::void_grants(draft);
    for row in Vec::from_iter(draft.state.rows::<Account>().filter(|row| suspects.has_account(row))) {
        account::void(draft, row.id());
    }
    for rule in Vec::from_iter(draft.state.rows::<JoinRule>().filter(|rule| suspects.has_changed(rule.id()))) {
        join_rule::delete(draft, &rule.spec.name)?;
    }
    for identity in Vec::from_iter(draft.state.rows::<Ephemeral>()) {
        // Joining again must not undo a revocation.
        if identity.subject.and_then(|subject| draft.state.enrolled(subject)).is_none_or(|row| !row.revoked) {
            ephemeral::end(draft, &identity);
        }
    }
    Ok(())
}

fn delete_rows<R: Row>(draft: &mut Draft, is_selected: impl Fn(&R) -> bool) {
    for key in Vec::from_iter(draft.state.rows::<R>().filter(is_selected).map(|row| row.key())) {
        draft.delete_quiet(R::TABLE, key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{AddSecretKey, BrokerKey, CaStep, CertificateIssued, ChangeCa, RewindTime, SetPhoneAccess};
    use crate::credential::CredentialKind;
    use crate::rows::{CaAuthority, EnrolKind, KeyShare, Passkey, Secret, SecretScope};
    use crate::testing::{self, NODE, Replica};
    use crate::theft::Review;
    use crate::{Actor, Body, Envelope, Id, RowChange, State};

    const THEFT_MS: u64 = 2_000_000;

    fn shares() -> Vec<KeyShare> {
        vec![KeyShare { node: NODE, sealed: vec![1], sealing_key: vec![2; 32] }]
    }

    fn authority(serial: u64) -> CaAuthority {
        CaAuthority {
            serial,
            fingerprint: serial.to_string(),
            own_expires_ms: u64::MAX,
            imported: None,
            shares: shares(),
        }
    }

    /// A cluster with broker 8 (certificate 1) and a connector (certificate 2), at the time of the theft.
    fn robbed() -> (Replica, Subject) {
        let mut replica = Replica::new();
        let step = Some(CaStep::Publish(authority(0)));
        replica.done(Actor::BROKER, Body::ChangeCa(ChangeCa { document: vec![1], step, ..ChangeCa::default() }));
        for body in
            [testing::broker(8), testing::apply(testing::group_objects()), testing::key(EnrolKind::Connector, "g", 9)]
        {
            replica.done(replica.owner(), body);
        }
        let connector =
            Subject::Connector(replica.done(replica.enrolment(), testing::enrol(EnrolKind::Connector, 2))[0]);
        certify(&mut replica, Subject::Broker(8), 1);
        certify(&mut replica, connector, 2);
        replica.now_ms = THEFT_MS;
        (replica, connector)
    }

    fn certify(replica: &mut Replica, of: Subject, key: u8) {
        let issued = CertificateIssued {
            serial: key.to_string(),
            subject: format!("spiffe://demo.test/{of}"),
            key_sha256: vec![key; 32],
            not_after_ms: 2 * THEFT_MS,
            of: Some(of),
            ..CertificateIssued::default()
        };
        replica.done(Actor::BROKER, Body::CertificateIssued(issued));
    }

    fn review(replica: &Replica, confirmed: Vec<BrokerKey>) -> Review {
        let mut review = Review::new(THEFT_MS, confirmed);
        replica.changes.events.iter().for_each(|envelope| review.read(&replica.state, envelope));
        review
    }

    fn rotation(replica: &Replica, confirmed: Vec<BrokerKey>) -> Body {
        let suspects = review(replica, confirmed).suspects;
        let rotation = EmergencyRotation {
            expect_revision: replica.state.ca_revision(),
            successor: authority(5),
            document: vec![2],
            knock_secret: vec![3; 32],
            sealing_key: vec![2; 32],
            secret_keys: SecretScope::ALL
                .map(|scope| AddSecretKey {
                    scope: scope as i32,
                    number: replica.state.newest_key(scope as i32).map_or(1, |key| key.number + 1),
                    shares: shares(),
                })
                .into(),
            owner_sha256: vec![40; 32],
            kept_sha256: suspects.kept_sha256(&replica.state),
            suspects,
        };
        Body::RecoverFromTheft(RecoverFromTheft { stolen: Vec::new(), rotation: Some(Box::new(rotation)) })
    }

    fn serials(replica: &Replica) -> Vec<String> {
        replica.state.rows::<Certificate>().map(|row| row.serial).collect()
    }

    #[test]
    fn only_the_new_owner_token_is_left() {
        let (mut replica, _) = robbed();
        let body = rotation(&replica, Vec::new());
        assert_eq!(replica.refused(replica.owner(), body.clone()), RejectedCode::Forbidden);
        let made = replica.done(Actor::BROKER, body.clone());
        let left = CredentialKind::ALL.into_iter().flat_map(|kind| replica.state.credentials(kind, None, 0));
        assert_eq!(Vec::from_iter(left.map(|credential| credential.id)), made);
        assert_ne!(replica.state.cluster().unwrap().knock_secret, testing::KNOCK_SECRET);
        assert_eq!(replica.refused(Actor::BROKER, body), RejectedCode::Conflict);
    }

    #[test]
    fn the_key_for_phones_is_discarded() {
        let (mut replica, _) = robbed();
        let portals = testing::objects("{kind: PortalGroup, name: apps, hostname: apps.example.com}");
        let group = replica.done(replica.owner(), testing::apply(portals))[0];
        let access = SetPhoneAccess { group, endpoint: "apps.example.com:51820".into(), ..SetPhoneAccess::default() };
        replica.done(replica.owner(), Body::SetPhoneAccess(access));
        for body in testing::first_cluster_key().into_iter().chain([testing::phone_key(group, [1; 32])]) {
            replica.done(Actor::BROKER, body);
        }
        replica.done(Actor::BROKER, rotation(&replica, Vec::new()));
        assert!(replica.state.phone_access(group).unwrap().public_key.is_empty());
        assert_eq!(replica.state.rows::<Secret>().count(), 0);
    }

    #[test]
    fn certificates_since_the_theft_lose_their_rows_even_if_time_was_taken_back() {
        let (mut replica, connector) = robbed();
        certify(&mut replica, connector, 3);
        replica.now_ms = THEFT_MS - 1_000;
        replica.done(Actor::BROKER, Body::RewindTime(RewindTime { from_ms: 0, to_ms: replica.now_ms, seen_ms: 0 }));
        certify(&mut replica, connector, 4);
        replica.done(Actor::BROKER, rotation(&replica, Vec::new()));
        assert_eq!(serials(&replica), ["1", "2"]);
    }

    #[test]
    fn a_broker_certified_since_the_theft_keeps_only_the_confirmed_key() {
        let (mut replica, _) = robbed();
        let unconfirmed = |replica: &Replica, keys| review(replica, keys).unconfirmed_brokers(&replica.state).len();
        let key = |node, byte| vec![BrokerKey { node, key_sha256: vec![byte; 32] }];
        assert_eq!(unconfirmed(&replica, Vec::new()), 0);
        certify(&mut replica, Subject::Broker(8), 3);
        certify(&mut replica, Subject::Broker(8), 4);
        assert_eq!(
            [Vec::new(), key(8, 9), key(NODE, 4), key(8, 4)].map(|keys| unconfirmed(&replica, keys)),
            [1, 1, 1, 0]
        );
        replica.done(Actor::BROKER, rotation(&replica, key(8, 4)));
        assert_eq!(serials(&replica), ["1", "2", "4"]);
    }

    #[test]
    fn a_broker_that_renews_after_the_review_is_not_locked_out() {
        for node in [8, NODE] {
            let (mut replica, _) = robbed();
            let planned = rotation(&replica, Vec::new());
            certify(&mut replica, Subject::Broker(node), 3);
            assert_eq!(replica.refused(Actor::BROKER, planned), RejectedCode::Conflict);
            replica.done(Actor::BROKER, rotation(&replica, vec![BrokerKey { node, key_sha256: vec![3; 32] }]));
            assert_eq!(serials(&replica), ["1", "2", "3"]);
        }
    }

    #[test]
    fn an_earlier_certificate_in_the_name_of_the_proposer_blocks_nothing() {
        let (mut replica, _) = robbed();
        certify(&mut replica, Subject::Broker(NODE), 3);
        replica.now_ms += 600_000;
        replica.done(Actor::BROKER, rotation(&replica, Vec::new()));
        assert_eq!(serials(&replica), ["1", "2"]);
    }

    #[test]
    fn a_machine_first_certified_since_the_theft_is_listed_as_quarantined() {
        let (mut replica, _) = robbed();
        // Before the join token expires.
        replica.now_ms = replica.state.time_ms();
        let late = Subject::Connector(replica.done(replica.enrolment(), testing::enrol(EnrolKind::Connector, 3))[0]);
        replica.now_ms = THEFT_MS;
        certify(&mut replica, late, 3);
        assert!(replica.state.quarantined_holders(0).is_empty());
        replica.done(Actor::BROKER, rotation(&replica, Vec::new()));
        assert_eq!(Vec::from_iter(replica.state.quarantined_holders(0).iter().map(|it| it.subject)), [late]);
    }

    #[test]
    fn a_join_rule_added_after_the_review_does_not_survive() {
        let (mut replica, _) = robbed();
        let planned = rotation(&replica, Vec::new());
        let rule = "{kind: JoinRule, name: r, issuer: 'https://ci.test', audience: us, claims: {sub: job}, connector_group: g}";
        replica.done(replica.owner(), testing::apply(testing::objects(rule)));
        assert_eq!(replica.refused(Actor::BROKER, planned), RejectedCode::Conflict);
        replica.done(Actor::BROKER, rotation(&replica, Vec::new()));
        assert_eq!(replica.state.rows::<JoinRule>().count(), 0);
    }

    #[test]
    fn a_new_passkey_outdates_the_review_but_a_sign_in_does_not() {
        let kept = |count: usize, counter: u32| {
            let passkeys = vec![Passkey { public_key: vec![1], counter, ..Passkey::default() }; count];
            let row = Account { id: Some(Id::new(1, 90)), passkeys, ..Account::default() };
            let value = Some(prost::Message::encode_to_vec(&row).into());
            let rows = [RowChange { table: Account::TABLE as u8, key: row.key(), value }];
            Suspects::default().kept_sha256(&State::load(Default::default(), rows).unwrap())
        };
        assert_eq!(kept(1, 0), kept(1, 5));
        assert_ne!(kept(1, 0), kept(2, 0));
    }

    #[test]
    fn the_only_broker_left_gives_up_its_own_old_key() {
        let (mut replica, _) = robbed();
        certify(&mut replica, Subject::Broker(NODE), 3);
        replica.done(Actor::BROKER, Body::RecoverFromTheft(RecoverFromTheft { stolen: vec![8], rotation: None }));
        replica.done(Actor::BROKER, rotation(&replica, vec![BrokerKey { node: NODE, key_sha256: vec![3; 32] }]));
        assert_eq!(serials(&replica), ["2"]);
    }

    #[test]
    fn a_key_that_its_broker_has_replaced_meanwhile_confirms_nothing() {
        for (days, unconfirmed) in [(1, 0), (10, 1)] {
            let (mut replica, _) = robbed();
            replica.now_ms += days * 86_400_000;
            let renewal = CertificateIssued {
                serial: "3".to_owned(),
                subject: "spiffe://demo.test/broker/8".to_owned(),
                key_sha256: vec![3; 32],
                of: Some(Subject::Broker(8)),
                replaces: "1".to_owned(),
                ..CertificateIssued::default()
            };
            replica.done(Actor::BROKER, Body::CertificateIssued(renewal));
            let review = review(&replica, vec![BrokerKey { node: 8, key_sha256: vec![1; 32] }]);
            assert_eq!(review.unconfirmed_brokers(&replica.state).len(), unconfirmed, "after {days} days");
        }
    }

    #[test]
    fn only_passkeys_known_to_be_older_than_the_theft_are_kept() {
        let (replica, _) = robbed();
        let account = Account { id: Some(Id::new(1, 90)), passkeys: vec![Passkey::default()], ..Account::default() };
        assert!(Review::new(THEFT_MS, Vec::new()).suspects.has_account(&account), "without a journal");
        let mut review = review(&replica, Vec::new());
        assert!(!review.suspects.has_account(&account));
        assert!(review.suspects.has_account(&Account { has_password: true, ..account.clone() }));
        let event = Some(Event::AccountPut(account.clone()));
        review.read(&replica.state, &Envelope { time_ms: THEFT_MS, event, ..Envelope::default() });
        assert!(review.suspects.has_account(&account));
    }
}
