use proptest::prelude::*;
use prost::Message as _;

use super::*;
use crate::control::{Broker, BrokerList, Brokers, LoginGrant};
use crate::identity::testing::{Cluster, NOW_MS};
use crate::identity::{AUTHORITIES_MAX, Anchors, History, Kind, Phase, leads_to, peer};
use crate::renewal::Renewal;
use crate::{broker_list, grant};

fn admits(anchors: &Anchors, cluster: &Cluster) -> bool {
    peer(cluster.member(Kind::Broker, "1").chain(), anchors, &[Kind::Broker], NOW_MS).is_ok()
}

#[test]
fn a_machine_follows_each_phase_and_never_goes_back() {
    let old = Cluster::new();
    let new = old.successor(None);
    let machine = old.anchors.clone();
    assert!(!admits(&machine, &new));
    let both = old.announce(new.history(Phase::TrustBoth));
    assert!(machine.update(&both).unwrap().needs_renewal);
    assert!(admits(&machine, &old) && admits(&machine, &new));
    assert_eq!(machine.to_json(), old.anchors.to_json());

    assert!(machine.update(&new.announce(new.history(Phase::SignNew))).unwrap().needs_renewal);
    assert_eq!((machine.signing_serial(), machine.pin()), (1, old.anchors.pin()));
    assert_eq!(machine.update(&new.done()).unwrap(), Update { is_changed: true, ..Update::default() });
    assert_eq!(machine.pin(), new.anchors.pin());

    assert!(!machine.update(&both).unwrap().is_changed);
    assert!(machine.update(&old.announce(new.history(Phase::Abandoned))).is_err());
    assert!(!admits(&machine, &old) && admits(&machine, &new));
}

#[test]
fn a_rollback_drops_the_new_authority_for_good() {
    let old = Cluster::new();
    let new = old.successor(None);
    old.anchors.update(&old.announce(new.history(Phase::Abandoned))).unwrap();
    assert!(!old.anchors.update(&new.done()).unwrap().is_changed);
    assert!(old.anchors.update(&new.successor(None).done()).is_err(), "its root is dropped too");
    assert!(admits(&old.anchors, &old) && !admits(&old.anchors, &new));
}

#[test]
fn a_sleeping_machine_and_an_old_pin_follow_a_full_history() {
    let first = Cluster::new();
    let pin = first.anchors.pin();
    let last = (2..AUTHORITIES_MAX).fold(first.successor(None), |cluster, _| cluster.successor(None));
    first.anchors.update(&Authorities::from_json(&last.done().to_json()).unwrap()).unwrap();
    assert!(admits(&first.anchors, &last) && first.anchors.answers_to(pin));

    let mut after_theft = last.successor(Some(5));
    let shortened = last.done().followed_by(after_theft.newest().clone()).unwrap();
    assert!(first.anchors.update(&after_theft.announce(shortened)).unwrap().is_emergency);
}

#[test]
fn stolen_intermediates_cannot_name_a_successor() {
    let honest = Cluster::new();
    let mut forged = honest.successor(None);
    forged.newest().succession.as_mut().unwrap().by_root = None;
    assert!(matches!(honest.anchors.update(&forged.done()), Err(Error::Unendorsed(_))));
    assert!(!honest.anchors.update(&honest.announce(forged.history(Phase::Abandoned))).unwrap().is_changed);

    // Nor can a root of the thief's own, alone or beside the real intermediates.
    let foreign = Cluster::new().successor(Some(5));
    assert!(honest.anchors.update(&foreign.done()).is_err());
    let mut mixed = foreign.history(Phase::Done);
    mixed.all[0].intermediates = honest.done().newest().intermediates.clone();
    assert!(foreign.try_announce(mixed).is_err());
    assert_eq!(honest.anchors.authorities(), None);
}

#[test]
fn a_pin_given_by_hand_covers_the_whole_successor() {
    let old = Cluster::new();
    let mut new = old.successor(None);
    new.newest().succession.as_mut().unwrap().by_root = None;
    let offered = old.announce(new.history(Phase::TrustBoth));
    assert!(old.anchors.trust(&offered, old.anchors.pin()).is_err());
    let mut changed = new.history(Phase::TrustBoth);
    changed.all[1].intermediates.swap(1, 2);
    assert!(old.try_announce(changed).is_err());

    old.anchors.trust(&offered, new.anchors.pin()).unwrap();
    assert!(old.anchors.update(&new.done()).unwrap().is_changed);
}

