//! Keys that sign users in to servers.

use selvedge_domain::spec::ServerKind;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The keys of all kinds.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ServerKeyList {
    /// Oldest first.
    pub server_keys: Vec<ServerKeyView>,
    /// The cluster's CA certificates in PEM, with which Kubernetes verifies brokers; empty if they have a public certificate.
    pub broker_ca: String,
}

/// A key that servers of one kind trust.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ServerKeyView {
    /// Name of the key.
    pub name: String,
    /// `ssh`, `kubernetes` or `postgres`.
    pub kind: String,
    /// True if new credentials are signed with it.
    pub signs: bool,
    /// Creation time, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// For SSH, its line in `TrustedUserCAKeys`; for PostgreSQL, its certificate in PEM.
    pub trust_anchor: String,
    /// For Kubernetes: the issuer's URL.
    pub issuer_url: String,
}

/// Creates a key.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewServerKey {
    /// The kind of server.
    pub kind: ServerKind,
}

/// Names a key.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ServerKeyName {
    /// Name of the key.
    pub name: String,
}
