use std::fs;
use std::os::unix::fs::PermissionsExt;

use rcgen::ExtendedKeyUsagePurpose;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConnection, HandshakeKind, NamedGroup, ProtocolVersion, ServerConnection};

use super::*;
use crate::cause::describe;
use crate::identity::Role;
use crate::identity::testing::{Cluster, DAY_MS, Leaf, NOW_MS, TRUST_DOMAIN};

fn at(now_ms: u64) -> TimeSource {
    Arc::new(move || now_ms)
}

fn now() -> TimeSource {
    at(NOW_MS)
}

type Ends = (ClientConnection, ServerConnection);

fn handshake(client: ClientConfig, server: ServerConfig) -> Result<Ends, rustls::Error> {
    let name = "broker.example".try_into().unwrap();
    let mut client = ClientConnection::new(Arc::new(client), name)?;
    let mut server = ServerConnection::new(Arc::new(server))?;
    // In TLS 1.3 the client finishes before the server has verified it, so wait for both.
    for _ in 0..10 {
        let mut wire = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut wire).unwrap();
        }
        let mut unread = wire.as_slice();
        while !unread.is_empty() {
            server.read_tls(&mut unread).unwrap();
            server.process_new_packets()?;
        }
        let mut wire = Vec::new();
        while server.wants_write() {
            server.write_tls(&mut wire).unwrap();
        }
        let mut unread = wire.as_slice();
        while !unread.is_empty() {
            client.read_tls(&mut unread).unwrap();
            client.process_new_packets()?;
        }
    }
    assert!(!client.is_handshaking() && !server.is_handshaking());
    Ok((client, server))
}

fn control() -> Vec<Vec<u8>> {
    vec![CONTROL_ALPN.to_vec()]
}

/// Handshakes between the members of one cluster.
struct Handshakes {
    cluster: Cluster,
    anchors: Arc<Anchors>,
}

impl Handshakes {
    fn new() -> Self {
        let cluster = Cluster::new();
        let anchors = Arc::new(cluster.anchors.clone());
        Handshakes { cluster, anchors }
    }

    fn member(&self, kind: Kind) -> Identity {
        self.cluster.member(kind, "m1")
    }

    fn id(&self, kind: Kind) -> SpiffeId {
        SpiffeId::new(TRUST_DOMAIN, kind, "m1").unwrap()
    }

    fn edge(&self, caller: &Identity, answerer: &Identity) -> Result<Ends, rustls::Error> {
        handshake(
            edge_client(caller, &self.anchors, control(), None, &now()).unwrap(),
            edge_server(answerer, &self.anchors, control(), &now()).unwrap(),
        )
    }

    fn hop(&self, caller: &Identity, answerer: &Identity) -> Result<Ends, rustls::Error> {
        let alpn = vec![HOP_ALPN.to_vec(), b"ticket".to_vec()];
        handshake(
            hop_client(caller, &self.anchors, alpn, None, &now()).unwrap(),
            hop_server(answerer, &self.anchors, &now()).unwrap(),
        )
    }

    fn peers(&self, caller: &Identity, answerer: &Identity, not_before: &NotBefore) -> Result<Ends, rustls::Error> {
        handshake(
            peer_client(caller, &self.anchors, None, not_before.clone(), &now()).unwrap(),
            peer_server(answerer, &self.anchors, not_before.clone(), &now()).unwrap(),
        )
    }
}

fn followed_by(identity: &Identity, certificate: &CertificateDer<'static>) -> Identity {
    let more = crate::identity::chain_pem(std::slice::from_ref(certificate));
    let longer = Identity::from_pem(&format!("{}{more}", *identity.to_pem())).unwrap();
    assert_eq!(longer.chain().len(), 2);
    longer
}

fn assert_strong(ends: &Ends) {
    assert_eq!(ends.0.protocol_version(), Some(ProtocolVersion::TLSv1_3));
    assert_eq!(ends.0.handshake_kind(), Some(HandshakeKind::Full));
    let group = ends.0.negotiated_key_exchange_group().unwrap().name();
    assert_eq!(group, NamedGroup::X25519MLKEM768);
}

