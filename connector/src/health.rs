//! Checks that the applications of this connector's segments respond, and reports the results to the brokers.
//!
//! Each target is checked by a task of its own. Those that were slow share a limit that the others do not need, so they
//! delay nobody but each other.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{join, join_all};
use parking_lot::Mutex;
use selvedge_link::clock::boot_ms;
use selvedge_link::stream::Link;
use selvedge_proto::control::{self, Check, Target, TargetRtt, from_end};
use selvedge_proto::frame::SessionCode;
use selvedge_types::name::Host;
use tokio::sync::{Notify, Semaphore};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use super::instances::{Fault, Instances};
use super::probe::probe;
use super::{Role, parked};

/// Time limit of one check.
pub(super) const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// A target whose last check took longer than this is slow.
const SLOW: Duration = Duration::from_millis(500);
/// Maximum number of concurrent checks of slow targets, and of the others.
const CHECKS_MAX: usize = 64;
/// Shortest time between two checks, when a failure or an unanswered session brings the next one forward.
const HURRIED_PAUSE: Duration = Duration::from_millis(500);
/// How long a late or failed check keeps sessions away, unless the next one passes.
const LATE_MS: u64 = 10_000;
/// Interval between looks at ejections, which end by time.
const EJECTIONS_INTERVAL: Duration = Duration::from_secs(1);
/// Targets checked for one broker; those beyond the limit count as up.
const TARGETS_MAX: usize = 10_000;
/// Targets that are checked on access are checked for this long after each session.
const ACCESSED_FOR: Duration = Duration::from_secs(30 * 60);
/// Longest time between two reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// The same at a broker with many streams, in rests of a stream.
const REPORT_RESTS: u32 = 6;
/// A smaller change of the load waits for the next report.
const LOAD_STEP_PERMILLE: u32 = 10;
/// Shortest time between two reports: changes in quick succession are reported together.
const REPORT_GAP: Duration = Duration::from_millis(100);

/// Host and port.
pub(super) type Key = (String, u16);

/// The result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Found {
    /// It responds, after this many microseconds.
    Up(u64),
    Down,
    /// This connector's allow list does not contain it.
    NotAllowed,
}

/// The targets that one broker has asked to have checked.
#[derive(Default)]
struct Wanted {
    always: BTreeSet<Key>,
    on_access: BTreeSet<Key>,
    /// The targets whose instances are checked one by one.
    checks: BTreeMap<Key, Check>,
}

/// Targets to check, and the latest results.
pub(super) struct Health {
    wanted: Mutex<BTreeMap<u64, Wanted>>,
    accessed: Mutex<BTreeMap<Key, Instant>>,
    found: Mutex<BTreeMap<Key, Found>>,
    pub(super) instances: Mutex<Instances>,
    /// Notified to check one target again, if it has a [`Check`].
    hurried: Mutex<BTreeMap<Key, Arc<Notify>>>,
    /// The brokers that have yet to be told of a stalled hop.
    stalled_hops: Mutex<BTreeSet<u64>>,
    /// Notified to check all targets again.
    again: Notify,
    changed: Notify,
    slow: Semaphore,
    prompt: Semaphore,
}

impl Default for Health {
    fn default() -> Self {
        Self {
            wanted: Mutex::default(),
            accessed: Mutex::default(),
            found: Mutex::default(),
            instances: Mutex::default(),
            hurried: Mutex::default(),
            stalled_hops: Mutex::default(),
            again: Notify::new(),
            changed: Notify::new(),
            slow: Semaphore::new(CHECKS_MAX),
            prompt: Semaphore::new(CHECKS_MAX),
        }
    }
}

impl Health {
    /// Stores the targets that a broker has asked to have checked.
    pub(super) fn take(&self, link: &Link, targets: control::Targets) {
        let keys = |targets: Vec<Target>| targets.into_iter().take(TARGETS_MAX).filter_map(key).collect();
        let checked = |target: &Target| {
            // A path must not be able to add headers or requests.
            let check = target.check.clone().filter(|it| it.path.bytes().all(|byte| byte.is_ascii_graphic()))?;
            Some((key(target.clone())?, check))
        };
        let mut checks =
            Vec::from_iter(targets.targets.iter().chain(&targets.on_access).take(TARGETS_MAX).filter_map(checked));
        // If applications share a target, a plain connection must not replace a request.
        checks.sort_by_key(|(_, check)| expects_answer(check));
        let checks = checks.into_iter().collect();
        let wanted = Wanted { always: keys(targets.targets), on_access: keys(targets.on_access), checks };
        self.wanted.lock().insert(link.broker.node, wanted);
        self.changed();
    }

