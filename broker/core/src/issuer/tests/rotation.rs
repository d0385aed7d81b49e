use selvedge_domain::rows::{Broker, BrokerRole, Ca, CaAuthority};
use selvedge_proto::identity::{Authorities, Authority, History, Phase};
use selvedge_proto::incoming::Incoming;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;
use crate::secrets::SealingKey;

impl Created {
    fn history(&self) -> Authorities {
        self.issuer.anchors.authorities().unwrap_or_else(|| {
            let first = self.issuer.signer(0).unwrap().authority.clone();
            self.issuer.sign_history(History::first([9; 16], first)).unwrap()
        })
    }

    fn sealing_key(&self) -> SealingKey {
        SealingKey::load_or_make(self.dir.path(), &self.seal).unwrap()
    }

    fn broker(&self, node: u64, role: BrokerRole) -> Broker {
        Broker {
            node,
            roles: vec![role as i32],
            sealing_key: self.sealing_key().public().to_vec(),
            ..Broker::default()
        }
    }

    /// Starts a rotation as the log would, and returns the successor's row.
    fn start(&self, new_root: Option<&RootKey>, compromised_since_ms: Option<u64>) -> CaAuthority {
        let history = self.history();
        let successor = Successor::new(&history, Some(&self.root), new_root, compromised_since_ms, NOW_MS).unwrap();
        let issuer = |node| self.broker(node, BrokerRole::Issuer);
        let brokers = [issuer(1), self.broker(2, BrokerRole::Edge), Broker { removed: true, ..issuer(3) }];
        let (row, history) = self.issuer.start(&history, successor, &brokers, NOW_MS).unwrap();
        assert_eq!(row.shares.iter().map(|share| share.node).collect::<Vec<_>>(), [1]);
        let ca = Ca { next: Some(row.clone()), document: history.to_bytes(), ..Ca::default() };
        self.issuer.follow(&ca, Some(&create().sealing_key())).unwrap();
        assert!(!self.issuer.holds(row.serial), "the share is for another key");
        self.issuer.follow(&ca, Some(&self.sealing_key())).unwrap();
        row
    }

    fn pass(&self, phases: &[Phase]) {
        for phase in phases {
            self.issuer.adopt(&self.issuer.advance(&self.history(), *phase).unwrap(), None).unwrap();
        }
    }

    fn reopened(&self) -> Issuer {
        Issuer::open(&self.dir.path().join("issuer"), &self.seal).unwrap()
    }

    fn signs_with(&self) -> u64 {
        member(&self.reopened(), Kind::Client).peer().unwrap().authority
    }

    fn answers_to(&self, pin: Pin) -> bool {
        let time: tls::TimeSource = Arc::new(|| NOW_MS);
        let web = self.issuer.issue_web(&["broker.example".to_owned()], NOW_MS).unwrap();
        let server = tls::web_server(&web, &pinned(&web, self.issuer.anchors()).unwrap(), false).unwrap();
        exchange(tls::pinned_web_client(pin, &time).unwrap(), server).0.is_ok()
    }
}

#[test]
fn a_rotation_changes_the_signer_in_its_second_phase_and_erases_the_old_keys_in_its_last() {
    let created = create();
    let first = created.history();
    let serial = created.start(None, None).serial;
    assert_eq!(created.signs_with(), 0);
    created.pass(&[Phase::SignNew]);
    assert_eq!(created.signs_with(), serial);
    assert!(created.reopened().holds(0));
    created.pass(&[Phase::Done]);
    assert!(!created.reopened().holds(0));

    created.issuer.adopt(&first, None).unwrap();
    assert_eq!(created.signs_with(), serial, "old log entries change nothing");
}

#[test]
fn a_rollback_erases_the_new_keys() {
    let created = create();
    let serial = created.start(None, None).serial;
    created.pass(&[Phase::SignNew, Phase::RollingBack, Phase::Abandoned]);
    assert_eq!(created.signs_with(), 0);
    assert!(!created.reopened().holds(serial));
}

#[test]
fn old_pins_survive_planned_rotations_but_no_emergency() {
    let created = create();
    let mut pins = vec![created.issuer.anchors().pin()];
    for _ in 0..4 {
        created.start(None, None);
        created.pass(&[Phase::SignNew, Phase::Done]);
        pins.push(created.issuer.anchors().pin());
        assert!(pins.iter().all(|pin| created.answers_to(*pin)));
    }
    created.start(None, Some(NOW_MS));
    assert!(!pins.iter().any(|pin| created.answers_to(*pin)));
    assert!(created.answers_to(created.issuer.anchors().pin()));
}

#[test]
fn only_the_current_root_key_rotates_or_renews() {
    let created = create();
    let new_root = RootKey::generate().unwrap();
    let refusal = |root: &RootKey| {
        assert!(root.renew(&created.history(), NOW_MS).is_err());
        Successor::new(&created.history(), Some(root), None, None, NOW_MS).unwrap_err().to_string()
    };
    assert!(refusal(&new_root).contains("created for this cluster"));
    created.start(Some(&new_root), None);
    created.pass(&[Phase::SignNew, Phase::Done]);
    assert!(refusal(&created.root).contains("was replaced"));

    let mut successor = Successor::new(&created.history(), Some(&new_root), None, None, NOW_MS).unwrap();
    successor.keys = Keys::generate().unwrap();
    let started = created.issuer.start(&created.history(), successor, &[created.broker(1, BrokerRole::Issuer)], NOW_MS);
    assert!(matches!(started, Err(Error::Successor(_))));
}