#[test]
fn every_listener_accepts_only_its_own_kinds() {
    let handshakes = Handshakes::new();
    let broker = handshakes.member(Kind::Broker);
    let connector = handshakes.member(Kind::Connector);
    for kind in Kind::ALL {
        let caller = handshakes.member(kind);
        let results = [
            (EDGE_CALLERS, handshakes.edge(&caller, &broker)),
            (HOP_CALLERS, handshakes.hop(&caller, &connector)),
            (BROKERS, handshakes.peers(&caller, &broker, &NotBefore::judged())),
        ];
        for (served, result) in results {
            assert_eq!(result.is_ok(), served.contains(&kind), "{kind} {result:?}");
            if let Ok(ends) = result {
                assert_strong(&ends);
                assert_eq!(peer_of(&ends.1).unwrap().id, handshakes.id(kind));
            }
        }
        let answerer = &caller;
        let client = handshakes.member(Kind::Client);
        let edge = handshakes.edge(&client, answerer);
        assert_eq!(edge.is_ok(), kind == Kind::Broker, "edge answered by {kind}");
        let hop = handshakes.hop(&client, answerer);
        assert_eq!(hop.is_ok(), kind == Kind::Connector, "hop answered by {kind}");
        let peers = handshakes.peers(&broker, answerer, &NotBefore::judged());
        assert_eq!(peers.is_ok(), kind == Kind::Broker, "peer answered by {kind}");
    }
}

#[test]
fn the_protocol_is_negotiated_and_not_the_ticket_next_to_it() {
    let handshakes = Handshakes::new();
    let ends = handshakes.hop(&handshakes.member(Kind::Client), &handshakes.member(Kind::Connector)).unwrap();
    assert_eq!(ends.0.alpn_protocol(), Some(HOP_ALPN));
    assert_eq!(peer_of(&ends.0).unwrap().id, handshakes.id(Kind::Connector));
}

#[test]
fn members_of_another_cluster_are_refused_by_both_sides() {
    let (handshakes, foreign) = (Handshakes::new(), Handshakes::new());
    let broker = handshakes.member(Kind::Broker);
    let stranger = foreign.member(Kind::Client);
    assert!(handshakes.edge(&stranger, &broker).is_err());
    assert!(handshakes.edge(&handshakes.member(Kind::Client), &foreign.member(Kind::Broker)).is_err());
    assert!(handshakes.hop(&stranger, &handshakes.member(Kind::Connector)).is_err());
}

#[test]
fn an_expected_id_must_match_exactly() {
    let handshakes = Handshakes::new();
    let client = handshakes.member(Kind::Client);
    for (id, accepted) in [("m1", true), ("m2", false)] {
        let expected = SpiffeId::new(TRUST_DOMAIN, Kind::Connector, id).unwrap();
        let alpn = vec![HOP_ALPN.to_vec()];
        let result = handshake(
            hop_client(&client, &handshakes.anchors, alpn, Some(expected), &now()).unwrap(),
            hop_server(&handshakes.member(Kind::Connector), &handshakes.anchors, &now()).unwrap(),
        );
        assert_eq!(result.is_ok(), accepted, "{id}");
    }
}

#[test]
fn a_client_only_certificate_cannot_be_used_by_a_server() {
    let handshakes = Handshakes::new();
    let mut leaf = Leaf::of(Kind::Connector, "m1");
    leaf.purposes = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let connector = handshakes.cluster.sign(&leaf);
    assert!(handshakes.hop(&handshakes.member(Kind::Client), &connector).is_err());
    assert!(handshakes.edge(&connector, &handshakes.member(Kind::Broker)).is_ok());
}

#[test]
fn a_victims_certificate_appended_to_the_leaf_is_ignored() {
    let handshakes = Handshakes::new();
    let victim = handshakes.cluster.member(Kind::Client, "victim").chain()[0].clone();
    let append = |of: &Cluster| followed_by(&of.member(Kind::Client, "attacker"), &victim);
    let broker = handshakes.member(Kind::Broker);
    let ends = handshakes.edge(&append(&handshakes.cluster), &broker).unwrap();
    assert_eq!(peer_of(&ends.1).unwrap().id.id(), "attacker");
    assert!(handshakes.edge(&append(&Cluster::new()), &broker).is_err());
}

#[test]
fn checking_the_start_of_a_peers_certificate_can_be_deferred_but_not_its_expiry() {
    let handshakes = Handshakes::new();
    let not_before = NotBefore::deferred();
    let broker = handshakes.member(Kind::Broker);
    let mut early = Leaf::of(Kind::Broker, "early");
    early.begin_ms = NOW_MS + DAY_MS / 2;
    let early = handshakes.cluster.sign(&early);
    let mut ended = Leaf::of(Kind::Broker, "ended");
    (ended.begin_ms, ended.end_ms) = (NOW_MS - 2 * DAY_MS, NOW_MS - DAY_MS);
    let ended = handshakes.cluster.sign(&ended);

    assert!(handshakes.peers(&early, &broker, &not_before).is_ok());
    assert!(handshakes.peers(&ended, &broker, &not_before).is_err());
    not_before.judge();
    assert!(handshakes.peers(&early, &broker, &not_before).is_err());
    assert!(handshakes.peers(&broker, &broker, &not_before).is_ok());
}

