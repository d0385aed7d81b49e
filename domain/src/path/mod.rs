//! Selects the path of a session: which broker splices it, and which connector dials. Pure scoring.
//!
//! Cost of a pair = RTT(client, broker) + RTT(broker, connector) + a penalty for what the connector reports about
//! itself. A measured RTT is preferred; without one it is estimated from the great-circle distance.
//!
//! **Invariants:** a draining or stale broker is never chosen; a connector that no broker has heard from within the
//! last minute is never chosen; the load and application RTT that a connector reports are clamped and compared only
//! within its group, so that a false report moves sessions within its group and never between groups; a
//! connector is avoided only while another can take its sessions.

mod cost;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::id::Id;

pub use cost::estimated_rtt_ms;
pub use selvedge_types::Place;
pub use table::{Request, Table};

/// A connector that no broker has heard from for this long is not a candidate, in milliseconds.
pub const HEARD_AGE_MS_MAX: u64 = 60_000;
/// Upper limit for the application RTT that a connector reports, in milliseconds.
pub const APP_RTT_MS_MAX: f64 = 250.0;
/// Penalty for a fully loaded connector, in milliseconds.
pub const LOAD_PENALTY_MS_MAX: f64 = 50.0;
/// Application RTT of a connector that has not reported one, in milliseconds.
pub const APP_RTT_MS_UNKNOWN: f64 = 1.0;
/// Upper limit for a measured RTT, in milliseconds.
pub const RTT_MS_MAX: f64 = 10_000.0;
/// RTT between two places if either is unknown, in milliseconds.
pub const RTT_MS_UNKNOWN: f64 = 150.0;
/// Lower limit for an estimated RTT, in milliseconds.
pub const RTT_MS_ESTIMATED_MIN: f64 = 1.0;
/// Cables are longer than great circles by this factor.
pub const DETOUR_FACTOR: f64 = 1.5;
/// Light in fibre (2/3 c), kilometres per millisecond.
pub const FIBRE_KM_PER_MS: f64 = 200.0;
/// Pairs within this margin of the best are as good as the best, in milliseconds.
pub const NEAR_TIE_MS: f64 = 2.0;
/// Pairs within this share of the best are as good as the best.
pub const NEAR_TIE_SHARE: f64 = 0.05;
/// Another broker is better only if it saves at least this much, in milliseconds.
pub const BETTER_BY_MS_MIN: f64 = 10.0;
/// Another broker is better only if it saves at least this share.
pub const BETTER_BY_SHARE_MIN: f64 = 0.2;

/// Penalty for a broker, and for a connector, outside the preferred regions: more than any path takes. In milliseconds.
pub const NOT_PREFERRED_MS: f64 = 1_000.0;

/// What is known about a broker.
#[derive(Clone, Debug, PartialEq)]
pub struct Broker {
    /// Node ID.
    pub node: u64,
    /// Name.
    pub name: String,
    /// Location of its region.
    pub place: Option<Place>,
    /// Accepts no new sessions.
    pub draining: bool,
    /// Holds a freshness lease, as far as the deciding broker knows.
    pub fresh: bool,
    /// Measured RTT to the client, in milliseconds.
    pub client_rtt_ms: Option<f64>,
}

/// What is known about a connector of a group that serves the segment.
#[derive(Clone, Debug, PartialEq)]
pub struct Connector {
    /// ID.
    pub id: Id,
    /// Name.
    pub name: String,
    /// Its group.
    pub group: Id,
    /// Location of its group's region.
    pub place: Option<Place>,
    /// Why it cannot take a session for this endpoint (for example `not connected`); none if it can.
    pub unhealthy: Option<String>,
    /// Why it is a last resort for this endpoint.
    pub avoided: Option<String>,
    /// A session has just failed there, for whatever reason. This affects only the second choice.
    pub has_failed: bool,
    /// Measurements by each broker.
    pub links: Vec<Link>,
    /// RTT to the application that it reports, in milliseconds.
    pub app_rtt_ms: Option<f64>,
    /// Load that it reports, 0 to 1.
    pub load: f64,
}

/// A broker's measurement of a connector.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Link {
    /// Node ID of the broker.
    pub broker: u64,
    /// Time since the broker last heard from the connector, in milliseconds.
    pub heard_age_ms: u64,
    /// Measured RTT, in milliseconds.
    pub rtt_ms: Option<f64>,
}

/// A request for a path: who carries this session?
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Question {
    /// The deciding broker, which holds the client's control stream.
    pub at: u64,
    /// Location of the client, if known.
    pub client: Option<Place>,
    /// Brokers.
    pub brokers: Vec<Broker>,
    /// Connectors of the groups that serve the segment.
    pub connectors: Vec<Connector>,
    /// Seed for choosing among equally good pairs.
    pub seed: u64,
    /// Keeps a principal at one connector for a host. Without it, load decides among equally good pairs.
    pub affinity: Option<Affinity>,
    /// Brokers outside the segment's regions.
    pub brokers_outside: BTreeMap<u64, Outside>,
    /// The same for connectors.
    pub connectors_outside: BTreeMap<Id, Outside>,
    /// Weights by connector group; empty if only costs decide.
    pub weights: BTreeMap<Id, u32>,
}

/// Which of a segment's regions a broker or connector is not in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outside {
    /// The preferred ones.
    Preferred,
    /// Those that it is restricted to.
    Allowed,
}

