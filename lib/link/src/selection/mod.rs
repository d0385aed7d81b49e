//! Decides which brokers a machine probes, attaches to and leaves. Knows no sockets, tasks or clocks.
//!
//! A broker's round trip is measured by a *probe*, a TLS handshake that is closed at once, until a stream's own pings
//! measure it.
//!
//! **Invariants:** at most one stream per broker. After a failure, a broker is retried only after a growing, jittered wait,
//! unless sessions are waiting for the network: then it is probed at least once a second.

mod known;
#[cfg(test)]
mod tests;
mod view;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use selvedge_proto::identity::Kind;
use selvedge_types::Backoff;

pub use known::Failure;
use known::Known;
use view::is_much_better;
pub use view::{Stream, View, to_resume};

use crate::contact::Contact;

/// Number of control streams that an end maintains.
pub(crate) const STREAMS: usize = 2;
/// How often brokers without a stream are measured.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// The same among many ends, in rests of a stream: a handshake costs a broker as much as dozens of pings.
const PROBE_RESTS: u32 = 60;
/// The same, at most, while sessions wait for the network. TCP's own retries would soon be seconds apart.
const URGENT_INTERVAL: Duration = Duration::from_millis(700);
/// Among many ends, streams are replaced by nearer ones only once they have been measured for this many rests.
const SETTLE_RESTS: u32 = 12;
/// How long the second stream waits for measurements of slower brokers.
const PROBE_GRACE: Duration = Duration::from_secs(1);
/// Maximum number of brokers that are measured at a time.
const PROBES_MAX: usize = 8;
/// Maximum number of concurrent urgent probes of one broker.
const URGENT_PROBES_MAX: usize = 16;
/// After this long without a usable stream, an end asks the web listeners for the list of brokers: those that it knows
/// may all be gone for good.
const LOST_AFTER: Duration = Duration::from_secs(10);
/// The same after a start, so that a short command such as `client nc` still connects after a restore or a long absence.
const LOST_AT_START: Duration = Duration::from_secs(2);
/// Longest wait before asking the web listeners again.
const LOST_RETRY: Backoff = Backoff::new(LOST_AFTER.saturating_mul(2), Duration::from_secs(15 * 60));
/// Time between two steps.
pub(crate) const WAKE: Duration = Duration::from_millis(300);
/// The same while all streams rest.
const WAKE_AT_REST: Duration = Duration::from_secs(30);
/// The same if sessions should follow the machine to another network.
const WAKE_WITH_SESSIONS: Duration = Duration::from_secs(1);
/// Among many ends, a lost spare stream is replaced within this many rests.
const DEFERRED_RESTS: u32 = 8;
/// Among many ends, an idle one that has lost its last stream reconnects within this share of a rest.
const RECONNECT_SPREAD: f64 = 0.125;

/// What to do about the broker with this node ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Probe it, then call [`Selector::probed`].
    Probe(u64),
    /// Open a stream. Call [`Selector::ended`] when that has failed, or the stream has ended.
    Attach(u64),
    /// Close its stream.
    Close(u64, Reason),
}

/// Why a stream is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// Its broker was removed from the cluster.
    Removed,
    /// The machine has slept, or has changed or lost its network.
    Network,
    /// Other brokers are nearer.
    Surplus,
}

/// The broker selection of one machine.
pub struct Selector {
    kind: Kind,
    random: StdRng,
    known: BTreeMap<u64, Known>,
    actions: Vec<Action>,
    began: Instant,
    /// When to ask the web listeners for the list of brokers, and the wait after that; `None` while a stream is usable.
    lost: Option<(Instant, Backoff)>,
    woke_ms: u64,
    /// Until then, an end among many others makes do with the streams that it has.
    deferred_until: Instant,
    /// Until then, an idle end among many others stays without any stream.
    reconnect_at: Instant,
    /// When a stream was last opened.
    opened: Instant,
    /// How many streams were usable at the last step.
    usable: usize,
    /// The longest rest that they were allowed.
    rest: Duration,
}

