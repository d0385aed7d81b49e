//! Requests to a web listener that carry an issuer's token instead of a secret of the cluster.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Takes a [`JoinRequest`], and answers like an enrolment, with `life_ms` added. The same key renews its identity.
pub const JOIN_PATH: &str = "/enrol/v1/join";
/// Takes a [`crate::renewal::Renewal`] that has [`LEAVE`] in place of its `csr`.
pub const LEAVE_PATH: &str = "/enrol/v1/leave";
/// What an identity signs to end itself.
pub const LEAVE: &[u8] = b"leave";
/// Takes a [`PublishRequest`], and answers with [`Published`].
pub const PUBLISH_PATH: &str = "/enrol/v1/publish";
/// Longest token accepted.
pub const TOKEN_BYTES_MAX: usize = 16 * 1024;

/// A token, and the join rule that it is meant to match. Has no `Debug`, because the token is a secret.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Credential {
    /// Name of the rule.
    pub rule: String,
    /// A JSON Web Token.
    pub token: String,
}

/// A request for a certificate.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JoinRequest {
    /// Who asks.
    pub credential: Credential,
    /// `workload`, `connector` or `portal`; must be what the rule creates.
    pub kind: String,
    /// A name for lists.
    pub name: String,
    /// The certificate signing request, DER in base64.
    pub csr: String,
}

/// A request to publish exactly these services.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PublishRequest {
    /// Who asks.
    pub credential: Credential,
    /// Whatever the rule has published before and is missing here is withdrawn.
    pub services: Vec<Service>,
}

/// A service to publish.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Service {
    /// Its host name without the rule's domain, such as `grafana.monitoring`.
    pub name: String,
    /// Its TCP ports.
    #[serde(default)]
    pub tcp: Vec<u16>,
    /// Its UDP ports.
    #[serde(default)]
    pub udp: Vec<u16>,
}

/// The result of a [`PublishRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Published {
    /// The rule's domain.
    pub domain: String,
    /// Why services were left out, by their names. All others are published.
    pub refused: BTreeMap<String, String>,
}
