//! The cluster: brokers, settings, secret keys and the public certificate.

use std::collections::BTreeMap;

use selvedge_domain::limits::Limit;
use selvedge_domain::placement::Tolerance;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The cluster as the responding broker sees it.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ClusterView {
    /// ID of the cluster, hex.
    pub cluster_id: String,
    /// Trust domain of all identities.
    pub trust_domain: String,
    /// Cluster fingerprint: SHA-256 of the certificate authority's public key, hex.
    pub pin: String,
    /// Current cluster version.
    pub version: u32,
    /// Newest cluster version that any member supports, if newer than the current one. The upgrade can be finalised
    /// once all members support it.
    pub version_next: Option<u32>,
    /// Epoch of the log.
    pub epoch: u32,
    /// Users, devices, workloads and connectors from before this epoch are quarantined until released; 0 if none are.
    pub held_before_epoch: u32,
    /// Log position of this broker's state.
    pub position: String,
    /// Hash of this broker's state, hex. Empty for a team lead.
    pub state_hash: String,
    /// Policy revision.
    pub revision: u64,
    /// Freshness lease in milliseconds: how long a broker may decide without hearing from a quorum.
    pub lease_ms: u64,
    /// Reconnect grace period in milliseconds: how long sessions are kept after their broker's lease expires.
    pub hold_ms: u64,
    /// How long the event journal is kept, milliseconds.
    pub journal_keep_ms: u64,
    /// Limits on the size of the installation, by name.
    pub limits: BTreeMap<String, u64>,
    /// Cluster time, milliseconds.
    pub now_ms: u64,
    /// Node ID of the responding broker.
    pub this: String,
    /// Node ID of the leader, as far as this broker knows.
    pub leader: Option<String>,
    /// Raft term.
    pub term: u64,
    /// Index of the last log entry that this broker has applied.
    pub applied: Option<u64>,
    /// Index of the last entry in this broker's log.
    pub last_log: Option<u64>,
    /// Index of the last log entry that this broker enforces.
    pub enforced: Option<u64>,
    /// Time left on this broker's lease, milliseconds.
    pub lease_left_ms: u64,
    /// True if this broker may admit and forward sessions.
    pub lease_open: bool,
    /// All brokers, including removed ones.
    pub brokers: Vec<BrokerView>,
    /// The losses that the cluster survives now, as far as this broker knows.
    #[serde(default)]
    pub tolerance: Option<Tolerance>,
    /// The autopilot's settings; null if it is off.
    #[serde(default)]
    pub autopilot: Option<AutopilotSettings>,
}

impl ClusterView {
    /// What the autopilot does, as a sentence.
    pub fn autopilot_summary(&self) -> String {
        let Some(AutopilotSettings { voters, leader_region }) = &self.autopilot else {
            return "the autopilot is off".to_owned();
        };
        let leader =
            leader_region.as_ref().map(|it| format!(", and the leader in the region `{it}`")).unwrap_or_default();
        format!("the autopilot keeps {voters} voters{leader}")
    }
}

/// The settings of the autopilot, which chooses the voters among the brokers with the role `voter`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AutopilotSettings {
    /// Number of voters: 3, 5 or 7; 0 turns the autopilot off.
    pub voters: u32,
    /// Region that gets the leadership back.
    #[serde(default)]
    pub leader_region: Option<String>,
}

