//! `Open` and `Resolve`: what is refused, how, and what is recorded.

use std::sync::atomic::Ordering;

use prost::Message as _;
use selvedge_broker_audit::Record;
use selvedge_domain::rows::EnrolKind;
use selvedge_proto::control::from_broker::Message as FromB;
use selvedge_proto::control::from_end::Message as FromE;
use selvedge_proto::control::{LoginGrant, Open, Resolve, SignedGrant};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::grant;
use selvedge_proto::hello::{Ticket, ticket_hello};

use super::fixture::*;

#[tokio::test(flavor = "multi_thread")]
async fn denied_unknown_and_wrong_port_get_the_same_answer_after_each_is_recorded() {
    let broker = start_broker().await;
    let dialed = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let mut sizes = Vec::new();
    for (host, port, reason) in [
        ("hr.internal", 80, "no_permit"),
        ("nowhere.internal", 80, "no_segment"),
        ("crm.internal", 81, "wrong_port"),
        ("not a name", 80, "no_segment"),
    ] {
        let (ticket, begun) = (client.ticket().await, std::time::Instant::now());
        client.open(host, port, &ticket).await;
        let refused = client.refusal().await;
        assert!(begun.elapsed() >= crate::REFUSAL_FLOOR);
        assert_eq!(refused.code, SessionCode::Refused as u32, "{host}:{port}");
        let recorded = broker.records().into_iter().any(|record| {
            matches!(record, Record::SessionDenied(denied) if denied.denial == refused.denial && denied.reason == reason)
        });
        assert!(recorded, "{host}:{port}: {:?}", broker.records());
        sizes.push(prost::Message::encoded_len(&refused));
        assert!(broker.shows(&ticket_hello("b1.demo.test", &ticket)).await.is_empty());
    }
    assert!(sizes.iter().all(|size| *size == sizes[0]), "{sizes:?}");
    assert_eq!(*dialed.borrow(), 0, "no connector was dialled");
}

#[tokio::test(flavor = "multi_thread")]
async fn names_exist_only_for_those_who_may_use_them() {
    let broker = start_broker().await;
    let mut client = broker.attach(&broker.client, 1).await;
    let ask = async |client: &mut Attached, host: &str| {
        client
            .send(FromE::Resolve(Resolve { request: 5, host: host.into(), wants_number: false, ..Default::default() }))
            .await;
        client
            .until(|message| match message {
                FromB::ResolveAnswer(answer) => Some(answer.clone()),
                _ => None,
            })
            .await
    };
    let without_connector = ask(&mut client, "crm.internal").await;
    assert!(without_connector.address.is_empty() && without_connector.unavailable);
    let unknown = selvedge_proto::control::ResolveAnswer { unavailable: false, ..without_connector };
    assert_eq!(ask(&mut client, "hr.internal").await, unknown, "an outage reveals a denied name");
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    assert_eq!(ask(&mut client, "crm.internal").await.address.len(), 16);
    assert_eq!(ask(&mut client, "hr.internal").await, unknown);
    assert_eq!(ask(&mut client, "nowhere.internal").await, unknown);
    wait_for(|| broker.records().iter().any(|r| matches!(r, Record::NameUnknown(u) if u.host == "nowhere.internal")))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_about_the_caller_are_sent_at_once() {
    let broker = start_broker().await;
    let mut nobody = hello(&broker.client, 1);
    nobody.grants.clear();
    let mut client = broker.attach_with(&broker.client, nobody).await.unwrap();
    let ticket = client.ticket().await;
    client.open("crm.internal", 80, &ticket).await;
    assert_eq!(client.refusal().await.code, SessionCode::Reauthenticate as u32);

    // A login from before a restore.
    let signed = SignedGrant::decode(&*broker.client.grants[0]).unwrap();
    let login = LoginGrant { epoch: 2, ..LoginGrant::decode(&*signed.grant).unwrap() };
    let mut restored = hello(&broker.client, 2);
    restored.grants = vec![grant::sign(&login, |bytes| broker.issuer.sign_grant(bytes)).unwrap()];
    let mut client = broker.attach_with(&broker.client, restored).await.unwrap();
    let ticket = client.ticket().await;
    client.open("crm.internal", 80, &ticket).await;
    assert_eq!(client.refusal().await.code, SessionCode::Reauthenticate as u32);

    let mut client = broker.attach(&broker.client, 3).await;
    client.open("crm.internal", 80, &Ticket::random()).await;
    assert_eq!(client.refusal().await.code, SessionCode::HopTimeout as u32, "an unknown or expired ticket");
    let open = Open { request: 1, ticket: vec![7], host: "crm.internal".into(), port: 80, ..Open::default() };
    client.send(FromE::Open(open)).await;
    assert_eq!(client.refusal().await.code, SessionCode::ProtocolError as u32, "a malformed ticket");
    let ticket = client.ticket().await;
    client.open("crm.internal", 80, &ticket).await;
    assert_eq!(client.refusal().await.code, SessionCode::Unavailable as u32, "allowed, without a connector");
    broker.ground.lease.store(false, Ordering::SeqCst);
    let ticket = client.ticket().await;
    client.open("crm.internal", 80, &ticket).await;
    assert_eq!(client.refusal().await.code, SessionCode::Stale as u32);
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_speaks_for_a_user_who_has_not_logged_in_there() {
    let broker = start_broker().await;
    let enrol = |kind, target| enrol(&broker.ground, &broker.issuer, &broker.owner, kind, target);
    // Another device of the same user presents the grant, which is bound to the first one's key.
    let other = enrol(EnrolKind::Device, "ann@demo.test");
    let signed = SignedGrant::decode(&*broker.client.grants[0]).unwrap();
    let login = LoginGrant { device: other.id.to_string(), ..LoginGrant::decode(&*signed.grant).unwrap() };
    let forged = SignedGrant { grant: login.encode_to_vec(), ..signed }.encode_to_vec();
    for (stream, grants) in (1..).zip([broker.client.grants.clone(), vec![forged]]) {
        let mut hello = hello(&other, stream);
        hello.grants = grants;
        let mut client = broker.attach_with(&other, hello).await.unwrap();
        let ticket = client.ticket().await;
        client.open("crm.internal", 80, &ticket).await;
        assert_eq!(client.refusal().await.code, SessionCode::Reauthenticate as u32);
    }
    // A connector cannot open sessions at all, whatever it presents.
    let connector = enrol(EnrolKind::Connector, "dc");
    let mut hello = hello(&connector, 1);
    hello.grants = broker.client.grants.clone();
    let mut end = broker.attach_with(&connector, hello).await.unwrap();
    end.open("crm.internal", 80, &Ticket::random()).await;
    end.until(|message| matches!(message, FromB::GoAway(away) if away.reason == "wrong_role").then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connector_that_cannot_reach_the_application_reports_why() {
    let broker = start_broker().await;
    let _dialed = with_connector(&broker, Manner::answers(SessionCode::AppRefused)).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let ticket = client.ticket().await;
    client.open("crm.internal", 80, &ticket).await;
    assert_eq!(client.refusal().await.code, SessionCode::AppRefused as u32);
    wait_for(|| broker.records().iter().any(|r| matches!(r, Record::SessionClose(c) if c.why == "app_refused"))).await;
}
