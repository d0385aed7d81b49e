//! Drivers of a broker's and a connector's real rules, and their clocks.

use std::collections::BTreeMap;

use rand::RngExt as _;
use rand::rngs::StdRng;
use selvedge_broker_edge::offline_window::Window;
use selvedge_connector::offline::rules::{Grant, Rules};
use selvedge_domain::offline::{self, Floor};
use selvedge_domain::{Id, State};
use selvedge_proto::clock::Moment;
use selvedge_proto::control::{OfflineAnswer, Position};

use crate::world::Bug;

/// Up to 5 % too fast or slow.
pub struct Clock {
    percent: u64,
    booted_ms: u64,
    pub wall_step_ms: i64,
}

impl Clock {
    pub fn new(rng: &mut StdRng) -> Self {
        Self { percent: [95, 100, 105][rng.random_range(0..3)], booted_ms: 0, wall_step_ms: 0 }
    }

    pub fn read(&self, now_ms: u64) -> Moment {
        let wall_ms = (1_000_000_000 + now_ms * self.percent / 100).saturating_add_signed(self.wall_step_ms);
        Moment { boot_id: self.booted_ms, boot_ms: (now_ms - self.booted_ms) * self.percent / 100, wall_ms }
    }
}

pub struct Broker {
    pub clock: Clock,
    pub state: State,
    /// How many commands it has applied.
    pub applied: usize,
    pub floor: Floor,
    pub lease_until_ms: u64,
    pub window: Window,
}

impl Broker {
    pub fn new(rng: &mut StdRng, state: State) -> Self {
        let (floor, window) = Default::default();
        Self { clock: Clock::new(rng), state, applied: 0, floor, lease_until_ms: 0, window }
    }

    pub fn restart(&mut self, now_ms: u64, is_reboot: bool) {
        self.floor = Floor::default();
        self.lease_until_ms = self.lease_until_ms.min(now_ms);
        if is_reboot {
            self.clock.booted_ms = now_ms;
        }
    }

    pub fn answer(&self, connector: Id, now_ms: u64, cluster_ms: u64) -> OfflineAnswer {
        let wire = |at: Id| Some(Position { epoch: at.epoch, seq: at.seq });
        let position = self.state.position();
        let answer = OfflineAnswer { position: wire(position), ..OfflineAnswer::default() };
        if now_ms >= self.lease_until_ms {
            return answer;
        }
        let granted = offline::granted(&self.state, connector, cluster_ms);
        let granted_ms = granted.into_iter().map(|(id, ms)| (id.to_string(), ms)).collect();
        OfflineAnswer { has_lease: true, floor: wire(self.floor.at(position)), granted_ms, ..answer }
    }

    pub fn serves_offline(&self, now_ms: u64, cluster_ms: u64, bug: Option<Bug>) -> bool {
        let setting_ms = offline::applications(&self.state).first().map_or(0, |it| it.offline_ms);
        let mut now = self.clock.read(now_ms);
        if let (Some(Bug::WallClockOnly), Some((leased, _))) = (bug, self.window.leased) {
            now.boot_ms = leased.boot_ms;
        }
        now_ms >= self.lease_until_ms && self.window.left_ms(setting_ms, None, now, cluster_ms).is_ok()
    }
}

pub struct Connector {
    pub id: Id,
    pub clock: Clock,
    pub rules: Rules,
    pub saved: Option<Grant>,
    /// By broker, on the boot clock.
    pub fences: BTreeMap<usize, u64>,
    /// Answers on their way: when they arrive, from which broker, and when they were asked for.
    pub inbox: Vec<(u64, usize, Moment, OfflineAnswer)>,
    /// The position that brokers with a lease have heard it confirm.
    pub confirmed: Option<Id>,
    /// When it last heard of a lease.
    pub leased_ms: u64,
}

impl Connector {
    pub fn new(rng: &mut StdRng, id: Id) -> Self {
        let (rules, fences, inbox) = Default::default();
        Self { id, clock: Clock::new(rng), rules, saved: None, fences, inbox, confirmed: None, leased_ms: 0 }
    }

    pub fn restart(&mut self, now_ms: u64, is_reboot: bool, bug: Option<Bug>) {
        if is_reboot {
            self.clock.booted_ms = now_ms;
        }
        if let (Some(Bug::RestartRenewsGrant), Some(grant)) = (bug, &mut self.saved) {
            grant.asked = self.clock.read(now_ms);
        }
        self.rules = Rules::new(self.saved.clone());
        self.fences.clear();
        self.inbox.clear();
    }

    pub fn receive(&mut self, now_ms: u64, bug: Option<Bug>) {
        for (_, broker, asked, mut answer) in self.inbox.extract_if(.., |it| it.0 <= now_ms) {
            match bug {
                Some(Bug::ConnectorIgnoresFloor) => answer.floor = None,
                Some(Bug::ConnectorStaysOffline) if answer.has_lease && !self.fences.is_empty() => continue,
                _ => {}
            }
            let carried = self.rules.answered(broker as u64, &answer, asked, self.clock.read(now_ms));
            self.fences.retain(|other, _| !answer.has_lease && *other != broker);
            self.fences.extend(carried.into_values().map(|until_ms| (broker, until_ms)));
            if answer.has_lease {
                self.leased_ms = now_ms;
            }
        }
    }

    pub fn carries(&self, broker: usize, now_ms: u64) -> bool {
        self.fences.get(&broker).is_some_and(|until_ms| self.clock.read(now_ms).boot_ms < *until_ms)
    }
}
