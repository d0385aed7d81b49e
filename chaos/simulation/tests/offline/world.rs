//! The log, the leases, the network, and the checks.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use selvedge_domain::command::{DeleteUser, GrantOffline};
use selvedge_domain::event::Envelope;
use selvedge_domain::rows::EnrolKind;
use selvedge_domain::testing::{self, NODE, Replica};
use selvedge_domain::{Actor, Body, Id, State, offline};

use crate::machines::{Broker, Clock, Connector};

const TICK_MS: u64 = 100;
const LEASE_MS: u64 = 2_000;
const ASK_INTERVAL_MS: u64 = 1_000;
const ROUND_TRIP_MS_MAX: u64 = 600;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    PassedAfterEnforced,
    PassedAfterDeadline,
    PassedNextToLease,
    NotServed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    ReceiptIgnoresConnectors,
    ConnectorIgnoresFloor,
    RestartRenewsGrant,
    WallClockOnly,
    ConnectorStaysOffline,
}

pub struct World {
    pub now_ms: u64,
    pub rng: StdRng,
    pub bug: Option<Bug>,
    pub brokers: [Broker; 3],
    pub connectors: [Connector; 2],
    /// The brokers that reach each other.
    pub in_quorum: [bool; 3],
    /// By connector and broker.
    pub links: [[bool; 3]; 2],
    /// Since when a connector has reached a broker that has a lease.
    leased_link_ms: [[Option<u64>; 3]; 2],
    leader: Replica,
    cluster_clock: Clock,
    log: Vec<(State, Vec<Envelope>)>,
    /// Revocations and changes of the setting that await their receipts.
    pending: Vec<(Id, Change)>,
    /// The last revocation that was reported as enforced.
    enforced: Id,
    /// The longest setting since the last enforced one, and the longest ever.
    settings_ms: (u64, u64),
}

#[derive(Clone, Copy)]
enum Change {
    Revocation,
    Setting(u64),
}

