//! What this broker currently knows about connectors, clients and other brokers, and the paths chosen from it.
//!
//! Soft state: measured here or reported by the other brokers every second, never in the log. Only changes of
//! availability are proposed ([`availability`]).
//!
//! **Invariant:** a broker that has not been heard from for [`BROKER_HEARD_MAX`] counts for nothing, and neither do the
//! connectors that only it has.

pub mod availability;
mod changes;
mod ejections;
mod outliers;
mod overloaded;
mod paths;
mod returning;
mod select;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use selvedge_domain::limits::DOWN_TARGETS_MAX;
use selvedge_domain::policy::Principal;
use selvedge_domain::{Id, State};
use selvedge_proto::control::{Ejection, Health, TargetRtt};
use selvedge_proto::relay::{Attached, Machine, NodeRtt, SoftState};
use tokio::sync::Notify;

use changes::{Changes, Key, Lists};
pub use ejections::Failing;
pub use outliers::Fault;
pub use select::Selection;

/// A broker that has not been heard from for this long is considered dead.
pub const BROKER_HEARD_MAX: Duration = Duration::from_secs(4);
/// The interval between exchanges, and the timeout of one.
const FIRST_REPORT_WAIT: Duration = Duration::from_secs(3);
/// Round-trip times of a connector that differ by less than this, or by a thirtieth, are not reported again.
const RTT_NOISE_US: u64 = 500;
/// Maximum number of targets that one connector may report.
pub const TARGETS_REPORTED_MAX: usize = DOWN_TARGETS_MAX;
/// How long an identity counts as copied after two machines took turns; ends come back within a minute.
pub const COPIED_FOR: Duration = Duration::from_secs(180);
/// Maximum size of a target in bytes: a DNS name and a port.
const TARGET_BYTES_MAX: usize = 260;
/// The weight of a new sample in a smoothed RTT: 1 / 2^3.
const RTT_SMOOTHING: u32 = 3;

/// Soft state of one broker. Shared.
pub struct Routing {
    node: u64,
    /// Since when this broker has had its lease.
    fresh_since: Mutex<Option<Instant>>,
    load: Mutex<Load>,
    /// When this broker was last overloaded.
    overloaded_at: Mutex<Option<Instant>>,
    soft: Mutex<Soft>,
    reviewed: Mutex<ejections::Reviewed>,
    /// Notified when availability may have changed.
    changed: Notify,
    /// Wakes all waiters when a connector attaches, or another broker reports.
    reported: Notify,
}

#[derive(Default)]
struct Soft {
    connectors: BTreeMap<Id, Here>,
    /// When connectors left this broker or another, if that was recently.
    left: BTreeMap<Id, Instant>,
    brokers: BTreeMap<u64, Heard>,
    ends: BTreeMap<String, Duration>,
    machines: BTreeMap<Id, Machine>,
    changes: Changes,
    unrecorded: availability::Unrecorded,
    /// The hashed names of the ends in `brokers`, with their brokers, so that a session need not search every list.
    ends_elsewhere: BTreeSet<(u64, u64)>,
    outliers: outliers::Outliers,
    tables: select::Tables,
}

impl Soft {
    /// What is attached to each broker that has been heard from lately.
    fn elsewhere(&self) -> impl Iterator<Item = &Lists> {
        self.brokers.values().filter(|heard| heard.alive()).map(|heard| &heard.lists)
    }
}

/// A connector that is attached to this broker.
struct Here {
    stream: u64,
    since: Instant,
    /// When a target last stopped or started answering.
    health_since: Instant,
    /// When a target that stopped answering was last proposed at once, before it had stayed down.
    hurried: Option<Instant>,
    heard: Instant,
    rtt: Option<Duration>,
    /// The round-trip time that other brokers were last told of.
    told_rtt: Option<Duration>,
    load_permille: u32,
    /// TCP targets that do not respond.
    down: BTreeSet<String>,
    /// Those of them that the connector's own configuration does not allow.
    not_allowed: BTreeSet<String>,
    /// It is stopping, and gets new sessions only if no other connector can take them.
    draining: bool,
    /// When another machine with the same identity was last found to be running.
    copied: Option<Instant>,
    app_rtts: Vec<TargetRtt>,
    ejections: Vec<Ejection>,
}