#[test]
fn a_pinned_web_listener_is_identified_by_its_issuers_key() {
    let handshakes = Handshakes::new();
    let anchor = handshakes.anchors.certificate(Role::Brokers);
    let mut leaf = Leaf::of(Kind::Broker, "web");
    leaf.uris.clear();
    let signed = handshakes.cluster.sign(&leaf);
    let web = followed_by(&signed, &anchor);
    let dial = |pin, web: &Identity, time| {
        let client = pinned_web_client(pin, &time).unwrap();
        handshake(client, web_server(web, web, true).unwrap())
    };
    let pin = handshakes.anchors.pin();
    let ends = dial(pin, &web, now()).unwrap();
    assert!(matches!(peer_of(&ends.1), Err(identity::Error::NoCertificate)));
    assert!(peer_of(&ends.0).is_err());

    assert!(dial(Pin::of(&signed.chain()[0]).unwrap(), &signed, now()).is_ok());
    assert!(dial(pin, &web, at(NOW_MS + 3 * DAY_MS)).is_err());
    assert!(dial(Handshakes::new().anchors.pin(), &web, now()).is_err());
    assert!(dial(pin, &signed, now()).is_err(), "the chain lacks the pinned key");

    // The pinned CA certificate is appended to a leaf that it did not sign.
    let forged = followed_by(&Cluster::new().sign(&leaf), &anchor);
    assert!(dial(pin, &forged, now()).is_err());
}

#[test]
fn a_web_certificate_is_refused_by_the_other_listeners() {
    let handshakes = Handshakes::new();
    let mut leaf = Leaf::of(Kind::Broker, "web");
    leaf.uris.clear();
    let web = handshakes.cluster.sign(&leaf);
    let broker = handshakes.member(Kind::Broker);
    assert!(handshakes.peers(&web, &broker, &NotBefore::judged()).is_err());
    assert!(handshakes.edge(&handshakes.member(Kind::Client), &web).is_err());
}

#[test]
fn a_certificate_and_key_that_were_saved_on_windows_are_read() {
    let own = rcgen::generate_simple_self_signed(["web.test".to_owned()]).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let [chain, key] = [("chain", own.cert.pem()), ("key", own.signing_key.serialize_pem())].map(|(name, pem)| {
        fs::write(dir.path().join(name), format!("\u{feff}{}", pem.replace('\n', "\r\n"))).unwrap();
        dir.path().join(name)
    });
    assert_eq!(Identity::load_files(&chain, &key).unwrap().chain(), [own.cert.der().clone()]);
}

#[test]
fn an_identity_file_is_readable_only_by_its_owner() {
    let handshakes = Handshakes::new();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("identity.pem");
    let identity = handshakes.member(Kind::Client);
    identity.save(&path).unwrap();
    identity.save(&path).unwrap();
    let mode = fs::metadata(&path).unwrap().permissions().mode();
    assert_eq!(mode & 0o7777, 0o600);
    let read = Identity::load(&path).unwrap();
    assert_eq!(read.chain(), identity.chain());
    assert_eq!(read.to_pem(), identity.to_pem());
    assert_eq!(read.peer().unwrap().id, handshakes.id(Kind::Client));
    assert!(!format!("{read:?}").contains("PRIVATE"));

    fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
    assert!(matches!(Identity::load(&path), Err(Error::Exposed { .. })));
    assert!(matches!(Identity::load(&dir.path().join("none")), Err(Error::File { .. })));
}

#[test]
fn a_key_that_does_not_match_the_leaf_is_refused() {
    let handshakes = Handshakes::new();
    let mine = handshakes.member(Kind::Client).to_pem();
    let other = handshakes.member(Kind::Client);
    let (_, key) = mine.split_once("-----BEGIN PRIVATE KEY").unwrap();
    let mixed = format!("{}-----BEGIN PRIVATE KEY{key}", crate::identity::chain_pem(other.chain()));
    assert!(matches!(Identity::from_pem(&mixed), Err(Error::Tls(_))));
    assert!(Identity::from_pem("").is_err());
}

#[test]
fn a_retried_request_has_the_same_key() {
    let (key, request) = new_key_and_csr().unwrap();
    let again = csr(&key).unwrap();
    let parse = |der: &[u8]| rcgen::CertificateSigningRequestParams::from_der(&der.into()).unwrap().public_key;
    assert_eq!(parse(&request), parse(&again));
}

