//! Software identities and policies for the flows that no policy permits yet.
//!
//! **Invariant:** it only adds. Existing identities and policies stay as they are, and a forbid still overrides.

use std::collections::{BTreeMap, BTreeSet};

use super::map::{is_original, place};
use super::naming::Naming;
use super::{Flow, Node, NodeKind, Protocol, Side};
use crate::policy::TalkPolicies;
use crate::spec::{self, Rule};
use crate::state::State;
use crate::usage::{Names, cover};

/// A program that tries this many closed ports is scanning.
const CLOSED_MIN: usize = 10;
/// So is one that visits this many destinations in passing, if those are most of its destinations.
const PASSING_MIN: usize = 20;
/// Fewer connections than this are no habit.
const HABIT_MIN: u64 = 3;
/// What a scanning program uses this many times as often as its typical destination is its real work.
const WORK_FACTOR: u64 = 10;

/// What to add to the configuration.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Proposal {
    /// New identities.
    pub software: Vec<spec::Software>,
    /// New policies. Those with `simulate` are for what happened only once or twice.
    pub policies: Vec<spec::Policy>,
    /// What was left out, and why.
    pub left_out: Vec<String>,
}

type Port = (Protocol, u16);

/// Proposes what is needed to permit these flows, apart from scans.
pub fn suggest(state: &State, flows: &[Flow]) -> Proposal {
    let (mut naming, current) = (Naming::new(state, flows), TalkPolicies::new(state.rows()));
    let mut by_source = BTreeMap::<(&str, String, Node), Vec<&Flow>>::new();
    for flow in flows.iter().filter(|flow| is_original(flow)) {
        by_source.entry((&flow.site, place(&flow.from), naming.node(flow, Side::Client))).or_default().push(flow);
    }
    let (mut left_out, mut verdicts) = (BTreeSet::new(), BTreeMap::new());
    // For each source, destination and port: how often, and whether a simulated policy has it already.
    let mut wanted = BTreeMap::<(String, String, Port), (u64, bool)>::new();
    for ((_, host, from), mut flows) in by_source {
        if let Some(why) = without_scan(&mut flows) {
            left_out.insert(format!("`{}` on {host} looks like a scan: {why}", from.name));
        }
        for flow in flows.into_iter().filter(|flow| !flow.is_to_closed_port()) {
            let [source, destination] = [&flow.from, &flow.to].map(|party| naming.software(&flow.site, party));
            let talk = verdicts.entry((source, destination, flow.transport, flow.port));
            let talk =
                talk.or_insert_with_key(|(from, to, ..)| current.decide(from, to, flow.transport.into(), flow.port));
            // Permitted, or forbidden on purpose.
            if !talk.deciding.is_empty() {
                continue;
            }
            let to = naming.node(flow, Side::Server);
            if let Some(why) = [&from, &to].into_iter().find_map(objection) {
                left_out.insert(why);
                continue;
            }
            let (count, is_known) =
                wanted.entry((from.name.clone(), to.name, (flow.transport, flow.port))).or_insert((0, true));
            // One connection that lasts may be all that a program ever opens.
            *count = count.saturating_add(if flow.established { flow.count.max(HABIT_MIN) } else { flow.count });
            *is_known &= talk.simulated;
        }
    }
    wanted.retain(|_, (count, is_known)| *count >= HABIT_MIN || !*is_known);
    let named: BTreeSet<&String> = wanted.keys().flat_map(|(from, to, _)| [from, to]).collect();
    let mut software: Vec<_> = naming.proposed().filter(|spec| named.contains(&spec.name)).collect();
    software.sort_by(|a, b| a.name.cmp(&b.name));
    let mut by_destination = BTreeMap::<(bool, &str), Vec<(&str, Port)>>::new();
    for ((from, to, port), (count, _)) in &wanted {
        by_destination.entry((*count < HABIT_MIN, to)).or_default().push((from, *port));
    }
    let mut names = Names::of_policies(state);
    let policies =
        by_destination.into_iter().flat_map(|((is_rare, to), uses)| policies(&mut names, to, &uses, is_rare));
    Proposal { software, policies: policies.collect(), left_out: left_out.into_iter().collect() }
}

fn objection(node: &Node) -> Option<String> {
    match node.kind {
        NodeKind::Modified => Some(format!("`{}` differs from what its package installed", node.name)),
        NodeKind::Unidentified => Some(format!("a program on {} could not be identified", node.name)),
        _ => None,
    }
}

/// If the flows of one program on one host look like a scan, keeps only its real work and says why.
fn without_scan(flows: &mut Vec<&Flow>) -> Option<String> {
    let target = |flow: &Flow| (place(&flow.to), flow.transport, flow.port);
    let mut counts = BTreeMap::<_, u64>::new();
    for flow in flows.iter() {
        let count = counts.entry(target(flow)).or_default();
        *count = count.saturating_add(if flow.established { flow.count.max(HABIT_MIN) } else { flow.count });
    }
    // A port that is open at other times belongs to a service that was down.
    let open: BTreeSet<_> = flows.iter().filter(|flow| !flow.is_to_closed_port()).map(|flow| target(flow)).collect();
    let closed = counts.len() - open.len();
    let passing = counts.values().filter(|count| **count < HABIT_MIN).count();
    let why = if closed >= CLOSED_MIN {
        format!("it tried {closed} closed ports")
    } else if passing >= PASSING_MIN && 2 * passing > counts.len() {
        format!("it connected to {passing} destinations only once or twice")
    } else {
        return None;
    };
    let mut sorted: Vec<u64> = counts.values().copied().collect();
    sorted.sort_unstable();
    let work_min = sorted[sorted.len() / 2].saturating_mul(WORK_FACTOR);
    flows.retain(|flow| flow.established || counts[&target(flow)] >= work_min);
    Some(why)
}

/// The fewest policies that permit exactly these sources and ports at one destination.
fn policies(names: &mut Names, to: &str, uses: &[(&str, Port)], is_rare: bool) -> Vec<spec::Policy> {
    let sources = Vec::from_iter(uses.iter().map(|(from, _)| *from).collect::<BTreeSet<_>>());
    let ports = Vec::from_iter(uses.iter().map(|(_, port)| *port).collect::<BTreeSet<_>>());
    let pair = |(from, port): &(&str, Port)| {
        (sources.partition_point(|one| one < from) as u32, ports.partition_point(|one| one < port) as u32)
    };
    let policy = |block: crate::usage::Block| {
        let ports = |protocol| {
            let ports = block.columns.iter().map(|column| ports[*column as usize]);
            ports.filter(|(of, _)| *of == protocol).map(|(_, port)| port.to_string()).collect()
        };
        let software: Vec<String> = block.rows.iter().map(|row| sources[*row as usize].to_owned()).collect();
        let from = if let [one] = &software[..] { format!("{one}-") } else { String::new() };
        let name = names.take(&format!("{}{from}to-{to}", if is_rare { "rare-" } else { "" }));
        let (tcp, udp) = (ports(Protocol::Tcp), ports(Protocol::Udp));
        let rule = Rule { software, to: vec![to.to_owned()], tcp, udp, ..Rule::default() };
        spec::Policy { name, allow: Some(Box::new(rule)), simulate: is_rare, ..spec::Policy::default() }
    };
    cover(uses.iter().map(pair)).into_iter().map(policy).collect()
}
