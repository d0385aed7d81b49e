//! Open streams and sessions when their certificate authority expires or is dropped.

use std::time::Duration;

use selvedge_domain::command::{CaStep, CertificateIssued, PutSealingKey, Subject};
use selvedge_domain::rows::CaAuthority;
use selvedge_domain::testing::{SEALING_KEY, authority, change_ca};
use selvedge_domain::{Actor, Body};
use selvedge_proto::control::{Renew, from_broker, from_end};
use selvedge_proto::tls;

use super::fixture::*;
use crate::Ground as _;

async fn step(broker: &TestBroker, step: CaStep) {
    let body = Body::ChangeCa(change_ca(&broker.ground.state(), step));
    broker.enforce(broker.ground.apply(Actor::BROKER, body).1).await;
}

async fn is_renewed(stream: &mut Attached, knows: u64) -> bool {
    let (_, csr) = tls::new_key_and_csr_knowing(knows).unwrap();
    stream.send(from_end::Message::Renew(Renew { csr })).await;
    let answer = stream.until(|message| match message {
        from_broker::Message::Renewed(renewed) => Some(renewed.error.is_empty()),
        _ => None,
    });
    answer.await
}

async fn refusal(broker: &TestBroker) -> Option<String> {
    let attached = broker.attach_with(&broker.client, hello(&broker.client, 2)).await;
    attached.err().map(|status| status.message().to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_authority_ends_sessions_and_streams_until_it_is_renewed() {
    let broker = start_broker().await;
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let mut hop = open_echo(&broker, &mut client).await;
    let own_expires_ms = broker.ground.now_ms() + 1_000;
    step(&broker, CaStep::Publish(CaAuthority { own_expires_ms, ..authority(0) })).await;
    assert_eq!(broker.edge.session_count(), 1);
    broker.ground.pass(Duration::from_secs(1));
    assert!(drain(&mut hop).await.is_empty());
    client.has_ended().await;
    assert_eq!(refusal(&broker).await.as_deref(), Some("authority_expired"));
    step(&broker, CaStep::Renew(authority(0))).await;
    assert_eq!(refusal(&broker).await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_planned_rotation_closes_the_old_authoritys_streams_and_keeps_its_sessions() {
    let broker = start_broker().await;
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let _hop = open_echo(&broker, &mut client).await;
    let sessions = broker.edge.sessions.all();
    broker.ground.apply(Actor::BROKER, Body::PutSealingKey(PutSealingKey { public_key: SEALING_KEY.to_vec() }));
    let renewed = CertificateIssued {
        serial: "aa".into(),
        subject: format!("spiffe://demo.test/broker/{NODE}"),
        key_sha256: vec![1; 32],
        of: Some(Subject::Broker(NODE)),
        authority: 5,
        knows: Some(5),
        ..CertificateIssued::default()
    };
    broker.ground.apply(Actor::BROKER, Body::CertificateIssued(renewed));
    for next in [CaStep::Publish(authority(0)), CaStep::Start(authority(5)), CaStep::SignNew(()), CaStep::Finish(())] {
        step(&broker, next).await;
    }
    assert!(broker.edge.judge(&sessions[0], &broker.ground.state()).is_ok());
    client.has_ended().await;
    assert_eq!(refusal(&broker).await.as_deref(), Some("authority_retired"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_allows_one_renewal_beyond_the_limit() {
    let broker = start_broker().await;
    let mut client = broker.attach(&broker.client, 1).await;
    assert!(broker.edge.renewals.begin(broker.client.id, std::time::Instant::now()));
    broker.ground.apply(Actor::BROKER, Body::PutSealingKey(PutSealingKey { public_key: SEALING_KEY.to_vec() }));
    step(&broker, CaStep::Publish(authority(0))).await;
    step(&broker, CaStep::Start(authority(5))).await;
    assert!(!is_renewed(&mut client, 0).await, "it acknowledges nothing");
    assert!(is_renewed(&mut client, 5).await);
    assert!(!is_renewed(&mut client, 5).await);
}
