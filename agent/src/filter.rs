//! Keeps the host filtered: the queue is served, and the firewall rules and open connections match the agent's rules.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use selvedge_domain::agent::{AlertKind, Judge, Rules};
use tracing::{error, info, warn};

use super::config::{Essentials, OnFailure};
use super::guard::{Current, Guard};
use super::queue::Queue;
use super::sweep::{Record, sweep};
use super::{Config, Error, firewall, now_ms};

/// Threads that decide. Most wait: they are there so that hashing a large program delays no other.
pub(super) const THREADS: usize = 8;
/// How long to wait for the standby of an earlier run to give up the queue.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often to look for new addresses and containers, and for firewall rules that were removed.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Stored rules may be out of date, so open connections wait this long for those of a broker.
const FIRST_SWEEP: Duration = Duration::from_secs(10);
/// How often open connections are recorded.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3_600);

pub(super) struct Filter {
    pub(super) guard: Arc<Guard>,
    queue: Arc<Queue>,
    installed: Option<Installed>,
    checked: Instant,
    /// When all open connections are next decided and recorded.
    sweep_at: Instant,
    /// False until that has happened once.
    has_swept: bool,
    /// Connections that were decided just before a change may have been half open during its sweep.
    sweeps_again: bool,
}

/// The firewall rules that were installed last.
struct Installed {
    essentials: Essentials,
    bypass: bool,
    listing: Vec<String>,
}

impl Filter {
    /// Begins to filter with these rules; with the default ones, it observes.
    pub(super) fn start(config: Config, rules: Rules, queue: Queue) -> Result<Self, Error> {
        let own = rules.site.peers.iter().find(|peer| peer.id == rules.agent);
        let clients =
            own.into_iter().flat_map(|own| &own.clients).filter_map(|at| rules.site.programs.get(*at as usize));
        let clients: Vec<_> = clients.cloned().map(Arc::new).collect();
        let guard = Arc::new(Guard::new(config, Judge::new(rules))?);
        clients.iter().filter(|program| !program.modified).for_each(|program| guard.note(program, true));
        let queue = Arc::new(queue);
        for _ in 0..THREADS {
            let (guard, queue) = (guard.clone(), queue.clone());
            vital_thread("decide", move || {
                let error = queue.serve(|packet| guard.passes(packet));
                error!(%error, "cannot read the packet queue");
            })?;
        }
        let mut filter = Self {
            guard,
            queue,
            installed: None,
            checked: Instant::now(),
            sweep_at: Instant::now() + FIRST_SWEEP,
            has_swept: false,
            sweeps_again: false,
        };
        let needs = "this needs `iptables`, and a kernel with NFQUEUE";
        filter
            .follow()
            .map_err(|error| Error::Machine(format!("cannot install the firewall rules ({needs}): {error}")))?;
        Ok(filter)
    }

    /// Replaces the rules. If `is_new_policy`, open connections are decided again.
    pub(super) fn set_rules(&mut self, rules: Rules, is_new_policy: bool) -> io::Result<()> {
        self.notice_rollback();
        let before = self.guard.current.swap(Current::new(Arc::new(Judge::new(rules))));
        let mode = self.guard.current.load().judge.mode(now_ms());
        if mode != before.judge.mode(now_ms()) {
            info!(mode = %crate::json_name(mode), "microsegmentation mode changed");
        }
        self.sweeps_again |= is_new_policy;
        self.follow()?;
        if !self.has_swept {
            self.sweep_at = Instant::now();
        }
        if is_new_policy && self.has_swept { sweep(&self.guard, Record::Unwanted) } else { Ok(()) }
    }

    /// Does what is due. To be called every second.
    pub(super) fn maintain(&mut self) -> io::Result<()> {
        self.notice_rollback();
        // Other hosts refuse connections to a floating address until they learn that it is here.
        if super::networks::Network::addresses_here().is_ok_and(|now| now != self.guard.networks.load().host.addresses)
        {
            self.guard.refresh_networks();
        }
        if self.checked.elapsed() >= CHECK_INTERVAL {
            self.checked = Instant::now();
            self.guard.refresh_networks();
            if self.installed.as_ref().is_some_and(|own| firewall::listing().ok().as_ref() != Some(&own.listing)) {
                (self.installed, self.sweeps_again) = (None, true);
                // The repair comes first, so that whoever reads the alert finds the rules in place.
                let repaired = self.follow();
                self.guard.alert(AlertKind::RulesRemoved, "the firewall rules were modified; reinstalling them");
                repaired?;
            }
        }
        self.follow()?;
        // Without rules, it does not know which hosts have an agent.
        if self.guard.current.load().judge.has_rules() && self.sweep_at <= Instant::now() {
            (self.sweep_at, self.has_swept) = (Instant::now() + SWEEP_INTERVAL, true);
            sweep(&self.guard, Record::All)?;
        } else if self.sweeps_again {
            sweep(&self.guard, Record::Closed)?;
            self.sweeps_again = false;
        }
        Ok(())
    }

    fn notice_rollback(&mut self) {
        let (guard, current) = (&self.guard, self.guard.current.load_full());
        if current.until_ms <= now_ms() {
            guard.current.store(Current::new(current.judge.clone()));
            self.sweeps_again |= current.judge.has_expiry(current.until_ms..=now_ms());
            if current.judge.enforced(current.until_ms - 1) != current.judge.enforced(now_ms()) {
                guard.alert(AlertKind::RolledBack, "enforcement was not confirmed in time and was rolled back");
            }
        }
    }

    /// Makes the kernel fail open or closed, as the rules require.
    fn follow(&mut self) -> io::Result<()> {
        let (config, judge) = (self.guard.config.load_full(), self.guard.current.load().judge.clone());
        self.queue.set_fail_open(judge.enforced(now_ms()).is_empty())?;
        // Only a process can roll back, so the kernel must not hold on to what is not confirmed.
        let bypass = config.on_failure == OnFailure::Pass || judge.enforced(u64::MAX).is_empty();
        let has_other_essentials = self.installed.as_ref().is_some_and(|own| own.essentials != config.essentials);
        if has_other_essentials || self.installed.as_ref().is_none_or(|own| own.bypass != bypass) {
            firewall::install(&config.essentials, bypass)?;
            self.sweeps_again |= has_other_essentials;
            let listing = firewall::listing()?;
            self.installed = Some(Installed { essentials: config.essentials.clone(), bypass, listing });
        }
        Ok(())
    }
}

/// Logs a failure that the next round may not have.
pub(super) fn retrying(result: io::Result<()>) {
    if let Err(error) = result {
        warn!(%error, "cannot keep the host's firewall rules and connections up to date; retrying");
    }
}

/// Takes the queue, as soon as a standby has given it up.
pub(super) fn bind() -> Result<Queue, Error> {
    let deadline = Instant::now() + QUEUE_TIMEOUT;
    loop {
        match Queue::bind() {
            Ok(queue) => return Ok(queue),
            Err(_) if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(10)),
            Err(error) => {
                let why = "is another agent running on this host, or does the kernel lack NFQUEUE?";
                return Err(Error::Machine(format!("cannot open the packet queue ({error}): {why}")));
            }
        }
    }
}

/// Starts a thread whose end or panic ends the process, so that the standby takes over.
pub(super) fn vital_thread(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let run = move || {
        // The panic hook has logged it.
        let _ = catch_unwind(AssertUnwindSafe(work));
        std::process::exit(1);
    };
    std::thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
}