#[test]
fn a_web_listener_never_resumes_a_session() {
    let handshakes = Handshakes::new();
    let identity = handshakes.member(Kind::Broker);
    // A client that stores session tickets, as browsers do.
    let mut client = pinned_web_client(handshakes.anchors.pin(), &now()).unwrap();
    client.resumption = Resumption::in_memory_sessions(8);
    let second = |server: &ServerConfig| {
        handshake(client.clone(), server.clone()).unwrap();
        handshake(client.clone(), server.clone()).unwrap().1.handshake_kind()
    };
    let shown = followed_by(&identity, &handshakes.anchors.certificate(Role::Brokers));
    let ours = web_server(&shown, &shown, true).unwrap();
    assert_eq!(second(&ours), Some(HandshakeKind::Full));
    // The same client resumes a session if the server allows it.
    let mut willing = ours;
    willing.send_tls13_tickets = 2;
    willing.session_storage = rustls::server::ServerSessionMemoryCache::new(8);
    assert_eq!(second(&willing), Some(HandshakeKind::Resumed));
}

#[test]
fn a_web_listener_accepts_tls_1_2_only_if_configured() {
    let handshakes = Handshakes::new();
    let identity = handshakes.member(Kind::Broker);
    let shown = followed_by(&identity, &handshakes.anchors.certificate(Role::Brokers));
    let mut old = ClientConfig::builder_with_details(provider().clone(), clock(&now()))
        .with_protocol_versions(&[&rustls::version::TLS12])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(PinVerifier::new(handshakes.anchors.pin())))
        .with_no_client_auth();
    old.alpn_protocols = vec![b"h2".to_vec(), PINNED_ALPN.to_vec()];
    let version = |tls12| {
        let server = web_server(&shown, &shown, tls12).unwrap();
        handshake(old.clone(), server).map(|(client, _)| client.protocol_version()).ok()
    };
    assert_eq!(version(true), Some(Some(rustls::ProtocolVersion::TLSv1_2)));
    assert_eq!(version(false), None);
}

/// What the user of a client is told about a failed handshake.
async fn client_error(client: ClientConfig, server: ServerConfig) -> String {
    let (near, far) = tokio::io::duplex(1 << 16);
    let connector = tokio_rustls::TlsConnector::from(Arc::new(client));
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(server));
    let connecting = async {
        let mut stream = connector.connect("broker.example".try_into().unwrap(), near).await?;
        // The server's alert arrives after the client's handshake has finished.
        tokio::io::AsyncReadExt::read_u8(&mut stream).await
    };
    let (result, _) = tokio::join!(connecting, async { acceptor.accept(far).await.is_ok() });
    describe(&result.unwrap_err())
}

#[tokio::test]
async fn a_rejected_server_certificate_is_explained() {
    let handshakes = Handshakes::new();
    let (pin, anchor) = (handshakes.anchors.pin(), handshakes.anchors.certificate(Role::Brokers));
    let web = followed_by(&handshakes.member(Kind::Broker), &anchor);
    let pinned = |pin: Pin, now_ms: u64| pinned_web_client(pin, &at(now_ms)).unwrap();
    let member = |now_ms: u64| edge_client(&web, &handshakes.anchors, Vec::new(), None, &at(now_ms)).unwrap();
    let trusting = |role: Role, now_ms: u64| {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(handshakes.anchors.certificate(role)).unwrap();
        let builder = ClientConfig::builder_with_details(provider().clone(), clock(&at(now_ms)));
        builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots).with_no_client_auth()
    };
    let (early_ms, late_ms) = (NOW_MS - DAY_MS - DAY_MS / 12, NOW_MS + 4 * DAY_MS);
    let early = "the server's certificate is not valid yet: this machine's clock is at least 3 h behind";
    let late = "the server's certificate expired 3 days ago";
    for (client, expected) in [
        (pinned(pin, early_ms), early),
        (pinned(Pin::of(&web.chain()[0]).unwrap(), early_ms), early),
        (member(early_ms), early),
        (trusting(Role::Brokers, early_ms), "the server's certificate is not valid for another 2 h"),
        (pinned(pin, late_ms), late),
        (member(late_ms), late),
        (trusting(Role::Brokers, late_ms), late),
        (pinned(Pin::from([0; 32]), NOW_MS), "the server's certificate does not match the cluster fingerprint"),
        (trusting(Role::Brokers, NOW_MS), "the server's certificate is not valid for `broker.example`"),
        (trusting(Role::Clients, NOW_MS), "the certificate is signed by an unknown certificate authority"),
    ] {
        let message = client_error(client, web_server(&web, &web, false).unwrap()).await;
        assert!(message.starts_with(expected), "expected `{expected}`, got `{message}`");
    }
}

