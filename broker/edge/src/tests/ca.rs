//! Open streams and sessions when their certificate authority expires or is dropped.

use std::time::Duration;

use selvedge_broker_core::issuer::{RootKey, Successor};
use selvedge_domain::command::{CaStep, CertificateIssued, PutSealingKey, Subject};
use selvedge_domain::limits::CODE_LOGIN_MS;
use selvedge_domain::rows::{Broker, CaAuthority, Cluster, Device, Row};
use selvedge_domain::state::Meta;
use selvedge_domain::testing::{SEALING_KEY, authority, change_ca};
use selvedge_domain::{Actor, Body, RowChange, State};
use selvedge_proto::control::{LoginGrant, Renew, from_broker, from_end};
use selvedge_proto::identity::{Authorities, Phase};
use selvedge_proto::{grant, tls};

use super::fixture::*;
use crate::Ground as _;
use crate::caller::standing::Login;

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

fn stored<R: Row>(row: &R) -> RowChange {
    RowChange { table: R::TABLE as u8, key: row.key(), value: Some(row.encode_to_vec().into()) }
}

/// Takes the issuer, but not the log, through a whole first rotation.
fn rotate_issuer(broker: &TestBroker, compromised_since_ms: Option<u64>, now_ms: u64) {
    broker.ground.apply(Actor::BROKER, Body::PutSealingKey(PutSealingKey { public_key: SEALING_KEY.to_vec() }));
    let (issuer, state) = (&broker.issuer, broker.ground.state());
    let Some(Body::ChangeCa(publish)) = issuer.upkeep(&state).unwrap() else { panic!("nothing to publish") };
    let first = Authorities::from_bytes(&publish.document).unwrap();
    let root = RootKey::generate().unwrap();
    let successor = Successor::new(&first, None, Some(&root), compromised_since_ms, now_ms).unwrap();
    let keys = successor.keys.clone();
    let brokers: Vec<Broker> = state.rows::<Broker>().collect();
    let (_, mut history) = issuer.start(&first, successor, &brokers, now_ms).unwrap();
    issuer.adopt(&history, Some(keys)).unwrap();
    if compromised_since_ms.is_none() {
        for phase in [Phase::SignNew, Phase::Done] {
            history = issuer.advance(&history, phase).unwrap();
            issuer.adopt(&history, None).unwrap();
        }
    }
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

#[tokio::test(flavor = "multi_thread")]
async fn a_retired_authoritys_grant_without_a_row_gives_no_more_than_the_enrolment_did() {
    for (compromised_since_ms, is_of_version_1, survives) in
        [(None, true, true), (None, false, false), (Some(1), true, false)]
    {
        let broker = start_broker().await;
        let anchors = broker.issuer.anchors();
        let device = broker.ground.state().by_id::<Device>(broker.client.id).unwrap();
        let cluster = Cluster { version_1_until: device.id.filter(|_| is_of_version_1), ..Cluster::default() };
        let state = State::load(Meta::default(), [stored(&cluster), stored(&device)]).unwrap();
        let now_ms = device.enrolled_ms;
        let issued = grant::verify(&broker.client.grants[0], anchors, now_ms).unwrap();
        let genuine = LoginGrant { login_ms: now_ms, expires_ms: now_ms + CODE_LOGIN_MS, ..issued };
        let grants = [
            genuine.clone(),
            LoginGrant { user: broker.connector.id.to_string(), ..genuine.clone() },
            LoginGrant { login_ms: now_ms + 1, ..genuine.clone() },
            LoginGrant { expires_ms: genuine.expires_ms + 1, ..genuine.clone() },
            LoginGrant { user_generation: 2, ..genuine.clone() },
            LoginGrant { epoch: 2, ..genuine.clone() },
            LoginGrant { login: "1-9999".into(), ..genuine },
        ];
        let grants = grants.map(|it| [grant::sign(&it, |bytes| broker.issuer.sign_grant(bytes)).unwrap()]);
        let peer = broker.client.identity.peer().unwrap();
        let accepted = || grants.each_ref().map(|it| Login::of(&state, it, &peer, anchors, now_ms).is_some());
        assert_eq!(accepted(), [true; 7]);
        rotate_issuer(&broker, compromised_since_ms, now_ms + 1);
        assert_eq!(accepted(), [survives, false, false, false, false, false, false]);
    }
}
