//! Having an external certificate authority (CA) sign the cluster's intermediates.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Certificate signing requests (PEM) for the three intermediates; during a rotation, for the new ones.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct CaCsrs {
    /// Fingerprint of the CA that the requests are for.
    pub fingerprint: String,
    /// Request for the intermediate that signs brokers.
    pub brokers: String,
    /// Request for the intermediate that signs connectors, gateways and agents.
    pub connectors: String,
    /// Request for the intermediate that signs devices, workloads and portals.
    pub clients: String,
}

/// Certificates that an external CA has issued.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CaImport {
    /// The three intermediates and every CA above them, including the root: PEM, in any order.
    #[serde(default)]
    pub certificates: String,
    /// Instead, remove all imported certificates, and return to the cluster's own root.
    #[serde(default)]
    pub remove: bool,
}