impl Here {
    fn is_copied(&self) -> bool {
        self.copied.is_some_and(|at| at.elapsed() < COPIED_FOR)
    }

    fn report(&self, id: Id) -> Attached {
        let refused = (0..).zip(&self.down).filter(|(_, target)| self.not_allowed.contains(*target));
        Attached {
            connector: id.to_string(),
            stream: self.stream,
            rtt_us: self.rtt.map_or(0, micros),
            load_permille: self.load_permille,
            down: self.down.iter().cloned().collect(),
            rtts: self.app_rtts.clone(),
            not_allowed: refused.map(|(at, _)| at).collect(),
            draining: self.draining,
            copied: self.is_copied(),
            ejections: self.ejections.clone(),
        }
    }
}

/// What a broker reports about its sessions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// True if it accepts no new ones.
    pub draining: bool,
    /// Number of current sessions.
    pub sessions: u64,
    /// Number of sessions cut since it began to drain.
    pub sessions_cut: u64,
}

/// Another broker.
struct Heard {
    at: Instant,
    rtt: Option<Duration>,
    /// Its last message.
    state: SoftState,
    lists: Lists,
}

impl Heard {
    fn alive(&self) -> bool {
        self.at.elapsed() <= BROKER_HEARD_MAX
    }

    /// Returns true if its next message changes at most RTTs and loads.
    fn keeps_its_paths(&self, next: &SoftState) -> bool {
        let is_known = |new: &Attached| {
            let old = new.connector.parse().ok().and_then(|id: Id| self.lists.connectors.get(&id));
            old.is_some_and(|old| is_equally_usable(old, new))
        };
        // A new series of changes drops connectors without naming them.
        let continues = next.since > 0 && !self.state.more;
        self.alive()
            && (continues || self.lists.connectors.is_empty())
            && (self.state.fresh, self.state.draining, &self.state.ejections)
                == (next.fresh, next.draining, &next.ejections)
            && next.connectors_gone.is_empty()
            && next.connectors.iter().all(is_known)
    }
}

/// How a connector can be reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Via {
    /// It is attached to this broker.
    Here,
    /// It is attached to another broker, which relays.
    Broker(u64),
}

/// Whose session needs a path.
#[derive(Clone, Copy, Default)]
pub struct Asker<'a> {
    /// SPIFFE ID of the client or workload, if its RTT may have been measured.
    pub end: Option<&'a str>,
    /// Whose permissions apply; they keep their connector for a host.
    pub principal: Option<Principal>,
    /// The connector of one of their open sessions with that host.
    pub in_use: Option<Id>,
}

impl Routing {
    /// Creates the soft state of the broker `node`, which has heard from nobody yet.
    pub fn new(node: u64) -> std::sync::Arc<Self> {
        std::sync::Arc::new(Self {
            node,
            fresh_since: Mutex::default(),
            load: Mutex::default(),
            overloaded_at: Mutex::default(),
            soft: Mutex::default(),
            reviewed: Mutex::default(),
            changed: Notify::new(),
            reported: Notify::new(),
        })
    }

    /// Returns when availability may have changed since the last call.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Sets what this broker reports about itself.
    pub fn set_own(&self, fresh: bool, load: Load) {
        *self.load.lock() = load;
        let mut since = self.fresh_since.lock();
        *since = fresh.then(|| since.unwrap_or_else(Instant::now));
    }

    fn is_fresh(&self) -> bool {
        self.fresh_since.lock().is_some()
    }

