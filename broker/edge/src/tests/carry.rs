//! Carried sessions: bytes, second choices, timers.

use std::time::Duration;

use selvedge_broker_audit::Record;
use selvedge_domain::rows::EnrolKind;
use selvedge_proto::control::from_broker::Message as FromB;
use selvedge_proto::hello::ticket_hello;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::fixture::*;

/// Allows access until a second after the login.
const FOR_A_SECOND: &str = r#"permit(principal == User::"ann@demo.test", action, resource in Segment::"crm")
    when { context has auth_age && context.auth_age < 1 };"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_session_carries_bytes_both_ways_and_leaves_its_records() {
    let broker = start_broker().await;
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let ticket = client.ticket().await;
    client.open("CRM.internal.", 80, &ticket).await;
    let hello = ticket_hello("b1.demo.test", &ticket);
    let mut hop = TcpStream::connect(broker.at).await.unwrap();
    // Byte by byte: the broker must wait for the whole hello.
    for byte in &hello {
        hop.write_all(&[*byte]).await.unwrap();
    }
    let opened = client
        .until(|message| match message {
            FromB::Opened(opened) => Some(opened.clone()),
            FromB::OpenRefused(refused) => panic!("{refused:?}"),
            _ => None,
        })
        .await;
    assert_eq!(opened.connector, format!("spiffe://demo.test/connector/{}", broker.connector.id));
    let mut echoed = vec![0; hello.len()];
    hop.read_exact(&mut echoed).await.unwrap();
    assert_eq!(echoed, hello, "the hello itself is forwarded unchanged");
    hop.write_all(b"ping").await.unwrap();
    let mut answer = [0; 4];
    hop.read_exact(&mut answer).await.unwrap();
    assert_eq!(&answer, b"ping");
    let sessions = broker.edge.sessions();
    assert_eq!((sessions.len(), sessions[0].host.as_str()), (1, "crm.internal"));
    hop.shutdown().await.unwrap();
    assert!(drain(&mut hop).await.is_empty(), "a half-close is forwarded in both directions");
    wait_for(|| broker.edge.sessions().is_empty()).await;

    let used = broker.shows(&hello).await;
    assert!(used.is_empty(), "the ticket has been used");
    wait_for(|| broker.records().iter().any(|record| record.kind() == "session.close")).await;
    let records = broker.records();
    let Some(Record::SessionOpen(open)) = records.iter().find(|r| r.kind() == "session.open") else { panic!() };
    assert_eq!((open.about.party.name.as_str(), open.about.segment_name.as_str()), ("ann@demo.test", "crm"));
    let Some(Record::SessionClose(close)) = records.iter().find(|r| r.kind() == "session.close") else { panic!() };
    assert_eq!((close.why.as_str(), close.up_bytes), ("ended", hello.len() as u64 + 4));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connector_that_fails_before_its_first_byte_is_replaced_and_the_client_is_told_only_of_the_other() {
    let broker = start_broker().await;
    let good = with_connector(&broker, Manner::echoes()).await;
    let other = enrol(&broker.ground, &broker.issuer, &broker.owner, EnrolKind::Connector, "dc");
    let failures = attach_connector(&broker, &other, Manner::breaks()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    // Measured round trips decide which connector is tried first, and those vary on a busy machine.
    let begun = std::time::Instant::now();
    while *failures.borrow() == 0 {
        assert!(begun.elapsed() < 6 * DEADLINE, "the failing connector is never tried first");
        drop(open_echo(&broker, &mut client).await);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    wait_for(|| *good.borrow() > 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_is_judged_again_when_a_change_makes_its_verdict_expire_earlier() {
    let broker = start_broker().await;
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let mut hop = open_echo(&broker, &mut client).await;
    // Before this change, the session would have been checked again in an hour.
    assert!(
        broker.enforce(apply(&broker.ground, &broker.owner, FOR_A_SECOND)).await.is_none(),
        "the session continues"
    );
    broker.ground.pass(Duration::from_secs(3));
    assert!(drain(&mut hop).await.is_empty());
    assert_eq!(broker.why_ended().await, "expired");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_still_expires_after_its_connector_has_closed_without_a_byte() {
    let broker = start_broker().await;
    let _dialed = with_connector(&broker, Manner::ends_mute()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let ticket = client.ticket().await;
    client.open("crm.internal", 80, &ticket).await;
    let mut hop = TcpStream::connect(broker.at).await.unwrap();
    hop.write_all(&ticket_hello("b1.demo.test", &ticket)).await.unwrap();
    wait_for(|| broker.edge.sessions().iter().any(|session| session.carried)).await;
    // Data after the hello: from now on no other connector can take over, and the connector's end is passed on.
    hop.write_all(END).await.unwrap();
    assert_eq!(hop.read(&mut [0; 16]).await.unwrap(), 0);
    broker.enforce(apply(&broker.ground, &broker.owner, FOR_A_SECOND)).await;
    broker.ground.pass(Duration::from_secs(3));
    client.refusal().await;
    assert_eq!(broker.why_ended().await, "expired");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_connector_is_waited_for_if_there_is_no_other() {
    let broker = start_broker().await;
    let delay = crate::session::dial::CONFIRM_TIMEOUT + Duration::from_millis(100);
    let dialed = with_connector(&broker, Manner::echoes_after(delay)).await;
    let _hop = open_echo(&broker, &mut broker.attach(&broker.client, 1).await).await;
    assert_eq!(*dialed.borrow(), 1);
}