#[test]
fn a_root_key_is_read_as_people_store_it_and_other_files_are_explained() {
    let key = RootKey::generate().unwrap().to_pem();
    let pem = key.reveal();
    let stored = format!("from the safe:\r\n  {}\r\n{{}}", pem.replace('\n', "\r\n  "));
    assert!(RootKey::parse(&stored).is_ok());
    for (text, cause) in [
        (pem[..100].to_owned(), "no complete"),
        (create().issuer.anchors().to_pem(), "no complete"),
        (pem.replace("PRIVATE", "ENCRYPTED PRIVATE"), "passphrase"),
        (KeyPair::generate_for(&PKCS_ED25519).unwrap().serialize_pem(), "P-256"),
    ] {
        assert!(RootKey::parse(&text).unwrap_err().contains(cause), "{cause}");
    }
}

/// An issuer whose intermediates are named as earlier builds named them.
fn create_with_long_names() -> Created {
    let created = create();
    let signer = created.issuer.signer(0).unwrap();
    let root_key = KeyPair::from_pem(created.root.to_pem().reveal()).unwrap();
    let root = signer.authority.root.clone();
    let intermediates = Role::ALL.map(|role| {
        let name = format!("{TRUST_DOMAIN} {} {}", "09".repeat(16), role.as_str());
        let subject = authority::common_name(&name, false).unwrap();
        authority::certify(&root, &root_key, subject, &signer.keys.pair(role).unwrap(), NOW_MS).unwrap()
    });
    let anchors = Anchors::new([9; 16], TRUST_DOMAIN, intermediates.clone()).unwrap();
    let signer = Signer::new(Authority::new(0, root, intermediates), signer.keys.clone(), None).unwrap();
    let issuer = Issuer::new(anchors, vec![signer], &created.dir.path().join("issuer"), &created.seal).unwrap();
    Created { issuer, ..created }
}

#[test]
fn machines_get_no_certificate_beyond_the_expiry_until_the_root_renews_the_authority() {
    for created in [create(), create_with_long_names()] {
        let history = created.history();
        let end_ms = history.signing().not_after_ms();
        let (_, csr) = tls::new_key_and_csr().unwrap();
        let issue = |kind, now_ms| created.reopened().issue(kind, "m1", &csr, now_ms).map(|it| it.not_after_ms);
        assert_eq!(issue(Kind::Client, end_ms - DAY_MS).unwrap(), end_ms);
        assert!(matches!(issue(Kind::Client, end_ms), Err(Error::Expired)));
        assert_eq!(issue(Kind::Broker, end_ms).unwrap(), end_ms + BROKER_LIFETIME_MS);

        let renewed = created.root.renew(&history, end_ms).unwrap();
        let (_, revised) = created.issuer.renew(&history, &renewed[0], end_ms).unwrap();
        created.issuer.adopt(&revised, None).unwrap();
        assert_eq!(issue(Kind::Client, end_ms).unwrap(), end_ms + DEVICE_LIFETIME_MS);
        assert_eq!(created.issuer.anchors().pin(), history.signing().pin());
    }
}

#[tokio::test]
async fn an_emergency_ends_open_peer_connections_unless_the_key_is_a_members() {
    let created = create();
    let anchors = created.issuer.shared_anchors();
    let broker = member(&created.issuer, Kind::Broker);
    let time: tls::TimeSource = Arc::new(|| NOW_MS);
    let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    let transport = selvedge_cluster::Tls::shared(
        Incoming::own(socket).unwrap(),
        Arc::new(tls::peer_server(&broker, &anchors, tls::NotBefore::judged(), &time).unwrap()),
        Arc::new(tls::peer_client(&broker, &anchors, None, tls::NotBefore::judged(), &time).unwrap()),
        anchors.clone(),
    );
    let mut listener = transport.listen().await.unwrap();
    let accept = async { listener.accept().await.unwrap().await };
    let (mut dialled, mut accepted) = tokio::try_join!(transport.connect(&address), accept).unwrap();
    dialled.stream.write_all(b"abc").await.unwrap();
    dialled.stream.flush().await.unwrap();

    created.start(None, None);
    created.pass(&[Phase::SignNew, Phase::Done]);
    assert_eq!(accepted.stream.read_u8().await.unwrap(), b'a');
    anchors.accept_retired_brokers([("m1".to_owned(), accepted.peer.spki_sha256)].into());
    created.start(None, Some(NOW_MS));
    assert_eq!(accepted.stream.read_u8().await.unwrap(), b'b');
    anchors.accept_retired_brokers([("m1".to_owned(), [0; 32])].into());
    assert!(accepted.stream.read_u8().await.is_err());
    assert!(dialled.stream.write_all(b"d").await.is_err());
}
