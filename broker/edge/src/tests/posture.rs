//! What devices report about themselves, and the sessions that depend on it.

use selvedge_broker_audit::Record;
use selvedge_domain::command::{Apply, ApplyPut};
use selvedge_domain::rows::DeviceFacts;
use selvedge_domain::spec::{self, Accepted, CLIENT};
use selvedge_domain::{Actor, Body};
use selvedge_proto::control::from_broker::Message as FromB;
use selvedge_proto::control::from_end::Message as FromE;
use selvedge_proto::control::{Posture, PostureReport};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::posture;

use super::fixture::*;
use crate::Ground as _;
use crate::caller::countries::tests::loopback_in_germany;

const NEEDS_ENCRYPTION: &str =
    r#"permit(principal, action, resource in Segment::"crm") when { context.posture.contains("encrypted") };"#;

/// Requires an encrypted disk for the application, on a device that has not reported anything.
async fn world_that_needs_encryption() -> TestBroker {
    let broker = start_broker().await;
    let accepted = Accepted { any: vec!["true".into()] };
    let profile = spec::Posture {
        name: "encrypted".into(),
        facts: [("disk_encrypted".to_owned(), accepted)].into(),
        help: "turn on disk encryption".into(),
        ..Default::default()
    };
    let puts = vec![ApplyPut::new(spec::Object::Posture(Box::new(profile)), None)];
    broker.ground.apply(broker.owner.clone(), Body::Apply(Apply { puts, ..Apply::default() }));
    apply(&broker.ground, &broker.owner, NEEDS_ENCRYPTION);
    broker
}

impl Attached {
    async fn told(&mut self, mut is_it: impl FnMut(&Posture) -> bool) -> Posture {
        self.until(|message| match message {
            FromB::Posture(posture) if is_it(posture) => Some(posture.clone()),
            _ => None,
        })
        .await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_device_that_is_no_longer_encrypted_loses_its_session_and_both_sides_learn_why() {
    let broker = world_that_needs_encryption().await;
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let ticket = client.ticket().await;
    client.open("crm.internal", 80, &ticket).await;
    let refused = client.refusal().await;
    assert_eq!((refused.code, &*refused.remedy), (SessionCode::Posture as u32, "turn on disk encryption"));

    let device = broker.client.id.to_string();
    let facts: posture::Facts = [("disk_encrypted".to_owned(), "true".to_owned())].into();
    let report = PostureReport { number: 1, device, facts: facts.clone(), certificates: Vec::new() };
    client.send(FromE::Posture(posture::sign(&broker.client.identity, &report).unwrap())).await;
    let told = client.told(|told| told.number == 1).await;
    assert_eq!(told.facts, facts);
    assert!((1..=12 * 3_600_000).contains(&told.confirm_in_ms), "{}", told.confirm_in_ms);

    let mut hop = open_echo(&broker, &mut client).await;
    let facts = [("disk_encrypted".to_owned(), "false".to_owned())].into();
    let report = DeviceFacts { device: broker.client.id, source: CLIENT.into(), number: 2, at_ms: 0, facts };
    let changes = broker.ground.apply(Actor::BROKER, Body::ReportFacts(report)).1;
    let confirmed = broker.enforce(changes).await.expect("the session was cut");
    tokio::time::timeout(DEADLINE, confirmed).await.expect("the connector confirms");
    assert!(drain(&mut hop).await.is_empty());
    assert!(client.ending().await.contains("turn on disk encryption"));
    assert_eq!(broker.why_ended().await, "posture");
    let details = broker.records().into_iter().filter_map(|record| match record {
        Record::SessionDenied(denied) => Some((denied.reason, denied.detail)),
        Record::SessionClose(close) => Some((close.why, close.detail)),
        _ => None,
    });
    let lacks = |why: &str| ("posture".to_owned(), format!("posture `encrypted`: {why}"));
    assert_eq!(
        details.collect::<Vec<_>>(),
        [lacks("the client has not reported anything yet"), lacks("`disk_encrypted` is `false`, but must be `true`")]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn no_other_device_can_report() {
    let broker = world_that_needs_encryption().await;
    let mut client = broker.attach(&broker.client, 1).await;
    let report = |device: String| PostureReport { number: 1, device, ..PostureReport::default() };
    let another = posture::sign(&broker.client.identity, &report("1-99".into())).unwrap();
    client.send(FromE::Posture(another)).await;
    let stolen = posture::sign(&broker.connector.identity, &report(broker.client.id.to_string())).unwrap();
    client.send(FromE::Posture(stolen)).await;
    // Messages are handled in order.
    let ticket = client.ticket().await;
    client.open("hr.internal", 80, &ticket).await;
    assert_eq!(client.refusal().await.code, SessionCode::Refused as u32);
    assert!(broker.ground.state().facts_about(broker.client.id).is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn policies_can_ask_for_the_country_of_the_caller() {
    let broker = start_broker().await;
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    let from = |country: &str| {
        let condition = format!("context.observed has country && context.observed.country == \"{country}\"");
        apply(&broker.ground, &broker.owner, &format!("permit(principal, action, resource) when {{ {condition} }};"));
    };
    from("DE");
    let mut client = broker.attach(&broker.client, 1).await;
    let ticket = client.ticket().await;
    client.open("crm.internal", 80, &ticket).await;
    assert_eq!(client.refusal().await.code, SessionCode::Refused as u32, "no country is known");
    broker.edge.set_countries(loopback_in_germany());
    let mut client = broker.attach(&broker.client, 2).await;
    let _hop = open_echo(&broker, &mut client).await;
    from("FR");
    let ticket = client.ticket().await;
    client.open("crm.internal", 80, &ticket).await;
    assert_eq!(client.refusal().await.code, SessionCode::Refused as u32);
}
