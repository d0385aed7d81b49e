//! A whole cluster on one thread, in virtual time, driven by a seed.
//!
//! The brokers are real: `cluster`'s code for log, apply, lease and proposals runs on `storage`'s memory engine, and
//! they call each other through gRPC over turmoil's TCP. Only the clocks, the network below gRPC, the disks below the
//! engine's interface, the randomness and the differences between the brokers' rules come from the seed. In the first
//! phase of a run, faults are injected and only safety is checked; then everything is healed, and the cluster must serve
//! again within a bound.
//!
//! **Invariant:** a seed determines its run: repeated runs record the same trace, byte for byte.

mod bottleneck;
mod client;
mod clock;
mod damage;
mod engine;
mod machine;
mod monotonic;
mod network;
mod rules;
mod schedule;
mod testbed;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, UNIX_EPOCH};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use selvedge_cluster::DECIDE_TIMEOUT;
use selvedge_storage::engine::mem::Disk;
use selvedge_storage::log::Log;
use turmoil::Sim;

use damage::Condition;
use network::{digest, host};
use schedule::{Loss, Planned, Script, Target, Trouble};
use selvedge_chaos::check::{self, Hashes};
use testbed::Testbed;

/// Step of virtual time, and the shortest latency of a message.
const TICK_US: u64 = 1_000;
/// Time limit for all initial brokers to become voters.
const BEGIN_MS_MAX: u64 = 30_000;
/// Duration of the phase with faults.
pub const SAFETY_MS: u64 = 12_000;
/// Time limit for recovery after healing: an election, the time until a dead connection is given up, the full duration
/// of a proposal that started earlier, and a lease.
const LIVENESS_MS: u64 = 25_000;
/// Time limit after healing for a revocation: a leader that hangs is replaced, and the cluster recovers.
const REVOCATION_MS: u64 = DECIDE_TIMEOUT.as_millis() as u64 + LIVENESS_MS;
/// Longer than any run.
const RUN_MS_MAX: u64 = 3_600_000;
/// Time limit after healing for the administrator's changes: a join may have started earlier, at a broker that could
/// not answer, and is given up after 40 s.
const CHANGES_MS: u64 = 90_000;
/// How often the brokers are inspected.
const LOOK_MS: u64 = 5;
const LATENCY_MS: (u64, u64) = (1, 8);

/// A bug planted to check that it is found. Those in the brokers' own code need the feature `planted-bugs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// Nothing.
    None,
    /// The log's disk reports a sync without having synced.
    LogIsNotSynced,
    /// Reads return the broker's own state without asking the leader.
    ReadsAskNobody,
    /// Clients retry without an idempotency key, so that each retry is a new request.
    RetriesAreNew,
    /// One machine's clocks run at less than half speed, although a deviation of at most 5 % is assumed.
    ClockTooSlow,
    /// A broker that leads again continues from the state that it had decided before.
    HeadOutlivesLeadership,
    /// The leader builds on an entry that Raft has refused.
    NoBarrierAfterRefusedWrite,
    /// The leader answers a refusal before its entry is committed.
    RefusalsSkipTheLog,
    /// A follower skips an entry whose hash differs, instead of stopping.
    FollowersSkipWhatDiffers,
    /// A leader that never finishes deciding keeps leading.
    HangingLeaderStays,
}

impl Bug {
    /// Its name for [`selvedge_cluster::planted`], if it is in the brokers' own code.
    fn name_in_brokers(self) -> Option<&'static str> {
        match self {
            Self::None | Self::LogIsNotSynced | Self::ReadsAskNobody | Self::RetriesAreNew | Self::ClockTooSlow => None,
            Self::HeadOutlivesLeadership => Some("head-outlives-leadership"),
            Self::NoBarrierAfterRefusedWrite => Some("no-barrier-after-refused-write"),
            Self::RefusalsSkipTheLog => Some("refusals-skip-the-log"),
            Self::FollowersSkipWhatDiffers => Some("followers-skip-what-differs"),
            Self::HangingLeaderStays => Some("hanging-leader-stays"),
        }
    }
}

/// The result of a run.
pub struct Outcome {
    /// Everything that was recorded, in virtual time: each frame of each call, each applied entry with its hashes, and
    /// each client's answers.
    pub trace: String,
    /// The violated invariants.
    pub violations: Vec<String>,
    /// Counts of what happened.
    pub counts: Counts,
}