    /// Drops the targets of one broker.
    pub(super) fn forget(&self, node: u64) {
        self.wanted.lock().remove(&node);
    }

    /// Records that a session uses a target.
    pub(super) fn accessed(&self, host: &Host, port: u16) {
        let key = (host.to_string(), port);
        if self.wanted.lock().values().any(|wanted| wanted.on_access.contains(&key)) {
            self.accessed.lock().insert(key, Instant::now());
            self.changed();
        }
    }

    /// Checks all targets again, because the configuration has changed.
    pub(super) fn again(&self) {
        self.again.notify_waiters();
    }

    /// Brings a target's next HTTP or TLS check forward.
    pub(super) fn hurry(&self, key: &Key) {
        self.hurried.lock().get(key).inspect(|it| it.notify_one());
    }

    /// Counts a fault against `address`, which is one of `all`.
    pub(super) fn fail(&self, key: &Key, all: &[SocketAddr], address: SocketAddr, fault: Fault) {
        debug!(host = key.0, %address, %fault, "an instance has failed");
        self.instances.lock().fail(key, all, address, fault, boot_ms());
        self.changed();
    }

    /// Tells a broker that data on a hop to it has timed out.
    pub(super) fn note_stalled_hop(&self, node: u64) {
        self.stalled_hops.lock().insert(node);
        self.changed();
    }

    /// Wakes the task that reports.
    pub(super) fn changed(&self) {
        self.changed.notify_one();
    }

    /// The targets to check now.
    pub(super) fn due(&self) -> BTreeSet<Key> {
        let (wanted, mut accessed) = (self.wanted.lock(), self.accessed.lock());
        accessed.retain(|_, at| at.elapsed() < ACCESSED_FOR);
        let on_access = wanted.values().flat_map(|wanted| &wanted.on_access).filter(|key| accessed.contains_key(*key));
        wanted.values().flat_map(|wanted| &wanted.always).chain(on_access).cloned().collect()
    }

    /// The targets that are up, of those that a new process checks too.
    fn reached(&self) -> BTreeSet<String> {
        let (wanted, found) = (self.wanted.lock(), self.found.lock());
        let up = found.iter().filter(|(_, found)| matches!(found, Found::Up(_))).map(|(key, _)| key);
        let always = up.filter(|key| wanted.values().any(|wanted| wanted.always.contains(*key)));
        always.map(|(host, port)| format!("{host}:{port}")).collect()
    }

    fn record(&self, key: &Key, found: Found) {
        let before = self.found.lock().insert(key.clone(), found);
        let is_up = |found| matches!(found, Found::Up(_));
        if before.is_none_or(|before| before != found && !(is_up(before) && is_up(found))) {
            debug!(host = key.0, port = key.1, ?found, "target whose health changed");
            self.changed();
        }
    }

    fn report(&self, node: u64) -> control::Health {
        let (wanted, found) = (self.wanted.lock(), self.found.lock());
        let mut report = control::Health::default();
        let targets = wanted.get(&node).into_iter().flat_map(|wanted| wanted.always.union(&wanted.on_access));
        for key in targets {
            match found.get(key) {
                Some(Found::Up(rtt_us)) => {
                    report.rtts.push(TargetRtt { host: key.0.clone(), port: u32::from(key.1), rtt_us: *rtt_us });
                }
                Some(down) => {
                    if *down == Found::NotAllowed {
                        report.not_allowed.extend(u32::try_from(report.down.len()));
                    }
                    report.down.push(format!("{}:{}", key.0, key.1));
                }
                // Not checked: neither up nor down.
                None => {}
            }
        }
        report
    }
}

