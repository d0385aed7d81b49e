//! The names of a delegated application lead only into its allotment.

use selvedge_broker_audit::Record;
use selvedge_domain::testing;
use selvedge_proto::control::DialAnswer;
use selvedge_proto::control::from_broker::Message as FromB;
use selvedge_proto::control::from_end::Message as FromE;
use selvedge_proto::frame::SessionCode;
use selvedge_proto::hello::ticket_hello;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::fixture::*;

const DELEGATED: &str = "{kind: SegmentGroup, name: team}
---
{kind: Segment, name: crm, hosts: [crm.internal], tcp: ['80'], connector_groups: [dc], groups: [team]}
---
{kind: Delegation, name: team, segment_group: team, hosts: [crm.internal], networks: [127.0.1.0/24], connector_groups: [dc]}";

async fn delegate(broker: &TestBroker) {
    broker.enforce(broker.ground.apply(broker.owner.clone(), testing::apply(testing::objects(DELEGATED))).1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_is_denied_if_an_older_connector_connects_outside_the_allotment() {
    let broker = start_broker().await;
    delegate(&broker).await;
    let mut connector = broker.attach(&broker.connector, 1).await;
    wait_for(|| broker.edge.routing.via(broker.connector.id).is_some()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let ticket = client.ticket().await;
    client.open("crm.internal", 80, &ticket).await;
    let mut hop = TcpStream::connect(broker.at).await.unwrap();
    hop.write_all(&ticket_hello("b1.demo.test", &ticket)).await.unwrap();
    let dial = connector.until(|it| if let FromB::Dial(dial) = it { Some(dial.clone()) } else { None }).await;
    assert_eq!(dial.confined_to, ["127.0.1.0/24"]);
    let answer = DialAnswer { session: dial.session, address: "127.0.2.1".into(), ..DialAnswer::default() };
    connector.send(FromE::DialAnswer(answer)).await;
    let _dialed = play_connector(broker.at, connector, Manner::echoes());
    assert_eq!(client.refusal().await.code, SessionCode::Refused as u32);
    wait_for(|| broker.records().iter().any(|record| matches!(record, Record::SessionDenied(_)))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn delegating_an_application_ends_a_session_whose_address_is_unknown() {
    let broker = start_broker().await;
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let mut hop = open_echo(&broker, &mut client).await;
    delegate(&broker).await;
    assert!(drain(&mut hop).await.is_empty());
}
