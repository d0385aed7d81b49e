//! What an overloaded edge refuses, and what it keeps doing.

use selvedge_broker_audit::Record;
use selvedge_broker_core::overload::{Caller, Level, Work};
use selvedge_proto::control::from_broker::Message as FromB;
use selvedge_proto::control::from_end::Message as FromE;
use selvedge_proto::control::{Query, RecordType, Resolve};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::hello::ticket_hello;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Duration, Instant, timeout};

use super::fixture::*;
use crate::TICKETS_PER_STREAM_MAX;

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_for_load_is_the_same_for_every_target_and_spares_dns_and_open_sessions() {
    let broker = start_broker().await;
    let dialed = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let mut hop = open_echo(&broker, &mut client).await;
    broker.edge.overload.force(Level::Overloaded);
    let mut refusals = Vec::new();
    for host in ["crm.internal", "hr.internal", "nowhere.internal"] {
        let ticket = client.ticket().await;
        client.open(host, 80, &ticket).await;
        refusals.push(client.refusal().await);
        client.send(FromE::Resolve(Resolve { request: 5, host: host.into(), ..Resolve::default() })).await;
        client.until(|message| matches!(message, FromB::ResolveAnswer(answer) if !answer.busy).then_some(())).await;
    }
    assert!(refusals.iter().all(|refusal| *refusal == refusals[0]), "{refusals:?}");
    assert_eq!((refusals[0].code, refusals[0].retry_after_ms), (SessionCode::Busy as u32, 1_000));
    assert_eq!(broker.edge.overload.shed_totals()[&Work::Session], 3);
    assert!(matches!(broker.edge.overload.take_most_shed()[..], [(Caller::Principal(_), 3)]));
    assert_eq!(*dialed.borrow(), 1);
    assert!(!broker.records().iter().any(|record| matches!(record, Record::SessionDenied(_))));
    hop.write_u8(7).await.unwrap();
    assert_eq!(hop.read_u8().await.unwrap(), 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_client_gets_its_tickets_back_slowly_until_the_overload_ends() {
    let broker = start_broker().await;
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    broker.edge.overload.force(Level::Overloaded);
    let begun = Instant::now();
    for _ in 0..TICKETS_PER_STREAM_MAX + 2 {
        let ticket = client.ticket().await;
        client.open("crm.internal", 80, &ticket).await;
        client.send(FromE::TicketsWanted(Default::default())).await;
        client.refusal().await;
    }
    assert!(begun.elapsed() >= Duration::from_secs(1));
    broker.edge.overload.force(Level::Busy);
    while client.tickets.len() < TICKETS_PER_STREAM_MAX {
        client.until(|message| matches!(message, FromB::Tickets(_)).then_some(())).await;
    }
    open_echo(&broker, &mut client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_that_are_never_answered_do_not_use_up_the_limit() {
    let broker = start_broker().await;
    let mut unanswered = Vec::new();
    for _ in 0..500 {
        let permit = timeout(Duration::from_secs(30), broker.edge.overload.enter(Work::Session, Caller::Unknown)).await;
        unanswered.push(permit.unwrap().unwrap());
    }
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    open_echo(&broker, &mut broker.attach(&broker.client, 1).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unanswered_dials_do_not_count_against_their_stream() {
    let broker = start_broker().await;
    let mut connector = broker.attach(&broker.connector, 1).await;
    wait_for(|| broker.edge.routing.via(broker.connector.id).is_some()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    for _ in 0..3 * TICKETS_PER_STREAM_MAX {
        let ticket = client.ticket().await;
        client.open("crm.internal", 80, &ticket).await;
        connector.until(|message| matches!(message, FromB::Dial(_)).then_some(())).await;
        assert!(!broker.edge.ends.any(|end| end.in_flight.available_permits() < crate::OPENS_IN_FLIGHT_MAX));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_without_a_lease_redirects_before_it_queues() {
    let broker = start_broker().await;
    let mut client = broker.attach(&broker.client, 1).await;
    let ticket = client.ticket().await;
    broker.edge.overload.force(Level::Overloaded);
    broker.ground.lease.store(false, std::sync::atomic::Ordering::SeqCst);
    client.open("crm.internal", 80, &ticket).await;
    assert_eq!(client.refusal().await.code, SessionCode::Stale as u32);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hop_that_closes_while_its_request_waits_is_noticed() {
    let broker = start_broker().await;
    let (ticket, mut awaited) = broker.edge.tickets.mint_dial();
    let mut hop = tokio::net::TcpStream::connect(broker.at).await.unwrap();
    hop.write_all(&ticket_hello("b1.demo.test", &ticket)).await.unwrap();
    assert!(!awaited.has_ended());
    drop(hop);
    wait_for(|| awaited.has_ended()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_lease_only_the_names_that_a_caller_may_reach_are_left_to_another_broker() {
    let broker = start_broker().await;
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    broker.ground.lease.store(false, std::sync::atomic::Ordering::SeqCst);
    for (host, is_allowed) in [("crm.internal", true), ("hr.internal", false), ("nowhere.internal", false)] {
        let query = Query { request: 6, name: host.into(), r#type: RecordType::Txt.into(), ..Query::default() };
        let resolve = Resolve { request: 5, host: host.into(), ..Resolve::default() };
        for question in [FromE::Resolve(resolve), FromE::Query(query)] {
            client.send(question).await;
            let answer = client.until(|message| match message {
                FromB::ResolveAnswer(answer) => Some((answer.busy, answer.address.len())),
                FromB::QueryAnswer(answer) => Some((answer.busy, answer.records.len())),
                _ => None,
            });
            assert_eq!(answer.await, (is_allowed, 0), "{host}");
        }
    }
}