#[cfg(test)]
impl Health {
    pub(super) fn want<'a>(&self, node: u64, targets: impl Iterator<Item = (&'a str, u16)>) {
        let always = targets.map(|(host, port)| (host.to_owned(), port)).collect();
        self.wanted.lock().insert(node, Wanted { always, ..Wanted::default() });
    }

    pub(super) fn want_on_access(&self, node: u64, host: &str, port: u16) {
        let on_access = BTreeSet::from([(host.to_owned(), port)]);
        self.wanted.lock().insert(node, Wanted { on_access, ..Wanted::default() });
    }

    /// `None` if the target has not been checked.
    pub(super) fn is_up(&self, host: &str, port: u16) -> Option<bool> {
        self.found.lock().get(&(host.to_owned(), port)).map(|found| matches!(found, Found::Up(_)))
    }
}

/// Checks and reports until `shutdown`.
pub(super) async fn run(role: Arc<Role>, shutdown: CancellationToken) {
    let working = async { tokio::join!(report_changes(&role), tend(&role)) };
    tokio::select! {
        () = shutdown.cancelled() => {}
        _ = working => {}
    }
}

/// Resolves the brokers' addresses again and replaces parked hops, at the interval of the checks.
async fn tend(role: &Arc<Role>) {
    loop {
        sleep(pause(role)).await;
        role.find_brokers().await;
        for link in role.links.all() {
            if role.parked.sweep(link.broker.node) {
                link.ask_for_tickets();
            }
            // Uses tickets that arrived while no hop was missing.
            selvedge_proto::spawn(parked::fill(role.clone(), link));
        }
    }
}

async fn report_changes(role: &Arc<Role>) {
    let mut tasks = JoinSet::new();
    let mut checks: BTreeMap<Key, AbortHandle> = BTreeMap::new();
    let mut reported = BTreeMap::new();
    let mut counted = (0, 0);
    loop {
        let due = role.health.due();
        checks.retain(|key, check| {
            let is_due = due.contains(key);
            if !is_due {
                check.abort();
            }
            is_due
        });
        role.health.found.lock().retain(|key, _| due.contains(key));
        role.health.hurried.lock().retain(|key, _| due.contains(key));
        for key in due {
            checks.entry(key).or_insert_with_key(|key| tasks.spawn(watch(role.clone(), key.clone())));
        }
        while tasks.try_join_next().is_some() {}
        report(role, &mut reported);
        role.links.set_reached(role.health.reached());
        let count = |is: fn(&Found) -> bool| role.health.found.lock().values().filter(|found| is(found)).count();
        let now = (count(|found| *found == Found::Down), count(|found| *found == Found::NotAllowed));
        if std::mem::replace(&mut counted, now) != now {
            info!(unreachable = now.0, not_allowed = now.1, "application health changed");
        }
        sleep(REPORT_GAP).await;
        let interval = if role.health.instances.lock().is_empty() { REPORT_INTERVAL } else { EJECTIONS_INTERVAL };
        tokio::select! {
            () = role.health.changed.notified() => {}
            () = sleep(interval) => {}
        }
    }
}

/// Checks one target again and again.
async fn watch(role: Arc<Role>, key: Key) {
    let mut is_slow = true;
    let hurried = role.health.hurried.lock().entry(key.clone()).or_default().clone();
    let mut usual = BTreeMap::new();
    loop {
        let again = role.health.again.notified();
        let wanted = role.health.wanted.lock().values().find_map(|wanted| wanted.checks.get(&key).cloned());
        {
            let limit = if is_slow { &role.health.slow } else { &role.health.prompt };
            // Never closed.
            let _permit = limit.acquire().await;
            let began = Instant::now();
            let found = check(&role, &key, wanted.as_ref(), &mut usual).await;
            is_slow = began.elapsed() > SLOW;
            role.health.record(&key, found);
        }
        tokio::select! {
            () = again => {}
            _ = join(hurried.notified(), sleep(HURRIED_PAUSE)), if wanted.is_some_and(|it| expects_answer(&it)) => {}
            () = sleep(pause(&role)) => {}
        }
    }
}

fn expects_answer(check: &Check) -> bool {
    check.tls || !check.path.is_empty()
}

/// The time between two checks, with jitter.
fn pause(role: &Role) -> Duration {
    role.config.load().check.mul_f64(0.8 + 0.4 * rand::random::<f64>())
}

