//! Whether an application that somebody failed to reach is still unreachable.

use selvedge_broker_web::api::steps::{FAILURE_COUNTS_MS, LastConnection, PathSteps, is_server_failure};
use selvedge_broker_web::ask::Ask;
use selvedge_domain::rows::{Broker, Segment};
use selvedge_domain::segment::Endpoint;

/// The latest failed attempt on an endpoint from one region.
pub(super) struct Failure<'a> {
    pub endpoint: Endpoint,
    pub region: &'a str,
    pub reason: &'a str,
    pub at_ms: u64,
}

/// What brokers and connectors report about a failure now.
pub(super) enum Outage {
    Over,
    /// With its cause.
    Ongoing(String),
    /// Only a later connection can tell.
    Unverified,
}

impl Failure<'_> {
    pub fn outage(&self, ask: &Ask, now_ms: u64) -> Outage {
        let state = ask.context.cluster.state();
        let matched = ask.context.decider.indexes(&state).segments.matched(&self.endpoint);
        let Some(segment) = matched.first().and_then(|it| state.by_id::<Segment>(it.segment)) else {
            return Outage::Over;
        };
        let PathSteps { path, server } =
            PathSteps::of(&state, ask.context.routing.as_deref(), &segment, &self.endpoint);
        if let Some(failed) = [&path, &server].into_iter().find(|step| step.has_failed()) {
            return Outage::Ongoing(failed.text.clone());
        }
        let is_repaired = self.reason == "unavailable" || (is_server_failure(self.reason) && server.has_passed());
        if is_repaired || self.at_ms + FAILURE_COUNTS_MS < now_ms { Outage::Over } else { Outage::Unverified }
    }

    /// Returns true if a later connection is known to have succeeded.
    pub async fn is_followed_by_success(&self, ask: &Ask, now_ms: u64) -> bool {
        let path = LastConnection::search_path(&self.endpoint, self.at_ms);
        let Ok(found) = ask.search(&|_| path.clone()).await else { return false };
        // A success in another region says nothing about the network in this one.
        let counts = |broker: &Broker| is_server_failure(self.reason) || broker.region == self.region;
        let state = ask.context.cluster.state();
        let brokers: Vec<String> = state.rows::<Broker>().filter(counts).map(|broker| broker.name).collect();
        let lines = found.given.iter().filter(|(name, _)| brokers.contains(name)).flat_map(|(_, list)| &list.records);
        let last = LastConnection::among(lines, &self.endpoint, now_ms);
        last.is_some_and(|last| last.failure.is_none() && last.at_ms >= self.at_ms)
    }
}
