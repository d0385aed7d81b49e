//! An agent's decision about a connection.
//!
//! An agent knows the program at its own end. About the other end it knows what that host's agent has reported: which
//! program listens on a port, but not which one is connecting. It therefore leaves that question to the other agent if
//! that one enforces, and otherwise admits a host only if a program that has connected from there is permitted.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::rules::mode_of;
use super::{Identities, Party, Peer, Program, Rules, Verdict};
use crate::id::Id;
use crate::policy::{Talk, TalkPolicies};
use crate::rows::{Enforcement, Mode, Transport};

/// One end of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum End {
    /// A process on this host; `None` if nothing listens on the port.
    Local(Option<std::sync::Arc<Program>>),
    /// Another host.
    Remote(IpAddr),
}

/// What to do with a connection, and what to record about it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Decision {
    /// The connection passes unless this is [`Verdict::Denied`].
    pub verdict: Verdict,
    /// Whether it would be allowed with the simulated policies, if that differs.
    pub simulated: Option<bool>,
    /// Names of the policies that decided.
    pub policies: Vec<String>,
    /// Who connects; without an address if it is on this host.
    pub from: Party,
    /// The destination, likewise.
    pub to: Party,
}

/// Rules, prepared for decisions.
#[derive(Debug, Default)]
pub struct Judge {
    rules: Rules,
    host: String,
    identities: Identities,
    policies: TalkPolicies,
    modes: BTreeMap<Id, Enforcement>,
    /// The places in `peers` of the other hosts that have an address.
    hosts: BTreeMap<IpAddr, Vec<usize>>,
}

impl Judge {
    /// Prepares rules.
    pub fn new(mut rules: Rules) -> Self {
        let site = &mut rules.site;
        let mut hosts = BTreeMap::<IpAddr, Vec<usize>>::new();
        for (place, peer) in site.peers.iter().enumerate().filter(|(_, peer)| peer.id != rules.agent) {
            for address in peer.addresses.iter().filter_map(|text| text.parse().ok()) {
                hosts.entry(address).or_default().push(place);
            }
        }
        // An address that has moved belongs to the host that is still there.
        for places in hosts.values_mut().filter(|places| places.iter().any(|place| site.peers[*place].up)) {
            places.retain(|place| site.peers[*place].up);
        }
        let own = site.peers.iter().find(|peer| peer.id == rules.agent);
        Self {
            host: own.map_or_else(|| "this host".to_owned(), |own| own.name.clone()),
            identities: Identities::new(std::mem::take(&mut site.software)),
            policies: TalkPolicies::new(std::mem::take(&mut site.policies)),
            modes: site.modes.iter().map(|row| (row.id(), *row)).collect(),
            hosts,
            rules,
        }
    }

    /// The mode of this host.
    pub fn mode(&self, now_ms: u64) -> Mode {
        self.mode_of(self.rules.agent, now_ms)
    }

    /// What is enforced on this host: its own ID if that is everything, and the IDs of policies.
    pub fn enforced(&self, now_ms: u64) -> Vec<Id> {
        let of_hosts = |id: &Id| *id == self.rules.site.id || self.rules.site.peers.iter().any(|peer| peer.id == *id);
        let enforced = self.modes.iter().filter(|(_, row)| row.at(now_ms) == Mode::Enforce).map(|(id, _)| *id);
        let own = (self.mode(now_ms) == Mode::Enforce).then_some(self.rules.agent);
        enforced.filter(|id| !of_hosts(id)).chain(own).collect()
    }

    /// Returns false for the default, which has had no rules from a broker.
    pub fn has_rules(&self) -> bool {
        !self.rules.site.peers.is_empty()
    }

    /// When the next enforcement rolls back, or the next policy expires.
    pub fn next_change_ms(&self, now_ms: u64) -> Option<u64> {
        self.modes
            .values()
            .map(|row| row.until_ms)
            .chain(self.policies.end_dates())
            .filter(|until_ms| *until_ms > now_ms)
            .min()
    }

    /// Returns true if a policy has its end date within this period.
    pub fn has_expiry(&self, period_ms: std::ops::RangeInclusive<u64>) -> bool {
        self.policies.end_dates().any(|at_ms| period_ms.contains(&at_ms))
    }

    /// Returns true if an address is that of another host with an agent.
    pub fn is_managed(&self, address: IpAddr) -> bool {
        self.hosts.contains_key(&address)
    }

    /// The software that a program on this host matches.
    pub fn software_of(&self, program: &Program) -> Vec<Id> {
        self.identities.of_program(&self.rules.site.name, &self.host, program)
    }

    /// Decides about a connection.
    pub fn decide(&self, from: &End, to: &End, transport: Transport, port: u16, now_ms: u64) -> Decision {
        self.evaluate(from, to, (transport, port), now_ms, true)
    }

    /// Decides about a connection to an essential port, which needs no permit. Denies apply.
    pub fn decide_essential(&self, from: &End, to: &End, transport: Transport, port: u16, now_ms: u64) -> Decision {
        self.evaluate(from, to, (transport, port), now_ms, false)
    }

