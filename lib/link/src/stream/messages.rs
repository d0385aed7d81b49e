//! What a control stream delivers: events for its role, and answers to requests.

use std::net::IpAddr;

use selvedge_proto::control::egress_answer::Way;
use selvedge_proto::control::{
    CheckSession, Cut, Dial, HostRules, OpenRefused, Opened, Query, QueryAnswer, Targets, VisitAnswer,
};
use serde::{Deserialize, Serialize};

/// Events that a role has to handle.
pub enum Event {
    /// The stream is connected.
    Attached,
    /// Request to open a session at this connector.
    Dial(Box<Dial>),
    /// Request to cut a session.
    Cut(Cut),
    /// Request to report on a resumable session.
    Check(CheckSession),
    /// The broker keeps a hop for another session.
    Spare(selvedge_proto::control::Spare),
    /// Request to look up DNS records at this connector.
    Query(Query),
    /// The targets that this connector should check.
    Targets(Targets),
    /// The rules of an agent, or a part of them.
    Rules(HostRules),
    /// Tickets have arrived.
    Tickets,
    /// The stream has ended.
    Detached,
}

/// A broker's answer to one request.
#[derive(Debug)]
pub enum Answer {
    /// The session was admitted.
    Opened(Box<Opened>),
    /// The session was refused.
    Refused(OpenRefused),
    /// The explanation that `client why` prints.
    Why(String),
    /// The applications that the user may use.
    Catalogue(selvedge_proto::control::Catalogue),
    /// `None` if the name does not exist.
    Resolved(Option<Resolved>),
    /// The name that was asked for by its number.
    Named(String),
    /// The caller may use the name, but no connector serves it.
    Unavailable,
    /// Too many questions about names.
    Busy,
    /// DNS records of a private name.
    Records(QueryAnswer),
    /// A credential for a server, or why there is none.
    Credential(selvedge_proto::control::CredentialAnswer),
    /// How a workload may reach the internet.
    Egress(Way),
    /// Whether a question about a public name may be passed on.
    Permitted(bool),
    /// Whether an agent's report was stored.
    Stored(bool),
    /// Who is visiting a portal, and what they may see.
    Visit(Box<VisitAnswer>),
    /// What a connector may carry without a quorum.
    Offline(Box<selvedge_proto::control::OfflineAnswer>),
}

/// What stands for a private name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resolved {
    /// Address, made up by the brokers.
    pub address: IpAddr,
    /// Place of its IPv4 address in the pool; `None` if it has none.
    pub number: Option<u32>,
    /// The first TCP port that the caller may use.
    pub port: Option<u16>,
    /// The targets of its CNAME chain that the caller may see; the canonical name is last.
    #[serde(default)]
    pub chain: Vec<String>,
}

impl Resolved {
    /// An address about which nothing else is known.
    pub fn at(address: IpAddr) -> Self {
        Self { address, number: None, port: None, chain: Vec::new() }
    }
}
