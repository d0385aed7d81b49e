//! Devices, workloads, connectors, gateways and portals.

use selvedge_domain::rows::EnrolKind;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::change::ChangedInfo;
use crate::list;

/// A connector, gateway, agent or portal.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct MachineView {
    /// ID of the machine.
    pub id: String,
    /// Name given by its operator.
    pub name: String,
    /// True if it is connected to a broker that the responding broker hears from.
    pub up: bool,
    /// Time of enrolment: cluster time in milliseconds.
    pub enrolled_ms: u64,
    /// True if it was revoked.
    pub revoked: bool,
    /// True if quarantined after a restore and not yet released.
    pub held: bool,
    /// The build that it reports: at most 64 printable ASCII characters, and empty if it reports none. Null unless it
    /// is connected.
    pub build: Option<String>,
    /// The IP address that it connects from, as a broker sees it; null whenever `build` is.
    pub address: Option<String>,
    /// Expiry of the certificate that it presented, which renews automatically: cluster time in milliseconds; null
    /// whenever `build` is.
    pub certificate_ends_ms: Option<u64>,
}

/// A device.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DeviceView {
    /// ID of the device.
    pub id: String,
    /// Name given by its owner.
    pub name: String,
    /// `userName` of its owner.
    pub user: String,
    /// Time of enrolment: cluster time in milliseconds.
    pub enrolled_ms: u64,
    /// True if it was revoked.
    pub revoked: bool,
    /// True if an administrator has disabled it.
    pub disabled: bool,
    /// True if quarantined after a restore and not yet released.
    pub held: bool,
    /// True until an administrator approves it.
    #[serde(default)]
    pub unapproved: bool,
    /// `userName` of the signed-in user; null if there is none.
    pub login: Option<String>,
    /// When the sign-in ends: cluster time in milliseconds.
    pub login_expires_ms: Option<u64>,
    /// ID of its owner; null if the user was deleted.
    pub user_id: Option<String>,
    /// Operating system and version, as the device reports them; null if unknown.
    pub system: Option<String>,
    /// Version of the client, as the device reports it; null if unknown.
    pub client_version: Option<String>,
    /// The first serial number that the device reported; null if unknown.
    pub serial: Option<String>,
    /// When a broker last heard from it, to about an hour: cluster time in milliseconds; null if unknown.
    pub last_seen_ms: Option<u64>,
    /// Present if it is a phone or tablet that connects with WireGuard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phone: Option<crate::phones::PhoneView>,
}

impl DeviceView {
    /// What is wrong with a phone, unless the other fields already say so.
    pub fn phone_problem(&self) -> Option<&'static str> {
        self.phone.as_ref().filter(|_| !self.revoked && !self.disabled && !self.held)?.problem()
    }
}

/// A device to approve.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ApproveDevice {
    /// Its unique name, or ID.
    pub device: String,
}

/// Devices.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DeviceList {
    /// Devices.
    pub devices: Vec<DeviceView>,
    /// Pass it as `after` to get the next page; missing on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// With `sort`: the number of matches on all pages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total: Option<usize>,
}

list!(DeviceList, devices, DeviceView);

/// A workload.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct WorkloadView {
    /// ID of the workload.
    pub id: String,
    /// Name of the workload.
    pub name: String,
    /// Its site, if it is behind a gateway.
    pub site: Option<String>,
    /// Its addresses there.
    pub addresses: Vec<String>,
    /// Number of instances enrolled.
    pub instances: u64,
    /// Names of the join rules that enrol it.
    pub join_rules: Vec<String>,
    /// Number of instances currently enrolled by join rules.
    pub joined: usize,
    /// True if it was revoked.
    pub revoked: bool,
    /// True if quarantined after a restore and not yet released.
    pub held: bool,
}

/// Workloads.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct WorkloadList {
    /// Workloads.
    pub workloads: Vec<WorkloadView>,
}

list!(WorkloadList, workloads, WorkloadView);

/// A connector.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ConnectorView {
    #[allow(missing_docs, reason = "flattened, so it has no description of its own")]
    #[serde(flatten)]
    pub machine: MachineView,
    /// Name of its connector group.
    pub group: String,
    /// True if several machines use its identity and keep replacing each other: enrol each machine on its own.
    pub copied: bool,
    /// True if the cluster removes it automatically after it goes offline.
    pub ephemeral: bool,
    /// Its state as each broker sees it.
    pub seen: Vec<SeenView>,
}

/// State of a connector as one broker sees it.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SeenView {
    /// Node ID of the broker.
    pub broker: String,
    /// Name of the broker.
    pub broker_name: String,
    /// True if it is connected.
    pub up: bool,
    /// Targets that do not respond.
    pub down: Vec<String>,
    /// Targets in `down` that the connector's own `allow` list does not contain.
    pub not_allowed: Vec<String>,
    /// Start of this state: cluster time in milliseconds.
    pub since_ms: u64,
}

