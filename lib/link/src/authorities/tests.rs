//! A connector without brokers hears of rotations.

use std::sync::Arc;

use selvedge_proto::control::{BrokerList, PortalSettings, Position};
use selvedge_proto::identity::{AUTHORITIES_FILE, Kind, Phase};
use selvedge_proto::tls;

use super::*;
use crate::clock::unix_ms;
use crate::login::Server;
use crate::testing::{Cluster, absent_broker};

const DAY_MS: u64 = 86_400_000;

fn enrolled() -> (Cluster, Arc<End>, tempfile::TempDir) {
    tls::install_provider();
    let (cluster, dir) = (Cluster::new(), tempfile::tempdir().unwrap());
    let end = cluster.connector(dir.path(), &absent_broker(), unix_ms() + DAY_MS);
    (cluster, end, dir)
}

async fn restart(end: Arc<End>) -> Arc<End> {
    // Pending saves hold the directory.
    let dir = end.dir().to_owned();
    let begun = std::time::Instant::now();
    while Arc::strong_count(&end) > 1 {
        assert!(begun.elapsed() < Duration::from_secs(60), "timed out waiting for pending saves");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    drop(end);
    End::open(&dir, Via::default()).unwrap()
}

fn renew(end: &Arc<End>, cluster: &Cluster) {
    let revision = end.stored_revision();
    end.take_identity(cluster.identity(Kind::Connector, "1-5", unix_ms() + DAY_MS), Vec::new()).unwrap();
    end.acknowledge(revision);
}

#[tokio::test]
async fn a_machine_renews_to_acknowledge_and_again_under_the_successor_even_across_restarts() {
    let (old, mut end, _dir) = enrolled();
    let new = old.successor(true, None);
    let sign_new = new.history.in_phase(Phase::SignNew).unwrap();
    assert!(!end.is_outdated());
    for (signer, history) in [(&old, &old.history), (&old, &new.history), (&new, &sign_new)] {
        end.take_authorities(&signer.announce(history));
        end = restart(end).await;
        assert!(end.is_outdated() && !end.must_exchange(), "{:?}", history.phase);
        assert_eq!(Revision::known(end.stored_revision()), history.newest().serial);
        renew(&end, signer);
        end = restart(end).await;
        assert!(!end.is_outdated(), "{:?}", history.phase);
    }
    end.take_authorities(&new.announce(&sign_new.in_phase(Phase::Done).unwrap()));
    let end = restart(end).await;
    assert!(!end.is_outdated() && !end.is_compromised(0));
    assert!(end.is_ahead_of(None), "the retired authority's list still counts");
}

#[tokio::test]
async fn a_portal_keeps_its_phone_key_until_that_is_replaced_even_if_a_broker_lacks_it() {
    use selvedge_proto::control::PhoneSettings;

    let (_cluster, end, _dir) = enrolled();
    let key_after = |seq: u64, public_key: &str, private_key: &str| {
        let phones = PhoneSettings {
            public_key: public_key.into(),
            private_key: private_key.into(),
            ..PhoneSettings::default()
        };
        let position = Some(Position { epoch: 1, seq });
        end.take_portal_settings(PortalSettings { position, phones: Some(phones), ..PortalSettings::default() }, 0);
        let known = end.portal_settings.borrow().clone();
        String::from_utf8(known.unwrap().phones.unwrap().private_key).unwrap()
    };
    assert_eq!(key_after(2, "first", ""), "");
    assert_eq!(key_after(1, "first", "secret"), "secret", "from a broker that lags");
    assert_eq!(key_after(3, "first", ""), "secret");
    assert_eq!(key_after(4, "second", ""), "");
    assert_eq!(key_after(3, "first", "secret"), "");
}

#[tokio::test]
async fn what_a_thief_has_signed_cannot_lock_a_machine_out_after_the_emergency() {
    let (stolen, mut end, _dir) = enrolled();
    let far = Some(Position { epoch: u32::MAX, seq: u64::MAX });
    let near = Some(Position { epoch: 1, seq: 2 });
    let forged = stolen.signed(&BrokerList { position: far, time_ms: unix_ms() + 99 * DAY_MS, ..absent_broker() });
    end.take_brokers(&forged);
    end.take_portal_settings(PortalSettings { position: far, ..PortalSettings::default() }, 0);
    let fence = end.fence(1);
    fence.extend(u64::MAX);
    assert!(end.is_ahead_of(near.as_ref()) && end.has_expired());

    let new = stolen.successor(true, Some(1));
    end.take_authorities(&new.announce(&new.history));
    assert!(!fence.is_open(0));
    for (position, authority) in [(near, 1), (far, 0)] {
        end.take_portal_settings(PortalSettings { position, ..PortalSettings::default() }, authority);
        assert_eq!(end.portal_settings.borrow().as_ref().unwrap().position, near);
    }
    for _ in 0..2 {
        end.take_authorities(&stolen.announce(&stolen.history.revised(u64::MAX)));
        end.take_brokers(&forged);
        assert!(end.is_compromised(0) && end.must_exchange());
        assert!(!end.is_ahead_of(near.as_ref()) && !end.has_expired());
        end = restart(end).await;
    }

    State::forget(end.dir()).unwrap();
    let configured = Server::pinned("localhost:1".to_owned(), stolen.anchors.pin());
    assert_eq!(configured.for_machine(end.dir()).unwrap().pin(), Some(new.anchors.pin()));
}

#[tokio::test]
async fn a_successor_without_the_root_keys_signature_is_trusted_only_by_its_pin() {
    let (old, end, _dir) = enrolled();
    let new = old.successor(false, None);
    let (history, state) = (old.announce(&new.history), State::load(end.dir()).unwrap());
    end.take_authorities(&history);
    for wrong in [Pin::from([1; 32]), old.anchors.pin()] {
        assert!(manual::accept(end.dir(), &state, history.clone(), wrong).is_err());
    }
    end.take_manual_trust();
    assert!(!end.anchors.trusts(1));

    let file = manual::accept(end.dir(), &state, history, new.anchors.pin()).unwrap();
    end.take_manual_trust();
    assert!(end.is_outdated() && !file.exists());
    assert!(restart(end).await.anchors.trusts(1));
}

#[test]
fn a_history_that_cannot_be_saved_applies_but_is_not_acknowledged() {
    let (old, end, _dir) = enrolled();
    let file = end.dir().join(AUTHORITIES_FILE);
    std::fs::create_dir(&file).unwrap();
    end.take_authorities(&old.announce(&old.successor(true, None).history));
    assert!(end.anchors.trusts(1) && end.stored_revision().is_none());
    std::fs::remove_dir(&file).unwrap();
    assert_eq!(Revision::known(end.stored_revision()), 1);

    std::fs::write(&file, "{").unwrap();
    assert!(State::load(end.dir()).unwrap_err().to_string().contains(AUTHORITIES_FILE));
}