/// `usual` is how long the last check of each instance took, if it passed.
async fn check(role: &Role, key: &Key, wanted: Option<&Check>, usual: &mut BTreeMap<SocketAddr, Duration>) -> Found {
    let Ok(host) = Host::parse(&key.0) else { return Found::Down };
    let mut addresses = match role.permitted(&host, key.1).await {
        Ok(addresses) => addresses,
        Err(SessionCode::NotAllowed) => return Found::NotAllowed,
        Err(_) => return Found::Down,
    };
    let began = Instant::now();
    let up = |rtt: Duration| Found::Up(u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX).max(1));
    let Some(wanted) = wanted else {
        return role.connect(&addresses, CHECK_TIMEOUT).await.map_or(Found::Down, |_| up(began.elapsed()));
    };
    let networks = Vec::<ipnet::IpNet>::from_iter(wanted.confined_to.iter().flat_map(|it| it.parse()));
    addresses.retain(|address| {
        wanted.confined_to.is_empty() || networks.iter().any(|it| it.contains(&address.ip().to_canonical()))
    });
    let before = std::mem::take(usual);
    let health = &role.health;
    let set_late = |address| {
        health.instances.lock().set_late(key, &addresses, address, boot_ms() + LATE_MS);
        health.changed();
    };
    // Returns the time to connect, and the time to pass.
    let check_one = async |address: SocketAddr| {
        let Ok(stream) = role.connect(&[address], CHECK_TIMEOUT).await else { return (None, Err(Fault::Unreachable)) };
        let rtt = began.elapsed();
        let mut probing = Box::pin(timeout(CHECK_TIMEOUT, probe(stream, &host, key.1, wanted)));
        let late_after = before.get(&address).map_or(CHECK_TIMEOUT, |usual| SLOW.max(4 * *usual));
        let outcome = match timeout(late_after, &mut probing).await {
            Ok(outcome) => outcome,
            Err(_) => {
                set_late(address);
                probing.await
            }
        };
        (Some(rtt), outcome.unwrap_or(Err(Fault::TimedOut)).map(|()| began.elapsed()))
    };
    let outcomes = join_all(addresses.iter().map(|address| check_one(*address))).await;
    let Some(rtt) = outcomes.iter().filter_map(|(rtt, _)| *rtt).min() else { return Found::Down };
    for (&address, (_, outcome)) in addresses.iter().zip(outcomes) {
        match outcome {
            Ok(took) => {
                usual.insert(address, took);
                health.instances.lock().succeed(key, address);
            }
            Err(fault) => {
                set_late(address);
                health.fail(key, &addresses, address, fault);
                if before.contains_key(&address) {
                    health.hurry(key);
                }
            }
        }
    }
    up(rtt)
}

fn report(role: &Role, reported: &mut BTreeMap<u64, (control::Health, Instant, CancellationToken)>) {
    let links = role.links.all();
    let ejections = role.health.instances.lock().report(boot_ms());
    let stalled_hops = std::mem::take(&mut *role.health.stalled_hops.lock());
    reported.retain(|_, (.., closed)| !closed.is_cancelled());
    for link in links {
        let node = link.broker.node;
        let report = control::Health {
            load_permille: role.load_permille(),
            parked: role.parked.tickets(node),
            draining: role.drain.is_cancelled(),
            ejections: ejections.clone(),
            hop_stalled: stalled_hops.contains(&node),
            ..role.health.report(node)
        };
        let is_due = reported.get(&node).is_none_or(|(last, at, _)| {
            at.elapsed() >= REPORT_INTERVAL.max(link.rest() * REPORT_RESTS)
                || report.hop_stalled
                || last.down != report.down
                || last.ejections != report.ejections
                || last.not_allowed != report.not_allowed
                || last.draining != report.draining
                || last.load_permille.abs_diff(report.load_permille) >= LOAD_STEP_PERMILLE
                || last.rtts.len() != report.rtts.len()
        });
        if is_due && link.try_send(from_end::Message::Health(report.clone())).is_ok() {
            reported.insert(node, (report, Instant::now(), link.closing()));
        }
    }
}

fn key(target: Target) -> Option<Key> {
    Some((target.host, u16::try_from(target.port).ok().filter(|port| *port > 0)?))
}
