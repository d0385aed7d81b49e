//! Whether machines are attached to a broker, as far as this one knows.

use std::collections::BTreeMap;

use selvedge_api::machines::{MachineView, SeenView};
use selvedge_broker_core::routing::Routing;
use selvedge_domain::enrolled::Enrolled;
use selvedge_domain::rows::{Availability, Gateway, Portal};
use selvedge_domain::{Id, State as Applied};
use selvedge_proto::relay::Machine;

use crate::JobsContext;

/// State of a connector as each broker sees it.
pub fn reports(state: &Applied, routing: Option<&Routing>, connector: Id) -> Vec<SeenView> {
    state.rows_under::<Availability>(&connector.key()).map(|row| seen(state, routing, row)).collect()
}

/// One broker's report about a connector.
pub fn seen(state: &Applied, routing: Option<&Routing>, row: Availability) -> SeenView {
    let broker = state.broker(row.broker);
    let is_live = broker.is_some() && routing.is_none_or(|routing| routing.alive(row.broker));
    SeenView {
        broker: row.broker.to_string(),
        // The last report of a broker no longer counts once the broker is removed or unreachable.
        up: row.up && is_live,
        broker_name: broker.map(|broker| broker.name).unwrap_or_default(),
        not_allowed: row
            .connector
            .zip(routing)
            .map(|(connector, routing)| routing.not_allowed(connector, row.broker))
            .unwrap_or_default(),
        down: row.down,
        since_ms: row.since_ms,
    }
}

/// Returns true if the gateway is attached to any broker.
pub fn is_gateway_up(context: &JobsContext, gateway: &Gateway) -> bool {
    let spiffe = format!("spiffe://{}/gateway/{}", context.anchors.trust_domain(), gateway.id());
    context.routing.as_ref().is_some_and(|routing| routing.is_attached(&spiffe))
}

/// Returns true if the portal is attached to any broker.
pub fn is_portal_up(context: &JobsContext, portal: &Portal) -> bool {
    let spiffe = format!("spiffe://{}/web/{}", context.anchors.trust_domain(), portal.id());
    context.routing.as_ref().is_some_and(|routing| routing.is_attached(&spiffe))
}

/// What the brokers know about the machines that are attached to them.
pub struct Attached(BTreeMap<Id, Machine>);

impl Attached {
    /// Collects the current reports.
    pub fn now(context: &JobsContext) -> Self {
        Self(context.edge.as_ref().map(|edge| edge.machines()).unwrap_or_default())
    }

    /// The fields that all lists of machines share.
    pub fn view(&self, state: &Applied, up: bool, enrolled_ms: u64, row: Enrolled) -> MachineView {
        let attached = self.0.get(&row.id);
        MachineView {
            id: row.id.to_string(),
            name: row.name,
            up,
            enrolled_ms,
            revoked: row.revoked,
            held: !row.revoked && state.is_held(row.id, row.vouched_epoch),
            build: attached.map(|machine| machine.build.clone()),
            address: attached.map(|machine| machine.address.clone()),
            certificate_ends_ms: attached.map(|machine| machine.certificate_ends_ms).filter(|ms| *ms != 0),
        }
    }
}