impl Selector {
    /// Starts without any stream. `seed` determines all jitter.
    pub fn new(kind: Kind, now: Instant, seed: u64) -> Self {
        Self {
            kind,
            random: StdRng::seed_from_u64(seed),
            known: BTreeMap::new(),
            actions: Vec::new(),
            began: now,
            lost: Some((now + LOST_AT_START, LOST_RETRY)),
            woke_ms: 0,
            deferred_until: now,
            reconnect_at: now,
            opened: now,
            usable: 0,
            rest: Duration::ZERO,
        }
    }

    /// Decides what to do. Call this after every result or change, and after [`Selector::pause`] at the latest.
    pub fn step(&mut self, view: &View, now: Instant) -> Vec<Action> {
        let view = &self.close_dead(view);
        self.observe(view, now);
        self.serve_sessions(view, now);
        let has_spare = view.usable().any(|it| !it.rest.is_zero() && !it.is_lease_ending);
        // An agent has no sessions that a nearer broker would speed up.
        let has_enough = (self.kind == Kind::Agent && self.usable >= STREAMS) || (has_spare && self.defers(view, now));
        if !has_enough && !self.delays_reconnect(view, now) {
            let candidates = self.candidates(view);
            self.measure(&candidates, now);
            self.keep_nearest(view, &candidates, now);
        }
        std::mem::take(&mut self.actions)
    }

    /// Takes the round-trip time that a probe has measured. Returns false if a later probe has made the result obsolete.
    pub fn probed(&mut self, node: u64, began: Instant, result: Result<Duration, Failure>, now: Instant) -> bool {
        let known = self.known.entry(node).or_default();
        known.probes = known.probes.saturating_sub(1);
        if known.reached_at.is_some_and(|at| at > began) {
            return false;
        }
        match result {
            Ok(rtt) => known.reached(now, rtt),
            Err(failure) => known.failed(now, failure, None, self.random.random()),
        }
        if result.is_err() && self.usable >= STREAMS {
            self.defer(now);
        }
        true
    }

    /// Notes that a stream is closed only to be opened again, which needs neither a wait nor a probe.
    pub fn reopens(&mut self, stream: &Stream) {
        self.known.entry(stream.node).or_default().reopening = Some(stream.rtt);
    }

    /// Takes the end of a stream. `lasted` is how long it was attached, if it was.
    pub fn ended(&mut self, node: u64, lasted: Option<Duration>, failure: Failure, now: Instant) {
        let known = self.known.entry(node).or_default();
        known.is_dialled = false;
        known.failed(now, failure, lasted, self.random.random());
        if let Some(rtt) = known.reopening.take() {
            known.rtt = Some(rtt);
            known.measured_at = Some(now);
            known.retry_at = None;
        } else if lasted.is_some() && !known.rest.is_zero() {
            self.reconnect_at = now + known.rest.mul_f64(self.random.random_range(0.0..RECONNECT_SPREAD));
        }
    }

    /// Returns true if it is time to ask the web listeners for the list of brokers, and plans the next time.
    pub fn should_fetch_list(&mut self, now: Instant) -> bool {
        if self.usable > 0 {
            self.lost = None;
            return false;
        }
        let (at, backoff) = self.lost.get_or_insert((now + LOST_AFTER, LOST_RETRY));
        if now < *at {
            return false;
        }
        *at = now + backoff.fail_with_jitter(self.random.random());
        true
    }

    /// How long the next step can wait, unless something happens.
    pub fn pause(&self, view: &View, now: Instant) -> Duration {
        let is_resting = !self.rest.is_zero() && view.streams.iter().all(Stream::is_resting);
        let has_enough = self.usable >= STREAMS || self.defers(view, now);
        if !is_resting || !has_enough || view.has_stranded() || view.is_cut_off() {
            WAKE
        } else if view.in_use.is_empty() || self.kind == Kind::Connector {
            WAKE_AT_REST
        } else {
            WAKE_WITH_SESSIONS
        }
    }

