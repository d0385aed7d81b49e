//! The cluster's certificate authority (CA): its status, renewal and rotation.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::Open;
use crate::ca_import::CaImport;

/// Most machines that one list names.
pub const DEPENDENTS_LISTED_MAX: usize = 100;

/// The cluster's CAs, and the progress of a rotation.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct CaStatus {
    /// The cluster fingerprint. It changes when a rotation finishes.
    pub fingerprint: String,
    /// Phase of the rotation.
    #[schema(value_type = CaPhase)]
    pub phase: Open<CaPhase>,
    /// When the phase began: cluster time in milliseconds; null without a rotation.
    pub phase_since_ms: Option<u64>,
    /// Current and former CAs, newest first.
    pub authorities: Vec<AuthorityView>,
    /// Up to 100 of the machines that block the next phase, brokers first.
    pub blocking: Vec<Dependent>,
    /// Number of machines that block the next phase.
    pub blocking_total: usize,
    /// The rotation waits until your own CA has signed the new one.
    pub awaits_import: bool,
    /// The rotation began without the root key, so each machine must be told to trust the new CA.
    pub needs_manual_trust: bool,
    /// The new CA signs, and no machine blocks dropping the old one.
    pub can_finish: bool,
    /// Recommended action, if any.
    pub next: Option<String>,
}

impl CaStatus {
    /// Returns true if the rotation is in this phase.
    pub fn is_in(&self, phase: CaPhase) -> bool {
        self.phase.known() == Some(&phase)
    }

    /// Returns true if `force` would start the next phase. It never overrides a running broker.
    pub fn can_force(&self) -> bool {
        !self.awaits_import && !self.blocking.iter().any(|it| it.kind == "broker" && it.connected)
    }

    /// Describes the phase, and whom it waits for.
    pub fn progress(&self) -> String {
        const NAMED: usize = 3;
        let phase = match self.phase.known() {
            Some(CaPhase::Idle) => "no rotation is in progress".to_owned(),
            Some(CaPhase::TrustBoth) => "phase 1 of 3: machines learn to trust the new CA".to_owned(),
            Some(CaPhase::SignNew) => "phase 2 of 3: the new CA signs certificates".to_owned(),
            Some(CaPhase::RollingBack) => "rolling back: the old CA signs certificates again".to_owned(),
            None => format!("phase {}", self.phase),
        };
        let names = Vec::from_iter(self.blocking.iter().take(NAMED).map(|it| format!("{} `{}`", it.kind, it.name)));
        match self.blocking_total.saturating_sub(names.len()) {
            0 if names.is_empty() => phase,
            0 => format!("{phase}; waiting for {}", names.join(", ")),
            more => format!("{phase}; waiting for {} and {more} more", names.join(", ")),
        }
    }
}

/// A phase of a CA rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum CaPhase {
    /// No rotation is in progress.
    Idle,
    /// Machines learn to trust the new CA, while the old one signs.
    TrustBoth,
    /// The new CA signs, and the old one is still trusted.
    SignNew,
    /// The old CA signs again, and the new one is still trusted.
    RollingBack,
}

/// One CA: a root and three intermediate certificates.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct AuthorityView {
    /// The cluster fingerprint under this CA.
    pub fingerprint: String,
    /// Trusted: `signing`, `next` or `previous`. No longer trusted: `retired`, `abandoned` or `compromised`.
    pub state: String,
    /// When the first of its certificates expires, imported ones included: Unix time in milliseconds.
    pub expires_ms: u64,
    /// True once that time has passed.
    pub expired: bool,
    /// SHA-256 of its root certificate, hexadecimal; null for a CA that the log does not have yet.
    pub root_fingerprint: Option<String>,
    /// Name of your own CA, if that has signed this one.
    pub signed_by: Option<String>,
    /// Up to 100 of the machines whose latest certificate it signed, brokers first.
    pub dependents: Vec<Dependent>,
    /// Number of those machines.
    pub dependents_total: usize,
}

/// A machine that holds a certificate.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = CaDependent)]
pub struct Dependent {
    /// `broker`, `connector`, `gateway`, `agent`, `portal`, `device` or `workload`.
    pub kind: String,
    /// Its ID; for a broker, the node ID.
    pub id: String,
    /// Its name.
    pub name: String,
    /// True if it is connected to the cluster.
    pub connected: bool,
    /// True if it has not shown that its build can follow a rotation.
    pub needs_upgrade: bool,
}

impl Dependent {
    /// Describes its state, for a table.
    pub fn condition(&self) -> &'static str {
        match (self.connected, self.needs_upgrade) {
            (true, false) => "connected",
            (true, true) => "connected, needs an upgrade",
            (false, false) => "offline",
            (false, true) => "offline, needs an upgrade",
        }
    }
}

/// The public certificates of the cluster's CAs.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct CaExport {
    /// The cluster fingerprint.
    pub fingerprint: String,
    /// The chains of the trusted CAs, as PEM.
    pub certificates: String,
    /// The signed history of all CAs; null for a CA that the log does not have yet.
    pub history: Option<Value>,
}

/// Starts a rotation.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewAuthority {
    /// The new CA with its intermediate keys, as `selvedge ca rotate` creates it.
    pub successor: Value,
}

/// Extends the validity of a CA.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RenewedAuthority {
    /// The CA with new certificates for its keys, as `selvedge ca renew` creates it.
    pub authority: Value,
}

/// Finishes a rotation, or rolls it back.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EndRotation {
    /// Fingerprint of the new CA, so that the request cannot affect a later rotation.
    pub fingerprint: String,
    /// Start the next phase even if machines block it.
    #[serde(default)]
    pub force: bool,
}

/// Any request about the CA. A broker's local socket takes it as it is, and the API has a route for each variant.
#[derive(Serialize, Deserialize)]
pub enum CaRequest {
    /// Returns a [`CaStatus`], as do all changes.
    Status,
    /// Returns a [`CaExport`].
    Export,
    /// Returns signing requests for the operator's own CA.
    Csr,
    /// Stores certificates from the operator's own CA.
    Import(CaImport),
    /// Extends the validity of a CA.
    Renew(RenewedAuthority),
    /// Starts a rotation.
    Rotate(NewAuthority),
    /// Drops the old CA.
    Finish(EndRotation),
    /// Returns to the old CA.
    RollBack(EndRotation),
}