/// Events that must occur in some run of many; otherwise the runs prove too little.
pub const KINDS: [&str; 26] = [
    "process killed",
    "power lost",
    "all down at once",
    "disk failed",
    "two sides",
    "one isolated",
    "one way cut",
    "one deaf",
    "slow link",
    "thin link",
    "large packets dropped",
    "slow syncs",
    "wall clock stepped",
    "leadership handed over",
    "leadership handed back",
    "distant leader",
    "write refused",
    "damaged broker stopped",
    "hanging leader stopped",
    "learner joined",
    "voter joined",
    "voter removed",
    "leader removed",
    "voter replaced",
    "log cut",
    "snapshot installed",
];

/// How much happened in a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Acknowledged writes.
    pub writes: usize,
    /// Answered reads.
    pub reads: usize,
    /// Writes whose outcome no client knows.
    pub unknown: usize,
    /// Crashed processes.
    pub crashes: usize,
    /// Network cuts.
    pub cuts: usize,
    /// The highest term.
    pub term: u64,
    /// Virtual time, milliseconds.
    pub virtual_ms: u64,
    /// How often each kind of event occurred; see [`KINDS`].
    pub happened: BTreeMap<&'static str, usize>,
}

/// An order for the operator of a broker.
#[derive(Clone, Copy, Debug)]
enum Order {
    Transfer { back_after_ms: Option<u64> },
    Revoke,
}

/// A membership change that the administrator retries, through any broker, until it succeeds.
#[derive(Clone, Copy, Debug)]
enum Change {
    Add { node: u64, voter: bool },
    Remove { node: u64 },
}

fn rng(seed: u64, salt: u64) -> StdRng {
    StdRng::seed_from_u64(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ salt)
}

/// Runs a seed, with a planted bug if there is one.
pub fn run(seed: u64, bug: Bug) -> Outcome {
    run_for(seed, bug, SAFETY_MS)
}

/// Like [`run`], but heals everything after `faults_ms`.
pub fn run_for(seed: u64, bug: Bug, faults_ms: u64) -> Outcome {
    let _stopped = monotonic::Stopped::now();
    #[cfg(feature = "planted-bugs")]
    selvedge_cluster::planted::set_on_this_thread(bug.name_in_brokers());
    assert!(
        bug.name_in_brokers().is_none_or(selvedge_cluster::planted::is),
        "{bug:?} needs the feature `planted-bugs`"
    );
    let mut draws = rng(seed, 0);
    let script = Script::of(seed, bug);
    let brokers = if script.is_none() && draws.random_bool(0.3) { 5 } else { 3 };
    let mut plan = match script {
        Some(script) => script.plan(&mut draws),
        None => schedule::plan(&mut draws, brokers, bug),
    };
    plan.reverse();
    let added = plan.iter().filter(|(_, trouble)| matches!(trouble, Trouble::Add { .. })).count();
    let testbed = Testbed::new(seed, brokers, added as u64, bug);
    let mut sim = turmoil::Builder::new()
        .rng_seed(draws.random())
        .epoch(UNIX_EPOCH)
        .simulation_duration(Duration::from_millis(RUN_MS_MAX))
        .tick_duration(Duration::from_micros(TICK_US))
        .min_message_latency(Duration::from_millis(LATENCY_MS.0))
        .max_message_latency(Duration::from_millis(LATENCY_MS.1))
        .tcp_capacity(1 << 16)
        .enable_random_order()
        .build();
    for node in testbed.machines() {
        let testbed = testbed.clone();
        sim.host(host(node), move || machine::run(testbed.clone(), node));
    }
    let mut run = Run {
        sim,
        testbed,
        plan,
        draws,
        restarts: BTreeMap::new(),
        dying: BTreeMap::new(),
        cuts: Vec::new(),
        slow: Vec::new(),
        blocked: BTreeSet::new(),
        added: 0,
        counts: Counts::default(),
    };
    run.go(faults_ms);
    run.end()
}

struct Run<'a> {
    sim: Sim<'a>,
    testbed: Testbed,
    /// Sorted by time, the next one last.
    plan: Vec<Planned>,
    draws: StdRng,
    /// Machines that are down, and when they restart.
    restarts: BTreeMap<u64, u64>,
    /// When each cut ends, and the links that it blocks, by direction.
    cuts: Vec<(u64, BTreeSet<(u64, u64)>)>,
    /// Processes killed in this step, and how long they stay down.
    dying: BTreeMap<u64, u64>,
    slow: Vec<(u64, u64, u64)>,
    blocked: BTreeSet<(u64, u64)>,
    /// How many of the waiting machines have been added.
    added: u64,
    counts: Counts,
}

