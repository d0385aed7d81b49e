//! The cost of a pair of broker and connector.

use std::collections::BTreeMap;

use super::{
    APP_RTT_MS_MAX, APP_RTT_MS_UNKNOWN, BETTER_BY_MS_MIN, BETTER_BY_SHARE_MIN, Broker, Connector, Cost, DETOUR_FACTOR,
    FIBRE_KM_PER_MS, HEARD_AGE_MS_MAX, LOAD_PENALTY_MS_MAX, NEAR_TIE_MS, NEAR_TIE_SHARE, NOT_PREFERRED_MS, Place,
    Question, RTT_MS_ESTIMATED_MIN, RTT_MS_MAX, RTT_MS_UNKNOWN,
};
use crate::id::Id;

/// Estimates the RTT between two places, in milliseconds.
pub fn estimated_rtt_ms(from: Option<Place>, to: Option<Place>) -> f64 {
    match (from, to) {
        (Some(from), Some(to)) => {
            let rtt = 2.0 * from.distance_km(to) * DETOUR_FACTOR / FIBRE_KM_PER_MS;
            if rtt.is_finite() { rtt.max(RTT_MS_ESTIMATED_MIN) } else { RTT_MS_UNKNOWN }
        }
        _ => RTT_MS_UNKNOWN,
    }
}

impl Cost {
    /// Returns true if the saving is worth a change of path.
    pub fn is_much_better_than(self, other: Self) -> bool {
        other.total_ms - self.total_ms > BETTER_BY_MS_MIN.max(other.time_ms() * BETTER_BY_SHARE_MIN)
    }

    pub(super) fn is_near(self, best: Self) -> bool {
        self.total_ms <= best.total_ms + NEAR_TIE_MS.max(best.time_ms() * NEAR_TIE_SHARE)
    }

    /// Adds the RTT between client and broker, and whether it is measured.
    pub(super) fn with_client(self, (ms, is_measured): (f64, bool)) -> Self {
        Self { client_broker_ms: ms, client_broker_measured: is_measured, total_ms: self.total_ms + ms, ..self }
    }

    fn time_ms(self) -> f64 {
        self.total_ms - self.not_preferred_ms
    }
}

/// Lowest application RTT and load penalty among the healthy connectors of each group.
pub(super) struct GroupLeast(BTreeMap<Id, (f64, f64)>);

impl GroupLeast {
    pub(super) fn of(connectors: &[Connector]) -> Self {
        let mut least = BTreeMap::new();
        for connector in connectors.iter().filter(|c| c.unhealthy.is_none() && c.avoided.is_none()) {
            let (app, load) = least.entry(connector.group).or_insert((f64::INFINITY, f64::INFINITY));
            *app = app.min(app_rtt_ms(connector));
            *load = load.min(load_ms(connector));
        }
        Self(least)
    }

    /// For each of the question's brokers, the cost of its cheapest path to one of `connectors`.
    ///
    /// Connectors in one place have the same estimated RTT, so a broker compares only the first of each place with those
    /// that it has measured.
    pub(super) fn cheapest(&self, question: &Question, connectors: &[&Connector]) -> Vec<Option<Cost>> {
        let Some(any) = question.brokers.first() else { return Vec::new() };
        let penalty_ms = |connector: &Connector| {
            let cost = self.cost(question, any, connector);
            cost.not_preferred_ms + cost.app_over_group_ms + cost.load_over_group_ms
        };
        let mut by_penalty = Vec::from_iter(connectors.iter().map(|it| (penalty_ms(it), *it)));
        by_penalty.sort_by(|a, b| a.0.total_cmp(&b.0));
        let mut by_place = BTreeMap::<_, Vec<&Connector>>::new();
        let mut by_broker = BTreeMap::<u64, Vec<&Connector>>::new();
        for (_, connector) in by_penalty {
            let place = connector.place.map(|it| (it.latitude.to_bits(), it.longitude.to_bits()));
            by_place.entry(place).or_default().push(connector);
            for link in &connector.links {
                by_broker.entry(link.broker).or_default().push(connector);
            }
        }
        let cheapest = |broker: &Broker| {
            let linked = by_broker.get(&broker.node).into_iter().flatten();
            let others =
                by_place.values().filter_map(|all| all.iter().find(|it| measured_rtt_ms(broker, it).is_none()));
            let costs = linked.chain(others).map(|it| self.cost(question, broker, it));
            costs.min_by(|a, b| a.total_ms.total_cmp(&b.total_ms))
        };
        question.brokers.iter().map(cheapest).collect()
    }

    /// The cost without the RTT between client and broker.
    pub(super) fn cost(&self, question: &Question, broker: &Broker, connector: &Connector) -> Cost {
        let measured_to_connector = measured_rtt_ms(broker, connector);
        let outside = [question.brokers_outside.get(&broker.node), question.connectors_outside.get(&connector.id)];
        let not_preferred_ms = outside.iter().flatten().count() as f64 * NOT_PREFERRED_MS;
        let broker_connector_ms =
            measured_to_connector.unwrap_or_else(|| estimated_rtt_ms(broker.place, connector.place));
        let connector_app_ms = app_rtt_ms(connector);
        let (least_app, least_load) =
            self.0.get(&connector.group).copied().unwrap_or((connector_app_ms, load_ms(connector)));
        let app_over_group_ms = (connector_app_ms - least_app).max(0.0);
        let load_over_group_ms = (load_ms(connector) - least_load).max(0.0);
        Cost {
            client_broker_ms: 0.0,
            client_broker_measured: false,
            broker_connector_ms,
            broker_connector_measured: measured_to_connector.is_some(),
            connector_app_ms,
            app_over_group_ms,
            load_over_group_ms,
            not_preferred_ms,
            total_ms: not_preferred_ms + broker_connector_ms + app_over_group_ms + load_over_group_ms,
        }
    }
}

pub(super) fn sane_rtt_ms(rtt_ms: f64) -> Option<f64> {
    (rtt_ms.is_finite() && rtt_ms >= 0.0).then_some(rtt_ms.min(RTT_MS_MAX))
}

fn measured_rtt_ms(broker: &Broker, connector: &Connector) -> Option<f64> {
    let link = connector.links.iter().find(|link| link.broker == broker.node && link.heard_age_ms <= HEARD_AGE_MS_MAX);
    sane_rtt_ms(link?.rtt_ms?)
}

fn app_rtt_ms(connector: &Connector) -> f64 {
    connector.app_rtt_ms.and_then(sane_rtt_ms).unwrap_or(APP_RTT_MS_UNKNOWN).min(APP_RTT_MS_MAX)
}

fn load_ms(connector: &Connector) -> f64 {
    let load = if connector.load.is_finite() { connector.load.clamp(0.0, 1.0) } else { 1.0 };
    load * LOAD_PENALTY_MS_MAX
}
