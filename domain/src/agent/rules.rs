//! What a broker compiles for an agent: all that it needs to decide by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use prost::Message as _;

use super::Program;
use crate::id::Id;
use crate::policy::is_about_talk;
use crate::rows::{self, Agent, Enforcement, Inventory, Mode, PortRange, Site, Software, Transport};
use crate::state::{Shared, State};

/// The rules of one agent.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Rules {
    /// Position of the state that they were compiled from.
    #[prost(message, required, tag = "1")]
    pub position: Id,
    /// Time of that state; inventories change without a new position.
    #[prost(uint64, tag = "2")]
    pub state_ms: u64,
    /// When they were sent, on the clock of the times in `modes`.
    #[prost(uint64, tag = "3")]
    pub sent_ms: u64,
    /// The agent.
    #[prost(message, required, tag = "4")]
    pub agent: Id,
    /// What all agents of its site are told.
    #[prost(message, required, tag = "5")]
    pub site: SiteRules,
}

/// The rules of all agents of a site.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SiteRules {
    /// The site.
    #[prost(message, required, tag = "1")]
    pub id: Id,
    /// Its name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Software identities.
    #[prost(message, repeated, tag = "3")]
    pub software: Vec<Software>,
    /// Policies about `talk`, without their text.
    #[prost(message, repeated, tag = "4")]
    pub policies: Vec<rows::Policy>,
    /// Modes of the site, its hosts and the policies.
    #[prost(message, repeated, tag = "5")]
    pub modes: Vec<Enforcement>,
    /// Its hosts with an agent.
    #[prost(message, repeated, tag = "6")]
    pub peers: Vec<Peer>,
    /// Programs that `peers` refer to by their place in this list.
    #[prost(message, repeated, tag = "7")]
    pub programs: Vec<Program>,
}

/// A host with an agent.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Peer {
    /// ID of the agent.
    #[prost(message, required, tag = "1")]
    pub id: Id,
    /// Its name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// True if the agent is attached to a broker.
    #[prost(bool, tag = "3")]
    pub up: bool,
    /// Its addresses.
    #[prost(string, repeated, tag = "4")]
    pub addresses: Vec<String>,
    /// Its listeners.
    #[prost(message, repeated, tag = "5")]
    pub listeners: Vec<PeerListener>,
    /// Programs that have opened connections.
    #[prost(uint32, repeated, tag = "6")]
    pub clients: Vec<u32>,
    /// Ports for which its agent requires no allow rule.
    #[prost(message, repeated, tag = "7")]
    pub essentials: Vec<PortRange>,
}

/// A port of a host.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PeerListener {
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
    #[prost(uint32, tag = "4")]
    pub program: u32,
}

impl SiteRules {
    /// Compiles the rules of a site. `is_up` returns true for agents that are attached.
    pub fn compile(state: &State, site: Id, is_up: impl Fn(Id) -> bool) -> Self {
        Self::compile_with(state, state.rows().filter(is_about_talk), site, is_up)
    }

    /// The same for a caller who has found the state's policies about `talk` already.
    pub fn compile_with(
        state: &State,
        talk: impl Iterator<Item = rows::Policy>,
        site: Id,
        is_up: impl Fn(Id) -> bool,
    ) -> Self {
        let (mut places, mut programs) = (BTreeMap::new(), Vec::new());
        let mut place = |program: Program| {
            *places.entry(program).or_insert_with_key(|program| {
                programs.push(program.clone());
                programs.len() as u32 - 1
            })
        };
        let mut peers = Vec::new();
        for agent in state.sharing::<Agent>(&Shared::Owner(site)).into_iter().filter(|agent| !agent.revoked) {
            let id = agent.id();
            let known = state.by_id::<Inventory>(id).unwrap_or_default();
            let clients = known.clients.into_iter().map(&mut place).collect();
            let listener = |rows::Listener { address, transport, port, program }| PeerListener {
                address,
                transport,
                port,
                program: place(program),
            };
            let listeners = known.listeners.into_iter().map(listener).collect();
            let (name, addresses, essentials) = (agent.name, known.addresses, known.essentials);
            peers.push(Peer { id, name, up: is_up(id), addresses, listeners, clients, essentials });
        }
        let bare = |row| rows::Policy { source: String::new(), allow: None, deny: None, tests: Vec::new(), ..row };
        let policies: Vec<rows::Policy> = talk.map(bare).map(without_effect_if_expired).collect();
        let ids = policies.iter().map(rows::Policy::id).chain(peers.iter().map(|peer| peer.id));
        let ids: BTreeSet<Id> = ids.chain([site]).collect();
        Self {
            id: site,
            name: state.by_id::<Site>(site).map(|site| site.name).unwrap_or_default(),
            software: state.rows().collect(),
            modes: state.rows::<Enforcement>().filter(|row| ids.contains(&row.id())).collect(),
            policies,
            peers,
            programs,
        }
    }
}

/// Agents of earlier releases ignore end dates. Leaving the policy out would stop its destination from being enforced.
fn without_effect_if_expired(mut policy: rows::Policy) -> rows::Policy {
    if policy.expired
        && let Ok(mut template) = serde_json::from_str::<serde_json::Value>(&policy.template)
        && let Some(conditions) = template.get_mut("conditions").and_then(serde_json::Value::as_array_mut)
    {
        conditions.push(serde_json::json!({ "kind": "when", "body": { "Value": false } }));
        policy.template = template.to_string();
    }
    policy
}

impl SiteRules {
    /// These rules in at most `bytes_max`, permitting nothing that they do not. The newest permits are left out first, and
    /// after the last one, whatever identifies programs.
    pub fn reduced_to(&self, bytes_max: usize) -> Self {
        let mut rules = self.clone();
        let mut excess = self.encoded_len().saturating_sub(bytes_max);
        for at in (0..rules.policies.len()).rev() {
            if excess > 0 && !rules.policies[at].template.contains("\"effect\":\"forbid\"") {
                excess = excess.saturating_sub(rules.policies.remove(at).encoded_len());
            }
        }
        if excess > 0 {
            let bare = |peer| Peer { listeners: Vec::new(), clients: Vec::new(), ..peer };
            let peers = rules.peers.into_iter().map(bare).collect();
            rules = Self { peers, programs: Vec::new(), software: Vec::new(), policies: Vec::new(), ..rules };
        }
        rules
    }
}

impl Peer {
    /// The place in `programs` of what listens on a port.
    pub(super) fn listener(&self, address: IpAddr, transport: Transport, port: u16) -> Option<usize> {
        let on_port = || self.listeners.iter().filter(|one| (one.transport(), one.port) == (transport, port.into()));
        let exact = on_port().find(|one| one.address.parse() == Ok(address));
        exact.or_else(|| on_port().find(|one| one.address.is_empty())).map(|one| one.program as usize)
    }
}

/// The mode of a host, from its own setting and that of its site.
pub(super) fn mode_of(settings: [Option<&Enforcement>; 2], now_ms: u64) -> Mode {
    let mut modes = settings.into_iter().flatten().map(|row| row.at(now_ms));
    modes.find(|mode| *mode != Mode::Inherit).unwrap_or(Mode::Observe)
}

impl State {
    /// The mode of an agent's host.
    pub fn mode_of(&self, agent: &Agent, now_ms: u64) -> Mode {
        let [own, site] = [agent.id(), agent.site].map(|id| self.by_id::<Enforcement>(id));
        mode_of([own.as_ref(), site.as_ref()], now_ms)
    }
}
