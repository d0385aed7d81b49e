//! Connections that present nothing valid, or a wrong identity.

use std::sync::Arc;

use selvedge_broker_core::overload::{Level, Work};
use selvedge_domain::command::{Revoke, Subject};
use selvedge_domain::{Body, Id};
use selvedge_proto::control::Hello;
use selvedge_proto::control::from_broker::Message as FromB;
use selvedge_proto::hello::{ALPN_CONTROL, ALPN_HOP, ALPN_PRIORITY, Ticket, ticket_hello};
use selvedge_proto::identity::Kind;
use selvedge_proto::tls;
use tokio::net::TcpStream;

use super::fixture::*;
use crate::Ground as _;
use crate::server::knock;

#[tokio::test(flavor = "multi_thread")]
async fn a_stranger_gets_silence() {
    let broker = start_broker().await;
    let random: Vec<u8> = (0..600_u32).map(|n| (n * 7919 % 251) as u8).collect();
    assert!(broker.shows(&random).await.is_empty(), "random bytes");
    assert!(broker.shows(b"GET / HTTP/1.1\r\n\r\n").await.is_empty(), "another protocol");
    let unknown = ticket_hello("b1.demo.test", &Ticket::random());
    assert!(broker.shows(&unknown).await.is_empty(), "an unknown ticket");
    let other_protocol = [&unknown[..40], &unknown[41..]].concat();
    assert!(broker.shows(&other_protocol).await.is_empty(), "a broken hello");
    assert!(broker.shows(&unknown[..100]).await.is_empty(), "half a hello");
    assert!(broker.shows(&[22; 20_000]).await.is_empty(), "too much");

    for alpn in [vec![], vec![ALPN_CONTROL.to_vec()], vec![ALPN_HOP.to_vec()], vec![b"h2".to_vec()]] {
        assert!(broker.shows(&client_hello(alpn)).await.is_empty(), "neither knock nor ticket");
    }
    let wrong = knock::key_of(&[99; 32], broker.ground.now_ms() / knock::DAY_MS).knock();
    assert!(
        broker.shows(&client_hello(vec![ALPN_CONTROL.to_vec(), wrong])).await.is_empty(),
        "a knock under another key"
    );
    assert!(broker.edge.sessions().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn connectors_of_any_build_reach_an_overloaded_broker() {
    let broker = start_broker().await;
    broker.edge.overload().force(Level::Overloaded);
    let with_priority = client_hello(vec![ALPN_CONTROL.to_vec(), broker.knock(), ALPN_PRIORITY.to_vec()]);
    assert!(!broker.shows(&with_priority).await.is_empty());
    broker.attach(&broker.connector, 1).await;
    assert_eq!(broker.edge.overload().shed_totals()[&Work::Handshake], 1, "only the one without priority");
}

fn client_hello(alpn: Vec<Vec<u8>>) -> Vec<u8> {
    let mut config = rustls::ClientConfig::builder_with_provider(tls::provider().clone())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(rustls::RootCertStore::empty())
        .with_no_client_auth();
    config.alpn_protocols = alpn;
    let name = "b1.demo.test".to_owned().try_into().unwrap();
    let mut connection = rustls::ClientConnection::new(Arc::new(config), name).unwrap();
    let mut bytes = Vec::new();
    while connection.wants_write() {
        connection.write_tls(&mut bytes).unwrap();
    }
    bytes
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_presents_nothing_is_closed_in_time() {
    let broker = start_broker().await;
    let mut socket = TcpStream::connect(broker.at).await.unwrap();
    assert!(drain(&mut socket).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_end_that_proves_its_key_is_told_why_it_is_refused() {
    let broker = start_broker().await;
    let subject = Some(Subject::Connector(broker.connector.id));
    broker.ground.apply(broker.owner.clone(), Body::Revoke(Revoke { subject }));
    let refused = broker.attach_with(&broker.connector, hello(&broker.connector, 1)).await.err().expect("refused");
    assert_eq!((refused.code(), refused.message()), (tonic::Code::PermissionDenied, "revoked"));
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_roles_and_versions_are_refused() {
    let broker = start_broker().await;
    let wrong_role = Hello { role: "connector".into(), ..hello(&broker.client, 1) };
    broker.attach_with(&broker.client, wrong_role).await.unwrap().has_ended().await;
    let too_new = Hello { protocol_min: 2, protocol_max: 3, ..hello(&broker.client, 1) };
    let mut newer = broker.attach_with(&broker.client, too_new).await.unwrap();
    newer.until(|message| matches!(message, FromB::Upgrade(_)).then_some(())).await;
    newer.has_ended().await;
    let mut connector = broker.attach(&broker.connector, 1).await;
    connector.open("crm.internal", 80, &Ticket::random()).await;
    connector.has_ended().await;
    let other = Member {
        id: Id::new(1, 1),
        kind: Kind::Broker,
        identity: {
            let (key_pem, csr) = tls::new_key_and_csr().unwrap();
            let issued =
                broker.issuer.issue_broker("9", &["b9.demo.test".into()], &csr, broker.ground.now_ms()).unwrap();
            tls::Identity::from_pem(&format!("{}{}", issued.chain_pem, *key_pem)).unwrap()
        },
        grants: Vec::new(),
    };
    assert!(broker.attach_with(&other, hello(&other, 1)).await.is_err(), "a broker is not an end");
}
