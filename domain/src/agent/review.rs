//! What policies say about programs and about recorded flows, for `explain`, `policy simulate` and `policy usage`.

use std::collections::{BTreeMap, BTreeSet};

use super::map::is_original;
use super::naming::Naming;
use super::{Flow, Identities, Protocol, Side};
use crate::id::Id;
use crate::policy::{Talk, TalkPolicies};
use crate::rows::{Agent, Enforcement, Inventory, Mode, Site, Transport};
use crate::state::State;

/// A verdict about two software identities.
#[derive(Debug)]
pub struct Explained {
    /// The strictest verdict for the programs that are known to be this software.
    pub talk: Talk,
    /// Names of all software that the two programs of this verdict are.
    pub software: [Vec<String>; 2],
    /// Hosts with an agent that enforce the verdict, and all of them.
    pub hosts: (usize, usize),
}

/// Connections whose verdict another configuration would change.
#[derive(Debug, PartialEq, Eq)]
pub struct Changed {
    /// Name of the program that connected.
    pub from: String,
    /// The destination: `postgres:5432` or `named:53/udp`.
    pub to: String,
    /// The new verdict.
    pub talk: Talk,
    /// Number of connections.
    pub count: u64,
    /// When they were last reported.
    pub last_ms: u64,
}

/// Decides about a connection between two software identities. A program can be several, and a policy about another one counts too.
pub fn explain(state: &State, [from, to]: [Id; 2], transport: Transport, port: u16, now_ms: u64) -> Explained {
    let (identities, policies) = (Identities::new(state.rows()), TalkPolicies::new(state.rows()));
    let agents: Vec<Agent> = state.rows::<Agent>().filter(|agent| !agent.revoked).collect();
    let (mut sources, mut destinations) = (BTreeSet::new(), BTreeSet::new());
    for agent in &agents {
        let site = state.by_id::<Site>(agent.site).unwrap_or_default().name;
        let Inventory { clients, listeners, .. } = state.by_id(agent.id()).unwrap_or_default();
        let of = |program| identities.of_program(&site, &agent.name, program);
        sources.extend(clients.iter().map(of).filter(|all| all.contains(&from)));
        destinations.extend(listeners.iter().map(|it| of(&it.program)).filter(|all| all.contains(&to)));
    }
    let [sources, destinations] = [(sources, from), (destinations, to)]
        .map(|(known, id)| if known.is_empty() { BTreeSet::from([vec![id]]) } else { known });
    let pairs = sources.iter().flat_map(|from| destinations.iter().map(move |to| [from, to]));
    let verdicts = pairs.map(|[from, to]| (policies.decide(from, to, transport, port), [from, to]));
    let (talk, software) = verdicts.min_by_key(|(talk, _)| talk.allowed).expect("neither set is empty");
    let is_enforced = |id: &Id| state.by_id::<Enforcement>(*id).is_some_and(|row| row.at(now_ms) == Mode::Enforce);
    let is_guarded = talk.guarding.iter().any(is_enforced);
    let enforcing = agents.iter().filter(|agent| is_guarded || state.mode_of(agent, now_ms) == Mode::Enforce).count();
    Explained { talk, software: software.map(|ids| identities.names(ids)), hosts: (enforcing, agents.len()) }
}

/// Decides about flows with two configurations. Returns the number of connections with the same verdict, and the others.
pub fn compare(before: &State, after: &State, flows: &[Flow]) -> (u64, Vec<Changed>) {
    let (mut old, mut new) = (Verdicts::new(before, flows), Verdicts::new(after, flows));
    let (mut unchanged, mut changes) = (0_u64, BTreeMap::new());
    for flow in counted(flows) {
        let talk = new.of(flow).clone();
        if old.of(flow).allowed == talk.allowed {
            unchanged = unchanged.saturating_add(flow.count);
            continue;
        }
        // Under the names that are in use today.
        let [from, to] = [Side::Client, Side::Server].map(|side| old.naming.node(flow, side).name);
        let to = format!("{to}:{}{}", flow.port, if flow.transport == Protocol::Udp { "/udp" } else { "" });
        let key = (from.clone(), to.clone(), talk.allowed);
        let change = changes.entry(key).or_insert(Changed { from, to, talk, count: 0, last_ms: 0 });
        (change.count, change.last_ms) = (change.count.saturating_add(flow.count), change.last_ms.max(flow.since_ms));
    }
    (unchanged, changes.into_values().collect())
}

/// For each policy that decides about some of these flows: the number of connections, and when they were last reported.
pub fn deciding(state: &State, flows: &[Flow]) -> BTreeMap<String, (u64, u64)> {
    let (mut verdicts, mut policies) = (Verdicts::new(state, flows), BTreeMap::<String, (u64, u64)>::new());
    for flow in counted(flows) {
        for policy in &verdicts.of(flow).deciding {
            let (count, last_ms) = policies.entry(policy.name.clone()).or_default();
            (*count, *last_ms) = (count.saturating_add(flow.count), flow.since_ms.max(*last_ms));
        }
    }
    policies
}

fn counted(flows: &[Flow]) -> impl Iterator<Item = &Flow> {
    flows.iter().filter(|flow| is_original(flow))
}

/// The software at both ends, the transport and the port.
type Question = (Vec<Id>, Vec<Id>, Protocol, u16);

struct Verdicts {
    naming: Naming,
    policies: TalkPolicies,
    known: BTreeMap<Question, Talk>,
}

impl Verdicts {
    fn new(state: &State, flows: &[Flow]) -> Self {
        Self { naming: Naming::new(state, flows), policies: TalkPolicies::new(state.rows()), known: BTreeMap::new() }
    }

    fn of(&mut self, flow: &Flow) -> &Talk {
        let [from, to] = [&flow.from, &flow.to].map(|party| self.naming.software(&flow.site, party));
        let known = self.known.entry((from, to, flow.transport, flow.port));
        known.or_insert_with_key(|(from, to, ..)| self.policies.decide(from, to, flow.transport.into(), flow.port))
    }
}
