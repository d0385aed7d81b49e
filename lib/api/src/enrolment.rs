//! Enrolment secrets, join rules, and what a new broker is told.

use std::collections::BTreeMap;

use selvedge_domain::rows::EnrolKind;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::change::ChangedInfo;
use crate::list;

/// What a join token can enrol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum KeyKind {
    /// A connector, in a connector group.
    Connector,
    /// An instance of a workload.
    Workload,
    /// A user's device.
    Device,
    /// A broker.
    Broker,
    /// A gateway, for a site.
    Gateway,
    /// An agent, for a site.
    Agent,
    /// A portal, into a portal group.
    Portal,
}

impl From<KeyKind> for EnrolKind {
    fn from(kind: KeyKind) -> Self {
        match kind {
            KeyKind::Connector => Self::Connector,
            KeyKind::Workload => Self::Workload,
            KeyKind::Device => Self::Device,
            KeyKind::Broker => Self::Broker,
            KeyKind::Gateway => Self::Gateway,
            KeyKind::Agent => Self::Agent,
            KeyKind::Portal => Self::Portal,
        }
    }
}

/// A join token to create.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewKey {
    /// What it can enrol.
    pub kind: KeyKind,
    /// Descriptive name.
    pub name: String,
    /// The connector group, the workload, or the user's `userName` (`directory/userName` if several directories have
    /// it). For brokers, their roles (`voter,issuer,web,edge`), or empty for all roles.
    #[serde(default)]
    pub target: String,
    /// How many times it can be used; 1 by default.
    #[serde(default = "one")]
    pub uses: u32,
    /// Lifetime in seconds; 3600 by default.
    #[serde(default = "an_hour")]
    pub life_s: u64,
    /// For connectors: remove each one from the cluster once it has been offline for an hour.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ephemeral: bool,
}

impl NewKey {
    /// A secret that can be used once.
    pub fn single_use(kind: KeyKind, name: &str, target: &str, life_s: u64) -> Self {
        Self { kind, name: name.to_owned(), target: target.to_owned(), uses: 1, life_s, ephemeral: false }
    }
}

fn one() -> u32 {
    1
}

fn an_hour() -> u64 {
    3_600
}

/// A new join token.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct KeyMade {
    /// ID of the join token.
    pub id: String,
    /// The secret. It is shown only once.
    pub secret: String,
    /// The URLs at which the cluster is currently reached.
    #[serde(default)]
    pub endpoints: Vec<String>,
    /// URL of the install script, if this broker serves packages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub install_url: Option<String>,
    /// Expiry: cluster time in milliseconds.
    pub expires_ms: u64,
    #[allow(missing_docs, reason = "flattened, so it has no description of its own")]
    #[serde(flatten)]
    pub changed: ChangedInfo,
}

/// A join token, without the secret itself.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct KeyView {
    /// ID of the join token.
    pub id: String,
    /// What it can enrol.
    pub kind: String,
    /// Descriptive name.
    pub name: String,
    /// Name of the connector group, workload or user that it is bound to; for brokers, their roles.
    pub target: String,
    /// How many times it has been used.
    pub uses: u32,
    /// How many times it can be used.
    pub uses_max: u32,
    /// Expiry: cluster time in milliseconds.
    pub expires_ms: u64,
    /// True if it was revoked.
    pub revoked: bool,
    /// Who created it, as `token/NAME` or `user/NAME`; null for those from before cluster version 3.
    pub made_by: Option<String>,
    /// True if its connectors are removed once they have been offline for an hour.
    pub ephemeral: bool,
}

/// Join tokens.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct KeyList {
    /// Join tokens.
    pub keys: Vec<KeyView>,
}

/// Join rules.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct JoinRuleList {
    /// Join rules.
    pub join_rules: Vec<JoinRuleView>,
}

list!(JoinRuleList, join_rules, JoinRuleView);

/// A join rule.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct JoinRuleView {
    /// Its name.
    pub name: String,
    /// The issuer that it trusts.
    pub issuer: String,
    /// Kind of identity that it enrols: `workload`, `connector` or `portal`.
    pub kind: String,
    /// Name of the workload, connector group or portal group.
    pub target: String,
    /// Who changed it last, as `token/NAME` or `user/NAME`.
    pub made_by: Option<String>,
    /// Why joining fails at the responding broker; null if it works.
    pub problem: Option<String>,
    /// Number of its identities.
    pub identity_count: usize,
    /// The newest 1,000 of them.
    pub identities: Vec<IdentityView>,
    /// Names of the applications that it publishes.
    pub published: Vec<String>,
}

/// An identity that has joined by a rule.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct IdentityView {
    /// Its ID.
    pub id: String,
    /// Self-reported name.
    pub name: String,
    /// When it joined: cluster time in milliseconds.
    pub joined_ms: u64,
    /// When it expires, unless it presents a fresh token.
    pub expires_ms: u64,
    /// Its identifying claims, and the claims that the rule checks.
    pub claims: BTreeMap<String, String>,
}

/// The settings that all brokers of a cluster share.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Site {
    /// Where users sign in.
    pub public_url: Option<String>,
    /// Where brokers order their certificate; null if they order none.
    pub acme_directory: Option<String>,
}

/// A broker that a new one can join.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PeerView {
    /// Node ID.
    pub node: String,
    /// `host:port` for other brokers.
    pub peer: String,
    /// Host name in its TLS certificate.
    pub host: String,
}
