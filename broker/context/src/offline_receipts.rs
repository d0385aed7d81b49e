//! Waits until connectors have confirmed a change that concerns applications with `offline_for`.

use std::time::Duration;

use selvedge_api::change::OpenConnector;
use selvedge_cluster::Done;
use selvedge_domain::state::Table;
use selvedge_domain::{Id, offline};
use tokio::time::Instant;

use crate::BrokerContext;

const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the connectors that may still carry offline sessions by an earlier state. Those that are not attached are not
/// waited for.
pub(crate) async fn open(context: &BrokerContext, done: &Done, deadline: Instant) -> Vec<OpenConnector> {
    let cluster = &context.cluster;
    if cluster.state().count(Table::OfflineGrant) == 0 {
        return Vec::new();
    }
    // A change that is repeated has no events, and asks about the first one.
    let events = cluster.events_of(done.position).await;
    if !done.unchanged && events.is_ok_and(|events| !offline::is_relevant(&cluster.state(), &events)) {
        return Vec::new();
    }
    loop {
        let attached = context.edge.as_ref().map(|edge| edge.machines()).unwrap_or_default();
        let confirmed = |connector| attached.get(&connector)?.rules.map(|at| Id::new(at.epoch, at.seq));
        let steady_ms = context.edge.as_ref().map_or(u64::MAX, |edge| edge.steady_time_ms());
        let mut open = offline::outstanding(&cluster.state(), cluster.retention_ms().min(steady_ms));
        // A position that the log lacks was made up by a broker, and keeps the connector from taking true ones.
        let confirming = done.position..=cluster.state().position();
        open.retain(|it| !confirmed(it.connector).is_some_and(|at| confirming.contains(&at)));
        if !open.iter().any(|it| attached.contains_key(&it.connector)) || Instant::now() >= deadline {
            return open.into_iter().map(OpenConnector::from).collect();
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}
