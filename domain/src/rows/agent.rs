//! Agents, what runs on their hosts, and how far they enforce policies.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Row, by_id};
use crate::agent::Program;
use crate::id::Id;
use crate::rows::{PortRange, Transport};
use crate::spec;
use crate::state::{IndexKey, Shared, Table};

/// A software identity.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Software {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// Its name and facts, in canonical form.
    #[prost(message, required, tag = "2")]
    pub spec: spec::Software,
}
by_id!(Software, Table::Software, |r| vec![IndexKey::name(&r.spec.name)]);

/// An agent.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Agent {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// Name of its host.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Its site.
    #[prost(message, required, tag = "3")]
    pub site: Id,
    /// SHA-256 of its public key (SPKI).
    #[prost(bytes = "vec", tag = "4")]
    pub key_sha256: Vec<u8>,
    /// Raised on revocation.
    #[prost(uint64, tag = "5")]
    pub generation: u64,
    /// Revoked.
    #[prost(bool, tag = "6")]
    pub revoked: bool,
    /// Time of enrolment.
    #[prost(uint64, tag = "7")]
    pub enrolled_ms: u64,
    /// Last epoch in which somebody vouched for it; 0 if nobody has had to since it was created.
    #[prost(uint32, tag = "8")]
    pub vouched_epoch: u32,
}
by_id!(Agent, Table::Agent, |r| vec![IndexKey::Shared(Shared::Owner(r.site), r.id())]);

/// What an agent last reported about its host.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Inventory {
    /// ID of the agent.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// Addresses of the host.
    #[prost(string, repeated, tag = "2")]
    pub addresses: Vec<String>,
    /// Ports that other hosts can reach.
    #[prost(message, repeated, tag = "3")]
    pub listeners: Vec<Listener>,
    /// One program for each software identity that has opened connections.
    #[prost(message, repeated, tag = "4")]
    pub clients: Vec<Program>,
    /// Paths of programs that differ from what their package installed.
    #[prost(string, repeated, tag = "5")]
    pub modified: Vec<String>,
    /// What the agent costs its host.
    #[prost(message, optional, tag = "6")]
    pub overhead: Option<Overhead>,
    /// Ports for which it requires no allow rule.
    #[prost(message, repeated, tag = "7")]
    pub essentials: Vec<PortRange>,
}
by_id!(Inventory, Table::Inventory, |_r| Vec::new());

/// A port, and the program that listens on it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Listener {
    /// Address; empty for all.
    #[prost(string, tag = "1")]
    pub address: String,
    /// Transport.
    #[prost(enumeration = "Transport", tag = "2")]
    pub transport: i32,
    /// Port.
    #[prost(uint32, tag = "3")]
    pub port: u32,
    /// The program.
    #[prost(message, required, tag = "4")]
    pub program: Program,
}

/// An agent's resource usage since its previous measurement.
#[derive(Clone, Copy, PartialEq, Serialize, ToSchema, prost::Message)]
pub struct Overhead {
    /// Processor time, in percent of one core.
    #[prost(double, tag = "1")]
    pub cpu_pct: f64,
    /// Resident memory in bytes.
    #[prost(uint64, tag = "2")]
    pub memory_bytes: u64,
    /// Connections evaluated per second.
    #[prost(double, tag = "3")]
    pub connections_per_s: f64,
    /// Mean time for a decision, in microseconds.
    #[prost(uint64, tag = "4")]
    pub decision_us: u64,
}

/// The microsegmentation mode of an agent, site or policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema, prost::Enumeration)]
#[serde(rename_all = "snake_case")]
#[schema(as = AgentMode)]
#[repr(i32)]
pub enum Mode {
    /// No setting of its own: a host follows its site, and a policy its hosts.
    Inherit = 0,
    /// Record connections.
    Observe = 1,
    /// Record connections with their policy verdicts, without blocking any.
    Simulate = 2,
    /// Block connections that no policy allows.
    Enforce = 3,
}

/// The mode of a host, a site or a policy.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Enforcement {
    /// ID of the agent, site or policy.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// The mode.
    #[prost(enumeration = "Mode", tag = "2")]
    pub mode: i32,
    /// When it rolls back; 0 if it needs no confirmation, or has got it.
    #[prost(uint64, tag = "3")]
    pub until_ms: u64,
    /// The mode that it rolls back to.
    #[prost(enumeration = "Mode", tag = "4")]
    pub before: i32,
}
by_id!(Enforcement, Table::Enforcement, |_r| Vec::new());

impl Enforcement {
    /// The mode at a time.
    pub fn at(&self, now_ms: u64) -> Mode {
        if self.is_rolled_back(now_ms) { self.before() } else { self.mode() }
    }

    /// Returns true if it was not confirmed in time.
    pub fn is_rolled_back(&self, now_ms: u64) -> bool {
        (1..=now_ms).contains(&self.until_ms)
    }
}