#[test]
fn a_thief_can_neither_outbid_nor_hide_an_emergency() {
    let stolen = Cluster::new();
    let new = stolen.successor(Some(5));
    let machine = stolen.anchors.clone();
    machine.update(&stolen.announce(stolen.done().revised(u64::MAX))).unwrap();
    assert!(machine.update(&new.done()).unwrap().is_emergency);
    assert!(!admits(&machine, &stolen) && !machine.answers_to(stolen.anchors.pin()));
    assert!(stolen.try_announce(new.history(Phase::Abandoned)).is_err());

    let mut shortened = new.successor(None).history(Phase::TrustBoth);
    shortened.all.remove(1);
    shortened.all[1].link = None;
    assert!(stolen.try_announce(shortened).is_err());
}

#[test]
fn a_history_need_not_contain_the_machines_authority() {
    let old = Cluster::new();
    let new = old.successor(None);
    old.anchors.update(&old.done()).unwrap();
    let alone = History::first(old.anchors.cluster_id(), new.done().newest().clone());
    assert!(old.anchors.update(&new.announce(alone)).unwrap().is_changed);
}

#[test]
fn what_a_dropped_authority_signed_counts_only_where_intended() {
    for since_ms in [None, Some(5)] {
        let old = Cluster::new();
        let anchors = &old.anchors;
        anchors.update(&old.successor(since_ms).done()).unwrap();
        let login = LoginGrant { version: grant::GRANT_VERSION, expires_ms: u64::MAX, ..LoginGrant::default() };
        let login = grant::sign(&login, |bytes| old.sign_bytes(Role::Clients, bytes)).unwrap();
        assert_eq!(grant::verify(&login, anchors, NOW_MS).is_ok(), since_ms.is_none());

        let list = BrokerList { brokers: vec![Broker::default()], ..BrokerList::default() }.encode_to_vec();
        let signature = old.sign_bytes(Role::Brokers, &list).unwrap();
        let brokers = Brokers { list, signature, signer: old.done().newest().certificate(Role::Brokers).to_vec() };
        assert!(broker_list::verify(anchors, &brokers, NOW_MS).is_err());
        assert_eq!(broker_list::verify_saved(anchors, &brokers, NOW_MS).is_ok(), since_ms.is_none());

        let renewal = Renewal::new(&old.member(Kind::Client, "c1"), Vec::new()).unwrap();
        assert!(renewal.verify(anchors, NOW_MS).is_err());
        assert_eq!(renewal.verify_for_exchange(anchors, NOW_MS).unwrap().authority, 0);
    }
}

#[test]
fn neither_a_leaf_nor_a_foreign_ca_is_a_link() {
    let cluster = Cluster::new();
    let leaf = cluster.member(Kind::Broker, "1").chain()[0].clone();
    let foreign = Cluster::new().successor(None).done().pin_chain(1).remove(0);
    for first in [leaf, foreign] {
        assert!(!leads_to(&[first, cluster.anchors.certificate(Role::Brokers)], cluster.anchors.pin()));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn no_order_of_announcements_revives_a_dropped_authority(order in prop::collection::vec(0..7usize, 1..16)) {
        let first = Cluster::new();
        let second = first.successor(None);
        let offers = [
            first.done(),
            first.announce(second.history(Phase::TrustBoth)),
            second.announce(second.history(Phase::SignNew)),
            first.announce(second.history(Phase::RollingBack)),
            first.announce(second.history(Phase::Abandoned)),
            second.done(),
            second.successor(Some(5)).done(),
        ];
        let machine = &first.anchors;
        for at in order {
            let dropped: Vec<u64> = (0..=machine.newest_serial()).filter(|serial| !machine.trusts(*serial)).collect();
            let _ = machine.update(&offers[at]);
            prop_assert!(dropped.iter().all(|serial| !machine.trusts(*serial)));
        }
    }
}
