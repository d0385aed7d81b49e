//! What the lists of connectors, gateways, agents and portals have in common.

use std::collections::BTreeMap;

use selvedge_api::machines::MachineView;
use selvedge_domain::enrolled::Enrolled;
use selvedge_domain::{Id, State};
use selvedge_proto::relay::Machine;

use crate::Context;

/// What the brokers know about the machines that are attached to them.
pub(super) struct Attached(BTreeMap<Id, Machine>);

impl Attached {
    pub fn now(context: &Context) -> Self {
        Self(context.edge.as_ref().map(|edge| edge.machines()).unwrap_or_default())
    }

    pub fn view(&self, state: &State, up: bool, enrolled_ms: u64, row: Enrolled) -> MachineView {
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