/// A broker.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct BrokerView {
    /// Node ID.
    pub node: String,
    /// Name of the broker.
    pub name: String,
    /// Region of the broker.
    pub region: String,
    /// Host name in its TLS certificate.
    pub host: String,
    /// `host:port` of the edge listener.
    pub edge: String,
    /// `host:port` of the web listener.
    pub web: String,
    /// `host:port` for other brokers.
    pub peer: String,
    /// Any of `voter`, `issuer`, `web`, `edge`.
    pub roles: Vec<String>,
    /// Raft membership: `voter`, `learner` or `none`.
    pub raft: String,
    /// True if it is the leader.
    pub leader: bool,
    /// True if it answered this request.
    pub this: bool,
    /// True if it was told to accept no new sessions.
    pub draining: bool,
    /// When its remaining sessions are closed: cluster time in milliseconds.
    pub drain_until_ms: Option<u64>,
    /// True if it reports that it accepts no new sessions. This and the next two are null if it was not heard from
    /// recently.
    pub drains: Option<bool>,
    /// Number of sessions that it is relaying.
    pub sessions: Option<u64>,
    /// Number of sessions closed since it started to drain.
    pub sessions_cut: Option<u64>,
    /// True if it was removed permanently.
    pub removed: bool,
    /// Number of entries by which its log is behind; known only to the leader.
    pub lag_entries: Option<u64>,
    /// Time since it last answered the responding broker, milliseconds; null unless it is a member.
    pub last_contact_ms: Option<u64>,
    /// True if it holds the lease that it needs to serve sessions; null if it was not heard from recently.
    #[serde(default)]
    pub has_lease: Option<bool>,
    /// Its build. This and the next are null if it was not heard from recently.
    pub build: Option<String>,
    /// Newest cluster version that it supports.
    pub version: Option<u32>,
    /// True if it is a member that is not known to support `version_next`.
    pub holds_raise_back: bool,
    /// When it joined: cluster time in milliseconds.
    pub joined_ms: u64,
}

impl BrokerView {
    /// Returns true if the broker has not answered for over five seconds.
    pub fn is_silent(&self) -> bool {
        self.last_contact_ms.is_some_and(|ms| ms > 5_000)
    }
}

/// Cluster-wide settings. Absent fields stay as they are.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// Freshness lease in milliseconds: how long a broker may decide without hearing from a quorum.
    pub lease_ms: Option<u64>,
    /// Reconnect grace period in milliseconds: how long sessions are kept after their broker's lease expires.
    pub hold_ms: Option<u64>,
    /// How long the event journal is kept, milliseconds.
    pub journal_keep_ms: Option<u64>,
}

/// A limit and its new value.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewLimit {
    /// Which limit to change.
    pub limit: Limit,
    /// New value. Objects that already exist stay, even if there are more.
    pub value: u64,
}

/// The cluster version to finalise the upgrade to.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Version {
    /// Version that every member must support.
    pub version: u32,
}

/// Whether a broker should drain.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Drain {
    /// True to accept no new sessions.
    pub draining: bool,
    /// Remaining sessions are closed after this many milliseconds; 8 hours by default.
    pub deadline_ms: Option<u64>,
}

/// Target of a leadership transfer.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Transfer {
    /// Node ID of the new leader; by default the voter with the most complete log.
    #[serde(default)]
    pub to: Option<String>,
}

/// The new cluster time.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewTime {
    /// Milliseconds since the Unix epoch.
    pub time_ms: u64,
}

/// A cluster key that encrypts secrets. The key itself is never shown.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SecretKeyView {
    /// `brokers`: shared by all brokers; `web`: shared by those that serve `web`.
    pub scope: String,
    /// Counts from 1. New secrets are encrypted with the highest number in their scope.
    pub number: u32,
    /// Time of creation: cluster time in milliseconds.
    pub made_ms: u64,
    /// Names of the brokers that have the key.
    pub brokers: Vec<String>,
    /// Names of the brokers that are entitled to the key but do not have it.
    pub lacking: Vec<String>,
    /// Number of secrets encrypted with it.
    pub secrets: usize,
}

/// Cluster keys.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SecretKeyList {
    /// Keys, ordered by scope and number.
    pub secret_keys: Vec<SecretKeyView>,
}

/// Which brokers share a key.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Scope {
    /// All brokers.
    Brokers,
    /// Brokers that serve `web`.
    Web,
}

/// The key to replace.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Rotate {
    /// Scope of the key.
    pub scope: Scope,
}

/// The certificate that the responding broker presents for the cluster's public name.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct CertificateView {
    /// The public name.
    pub name: String,
    /// `files`, `acme`, or `issuer`, which browsers do not trust.
    pub source: String,
    /// Expiry: cluster time in milliseconds.
    pub ends_ms: Option<u64>,
    /// Why the last ACME order failed; null if it did not, or this broker orders none.
    pub error: Option<String>,
}
