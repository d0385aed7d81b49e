//! Exchanges measurements with the other brokers every second, and measures the round trip to them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use selvedge_broker_core::background;
use selvedge_domain::Id;
use selvedge_domain::rows::Broker;
use selvedge_proto::identity::Kind;
use selvedge_proto::jobs;
use selvedge_proto::relay::SoftState;
use tokio::task::JoinSet;

use crate::registry::ends::MachineVersion;
use crate::{Edge, metrics, pings};

/// Interval between exchanges with the same broker.
pub const EXCHANGE_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of an exchange.
pub const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(2);

impl Edge {
    /// What this broker reports to another.
    pub(crate) fn soft_state(&self, node: u64) -> SoftState {
        SoftState { brokers: self.broker_list(), ..self.routing.tell(node) }
    }

    /// Takes another broker's report; `rtt` is the round-trip time of the call that brought it.
    pub(crate) fn hear(&self, mut told: SoftState, rtt: Option<Duration>) {
        if let Some(list) = told.brokers.take() {
            self.take_list(list);
        }
        self.routing.hear(told, rtt);
    }
}

/// Exchanges with all other brokers.
pub(crate) async fn run(edge: Arc<Edge>) {
    let mut ticks = tokio::time::interval(EXCHANGE_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut machines = BTreeMap::new();
    let mut calls = JoinSet::new();
    loop {
        ticks.tick().await;
        jobs::next_round_in(EXCHANGE_INTERVAL);
        edge.say_own();
        let rest = pings::rest(Kind::Client, edge.ends.len(), edge.limits().pings_per_second);
        metrics::control_rest(rest);
        background::set_crowded(!rest.is_zero());
        machines = report_machines(&edge, machines);
        // Calls may overlap: otherwise the slowest broker would delay all others. Late calls time out.
        while calls.try_join_next().is_some() {}
        let state = edge.ground.state();
        let others = state.rows::<Broker>().filter(|broker| !broker.removed && broker.node != edge.ground.node());
        for broker in others {
            let Some(mut relay) = edge.ground.relay(broker.node) else { continue };
            let (edge, told, node) = (edge.clone(), edge.soft_state(broker.node), broker.node);
            calls.spawn(async move {
                let asked = Instant::now();
                match tokio::time::timeout(EXCHANGE_TIMEOUT, relay.exchange(told)).await {
                    Ok(Ok(answer)) if answer.get_ref().node == node => {
                        edge.hear(answer.into_inner(), Some(asked.elapsed()));
                    }
                    Ok(Ok(_)) => tracing::warn!(node, "a different node answered a call to this broker"),
                    Ok(Err(status)) => tracing::debug!(node, %status, "cannot exchange state with a broker"),
                    Err(_) => tracing::debug!(node, "timed out exchanging state with a broker"),
                }
            });
        }
    }
}

/// Passes on what has changed since `before`, and returns the current versions.
fn report_machines(edge: &Edge, mut before: BTreeMap<Id, MachineVersion>) -> BTreeMap<Id, MachineVersion> {
    let mut now = BTreeMap::new();
    let mut changes = Vec::new();
    for end in edge.ends.of_machines() {
        let version = end.machine_version();
        if before.remove(&end.subject).as_ref() != Some(&version) {
            changes.push((end.subject, end.as_machine()));
        }
        now.insert(end.subject, version);
    }
    changes.extend(before.into_keys().map(|id| (id, None)));
    edge.routing.update_machines(changes);
    now
}