    /// Waits to hear from these brokers, if this one has only just started or been cut off: until then, their silence says
    /// nothing about them or about what is attached to them.
    pub async fn wait_to_hear(&self, nodes: &[u64]) {
        let since = self.fresh_since.lock().unwrap_or_else(Instant::now);
        while since.elapsed() < FIRST_REPORT_WAIT && !nodes.iter().all(|node| self.alive(*node)) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// What a broker reports about its sessions; `None` if it has not been heard from lately.
    pub fn load(&self, node: u64) -> Option<Load> {
        if node == self.node {
            return Some(*self.load.lock());
        }
        let soft = self.soft.lock();
        let told = &soft.brokers.get(&node).filter(|heard| heard.alive())?.state;
        Some(Load { draining: told.draining, sessions: told.sessions, sessions_cut: told.sessions_cut })
    }

    /// Notes that a connector has attached to this broker with this stream number.
    pub fn attach(&self, connector: Id, stream: u64) {
        let now = Instant::now();
        let here = Here {
            stream,
            since: now,
            health_since: now,
            hurried: None,
            heard: now,
            rtt: None,
            told_rtt: None,
            load_permille: 0,
            down: BTreeSet::new(),
            not_allowed: BTreeSet::new(),
            draining: false,
            copied: None,
            app_rtts: Vec::new(),
            ejections: Vec::new(),
        };
        let mut soft = self.soft.lock();
        soft.connectors.insert(connector, here);
        soft.tables.clear();
        self.reported.notify_waiters();
        soft.unrecorded.note(connector);
        soft.changes.note(Key::Connector(connector));
        self.changed.notify_one();
    }

    /// Removes a connector whose stream has ended, unless a later stream has replaced it.
    pub fn detach(&self, connector: Id, stream: u64) {
        let mut soft = self.soft.lock();
        if soft.connectors.get(&connector).is_some_and(|here| here.stream == stream) {
            soft.connectors.remove(&connector);
            soft.tables.clear();
            soft.note_left([connector]);
            soft.unrecorded.note(connector);
            soft.changes.note(Key::Connector(connector));
            self.changed.notify_one();
        }
    }

    /// Records that several machines use this connector's identity.
    pub fn copied(&self, connector: Id) {
        if let Some(here) = self.soft.lock().connectors.get_mut(&connector) {
            here.copied = Some(Instant::now());
        }
    }

    /// Returns true if several machines were found to use this connector's identity lately.
    pub fn is_copied(&self, connector: Id) -> bool {
        let soft = self.soft.lock();
        soft.connectors.get(&connector).is_some_and(Here::is_copied)
            || soft.elsewhere().filter_map(|lists| lists.connectors.get(&connector)).any(|there| there.copied)
    }

    /// Whether a connector reaches each target that it has checked, and that its own configuration allows.
    pub fn reaches(&self, connector: Id) -> BTreeMap<String, bool> {
        let soft = self.soft.lock();
        let heard = soft.brokers.values().filter(|heard| heard.alive());
        let here = soft.connectors.get(&connector).map(|here| here.report(connector));
        let reports = heard.filter_map(|heard| heard.lists.connectors.get(&connector)).chain(&here);
        let Some(report) = reports.max_by_key(|report| report.stream) else { return BTreeMap::new() };
        let refused = BTreeSet::from_iter(chosen(&report.down, &report.not_allowed));
        let down = report.down.iter().filter(|target| !refused.contains(target)).map(|target| (target.clone(), false));
        report.rtts.iter().map(|up| (format!("{}:{}", up.host, up.port), true)).chain(down).collect()
    }

    /// The targets that a connector's own configuration does not allow, as it told this broker.
    pub fn not_allowed(&self, connector: Id, broker: u64) -> Vec<String> {
        let soft = self.soft.lock();
        if broker == self.node {
            return soft.connectors.get(&connector).into_iter().flat_map(|here| &here.not_allowed).cloned().collect();
        }
        let heard = soft.brokers.get(&broker).filter(|heard| heard.alive());
        let there = heard.and_then(|heard| heard.lists.connectors.get(&connector));
        there.into_iter().flat_map(|there| chosen(&there.down, &there.not_allowed)).cloned().collect()
    }

    /// Notes a connector's answer to a ping.
    pub fn connector_answered(&self, connector: Id, rtt: Duration) {
        let mut soft = self.soft.lock();
        let Some(here) = soft.connectors.get_mut(&connector) else { return };
        here.heard = Instant::now();
        let rtt = *here.rtt.insert(distance(here.rtt, rtt));
        if here.copied.is_some() || !here.told_rtt.is_some_and(|told| is_near(micros(told), micros(rtt))) {
            if here.told_rtt.replace(rtt).is_none() {
                soft.tables.clear();
            }
            soft.changes.note(Key::Connector(connector));
        }
    }

    /// Takes what a connector reports about itself. **Shape**: cut to [`TARGETS_REPORTED_MAX`].
    pub fn health(&self, connector: Id, health: &Health) {
        let soft = &mut *self.soft.lock();
        let Some(here) = soft.connectors.get_mut(&connector) else { return };
        let before = here.report(connector);
        here.load_permille = health.load_permille.min(1_000);
        let rtts = health.rtts.iter().filter(|rtt| rtt.host.len() <= TARGET_BYTES_MAX).take(TARGETS_REPORTED_MAX);
        let is_like = |(new, old): (&TargetRtt, &TargetRtt)| {
            (&new.host, new.port) == (&old.host, old.port) && is_near(new.rtt_us, old.rtt_us)
        };
        if rtts.clone().count() != here.app_rtts.len() || !rtts.clone().zip(&here.app_rtts).all(is_like) {
            here.app_rtts = rtts.cloned().collect();
        }
        let fits = |target: &&String| target.len() <= TARGET_BYTES_MAX;
        let down: BTreeSet<String> = health.down.iter().filter(fits).take(TARGETS_REPORTED_MAX).cloned().collect();
        here.not_allowed =
            chosen(&health.down, &health.not_allowed).filter(|target| down.contains(*target)).cloned().collect();
        here.draining = health.draining;
        here.ejections = ejections::accepted(connector, &health.ejections, &here.ejections);
        if here.down != down {
            here.down = down;
            here.health_since = Instant::now();
            soft.unrecorded.note(connector);
            self.changed.notify_one();
        }
        let after = here.report(connector);
        if !is_equally_usable(&before, &after) {
            soft.tables.clear();
        }
        if after != before {
            soft.changes.note(Key::Connector(connector));
        }
    }

    /// Takes changes of the machines that are attached here; `None` for one that has left. Call this regularly.
    pub fn update_machines(&self, changes: Vec<(Id, Option<Machine>)>) {
        let soft = &mut *self.soft.lock();
        for (id, machine) in changes {
            match machine {
                Some(machine) => soft.machines.insert(id, machine),
                None => soft.machines.remove(&id),
            };
            soft.changes.note(Key::Machine(id));
        }
        soft.forget_gone();
    }

    /// Notes the round-trip time to an end that is not a connector.
    pub fn end_answered(&self, end: &str, rtt: Duration) {
        let mut soft = self.soft.lock();
        let before = soft.ends.get(end).copied();
        if !before.is_some_and(|before| is_near(micros(before), micros(rtt))) {
            soft.ends.insert(end.to_owned(), distance(before, rtt));
            soft.changes.note(Key::End(end.to_owned()));
        }
    }

    /// Forgets the round-trip time to an end that has detached.
    pub fn end_gone(&self, end: &str) {
        let mut soft = self.soft.lock();
        soft.ends.remove(end);
        soft.changes.note(Key::End(end.to_owned()));
    }

    /// Takes another broker's report; `rtt` is the round-trip time of the call that brought it.
    pub fn hear(&self, mut state: SoftState, rtt: Option<Duration>) {
        let mut soft = self.soft.lock();
        let before = soft.brokers.get(&state.node).and_then(|heard| heard.rtt);
        let rtt = match (before, rtt) {
            (before, Some(rtt)) => Some(smoothed(before, rtt)),
            (before, None) => before,
        };
        if !soft.brokers.get(&state.node).is_some_and(|heard| heard.keeps_its_paths(&state)) {
            soft.tables.clear();
        }
        let mut lists = soft.brokers.remove(&state.node).map(|heard| heard.lists).unwrap_or_default();
        let gone = state.connectors_gone.iter().filter_map(|id| id.parse::<Id>().ok());
        soft.note_left(gone.filter(|id| lists.connectors.contains_key(id)));
        lists.take(&mut state, &mut soft.ends_elsewhere);
        soft.brokers.insert(state.node, Heard { at: Instant::now(), rtt, state, lists });
        self.reported.notify_waiters();
    }

    /// What this broker reports to another.
    pub fn tell(&self, node: u64) -> SoftState {
        let Load { draining, sessions, sessions_cut } = *self.load.lock();
        let overloaded = self.is_overloaded(self.node);
        let soft = self.soft.lock();
        SoftState {
            node: self.node,
            draining,
            sessions,
            sessions_cut,
            overloaded,
            fresh: self.is_fresh(),
            ejections: soft.outliers.ejections(),
            nodes: soft
                .brokers
                .iter()
                .filter_map(|(node, heard)| Some(NodeRtt { node: *node, rtt_us: micros(heard.rtt?) }))
                .collect(),
            ..soft.changes_for(node)
        }
    }

    /// Returns true if an end other than a connector is, or may be, attached to a broker that has been heard from lately.
    pub fn is_attached(&self, end: &str) -> bool {
        let soft = self.soft.lock();
        soft.ends.contains_key(end) || soft.elsewhere().any(|lists| lists.ends.contains_key(end) || !lists.is_complete)
    }

    /// Returns true while another broker has told only a part of what is attached to it.
    pub fn is_catching_up(&self) -> bool {
        self.soft.lock().elsewhere().any(|lists| !lists.is_complete)
    }

    /// The agents that are attached to a broker that has been heard from lately.
    pub fn attached_agents(&self) -> BTreeSet<Id> {
        let soft = self.soft.lock();
        soft.elsewhere().flat_map(|lists| agents(&lists.ends)).chain(agents(&soft.ends)).collect()
    }

    /// The machines that are attached to other brokers that have been heard from lately.
    pub fn machines_elsewhere(&self, is_wanted: impl Fn(&Id) -> bool) -> BTreeMap<Id, Machine> {
        let soft = self.soft.lock();
        let all = soft.elsewhere().flat_map(|lists| &lists.machines);
        let distinct: BTreeMap<&Id, &Machine> = all.filter(|(id, _)| is_wanted(id)).collect();
        distinct.into_iter().map(|(id, machine)| (*id, machine.clone())).collect()
    }

    /// The IP address from which a machine is attached to another broker.
    pub fn address_elsewhere(&self, machine: Id) -> Option<String> {
        self.soft.lock().elsewhere().find_map(|lists| Some(lists.machines.get(&machine)?.address.clone()))
    }

    /// Returns true if a broker has been heard from lately.
    pub fn alive(&self, node: u64) -> bool {
        node == self.node || self.soft.lock().brokers.get(&node).is_some_and(Heard::alive)
    }

    /// The best of [`Routing::ways`].
    pub fn via(&self, connector: Id) -> Option<Via> {
        self.ways(connector).into_iter().next()
    }

    /// How to reach a connector: through this broker, or else through live ones, the nearest first. Those that drain,
    /// are overloaded or have just fallen silent come last.
    pub fn ways(&self, connector: Id) -> Vec<Via> {
        let soft = self.soft.lock();
        if soft.connectors.contains_key(&connector) {
            return vec![Via::Here];
        }
        let has_it = |heard: &Heard| heard.alive() && heard.lists.connectors.contains_key(&connector);
        let mut brokers: Vec<_> = soft.brokers.iter().filter(|(_, heard)| has_it(heard)).collect();
        brokers.sort_by_key(|(_, heard)| {
            let is_late = heard.at.elapsed() > BROKER_HEARD_MAX / 2;
            (
                is_late || !heard.state.fresh,
                heard.state.draining,
                heard.state.overloaded,
                heard.rtt.unwrap_or(Duration::MAX),
            )
        });
        brokers.into_iter().map(|(node, _)| Via::Broker(*node)).collect()
    }

    /// Returns true if a connector of these groups could take a session now, or is expected back in a moment.
    pub fn any_healthy(&self, state: &State, groups: &[Id]) -> bool {
        !self.healthy(state, groups, 1).is_empty() || self.any_returning(state, groups)
    }

    /// Up to `count` connectors of these groups that could take a session now; those attached to this broker come first.
    pub fn healthy(&self, state: &State, groups: &[Id], count: usize) -> Vec<Id> {
        let rows = BTreeSet::from_iter(groups).into_iter().flat_map(|group| state.connectors_of(*group));
        let members: BTreeSet<Id> = rows.filter(|row| !row.revoked).map(|row| row.id()).collect();
        let soft = self.soft.lock();
        let find = |draining: bool| -> Vec<Id> {
            let is_here = |id: &&Id| soft.connectors.get(id).is_some_and(|here| here.draining == draining);
            let is_there = |id: &&Id| {
                soft.elsewhere().filter_map(|lists| lists.connectors.get(id)).any(|it| it.draining == draining)
            };
            let there = members.iter().filter(|id| !is_here(id) && is_there(id));
            members.iter().filter(is_here).chain(there).take(count).copied().collect()
        };
        Some(find(false)).filter(|staying| !staying.is_empty()).unwrap_or_else(|| find(true))
    }
}

fn is_equally_usable(one: &Attached, other: &Attached) -> bool {
    (one.draining, &one.down, &one.ejections) == (other.draining, &other.down, &other.ejections)
}

/// The targets at these indices; invalid ones are skipped.
fn chosen<'a>(targets: &'a [String], indices: &'a [u32]) -> impl Iterator<Item = &'a String> {
    indices.iter().filter_map(|at| targets.get(usize::try_from(*at).ok()?))
}

fn smoothed(before: Option<Duration>, sample: Duration) -> Duration {
    match before {
        Some(before) => before - before / (1 << RTT_SMOOTHING) + sample / (1 << RTT_SMOOTHING),
        None => sample,
    }
}

/// Falls at once and rises slowly: a slow answer from an end more often means a queue than a longer way.
fn distance(before: Option<Duration>, sample: Duration) -> Duration {
    smoothed(before, sample).min(sample)
}

fn is_near(one_us: u64, other_us: u64) -> bool {
    one_us.abs_diff(other_us) < RTT_NOISE_US.max(one_us / 30)
}

/// The agents among ends, whose SPIFFE IDs sort before those of all other kinds.
fn agents<T>(ends: &BTreeMap<String, T>) -> impl Iterator<Item = Id> {
    ends.keys().map_while(|end| end.rsplit_once("/agent/")?.1.parse().ok())
}

fn micros(rtt: Duration) -> u64 {
    u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use selvedge_domain::RowChange;
    use selvedge_domain::name::Host;
    use selvedge_domain::path::Fate;
    use selvedge_domain::rows::{self, Row, Transport};
    use selvedge_domain::segment::Endpoint;
    use selvedge_domain::state::Meta;

    use super::*;

    fn told(node: u64, connector: Id) -> SoftState {
        let connectors =
            vec![Attached { connector: connector.to_string(), stream: 1, rtt_us: 900, ..Default::default() }];
        SoftState { node, fresh: true, connectors, ..Default::default() }
    }

    #[tokio::test]
    async fn only_a_broker_with_a_new_lease_waits_to_hear_from_others() {
        let routing = Routing::new(1);
        let waits =
            |node| pin!(routing.wait_to_hear(&[1, node])).poll(&mut Context::from_waker(Waker::noop())).is_pending();
        assert!(waits(2));
        routing.set_own(true, Load::default());
        routing.hear(told(2, Id::new(1, 5)), None);
        assert!(!waits(2) && waits(3));
        routing.wait_to_hear(&[3]).await;
        routing.set_own(true, Load::default());
        assert!(!waits(3), "it has had its time");
        routing.set_own(false, Load::default());
        routing.set_own(true, Load::default());
        assert!(waits(3));
    }

    #[test]
    fn an_attached_connector_is_dialed_directly_and_any_other_through_its_broker() {
        let routing = Routing::new(1);
        let (near, far) = (Id::new(1, 5), Id::new(1, 6));
        routing.attach(near, 10);
        routing.hear(told(2, near), None);
        routing.hear(told(3, far), None);
        assert_eq!(routing.via(near), Some(Via::Here));
        assert_eq!(routing.via(far), Some(Via::Broker(3)));
        assert_eq!(routing.via(Id::new(1, 7)), None);
        routing.detach(near, 9);
        assert_eq!(routing.via(near), Some(Via::Here), "an older stream's end changes nothing");
        routing.detach(near, 10);
        assert_eq!(routing.via(near), Some(Via::Broker(2)));
        routing.hear(SoftState { draining: true, ..told(2, near) }, None);
        routing.hear(told(3, near), None);
        assert_eq!(routing.via(near), Some(Via::Broker(3)), "the other broker is draining");
    }

    #[test]
    fn a_target_that_is_down_concerns_only_tcp_and_says_if_the_connector_does_not_allow_it() {
        let (group, connector) = (Id::new(1, 3), Id::new(1, 4));
        let segment = rows::Segment { id: Some(Id::new(1, 2)), connector_groups: vec![group], ..Default::default() };
        let row = rows::Connector { id: Some(connector), group: Some(group), ..Default::default() };
        let own = rows::Broker { node: 1, ..Default::default() };
        let state = State::load(Meta::default(), [stored(&segment), stored(&row), stored(&own)]).unwrap();
        let routing = Routing::new(1);
        routing.set_own(true, Load::default());
        routing.attach(connector, 1);
        let fate = |transport, port| {
            let endpoint = Endpoint { host: Host::parse("dns.internal").unwrap(), port, transport };
            let choice = routing.candidates(&state, segment.id(), &endpoint, Asker::default());
            choice.candidates[0].fate.to_string()
        };
        let down = ["dns.internal:53", "dns.internal:54"].map(str::to_owned).to_vec();
        routing.health(connector, &Health { down, not_allowed: vec![1], ..Health::default() });
        let [silent, refused] = [53, 54].map(|port| fate(Transport::Tcp, port));
        assert!(silent.contains("is not responding"), "{silent}");
        assert!(refused.contains("not allowed by the connector's `allow` list"), "{refused}");
        assert_eq!(fate(Transport::Udp, 53), Fate::Chosen.to_string());
        assert_eq!(routing.not_allowed(connector, 1), ["dns.internal:54"]);
        assert_eq!(Vec::from_iter(routing.reaches(connector).into_values()), [false]);
        assert_eq!(routing.tell(2).connectors[0].not_allowed, [1]);
    }

    #[test]
    fn a_draining_connector_is_the_last_resort_and_one_that_has_just_left_is_expected_back() {
        let [group, old, new] = [3, 4, 5].map(|seq| Id::new(1, seq));
        let segment = rows::Segment { id: Some(Id::new(1, 2)), connector_groups: vec![group], ..Default::default() };
        let row = |id: Id| {
            stored(&rows::Connector { id: Some(id), name: format!("c{id}"), group: Some(group), ..Default::default() })
        };
        let own = rows::Broker { node: 1, ..Default::default() };
        let state = State::load(Meta::default(), [stored(&segment), row(old), row(new), stored(&own)]).unwrap();
        let routing = Routing::new(1);
        routing.set_own(true, Load::default());
        let endpoint = Endpoint { host: Host::parse("db.internal").unwrap(), port: 80, transport: Transport::Tcp };
        let serving = || {
            let choice = routing.candidates(&state, segment.id(), &endpoint, Asker::default());
            (choice.chosen.map(|pair| pair.connector), routing.healthy(&state, &[group], 2))
        };
        assert!(!routing.any_healthy(&state, &[group]));
        routing.attach(old, 1);
        routing.health(old, &Health { draining: true, ..Health::default() });
        assert_eq!(serving(), (Some(old), vec![old]));
        routing.attach(new, 1);
        assert_eq!(serving(), (Some(new), vec![new]));
        routing.detach(old, 1);
        routing.detach(new, 1);
        assert_eq!(serving(), (None, Vec::new()));
        assert!(routing.any_healthy(&state, &[group]), "names keep resolving");
    }

    fn stored<R: Row>(row: &R) -> RowChange {
        RowChange { table: R::TABLE as u8, key: row.key(), value: Some(row.encode_to_vec().into()) }
    }

    #[test]
    fn a_smoothed_rtt_follows_slowly() {
        let ms = Duration::from_millis;
        assert_eq!(smoothed(None, ms(80)), ms(80));
        assert_eq!(smoothed(Some(ms(80)), ms(160)), ms(90));
    }
}
