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

    /// The cost without the RTT between client and broker.
    pub(super) fn cost(&self, question: &Question, broker: &Broker, connector: &Connector) -> Cost {
        let measured_to_connector = connector
            .links
            .iter()
            .find(|link| link.broker == broker.node && link.heard_age_ms <= HEARD_AGE_MS_MAX)
            .and_then(|link| link.rtt_ms)
            .and_then(sane_rtt_ms);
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

fn app_rtt_ms(connector: &Connector) -> f64 {
    connector.app_rtt_ms.and_then(sane_rtt_ms).unwrap_or(APP_RTT_MS_UNKNOWN).min(APP_RTT_MS_MAX)
}

fn load_ms(connector: &Connector) -> f64 {
    let load = if connector.load.is_finite() { connector.load.clamp(0.0, 1.0) } else { 1.0 };
    load * LOAD_PENALTY_MS_MAX
}