#[tokio::test]
async fn a_client_learns_from_the_alert_that_its_certificate_has_expired() {
    let handshakes = Handshakes::new();
    let (anchors, later) = (&handshakes.anchors, at(NOW_MS + 2 * DAY_MS));
    let client = edge_client(&handshakes.member(Kind::Client), anchors, control(), None, &now()).unwrap();
    let server = edge_server(&handshakes.member(Kind::Broker), anchors, control(), &later).unwrap();
    let message = client_error(client, server).await;
    assert!(message.starts_with("the peer rejected this machine's certificate as expired"), "{message}");
}

#[test]
fn a_server_that_does_not_speak_tls_is_explained() {
    let config = pinned_web_client(Pin::from([0; 32]), &now()).unwrap();
    let mut client = ClientConnection::new(Arc::new(config), "broker.example".try_into().unwrap()).unwrap();
    client.read_tls(&mut &b"HTTP/1.1 400 Bad Request\r\n\r\n"[..]).unwrap();
    let error = client.process_new_packets().unwrap_err();
    assert_eq!(describe(&error), "the peer does not speak TLS: check the address and port");
}

#[test]
fn old_pins_work_after_planned_rotations() {
    let mut cluster = Cluster::new();
    let mut pins = vec![cluster.anchors.pin()];
    for _ in 0..8 {
        cluster = cluster.successor(None);
        pins.insert(0, cluster.anchors.pin());
    }
    let chain = identity::chain_pem(&cluster.done().pin_chain(8));
    let web = |by: &Cluster| {
        let shown = Identity::from_pem(&format!("{}{chain}", *by.member(Kind::Broker, "1").to_pem())).unwrap();
        web_server(&shown, &shown, false).unwrap()
    };
    for (age, pin) in pins.into_iter().enumerate() {
        let mut client = pinned_web_client(pin, &now()).unwrap();
        handshake(client.clone(), web(&cluster)).unwrap();
        assert!(handshake(client.clone(), web(&Cluster::new())).is_err());
        client.alpn_protocols.retain(|entry| entry != LONG_CHAIN_ALPN);
        assert_eq!(handshake(client, web(&cluster)).is_ok(), age < 3, "an older build, {age} rotations behind");
    }
}

#[test]
fn only_the_peer_port_accepts_listed_brokers_of_a_dropped_authority() {
    let handshakes = Handshakes::new();
    let next = handshakes.cluster.successor(Some(5));
    let (old, new) = (handshakes.member(Kind::Broker), next.member(Kind::Broker, "m2"));
    let running = peer_server(&new, &handshakes.anchors, NotBefore::judged(), &now()).unwrap();
    handshakes.anchors.update(&next.done()).unwrap();
    let accepts = |caller: &Identity| {
        let client = peer_client(caller, &handshakes.anchors, None, NotBefore::judged(), &now()).unwrap();
        handshake(client, running.clone()).is_ok()
    };
    assert!(accepts(&new) && !accepts(&old));
    handshakes.anchors.accept_retired_brokers([("m1".to_owned(), old.peer().unwrap().spki_sha256)].into());
    assert!(accepts(&old) && !accepts(&handshakes.member(Kind::Broker)));
    assert!(handshakes.edge(&next.member(Kind::Client, "c1"), &old).is_err());
}

#[test]
fn an_expired_authority_serves_only_the_peer_port_until_it_is_renewed() {
    let handshakes = Handshakes::new();
    let cluster = &handshakes.cluster;
    let [broker, connector, client] = [Kind::Broker, Kind::Connector, Kind::Client].map(|kind| handshakes.member(kind));
    for (year, is_valid) in [(2027, false), (2037, true)] {
        let history = cluster.done().renewed(0, cluster.certified_until(year), NOW_MS).unwrap();
        handshakes.anchors.update(&cluster.announce(history)).unwrap();
        assert_eq!(handshakes.edge(&client, &broker).is_ok(), is_valid);
        assert_eq!(handshakes.hop(&client, &connector).is_ok(), is_valid);
        handshakes.peers(&broker, &broker, &NotBefore::judged()).unwrap();
    }
    assert!(cluster.done().renewed(0, Cluster::new().certified_until(2037), NOW_MS).is_err());
}

#[test]
fn a_request_says_which_authority_its_machine_knows() {
    assert_eq!(known_authority(&new_key_and_csr_knowing(NOW_MS).unwrap().1), Some(NOW_MS));
    let unmarked = rcgen::CertificateParams::default()
        .serialize_request(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
    assert_eq!(known_authority(unmarked.unwrap().der()), None);
}
