//! Which failed sessions eject a connector.

use selvedge_broker_audit::Record;
use selvedge_domain::rows::EnrolKind;
use selvedge_proto::control::from_broker::Message as FromB;
use selvedge_proto::control::from_end::Message as FromE;
use selvedge_proto::control::{Health, Open, TargetRtt};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::hello::ticket_hello;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::fixture::*;

/// Returns the count of dials at the first choice. The second choice is the broker's usual connector.
async fn two_connectors(first: Manner, second: Manner) -> (TestBroker, watch::Receiver<usize>) {
    let broker = start_broker().await;
    with_connector(&broker, second).await;
    let rtts = vec![TargetRtt { host: "crm.internal".into(), port: 80, rtt_us: 1_000_000 }];
    broker.edge.routing.health(broker.connector.id, &Health { rtts, load_permille: 1_000, ..Health::default() });
    let other = enrol(&broker.ground, &broker.issuer, &broker.owner, EnrolKind::Connector, "dc");
    let dials = attach_connector(&broker, &other, first).await;
    (broker, dials)
}

/// Opens three sessions, each after the previous one has ended, and returns how many succeeded.
async fn three_sessions(broker: &TestBroker, early_hello: &[u8]) -> usize {
    let mut client = broker.attach(&broker.client, 1).await;
    let mut opened = 0;
    for _ in 0..3 {
        let ticket = client.ticket().await;
        let open =
            Open { host: "crm.internal".into(), port: 80, ticket: ticket.as_bytes().to_vec(), ..Open::default() };
        client.send(FromE::Open(Open { client_hello: early_hello.to_vec(), ..open })).await;
        let mut hop = TcpStream::connect(broker.at).await.unwrap();
        hop.write_all(&ticket_hello("b1.demo.test", &ticket)).await.unwrap();
        let outcome = client.until(|message| match message {
            FromB::Opened(_) => Some(1),
            FromB::OpenRefused(_) => Some(0),
            _ => None,
        });
        opened += outcome.await;
        drop(hop);
        wait_for(|| broker.edge.sessions().is_empty()).await;
    }
    opened
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connector_with_silent_hops_is_ejected_and_records_name_the_one_that_took_over() {
    let (broker, dials) = two_connectors(Manner::ends_mute(), Manner::echoes()).await;
    assert_eq!((three_sessions(&broker, &[]).await, *dials.borrow()), (3, 1));
    let story = broker.records().into_iter().filter_map(|record| match record {
        Record::SessionOpen(open) => Some(("open", open.about.connector)),
        Record::SessionMove(moved) => Some(("move", moved.decision.about.connector)),
        _ => None,
    });
    let story = Vec::from_iter(story.map(|(kind, id)| (kind, id == broker.connector.id.to_string())));
    assert_eq!(story, [("open", false), ("move", true), ("open", true), ("open", true)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_cannot_eject_a_connector_by_sending_half_a_hello_ahead() {
    let (broker, dials) = two_connectors(Manner::ends_mute(), Manner::echoes()).await;
    assert_eq!((three_sessions(&broker, &[22, 3, 1, 63, 255]).await, *dials.borrow()), (3, 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_eject_a_connector_only_if_its_peer_succeeds() {
    let refuses = || Manner::answers(SessionCode::AppRefused);
    for (peer, opened, ejections) in [(refuses(), 0, 0), (Manner::echoes(), 3, 1)] {
        let (broker, _dials) = two_connectors(refuses(), peer).await;
        assert_eq!(
            (three_sessions(&broker, &[]).await, broker.edge.routing.tell(0).ejections.len()),
            (opened, ejections)
        );
    }
}
