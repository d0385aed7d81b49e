//! Which brokers are overloaded. They are not recommended to clients, and relay only if no other can.
//!
//! Nobody is sent away from them here: clients divert only what is refused, so the load does not swing between brokers.

use std::time::{Duration, Instant};

use selvedge_domain::path::{self, Choice};

use super::Routing;

/// A broker counts as overloaded for this long afterwards, so that the first calm second does not attract new load.
const HOLD: Duration = Duration::from_secs(10);

impl Routing {
    /// Notes that this broker is refusing sessions for load. Call this regularly while it does.
    pub fn note_overloaded(&self) {
        *self.overloaded_at.lock() = Some(Instant::now());
    }

    /// Returns true if a broker is overloaded, or was a moment ago.
    pub fn is_overloaded(&self, node: u64) -> bool {
        if node == self.node {
            return self.overloaded_at.lock().is_some_and(|at| at.elapsed() < HOLD);
        }
        self.soft.lock().brokers.get(&node).is_some_and(|heard| heard.alive() && heard.state.overloaded)
    }

    /// Like [`path::choose`], but recommends an overloaded broker only if the deciding one has no path.
    pub(super) fn choose(&self, question: &path::Question) -> Choice {
        self.without_overloaded(path::choose(question))
    }

    pub(super) fn without_overloaded(&self, mut choice: Choice) -> Choice {
        if choice.chosen.is_some() {
            choice.better_broker.take_if(|better| self.is_overloaded(better.node));
        }
        choice
    }
}

#[cfg(test)]
mod tests {
    use selvedge_domain::Id;
    use selvedge_proto::relay::{Attached, SoftState};

    use super::super::Via;
    use super::*;

    #[test]
    fn an_overloaded_broker_is_recommended_only_as_a_last_resort() {
        let broker = |node, rtt_ms| path::Broker {
            node,
            name: String::new(),
            place: None,
            draining: false,
            fresh: true,
            client_rtt_ms: Some(rtt_ms),
        };
        let connector = path::Connector {
            id: Id::new(1, 5),
            name: String::new(),
            group: Id::new(1, 4),
            place: None,
            unhealthy: None,
            avoided: None,
            has_failed: false,
            links: [1, 2].map(|broker| path::Link { broker, heard_age_ms: 0, rtt_ms: Some(1.0) }).to_vec(),
            app_rtt_ms: None,
            load: 0.0,
        };
        let brokers = vec![broker(1, 100.0), broker(2, 5.0)];
        let mut question = path::Question { at: 1, brokers, connectors: vec![connector], ..Default::default() };
        let [here, there] = [1, 2].map(Routing::new);
        assert!(here.choose(&question).better_broker.is_some());
        there.note_overloaded();
        here.hear(there.tell(1), None);
        assert!(here.choose(&question).better_broker.is_none());
        question.brokers[0].draining = true;
        assert!(here.choose(&question).better_broker.is_some());
    }

    #[test]
    fn an_overloaded_broker_relays_last() {
        let routing = Routing::new(1);
        let connector = Id::new(1, 5);
        for node in [2, 3] {
            let connectors = vec![Attached { connector: connector.to_string(), ..Default::default() }];
            routing
                .hear(SoftState { node, fresh: true, overloaded: node == 2, connectors, ..Default::default() }, None);
        }
        assert_eq!(routing.ways(connector), [Via::Broker(3), Via::Broker(2)]);
    }
}