    /// What sessions should know about each broker after a step.
    pub fn contacts(&self, view: &View, now: Instant) -> Vec<(u64, Contact)> {
        let nearest = view.usable().filter(|it| !it.is_in_doubt).min_by_key(|it| it.rtt);
        let contact = |(node, known): (&u64, &Known)| {
            let stream = view.stream(*node);
            let nearer = nearest.filter(|nearest| stream.is_some_and(|it| is_much_better(nearest.rtt, it.rtt)));
            let contact = Contact {
                woke_ms: self.woke_ms,
                is_draining: stream.is_some_and(|it| it.is_draining),
                is_lease_ending: stream.is_some_and(|it| it.is_lease_ending),
                nearer: nearer.map(|it| it.node),
                ..known.contact(now)
            };
            (*node, contact)
        };
        self.known.iter().map(contact).collect()
    }

    /// Closes the streams to removed brokers, and those that the network has left dead. Returns the view after that.
    fn close_dead(&mut self, view: &View) -> View {
        if view.has_slept {
            self.woke_ms = view.boot_ms;
        }
        let (mut streams, gone): (Vec<Stream>, Vec<Stream>) =
            view.streams.iter().copied().partition(|it| view.listed.contains(&it.node));
        self.actions.extend(gone.iter().map(|it| Action::Close(it.node, Reason::Removed)));
        for stream in streams.iter_mut().filter(|it| !it.is_closed) {
            let known = self.known.entry(stream.node).or_default();
            let has_moved = view.rerouted.contains(&stream.node);
            if has_moved {
                known.new_address_ms = view.boot_ms;
            }
            if has_moved || view.has_slept || (stream.is_in_doubt && known.is_doubt_probed && known.may_be_outage()) {
                self.reopens(stream);
                stream.is_closed = true;
                self.actions.push(Action::Close(stream.node, Reason::Network));
                self.known.values_mut().for_each(|known| known.measured_at = None);
            }
        }
        View { streams, ..view.clone() }
    }

    fn observe(&mut self, view: &View, now: Instant) {
        for node in &view.listed {
            self.known.entry(*node).or_default();
        }
        let rest = view.streams.iter().map(|it| it.rest).max();
        for (node, known) in &mut self.known {
            known.rest = rest.unwrap_or(known.rest);
            if let Some(stream) = view.stream(*node) {
                known.silent_since = None;
                known.failure = None;
                known.is_doubt_probed &= stream.is_in_doubt;
            } else if !view.listed.contains(node) {
                known.silent_since.get_or_insert(now);
            }
        }
        self.rest = view.rest();
        if std::mem::replace(&mut self.usable, view.usable().count()) > self.usable {
            self.defer(now);
        }
    }

    /// Attaches to the brokers that sessions need, and watches for the network's return while sessions wait for it.
    fn serve_sessions(&mut self, view: &View, now: Instant) {
        for &node in &view.listed {
            let known = self.known.entry(node).or_default();
            let is_urgent = view.has_stranded() && (view.is_cut_off() || view.needs(node));
            if let Some(stream) = view.stream(node) {
                // One probe tells a lost network from an overloaded broker, whose kernel still accepts connections.
                if stream.is_in_doubt && view.has_paused && view.is_cut_off() && !known.is_doubt_probed {
                    known.is_doubt_probed = true;
                    self.probe(node, now);
                }
            } else if is_urgent && known.may_be_outage() {
                let is_due = known.overlap_at.is_none_or(|at| at <= now) || (known.probes == 0 && known.may_try(now));
                if is_due && !known.is_dialled && known.probes < URGENT_PROBES_MAX {
                    self.probe(node, now);
                }
            } else if view.needs(node) && known.may_try(now) {
                self.attach(node, now);
            }
        }
    }

    /// The brokers to attach to: those that are not draining. If none of them can be reached, the draining ones as
    /// well: this end's list may be outdated, and only a broker could tell.
    fn candidates(&self, view: &View) -> Vec<u64> {
        let (draining, staying): (Vec<u64>, Vec<u64>) =
            view.listed.iter().copied().partition(|node| view.draining.contains(node));
        let have_failed = staying.iter().all(|node| self.known[node].retry_at.is_some());
        if view.streams.is_empty() && have_failed { [staying, draining].concat() } else { staying }
    }

