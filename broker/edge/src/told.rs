//! Parts of messages to ends that several modules use.

use selvedge_domain::state::IndexKey;
use selvedge_domain::{Id, State, rows};
use selvedge_proto::control::{Broker, Position};

/// A position, as sent to ends.
pub(super) fn position(id: Id) -> Position {
    Position { epoch: id.epoch, seq: id.seq }
}

/// A broker, as sent to ends.
pub(super) fn broker(state: &State, broker: rows::Broker) -> Broker {
    let region = state.find::<rows::Region>(IndexKey::name(&broker.region));
    let (latitude, longitude) = region.map(|region| (region.latitude, region.longitude)).unwrap_or_default();
    Broker {
        node: broker.node,
        name: broker.name,
        host: broker.host,
        edge: broker.edge,
        region: broker.region,
        latitude,
        longitude,
        draining: broker.draining,
        web: broker.web,
    }
}
