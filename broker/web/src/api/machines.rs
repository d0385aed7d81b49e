//! What the lists of connectors, gateways, agents and portals have in common.

use std::collections::BTreeMap;

use selvedge_domain::enrolled::Enrolled;
use selvedge_domain::{Id, State};
use selvedge_proto::relay::Machine;
use serde::Serialize;
use utoipa::ToSchema;

use crate::Context;

/// A connector, gateway, agent or portal.
#[derive(Serialize, ToSchema)]
pub(super) struct MachineView {
    /// ID of the machine.
    id: String,
    /// Name given by its operator.
    pub name: String,
    /// True if it is connected to a broker that the answering broker hears from.
    pub up: bool,
    /// Time of enrolment: cluster time in milliseconds.
    enrolled_ms: u64,
    /// True if it was revoked.
    pub revoked: bool,
    /// True if held since the cluster was restored and not yet released.
    held: bool,
    /// The build that it reports: at most 64 printable ASCII characters, and empty if it reports none. Null unless it is
    /// connected to a broker that supports version 3 of the rules.
    build: Option<String>,
    /// The IP address that it connects from, as a broker sees it; null whenever `build` is.
    address: Option<String>,
    /// When the certificate expires that it presented, which it renews long before: cluster time in milliseconds; null
    /// whenever `build` is.
    certificate_ends_ms: Option<u64>,
}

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