impl World {
    pub fn new(seed: u64, bug: Option<Bug>) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut leader = Replica::new();
        leader.done(leader.owner(), testing::apply(testing::group_objects()));
        leader.done(leader.owner(), testing::key(EnrolKind::Connector, "g", 2));
        let connectors = [1, 2].map(|key| {
            let id = leader.done(leader.enrolment(), testing::enrol(EnrolKind::Connector, key))[0];
            Connector::new(&mut rng, id)
        });
        let mut world = Self {
            now_ms: 0,
            brokers: std::array::from_fn(|_| Broker::new(&mut rng, leader.state.clone())),
            cluster_clock: Clock::new(&mut rng),
            rng,
            bug,
            connectors,
            in_quorum: [true; 3],
            links: [[true; 3]; 2],
            leased_link_ms: [[None; 3]; 2],
            leader,
            log: Vec::new(),
            pending: Vec::new(),
            enforced: Id::default(),
            settings_ms: (0, 0),
        };
        world.set_offline_for(20_000);
        world
    }

    pub fn set_offline_for(&mut self, ms: u64) {
        let segment = format!(
            "{{kind: Segment, name: ssh, hosts: [ssh.internal], tcp: ['22'], connector_groups: [g], offline_for: '{}'}}",
            offline::setting_text(ms)
        );
        if let Some(position) = self.commit(self.leader.owner(), testing::apply(testing::objects(&segment))) {
            self.settings_ms = (self.settings_ms.0.max(ms), self.settings_ms.1.max(ms));
            self.pending.push((position, Change::Setting(ms)));
        }
    }

    /// Deletes a user that every broker is assumed to admit until it has applied that.
    pub fn revoke_next_user(&mut self) {
        let user = Body::CreateUser(testing::user(&format!("user{}", self.log.len())));
        let Some(id) = self.commit(self.leader.directory(), user) else { return };
        let position = self.commit(self.leader.directory(), Body::DeleteUser(DeleteUser { id, version: None }));
        self.pending.push((position.expect("the user exists"), Change::Revocation));
    }

    pub fn pass(&mut self, duration_ms: u64) -> Result<(), Violation> {
        (0..duration_ms / TICK_MS).try_for_each(|_| {
            self.now_ms += TICK_MS;
            self.replicate();
            self.ask();
            self.report_enforced();
            self.check()
        })
    }

    pub fn expect_offline_access(&self) -> Result<(), Violation> {
        if self.offline_paths().count() == 6 { Ok(()) } else { Err(Violation::NotServed) }
    }

    fn has_quorum(&self) -> bool {
        self.in_quorum.iter().filter(|it| **it).count() >= 2
    }

    fn cluster_ms(&self) -> u64 {
        self.cluster_clock.read(self.now_ms).wall_ms
    }

    /// Returns the position of the command's last event, if it has one.
    fn commit(&mut self, actor: Actor, body: Body) -> Option<Id> {
        self.has_quorum().then_some(())?;
        self.leader.now_ms = self.cluster_ms();
        self.leader.changes = Default::default();
        self.leader.apply(NODE, actor, body);
        self.log.push((self.leader.state.clone(), self.leader.changes.events.clone()));
        self.leader.changes.events.last()?.id
    }

    /// A broker applies commands after a while, and renews its lease only when it has them all.
    fn replicate(&mut self) {
        let (now_ms, cluster_ms, has_quorum) = (self.now_ms, self.cluster_ms(), self.has_quorum());
        for (broker, in_quorum) in self.brokers.iter_mut().zip(self.in_quorum) {
            if has_quorum && in_quorum && self.rng.random_bool(0.6) {
                for (state, events) in &self.log[broker.applied..] {
                    broker.state = state.clone();
                    broker.floor.follow(state, &Vec::from_iter(events));
                }
                broker.applied = self.log.len();
                broker.lease_until_ms = now_ms + LEASE_MS;
            }
            if now_ms < broker.lease_until_ms {
                broker.window.leased = Some((broker.clock.read(now_ms), cluster_ms));
            }
        }
    }

    fn ask(&mut self) {
        let (now_ms, cluster_ms) = (self.now_ms, self.cluster_ms());
        let mut due = Vec::new();
        for (number, connector) in self.connectors.iter_mut().enumerate() {
            connector.receive(now_ms, self.bug);
            for (node, broker) in self.brokers.iter().enumerate() {
                let (is_linked, has_lease) = (self.links[number][node], now_ms < broker.lease_until_ms);
                let since_ms = &mut self.leased_link_ms[number][node];
                *since_ms = (is_linked && has_lease).then(|| since_ms.unwrap_or(now_ms));
                if !is_linked || !now_ms.is_multiple_of(ASK_INTERVAL_MS) {
                    continue;
                }
                connector.saved.clone_from(&connector.rules.grant);
                let arrives_ms = now_ms + self.rng.random_range(0..ROUND_TRIP_MS_MAX);
                let answer = broker.answer(connector.id, now_ms, cluster_ms);
                connector.inbox.push((arrives_ms, node, connector.clock.read(now_ms), answer));
                if has_lease {
                    connector.confirmed = connector.saved.as_ref().map(|it| Id::new(it.position.0, it.position.1));
                    let applications = offline::applications(&broker.state);
                    let is_due = offline::is_renewal_due(&broker.state, connector.id, &applications, cluster_ms);
                    due.extend(is_due.then_some(connector.id));
                }
            }
        }
        if !due.is_empty() {
            self.commit(Actor::BROKER, Body::GrantOffline(GrantOffline { connectors: due }));
        }
    }

    fn report_enforced(&mut self) {
        while let Some(&(position, change)) = self.pending.first().filter(|_| self.has_quorum()) {
            let is_current = |it: &Broker| it.state.position() >= position || it.lease_until_ms <= self.now_ms;
            let has_confirmed = |open: &offline::Outstanding| {
                self.bug == Some(Bug::ReceiptIgnoresConnectors)
                    || self.connectors.iter().any(|it| it.id == open.connector && it.confirmed >= Some(position))
            };
            if !self.brokers.iter().all(is_current)
                || !offline::outstanding(&self.leader.state, self.cluster_ms()).iter().all(has_confirmed)
            {
                return;
            }
            self.pending.remove(0);
            match change {
                Change::Revocation => self.enforced = position,
                Change::Setting(ms) => {
                    let later = self.pending.iter().map(|it| if let Change::Setting(ms) = it.1 { ms } else { 0 });
                    self.settings_ms.0 = later.fold(ms, u64::max);
                }
            }
        }
    }

    /// The connectors and brokers through which bytes pass without a lease.
    fn offline_paths(&self) -> impl Iterator<Item = (usize, usize)> {
        (0..2).flat_map(|connector| (0..3).map(move |broker| (connector, broker))).filter(|&(connector, broker)| {
            self.connectors[connector].carries(broker, self.now_ms)
                && self.brokers[broker].serves_offline(self.now_ms, self.cluster_ms(), self.bug)
        })
    }

    fn check(&self) -> Result<(), Violation> {
        let is_over = |since_ms: u64, setting_ms: u64| self.now_ms > since_ms + setting_ms * 100 / 95 + TICK_MS;
        for (number, node) in self.offline_paths() {
            let (connector, broker) = (&self.connectors[number], &self.brokers[node]);
            let has_been_told = |since_ms: &u64| self.now_ms > since_ms + 2 * (ASK_INTERVAL_MS + ROUND_TRIP_MS_MAX);
            if broker.state.position() < self.enforced {
                return Err(Violation::PassedAfterEnforced);
            } else if is_over(connector.leased_ms, self.settings_ms.0)
                || is_over(broker.lease_until_ms, self.settings_ms.1)
            {
                return Err(Violation::PassedAfterDeadline);
            } else if self.leased_link_ms[number].iter().flatten().any(has_been_told) {
                return Err(Violation::PassedNextToLease);
            }
        }
        Ok(())
    }
}
