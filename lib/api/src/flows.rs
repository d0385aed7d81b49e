//! Which programs talk to which.

use std::collections::BTreeSet;

use selvedge_domain::agent::{self, Protocol};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{Open, list};

/// Network flows between programs.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct FlowMap {
    /// Everything since this time is included: cluster time in milliseconds.
    pub since_ms: u64,
    /// Brokers that did not respond; results may be incomplete.
    pub missing: Vec<String>,
    /// Connections by program, the most used first.
    pub flows: Vec<Edge>,
}

list!(FlowMap, flows, Edge);

/// All connections from one program to a port of another, across all hosts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = FlowEdge)]
pub struct Edge {
    /// The source.
    pub from: Node,
    /// The destination.
    pub to: Node,
    /// Destination port; 0 stands for all ports of a host on which nothing listened.
    pub port: u16,
    /// Transport.
    #[schema(value_type = Protocol)]
    pub transport: Open<Protocol>,
    /// Names or addresses of the hosts that connected.
    pub from_hosts: BTreeSet<String>,
    /// Names or addresses of the destinations.
    pub to_hosts: BTreeSet<String>,
    /// Number of connections.
    pub connections: u64,
    /// Connections that were denied or terminated.
    pub denied: u64,
    /// Connections that were allowed only because the policies were not enforced.
    pub would_deny: u64,
    /// True if the current policies permit all of them.
    pub permitted: bool,
    /// When they were last reported: cluster time in milliseconds.
    pub last_ms: u64,
}

impl From<agent::Edge> for Edge {
    fn from(edge: agent::Edge) -> Self {
        Self {
            from: edge.from.into(),
            to: edge.to.into(),
            port: edge.port,
            transport: edge.transport.into(),
            from_hosts: edge.from_hosts,
            to_hosts: edge.to_hosts,
            connections: edge.connections,
            denied: edge.denied,
            would_deny: edge.would_deny,
            permitted: edge.permitted,
            last_ms: edge.last_ms,
        }
    }
}

/// The source or destination of a flow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = FlowNode)]
pub struct Node {
    /// Its name.
    pub name: String,
    /// What the name stands for.
    #[schema(value_type = NodeKind)]
    pub kind: Open<NodeKind>,
}

impl From<agent::Node> for Node {
    fn from(node: agent::Node) -> Self {
        let kind = match node.kind {
            agent::NodeKind::Software => NodeKind::Software,
            agent::NodeKind::Program => NodeKind::Program,
            agent::NodeKind::Unmanaged => NodeKind::Unmanaged,
            agent::NodeKind::Modified => NodeKind::Modified,
            agent::NodeKind::Unidentified => NodeKind::Unidentified,
            agent::NodeKind::Closed => NodeKind::Closed,
        };
        Self { name: node.name, kind: kind.into() }
    }
}

/// What a node's name stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = FlowNodeKind)]
pub enum NodeKind {
    /// A software identity.
    Software,
    /// A program that has no identity yet.
    Program,
    /// Hosts without an agent.
    Unmanaged,
    /// The path of a program that differs from what its package installed.
    Modified,
    /// A host, on which the program is not known.
    Unidentified,
    /// A host, on which nothing listened on the port.
    Closed,
}
