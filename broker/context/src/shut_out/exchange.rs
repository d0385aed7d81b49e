//! Passes shut-outs between brokers. The one that accepts an order announces it, and a broker without a lease keeps asking, so
//! that it has them all by the time it serves again.
//!
//! **Invariant:** a broker takes shut-outs only from brokers with the role `web`, which are the ones that check credentials.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use selvedge_domain::State;
use selvedge_domain::rows::{Broker, BrokerRole};
use selvedge_domain::shut_out::ShutOut;
use selvedge_proto::jobs;
use selvedge_proto::relay::admin_client::AdminClient;
use selvedge_proto::relay::{HeldShutOutsRequest, ShutOuts};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::{BrokerContext, Problem};

const ASK_INTERVAL: Duration = Duration::from_millis(200);
/// Enough to connect across the world.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
const REPLY_BYTES_MAX: usize = 16 << 20;

/// Gives a shut-out to every other broker. Returns the names of the brokers that hold it, and of those that may not.
pub(super) async fn announce(context: &BrokerContext, state: &State, shut_out: &ShutOut) -> (Vec<String>, Vec<String>) {
    let mut calls = JoinSet::new();
    for broker in state.rows::<Broker>().filter(|broker| !broker.removed) {
        let client =
            (broker.node != context.cluster.node()).then(|| AdminClient::new(context.cluster.channel(broker.node)));
        let request = ShutOuts { shut_outs: vec![shut_out.encode_to_vec()], revision: 0 };
        calls.spawn(async move {
            let holds = match client {
                Some(mut client) => matches!(timeout(PEER_TIMEOUT, client.hold_shut_outs(request)).await, Ok(Ok(_))),
                None => true,
            };
            (holds, broker.name)
        });
    }
    let answers = calls.join_all().await;
    let names = |wanted: bool| {
        let mut names =
            Vec::from_iter(answers.iter().filter(|(holds, _)| *holds == wanted).map(|(_, name)| name.clone()));
        names.sort();
        names
    };
    (names(true), names(false))
}

/// Holds the shut-outs that the broker `from` has sent.
pub async fn receive(context: &BrokerContext, from: u64, sent: ShutOuts) -> Result<(), Problem> {
    if !context.cluster.state().broker(from).is_some_and(|broker| is_trusted(&broker)) {
        return Err(Problem::forbidden("only brokers with the role `web` can order shut-outs"));
    }
    let Some(edge) = context.edge.as_ref().filter(|_| !sent.shut_outs.is_empty()) else { return Ok(()) };
    let decoded: Result<_, _> = sent.shut_outs.iter().map(|bytes| ShutOut::decode(&bytes[..])).collect();
    let shut_outs = decoded.map_err(|error| Problem::malformed(error.to_string()))?;
    edge.hold_shut_outs(shut_outs).await.map(drop).map_err(|error| Problem::internal(&error))
}

/// This broker's shut-outs, for one that already has those of `known_revision`.
pub fn held(context: &BrokerContext, known_revision: u64) -> ShutOuts {
    let Some(edge) = &context.edge else { return ShutOuts::default() };
    let held = edge.shut_outs();
    // The counter begins again with each start, so the newest order is part of the revision.
    let revision = held.all().map(|shut_out| shut_out.at_ms).max().unwrap_or(0).rotate_left(20) ^ held.revision();
    let shut_outs =
        if revision == known_revision { Vec::new() } else { held.all().map(ShutOut::encode_to_vec).collect() };
    ShutOuts { shut_outs, revision }
}

/// While this broker has no lease, asks the others for their shut-outs.
pub async fn collect(context: Arc<BrokerContext>) {
    // A broker is missing while it is being asked, so that a silent one delays no other.
    let mut revisions = BTreeMap::<u64, Option<u64>>::new();
    let mut calls = JoinSet::new();
    loop {
        while let Some(Ok((node, revision))) = calls.try_join_next() {
            revisions.insert(node, Some(revision));
        }
        if !context.cluster.lease().open() {
            let state = context.cluster.state();
            for Broker { node, .. } in state.rows().filter(is_trusted) {
                if node != context.cluster.node()
                    && let Some(known) = revisions.entry(node).or_insert(Some(0)).take()
                {
                    let context = context.clone();
                    calls.spawn(async move { (node, ask(&context, node, known).await.unwrap_or(known)) });
                }
            }
        }
        jobs::pause(ASK_INTERVAL).await;
    }
}

/// Returns the revision that this broker now has; none if the other does not answer, which `broker_silent` reports.
async fn ask(context: &BrokerContext, node: u64, revision: u64) -> Option<u64> {
    let mut client = AdminClient::new(context.cluster.channel(node)).max_decoding_message_size(REPLY_BYTES_MAX);
    let reply =
        timeout(PEER_TIMEOUT, client.held_shut_outs(HeldShutOutsRequest { revision })).await.ok()?.ok()?.into_inner();
    let revision = reply.revision;
    receive(context, node, reply).await.ok().map(|()| revision)
}

fn is_trusted(broker: &Broker) -> bool {
    !broker.removed && broker.has(BrokerRole::Web)
}