impl Run<'_> {
    fn now_ms(&self) -> u64 {
        self.testbed.now_ms()
    }

    fn go(&mut self, faults_ms: u64) {
        let first = self.testbed.first() as usize;
        if !self.until("all brokers vote", BEGIN_MS_MAX, |run| run.testbed.ready(|ready| ready.voters) == first) {
            return;
        }
        self.testbed.trace(format_args!("faults start: {:?}", self.plan));
        let begin_ms = self.now_ms();
        while self.now_ms() < begin_ms + faults_ms && self.step() {
            self.trouble(begin_ms);
        }
        self.heal();
        if !self.until("I15: a revocation is enforced", REVOCATION_MS, |run| !run.testbed.is_revoking()) {
            return;
        }
        let have_stopped = |run: &Self| {
            run.testbed.machines().into_iter().all(|node| !run.testbed.is_damaged(node) && !run.testbed.hangs(node))
        };
        if !self.until("I15: a broker that hangs or is damaged stops", LIVENESS_MS, have_stopped) {
            return;
        }
        if !self.until("I10: the membership changes are complete", CHANGES_MS, |run| run.testbed.is_settled()) {
            return;
        }
        let served = |run: &Self| {
            let members = run.testbed.members();
            run.testbed.history(|history| members.keys().all(|node| history.served_again.contains(node)))
        };
        if !self.until("I10: every broker serves again", LIVENESS_MS, served) {
            return;
        }
        self.testbed.history(|history| history.quiet = true);
        self.until("I10: every broker has the same state and holds its lease", LIVENESS_MS, Self::converged);
    }

    /// Steps until a condition holds; records a violation if it takes too long.
    fn until(&mut self, what: &str, within_ms: u64, holds: impl Fn(&Self) -> bool) -> bool {
        let deadline_ms = self.now_ms() + within_ms;
        while !holds(self) {
            if self.now_ms() >= deadline_ms {
                let statuses: Vec<_> = self.testbed.running().into_iter().map(|(_, it)| it.cluster.status()).collect();
                self.testbed.violated(format!("not within {within_ms} ms: {what}; {statuses:?}"));
                return false;
            }
            if !self.step() {
                return false;
            }
        }
        true
    }

    /// Advances everything by one tick; returns false if the run cannot continue.
    fn step(&mut self) -> bool {
        if let Err(error) = self.sim.step() {
            self.testbed.violated(format!("I13: a task panicked: {error}"));
            return false;
        }
        let us = u64::try_from(self.sim.elapsed().as_micros()).expect("a run is short");
        self.testbed.now().set_us(us);
        let now_ms = self.now_ms();
        for (node, down_ms) in std::mem::take(&mut self.dying) {
            self.down(node, Loss::Process, down_ms);
        }
        if now_ms.is_multiple_of(LOOK_MS) {
            self.look();
        }
        for node in self.testbed.machines() {
            if self.restarts.get(&node).is_some_and(|at_ms| *at_ms <= now_ms) {
                self.restarts.remove(&node);
                self.sim.bounce(host(node));
            }
        }
        self.lift(now_ms);
        self.testbed.history(|history| history.violations.is_empty())
    }

    /// Records what can be observed of the brokers from outside.
    fn look(&mut self) {
        // A broker that detects damage while it starts is not among the running ones.
        for node in self.testbed.machines() {
            if *self.testbed.machine(node).condition.lock() == Condition::Detected {
                self.crash(node, Loss::Process, 200);
            }
        }
        for (node, running) in self.testbed.running() {
            if running.fatal.is_some() {
                // A broker that was removed does not restart.
                self.crash(node, Loss::Process, if self.testbed.is_removed(node) { RUN_MS_MAX } else { 200 });
                continue;
            }
            let cluster = &running.cluster;
            // A damaged broker differs from the others until it stops, but its lease must still be right.
            let is_intact = !self.testbed.is_damaged(node);
            let mut upto = running.compared;
            for at in cluster.hashes(running.compared) {
                upto = at.index + 1;
                let hashes: Hashes = (at.state, at.journal);
                let (state, journal) = (digest(&hashes.0), digest(&hashes.1));
                self.testbed.trace(format_args!(
                    "{} applied {} state {state:016x} journal {journal:016x}",
                    host(node),
                    at.index
                ));
                if is_intact {
                    self.testbed.history(|history| history.applied(node, at.index, hashes));
                }
            }
            let status = cluster.status();
            if running.purged.is_some() && status.purged > running.purged {
                self.testbed.happened("log cut");
            }
            self.testbed.compared(node, upto, status.purged);
            self.counts.term = self.counts.term.max(status.term);
            let enforces = *running.enforced.lock();
            let open = cluster.lease().open();
            self.testbed.history(|history| {
                history.in_term(node, running.boot, status.term);
                if is_intact {
                    history.found_void(node, cluster.void_entries());
                }
                if open {
                    history.serves(node, status.position);
                    history.holds_lease(node, enforces);
                }
            });
        }
    }

    fn converged(&self) -> bool {
        let members = self.testbed.members();
        let mut running = self.testbed.running();
        running.retain(|(node, _)| members.contains_key(node));
        let statuses: Vec<_> = running.iter().map(|(_, it)| it.cluster.status()).collect();
        let states: BTreeSet<_> = statuses.iter().map(|status| &status.state_hash).collect();
        let leaders: BTreeSet<_> = statuses.iter().map(|status| status.leader).collect();
        let agreed = statuses.iter().all(|status| {
            !status.joint && status.members.iter().map(|member| (member.node, member.voter)).eq(members.clone())
        });
        let followed = running.iter().all(|(node, it)| {
            self.testbed.history(|history| history.follower_at(*node)) == it.cluster.state().position().seq + 1
        });
        running.len() == members.len()
            && agreed
            && states.len() == 1
            && leaders.len() == 1
            && followed
            && running.iter().all(|(_, it)| it.cluster.lease().open())
    }

    fn target(&mut self, target: Target) -> Option<u64> {
        match target {
            Target::Node(node) => Some(node),
            Target::Leader => {
                self.testbed.running().into_iter().find(|(_, it)| it.cluster.leads()).map(|(node, _)| node)
            }
            Target::Follower => {
                let mut running = self.testbed.running().into_iter();
                running.find(|(node, it)| !it.cluster.leads() && !self.testbed.is_damaged(*node)).map(|(node, _)| node)
            }
        }
    }

    /// Starts the faults that are due.
    fn trouble(&mut self, begin_ms: u64) {
        let now_ms = self.now_ms();
        while let Some((_, trouble)) = self.plan.pop_if(|(at_ms, _)| begin_ms + *at_ms <= now_ms) {
            self.testbed.trace(format_args!("trouble: {trouble:?}"));
            self.begin(trouble);
        }
    }

    fn begin(&mut self, trouble: Trouble) {
        let now_ms = self.now_ms();
        self.testbed.happened(trouble.kind());
        match trouble {
            Trouble::Crash { whom, loss, down_ms } => {
                if let Some(node) = self.target(whom) {
                    self.crash(node, loss, down_ms);
                }
            }
            Trouble::CrashAll { loss, down_ms } => {
                for node in self.testbed.machines() {
                    let down_ms = down_ms + self.draws.random_range(0..500);
                    self.crash(node, loss, down_ms);
                }
            }
            Trouble::Disk { whom, log, nth, fault } => {
                if let Some(node) = self.target(whom) {
                    let machine = self.testbed.machine(node);
                    let disk = if log { &machine.log } else { &machine.state };
                    disk.fail_write(nth, fault);
                }
            }
            Trouble::Split { side, for_ms } => self.cut(now_ms + for_ms, |a, b| side.contains(&a) != side.contains(&b)),
            Trouble::Isolate { whom, for_ms } => {
                if let Some(node) = self.target(whom) {
                    self.cut(now_ms + for_ms, |a, b| a == node || b == node);
                }
            }
            Trouble::OneWay { from, to, for_ms } => self.cut(now_ms + for_ms, |a, b| (a, b) == (from, to)),
            Trouble::Deaf { whom, for_ms } => {
                if let Some(node) = self.target(whom) {
                    self.cut(now_ms + for_ms, |_, b| b == node);
                }
            }
            Trouble::Slow { a, b, latency_ms, for_ms } => self.lengthen(a, b, latency_ms, now_ms + for_ms),
            Trouble::Distant { latency_ms, for_ms } => {
                let Some(node) = self.target(Target::Leader) else { return };
                for other in self.testbed.machines() {
                    self.lengthen(node, other, latency_ms, now_ms + for_ms);
                }
            }
            Trouble::Limited { whom, to, limit, for_ms } => {
                let Some(node) = self.target(whom) else { return };
                for other in to.map_or_else(|| self.testbed.machines(), |other| vec![other]) {
                    self.testbed.bottlenecks(|all| all.limit(node, other, limit, (now_ms + for_ms) * 1_000));
                }
            }
            Trouble::SlowSyncs { whom, sync_ms, for_ms } => {
                let nodes = whom.map(|whom| Vec::from_iter(self.target(whom)));
                for node in nodes.unwrap_or_else(|| self.testbed.machines()) {
                    *self.testbed.machine(node).slow_syncs.lock() = (sync_ms, now_ms + for_ms);
                }
            }
            Trouble::WallClock { whom, by_ms } => self.testbed.step_clock(whom, by_ms),
            Trouble::Transfer { back_after_ms } => {
                if let Some(node) = self.target(Target::Leader) {
                    self.testbed.give_order(node, Order::Transfer { back_after_ms });
                }
            }
            Trouble::Damage { down_ms } => {
                let Some(node) = self.target(Target::Follower) else { return };
                self.crash(node, Loss::Power(100), down_ms);
                let machine = self.testbed.machine(node);
                damage::inflict(&machine.state);
                *machine.condition.lock() = Condition::Damaged;
            }
            Trouble::Hang => {
                if let Some(node) = self.target(Target::Leader) {
                    self.testbed.machine(node).hangs.store(true, Ordering::Relaxed);
                }
            }
            Trouble::Revoke { through } => {
                if let Some(node) = self.target(through) {
                    self.testbed.set_revoking(true);
                    self.testbed.give_order(node, Order::Revoke);
                }
            }
            Trouble::Add { voter } => {
                self.added += 1;
                self.testbed.ask(Change::Add { node: self.testbed.first() + self.added, voter });
            }
            Trouble::Remove { whom } => {
                if let Some(node) = self.target(whom) {
                    if self.testbed.running().iter().any(|(it, running)| *it == node && running.cluster.leads()) {
                        self.testbed.happened("leader removed");
                    }
                    self.testbed.ask(Change::Remove { node });
                }
            }
        }
    }

    fn crash(&mut self, node: u64, loss: Loss, down_ms: u64) {
        if !self.testbed.is_used(node) || self.restarts.contains_key(&node) || self.dying.contains_key(&node) {
            return;
        }
        self.counts.crashes += 1;
        self.testbed.trace(format_args!("{} crashes: {loss:?}", host(node)));
        match loss {
            // The operating system closes the process's connections, which takes one step on that machine.
            Loss::Process if self.testbed.kill(node) => drop(self.dying.insert(node, down_ms)),
            Loss::Process | Loss::Power(_) => self.down(node, loss, down_ms),
        }
    }

    fn down(&mut self, node: u64, loss: Loss, down_ms: u64) {
        // A machine that is down sends nothing more.
        let others = self.testbed.machines().into_iter().filter(|other| *other != node);
        let open: Vec<u64> = others.filter(|other| !self.blocked.contains(&(node, *other))).collect();
        for other in &open {
            self.sim.partition_oneway(host(node), host(*other));
        }
        self.sim.crash(host(node));
        for other in &open {
            self.sim.repair_oneway(host(node), host(*other));
        }
        self.testbed.stopped(node);
        self.testbed.history(|history| history.died(node));
        let machine = self.testbed.machine(node);
        for disk in [&machine.log, &machine.state] {
            let unsynced = disk.unsynced_batches();
            disk.cut_power(match loss {
                Loss::Process => unsynced,
                Loss::Power(percent) => unsynced * percent / 100,
            });
        }
        let mut condition = machine.condition.lock();
        if *condition == Condition::Detected {
            damage::repair(&machine.state);
            *condition = Condition::Intact;
        }
        self.restarts.insert(node, self.now_ms() + down_ms);
    }

    fn lengthen(&mut self, a: u64, b: u64, latency_ms: u64, until_ms: u64) {
        if a != b {
            self.sim.set_link_latency(host(a), host(b), Duration::from_millis(latency_ms));
            self.slow.push((until_ms, a, b));
        }
    }

    fn cut(&mut self, until_ms: u64, cut: impl Fn(u64, u64) -> bool) {
        self.counts.cuts += 1;
        let nodes = self.testbed.machines();
        let ways = nodes.iter().flat_map(|a| nodes.iter().map(|b| (*a, *b)));
        self.cuts.push((until_ms, ways.filter(|(a, b)| a != b && cut(*a, *b)).collect()));
        self.block();
    }

    /// Ends the faults whose time is up.
    fn lift(&mut self, now_ms: u64) {
        let before = self.cuts.len();
        self.cuts.retain(|(until_ms, _)| *until_ms > now_ms);
        if self.cuts.len() != before {
            self.block();
        }
        let (over, on) = std::mem::take(&mut self.slow).into_iter().partition(|(until_ms, ..)| *until_ms <= now_ms);
        self.slow = on;
        let over: Vec<(u64, u64, u64)> = over;
        for (_, a, b) in over {
            self.restore_latency(a, b);
        }
    }

    fn restore_latency(&self, a: u64, b: u64) {
        self.sim.set_link_latency(host(a), host(b), Duration::from_millis(LATENCY_MS.0));
        self.sim.set_link_max_message_latency(host(a), host(b), Duration::from_millis(LATENCY_MS.1));
    }

    /// Blocks exactly the directions that the current cuts name.
    fn block(&mut self) {
        let blocked: BTreeSet<(u64, u64)> = self.cuts.iter().flat_map(|(_, ways)| ways.iter().copied()).collect();
        for (a, b) in blocked.difference(&self.blocked) {
            self.sim.partition_oneway(host(*a), host(*b));
        }
        for (a, b) in self.blocked.difference(&blocked) {
            self.sim.repair_oneway(host(*a), host(*b));
        }
        self.blocked = blocked;
    }

    /// Ends all faults.
    fn heal(&mut self) {
        self.testbed.trace(format_args!("all faults have ended"));
        self.lift(u64::MAX);
        self.testbed.bottlenecks(bottleneck::Bottlenecks::clear);
        for (node, down_ms) in std::mem::take(&mut self.dying) {
            self.down(node, Loss::Process, down_ms);
        }
        for node in self.testbed.machines() {
            self.testbed.set_clock_offset(node, 0);
            *self.testbed.machine(node).slow_syncs.lock() = (0, 0);
            if self.restarts.remove(&node).is_some() && !self.testbed.is_removed(node) {
                self.sim.bounce(host(node));
            }
        }
        self.testbed.history(|history| history.healed = true);
    }

    fn end(mut self) -> Outcome {
        self.look();
        let running = self.testbed.running();
        for node in self.testbed.machines() {
            if running.iter().any(|(it, _)| *it == node) {
                self.sim.crash(host(node));
                self.testbed.stopped(node);
            }
        }
        drop(running);
        let testbed = self.testbed;
        if testbed.has_replaced() {
            testbed.happened("voter replaced");
        }
        let happened = testbed.take_happened();
        let differing = logs_agree(&testbed);
        let mut violations = testbed.history(|history| check::all(history));
        violations.extend(differing);
        let counts = testbed.history(|history| Counts {
            writes: history.writes.iter().filter(|write| write.acknowledged.is_some()).count(),
            reads: history.reads.len(),
            unknown: history.writes.iter().filter(|write| write.acknowledged.is_none() && write.unknown).count(),
            virtual_ms: testbed.now_ms(),
            happened,
            ..self.counts
        });
        drop(self.sim);
        Outcome { trace: testbed.take_trace(), violations, counts }
    }
}

/// I7: entries of one leader at one index are the same on every disk.
fn logs_agree(testbed: &Testbed) -> Vec<String> {
    let mut first = BTreeMap::new();
    let mut violations = Vec::new();
    for node in testbed.machines() {
        let disk = &testbed.machine(node).log;
        disk.cut_power(usize::MAX);
        match entries(disk) {
            Ok(entries) => {
                for (id, content) in entries {
                    if *first.entry(id).or_insert(content) != content {
                        violations.push(format!("I7: the log of {} has a different entry {id:?}", host(node)));
                    }
                }
            }
            Err(error) => violations.push(format!("the log of {} cannot be read: {error}", host(node))),
        }
    }
    violations
}

type LogEntry = ((u64, u64, u64), u64);

fn entries(disk: &Disk) -> Result<Vec<LogEntry>, selvedge_storage::Error> {
    let (log, _driver) = Log::open_driven(Arc::new(disk.open()?))?;
    let records = log.read(0..u64::MAX)?;
    let content = |payload| digest(format!("{payload:?}").as_bytes());
    Ok(records.into_iter().map(|it| ((it.id.index, it.id.term, it.id.node), content(it.payload))).collect())
}