/// Connectors.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ConnectorList {
    /// Connectors.
    pub connectors: Vec<ConnectorView>,
}

list!(ConnectorList, connectors, ConnectorView);

/// What to revoke.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Revoke {
    /// `device/1-42`, `workload/billing`, `connector/1-43`, `broker/123`: an ID, or a unique name.
    pub subject: String,
}

/// A connector and its new connector group.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Move {
    /// ID of the connector, or its name if that is unique.
    pub connector: String,
    /// Name of the new connector group.
    pub group: String,
}

/// A moved connector.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Moved {
    /// Side effect of the move: the old group may have no connectors left for its applications.
    pub warning: Option<String>,
    #[allow(missing_docs, reason = "flattened, so it has no description of its own")]
    #[serde(flatten)]
    pub changed: ChangedInfo,
}

/// Identities to release from quarantine.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReleaseAsked {
    /// `device/1-42`, `workload/billing` or `connector/1-43`: an ID, or a unique name.
    pub subject: Option<String>,
    /// Instead of `subject`: release everything, including users, in the cluster with this ID (hex). Requires an owner.
    pub cluster_id: Option<String>,
}

/// A machine that waits for readmission.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ReadmissionView {
    /// ID of the request: the start of `key_sha256`.
    pub id: String,
    /// SHA-256 of the machine's public key, in hex.
    pub key_sha256: String,
    /// The identity in its certificate: `connector/1-43`.
    pub subject: String,
    /// Its name; as reported by the machine if `needs_target` is true.
    pub name: String,
    /// The IP address that it asked from.
    pub address: String,
    /// Why it needs readmission, in words.
    pub reason: String,
    /// True if it enrolled after the restored backup.
    pub needs_target: bool,
}

/// Machines that wait for readmission.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ReadmissionList {
    /// Their requests.
    pub readmissions: Vec<ReadmissionView>,
}

list!(ReadmissionList, readmissions, ReadmissionView);

/// The answer to a request for readmission.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReadmissionAnswer {
    /// ID of the request.
    pub request: String,
    /// For a machine that enrolled after the backup: its connector group, portal group, site, user or workload name.
    pub target: Option<String>,
    /// Permanently rejects the machine's key instead.
    #[serde(default)]
    pub reject: bool,
}

/// A gateway.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct GatewayView {
    #[allow(missing_docs, reason = "flattened, so it has no description of its own")]
    #[serde(flatten)]
    pub machine: MachineView,
    /// Name of its site.
    pub site: String,
}

/// Gateways.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct GatewayList {
    /// Gateways.
    pub gateways: Vec<GatewayView>,
}

list!(GatewayList, gateways, GatewayView);

/// A portal.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PortalView {
    #[allow(missing_docs, reason = "flattened, so it has no description of its own")]
    #[serde(flatten)]
    pub machine: MachineView,
    /// Name of its portal group.
    pub group: String,
    /// URL of the group's start page.
    pub url: String,
}

/// Portals.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PortalList {
    /// Portals.
    pub portals: Vec<PortalView>,
    /// The portal on the server of the broker that responded, even if it has not enrolled yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub built_in: Option<crate::publish::BuiltInPortal>,
}

list!(PortalList, portals, PortalView);

/// One request for each kind, with a field that is named after the kind.
macro_rules! deletions {
    ($($kind:ident: $body:ident { $field:ident },)*) => {
        $(
            /// What to delete.
            #[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
            #[serde(deny_unknown_fields)]
            pub struct $body {
                /// Its ID, or its name if that is unique among the revoked ones.
                pub $field: String,
            }
        )*

        /// The request to delete a machine or workload of any kind.
        #[derive(Clone, Debug, Serialize)]
        #[serde(untagged)]
        pub enum Deletion {
            $(
                #[doc = concat!("For the kind `", stringify!($field), "`.")]
                $kind($body),
            )*
        }

        impl Deletion {
            /// Creates the request for an ID or name; `None` for kinds that cannot be deleted.
            pub fn new(kind: EnrolKind, which: String) -> Option<Self> {
                match kind {
                    $(EnrolKind::$kind => Some(Self::$kind($body { $field: which })),)*
                    _ => None,
                }
            }
        }
    };
}

deletions! {
    Connector: Delete { connector },
    Gateway: DeleteGateway { gateway },
    Agent: DeleteAgent { agent },
    Portal: DeletePortal { portal },
    Workload: DeleteWorkload { workload },
    Device: DeleteDevice { device },
}