    fn evaluate(
        &self,
        from: &End,
        to: &End,
        (transport, port): (Transport, u16),
        now_ms: u64,
        needs_permit: bool,
    ) -> Decision {
        // If several hosts claim an address, the connection must be permitted for each of them.
        let mut all = Vec::new();
        for (to, destination) in self.destinations(to, transport, port) {
            for (from, source, peer) in self.sources(from) {
                let ask = |source: &[Id]| {
                    self.policies.evaluate(source, &destination, (transport, port), now_ms, needs_permit)
                };
                let mut talk = ask(&source);
                if let Some(peer) = peer {
                    // A simulation shows what would happen if both hosts enforced.
                    let is_checked = !self.enforces(self.rules.agent, &talk, now_ms)
                        || self.is_checked_by(peer, &destination, (transport, port), &talk, now_ms);
                    let candidates = self.candidates(peer, is_checked).into_iter().map(|software| ask(&software));
                    // The most favourable verdict, and the first of those.
                    let rank =
                        |talk: &Talk| (!talk.allowed, !talk.allowed && self.enforces(self.rules.agent, talk, now_ms));
                    talk = std::iter::once(talk).chain(candidates).min_by_key(rank).expect("there is a first");
                }
                let verdict = match (self.enforces(self.rules.agent, &talk, now_ms), talk.allowed) {
                    (false, _) if self.mode(now_ms) == Mode::Observe => Verdict::Observed,
                    (_, true) => Verdict::Allowed,
                    (false, false) => Verdict::WouldDeny,
                    (true, false) => Verdict::Denied,
                };
                let is_judged = verdict != Verdict::Observed;
                let simulated = Some(talk.simulated).filter(|with| is_judged && *with != talk.allowed);
                let policies = talk.deciding.into_iter().filter(|_| is_judged).map(|policy| policy.name).collect();
                all.push(Decision { verdict, simulated, policies, from, to: to.clone() });
            }
        }
        all.into_iter().max_by_key(|decision| decision.verdict).expect("each end stands for at least one party")
    }

    /// Returns true if another host's agent checks the programs that connect to a port of this one.
    fn is_checked_by(
        &self,
        peer: &Peer,
        software: &[Id],
        (transport, port): (Transport, u16),
        talk: &Talk,
        now_ms: u64,
    ) -> bool {
        let (site, port) = (&self.rules.site, u32::from(port));
        let is_essential =
            peer.essentials.iter().any(|it| it.transport() == transport && (it.first..=it.last).contains(&port));
        // An enforced policy protects some software, so the other agent must know that it listens here.
        let own = site.peers.iter().filter(|it| it.id == self.rules.agent).flat_map(|own| &own.listeners);
        let mut announced = own.filter(|it| (it.transport(), it.port) == (transport, port));
        let is_it = |place: u32| site.programs.get(place as usize).is_some_and(|it| self.software_of(it) == software);
        let enforces = self.mode_of(peer.id, now_ms) == Mode::Enforce
            || (self.enforces(peer.id, talk, now_ms) && announced.any(|it| is_it(it.program)));
        peer.up && !is_essential && enforces
    }

    /// The software that a connection from another host may come from: what has been seen there, or anything that can run there.
    fn candidates(&self, peer: &Peer, has_anything: bool) -> Vec<Vec<Id>> {
        let site = &self.rules.site;
        let of = |program| self.identities.of_program(&site.name, &peer.name, program);
        let (unknown, possible) = (Program::default(), self.identities.possible_on(&site.name, &peer.name));
        let everything_there = of(&unknown);
        let with = |id| everything_there.iter().copied().chain([id]).collect();
        let seen = peer.clients.iter().filter_map(|place| site.programs.get(*place as usize));
        seen.map(of).chain(possible.into_iter().filter(|_| has_anything).map(with)).collect()
    }

    fn enforces(&self, agent: Id, talk: &Talk, now_ms: u64) -> bool {
        let is_enforced = |policy| self.modes.get(policy).is_some_and(|row| row.at(now_ms) == Mode::Enforce);
        self.mode_of(agent, now_ms) == Mode::Enforce || talk.guarding.iter().any(is_enforced)
    }

    fn mode_of(&self, agent: Id, now_ms: u64) -> Mode {
        mode_of([agent, self.rules.site.id].map(|id| self.modes.get(&id)), now_ms)
    }

    fn sources(&self, end: &End) -> Vec<(Party, Vec<Id>, Option<&Peer>)> {
        let alone = |(party, software)| vec![(party, software, None)];
        match end {
            End::Local(program) => alone(self.managed(&self.host, None, program.as_deref())),
            End::Remote(address) if !self.is_managed(*address) => alone(self.unmanaged(*address)),
            End::Remote(address) => {
                let source = |peer| {
                    let peer: &Peer = peer;
                    let (party, software) = self.managed(&peer.name, Some(*address), None);
                    (party, software, Some(peer))
                };
                self.peers(*address).map(source).collect()
            }
        }
    }

    fn destinations(&self, end: &End, transport: Transport, port: u16) -> Vec<(Party, Vec<Id>)> {
        let address = match end {
            End::Local(program) => return vec![self.managed(&self.host, None, program.as_deref())],
            End::Remote(address) if !self.is_managed(*address) => return vec![self.unmanaged(*address)],
            End::Remote(address) => *address,
        };
        let destination = |peer: &Peer| {
            let program = peer.listener(address, transport, port).and_then(|place| self.rules.site.programs.get(place));
            self.managed(&peer.name, Some(address), program)
        };
        self.peers(address).map(destination).collect()
    }

    fn peers(&self, address: IpAddr) -> impl Iterator<Item = &Peer> {
        self.hosts.get(&address).into_iter().flatten().map(|place| &self.rules.site.peers[*place])
    }

    fn managed(&self, host: &str, address: Option<IpAddr>, program: Option<&Program>) -> (Party, Vec<Id>) {
        let ids = self.identities.of_program(&self.rules.site.name, host, program.unwrap_or(&Program::default()));
        let software = self.identities.names(&ids);
        (Party { host: host.to_owned(), address, program: program.cloned(), software }, ids)
    }

    fn unmanaged(&self, address: IpAddr) -> (Party, Vec<Id>) {
        let ids = self.identities.of_address(&self.rules.site.name, address);
        (Party { address: Some(address), software: self.identities.names(&ids), ..Party::default() }, ids)
    }
}
