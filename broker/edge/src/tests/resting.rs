//! Streams that rest, and what wakes them.

use std::sync::atomic::Ordering;

use futures::FutureExt as _;
use selvedge_domain::rows::EnrolKind;
use selvedge_proto::control::Pong;
use selvedge_proto::control::from_broker::Message as FromB;
use selvedge_proto::control::from_end::Message as FromE;

use super::fixture::*;
use crate::limits::Limits;
use crate::session::move_queue;

/// Answers pings until one says whether the stream may rest as expected.
async fn until_told(client: &mut Attached, may_rest: bool) {
    let told = async {
        loop {
            if let Some(FromB::Ping(ping)) = client.messages.message().await.unwrap().unwrap().message {
                client.send(FromE::Pong(Pong { nonce: ping.nonce })).await;
                if (ping.rest_ms > 0) == may_rest {
                    return;
                }
            }
        }
    };
    tokio::time::timeout(DEADLINE, told).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_rests_unless_its_session_cannot_be_resumed_or_the_lease_is_ending() {
    let broker = start_broker().await;
    broker.ground.lease_left_ms.store(9_000, Ordering::SeqCst);
    broker.edge.set_limits(Limits { pings_per_second: 1, ..Limits::default() });
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    // With these, a rest is longer than the deadline.
    let mut others = Vec::new();
    for _ in 0..20 {
        let other = enrol(&broker.ground, &broker.issuer, &broker.owner, EnrolKind::Device, "ann@demo.test");
        others.push(play_connector(broker.at, broker.attach(&other, 1).await, Manner::echoes()));
    }
    let mut client = broker.attach(&broker.client, 1).await;
    let _hop = open_echo(&broker, &mut client).await;
    until_told(&mut client, false).await;
    broker.edge.sessions.all()[0].leg.hold_ms.store(120_000, Ordering::Relaxed);
    until_told(&mut client, true).await;
    broker.ground.lease_left_ms.store(500, Ordering::SeqCst);
    until_told(&mut client, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn among_many_streams_moves_take_turns_and_no_end_takes_them_all() {
    let broker = start_broker().await;
    let mut attached = Vec::new();
    for _ in 0..9 {
        let device = enrol(&broker.ground, &broker.issuer, &broker.owner, EnrolKind::Device, "ann@demo.test");
        attached.push(play_connector(broker.at, broker.attach(&device, 1).await, Manner::echoes()));
    }
    wait_for(|| broker.edge.ends.len() == 9).await;
    let ends = broker.edge.ends.all();
    let enter = |at: usize| tokio::task::unconstrained(move_queue::enter(&broker.edge, &ends[at])).now_or_never();
    assert!(matches!(enter(0), Some(Ok(None))), "few streams need no turns");

    broker.edge.set_limits(Limits { pings_per_second: 1, ..Limits::default() });
    let take_all = |at| std::iter::from_fn(|| enter(at)?.ok()?).collect::<Vec<_>>();
    let mut turns: Vec<_> = (0..9).map(take_all).collect();
    assert_eq!(turns.iter().map(Vec::len).collect::<Vec<_>>(), [8, 8, 8, 8, 8, 8, 8, 8, 0]);
    turns[0].pop();
    assert_eq!(take_all(8).len(), 1);
}