/// Applications tie logins and data connections to the source address, which is the connector's.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Affinity {
    /// The same at every broker for a principal and a host.
    pub key: u64,
    /// The same for a principal and an application, so that weights keep all its hosts in one connector group.
    pub group_key: u64,
    /// The connector of an open session between them.
    pub in_use: Option<Id>,
}

/// The chosen path, with all candidates.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Choice {
    /// The pair that carries the session.
    pub chosen: Option<Pair>,
    /// The pair to try if the first fails.
    pub second: Option<Pair>,
    /// Another broker that would be better by more than the margin.
    pub better_broker: Option<BetterBroker>,
    /// All pairs, best first; those that cannot be chosen come last.
    pub candidates: Vec<Candidate>,
}

/// A broker and a connector.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct Pair {
    /// Node ID of the broker that relays the session.
    pub broker: u64,
    /// The connector.
    #[schema(value_type = String)]
    pub connector: Id,
}

/// A broker that would be better for the client's control stream.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct BetterBroker {
    /// Node ID.
    pub node: u64,
    /// Milliseconds saved per round trip; 0 if the deciding broker has no path at all.
    pub saves_ms: f64,
}

/// A pair that was considered.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Candidate {
    /// Broker and connector.
    pub pair: Pair,
    /// The broker's name.
    pub broker_name: String,
    /// The connector's name.
    pub connector_name: String,
    /// Cost of the pair.
    pub cost: Cost,
    /// Whether it was chosen, or why not.
    pub fate: Fate,
}

/// Parts of a cost. The total is `client_broker_ms + broker_connector_ms + app_over_group_ms + load_over_group_ms +
/// not_preferred_ms`.
///
/// **Units** milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Cost {
    /// RTT between client and broker.
    pub client_broker_ms: f64,
    /// True if measured, false if estimated.
    pub client_broker_measured: bool,
    /// RTT between broker and connector.
    pub broker_connector_ms: f64,
    /// True if measured, false if estimated.
    pub broker_connector_measured: bool,
    /// RTT between connector and application, as reported by the connector and clamped.
    pub connector_app_ms: f64,
    /// How much `connector_app_ms` exceeds the lowest in its group.
    pub app_over_group_ms: f64,
    /// Penalty for load above the lowest in its group.
    pub load_over_group_ms: f64,
    /// Penalty for being outside the application's preferred regions.
    #[serde(default)]
    pub not_preferred_ms: f64,
    /// The total.
    pub total_ms: f64,
}

/// Whether a candidate was chosen, or why not.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "fate", rename_all = "snake_case")]
pub enum Fate {
    /// Carries the session.
    Chosen,
    /// Tried if the first choice fails.
    Second,
    /// Tied with the chosen pair, which was picked at random or for its lower load.
    NearTie,
    /// Costs more than the chosen pair.
    Costlier {
        /// Difference, in milliseconds.
        by_ms: f64,
    },
    /// The client has no control stream to that broker.
    OtherBroker,
    /// The broker accepts no new sessions.
    BrokerDraining,
    /// The broker has lost contact with the cluster: its freshness lease has expired.
    BrokerStale,
    /// No broker has heard from the connector within the last minute.
    Unheard,
    /// The broker or the connector is not in a region that the application is restricted to.
    OutsideRegions,
    /// The connector cannot take this session.
    Unhealthy {
        /// The reason.
        why: String,
    },
    /// The connector is failing, and is tried only if its peers fail too.
    Avoided {
        /// The reason, and since when.
        why: String,
    },
    /// The application's weights assign the user to another connector group.
    OtherGroup,
}

impl Fate {
    fn is_usable(&self) -> bool {
        !matches!(
            self,
            Self::BrokerDraining | Self::BrokerStale | Self::Unheard | Self::OutsideRegions | Self::Unhealthy { .. }
        )
    }
}

impl std::fmt::Display for Fate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Chosen => f.write_str("chosen"),
            Self::Second => f.write_str("second choice"),
            Self::NearTie => f.write_str("tied with the chosen path"),
            Self::Costlier { by_ms } => write!(f, "{by_ms:.1} ms slower than the chosen path"),
            Self::OtherBroker => f.write_str("the client is connected to another broker"),
            Self::BrokerDraining => f.write_str("the broker is draining"),
            Self::BrokerStale => f.write_str("the broker has lost contact with the cluster"),
            Self::Unheard => f.write_str("no broker has heard from the connector within the last minute"),
            Self::OutsideRegions => f.write_str("outside the application's regions"),
            Self::Unhealthy { why } | Self::Avoided { why } => f.write_str(why),
            Self::OtherGroup => f.write_str("the weights assign this user to another connector group"),
        }
    }
}

/// Scores all pairs and chooses one.
pub fn choose(question: &Question) -> Choice {
    let rtts_ms = question.brokers.iter().filter_map(|it| Some((it.node, it.client_rtt_ms?))).collect();
    let request = Request { rtts_ms, affinity: question.affinity, seed: question.seed };
    let table = Table::new(question.clone());
    let choice = table.select(&request);
    Choice { candidates: table.candidates(&request, &choice, |_| true, |_| true), ..choice }
}

impl Choice {
    /// The cost of a pair that can carry the session.
    pub fn cost_of(&self, pair: Pair) -> Option<Cost> {
        self.candidates.iter().find(|c| c.pair == pair && c.fate.is_usable()).map(|c| c.cost)
    }

    /// The best broker for a session that has its connector already.
    pub fn best_broker_for(&self, connector: Id) -> Option<u64> {
        self.candidates.iter().find(|c| c.pair.connector == connector && c.fate.is_usable()).map(|c| c.pair.broker)
    }
}