    fn measure(&mut self, candidates: &[u64], now: Instant) {
        let interval = PROBE_INTERVAL.max(self.rest * PROBE_RESTS);
        for node in candidates {
            let known = &self.known[node];
            let is_due = known.measured_at.is_none_or(|at| now.duration_since(at) >= interval);
            if is_due && known.probes == 0 && known.may_try(now) && self.probing() < PROBES_MAX {
                self.probe(*node, now);
            }
        }
    }

    fn keep_nearest(&mut self, view: &View, candidates: &[u64], now: Instant) {
        let unattached = candidates.iter().filter(|it| view.stream(**it).is_none()).map(|it| (*it, &self.known[it]));
        let attaching = unattached.clone().filter(|(_, known)| known.is_dialled).count();
        let ready = unattached.filter(|(_, known)| known.may_try(now));
        let mut free: Vec<(Duration, u64)> = ready.filter_map(|(node, known)| Some((known.rtt?, node))).collect();
        free.sort_by_key(|(rtt, _)| *rtt);
        let reopening = self.known.values().filter(|known| known.reopening.is_some()).count();
        // The nearest broker answers first and is used at once; for the second, the others get time to answer.
        let wanted = if self.probing() > 0 && now.duration_since(self.began) < PROBE_GRACE { 1 } else { STREAMS };
        let missing = wanted.saturating_sub(self.usable + attaching + reopening);
        for (_, node) in free.iter().take(missing) {
            self.attach(*node, now);
        }
        if missing == 0 && attaching == 0 {
            self.replace_farthest(view, free.first().copied(), now);
        }
    }

    /// One much nearer broker replaces the farthest one; streams that were demanded stay.
    fn replace_farthest(&mut self, view: &View, nearest_free: Option<(Duration, u64)>, now: Instant) {
        let mut chosen: Vec<&Stream> = view.usable().filter(|it| !view.demanded.contains(&it.node)).collect();
        chosen.sort_by_key(|it| it.rtt);
        if chosen.len() > STREAMS
            && let Some(worst) = chosen.pop()
            && !view.in_use.contains(&worst.node)
            // The next session through that broker would need it again.
            && (self.kind != Kind::Connector || now >= self.opened + worst.rest * PROBE_RESTS)
            && !worst.has_pending
        {
            return self.actions.push(Action::Close(worst.node, Reason::Surplus));
        }
        let farthest = chosen.last().filter(|_| chosen.len() == STREAMS).map(|it| it.rtt);
        if let Some((rtt, node)) = nearest_free
            && now.duration_since(self.opened) >= self.rest * SETTLE_RESTS
            && let Some(rival) = farthest.or(view.usable().map(|it| it.rtt).min())
            && is_much_better(rtt, rival)
        {
            self.attach(node, now);
        }
    }

    fn probe(&mut self, node: u64, now: Instant) {
        let known = self.known.entry(node).or_default();
        known.probes += 1;
        known.overlap_at = Some(now + URGENT_INTERVAL.mul_f64(self.random.random_range(0.5..1.0)));
        self.actions.push(Action::Probe(node));
    }

    fn attach(&mut self, node: u64, now: Instant) {
        self.known.entry(node).or_default().is_dialled = true;
        self.opened = now;
        self.actions.push(Action::Attach(node));
    }

    /// When a broker fails, drains or returns, its thousands of ends must not all make a handshake at once.
    fn defer(&mut self, now: Instant) {
        self.deferred_until = now + (self.rest * DEFERRED_RESTS).mul_f64(self.random.random());
    }

    /// A connector cannot know whether somebody waits for its next stream.
    fn defers(&self, view: &View, now: Instant) -> bool {
        now < self.deferred_until && !view.has_waiters && self.kind != Kind::Connector
    }

    /// When a region fails, machines that somebody waits for reach the remaining brokers first.
    fn delays_reconnect(&self, view: &View, now: Instant) -> bool {
        let serves_others = !matches!(self.kind, Kind::Client | Kind::Workload | Kind::Agent);
        now < self.reconnect_at && self.usable == 0 && !serves_others && !view.has_waiters && !view.has_stranded()
    }

    /// Number of brokers that are being probed.
    fn probing(&self) -> usize {
        self.known.values().filter(|known| known.probes > 0).count()
    }
}
