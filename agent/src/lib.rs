//! The agent: identifies the programs at the ends of a host's connections, reports them, and enforces which may talk.
//!
//! Firewall rules make the first packet of each connection wait in a queue. The agent finds its socket, the socket's process
//! and the process's program, and decides with the rules that a broker has sent. Later packets never leave the kernel.
//!
//! **Invariant:** except on essential ports, no first packet passes an enforcing host before its program was looked up.
//! **Invariant:** stopping the agent does not open an enforcing host, unless `on_failure` says so.
//! **Invariant:** no connection waits for a broker.
//! **Invariant:** an enforcement that is not confirmed ends by this host's clock, with or without a broker.

mod bpf;
mod config;
mod conntrack;
mod files;
mod filter;
mod firewall;
mod flows;
mod guard;
mod inventory;
mod launches;
mod networks;
mod owners;
mod packages;
mod parts;
mod process;
mod programs;
mod queue;
mod role;
mod script;
mod sockets;
mod standby;
mod stored;
mod sweep;
mod uplink;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use prost::Message as _;
use selvedge_domain::agent::{AlertKind, Judge, Rules, SiteRules};
use selvedge_link::end::End;
use selvedge_link::service::{HealthPort, Service};
use selvedge_link::state;
use selvedge_link::stream::{Event, Link};
use selvedge_link::streams::Links;
use selvedge_proto::control::{RulesTaken, from_end};
use selvedge_proto::identity::Kind;
use selvedge_proto::state_file;
use tokio::sync::mpsc;
use tokio::task::block_in_place;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

pub use config::Config;
pub use standby::standby;

use config::OnFailure;
use filter::{Filter, retrying};
use role::AgentRole;
use standby::Standby;
use stored::Stored;
use uplink::Uplink;

/// How often to look for new listeners and to report.
const TICK: Duration = Duration::from_secs(1);
/// How long a stopping agent tries to send its last flows.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Why an agent cannot run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configuration is invalid.
    #[error("configuration: {0}")]
    Config(String),
    /// The state directory cannot be used.
    #[error(transparent)]
    State(#[from] state::Error),
    /// The host cannot be set up.
    #[error("{0}")]
    Machine(String),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Machine(error.to_string())
    }
}

/// A running agent.
struct Agent {
    filter: Filter,
    stored: Stored,
    /// The last rules as they were sent, without the hosts.
    rules: Rules,
    /// The serial of the certificate authority that certified their sender. Stored rules count as the oldest one's.
    rules_authority: u64,
    end: Arc<End>,
}

/// Runs an agent until its signals end it; its standby then goes on enforcing. Needs a runtime with several threads.
///
/// **Errors**: only for problems found before it starts; after that it retries indefinitely.
pub async fn run(service: Service) -> Result<(), Error> {
    let config = Config::load(&service.file).inspect_err(|_| close_with_last_settings())?;
    need_root()?;
    let end = End::open(&config.state, config.via.clone());
    if end.as_ref().is_err_and(|error| !matches!(error, state::Error::InUse(_) | state::Error::NotEnrolled(_))) {
        retrying(close_if_enforced(&config));
    }
    let end = end?;
    if end.spiffe.kind() != Kind::Agent {
        return Err(Error::Config(format!("`{}` is not an agent's state directory", config.state.display())));
    }
    // The host must be filtered even before it has this address, and whoever has taken the port.
    let health = config.health.map_or(HealthPort::None, HealthPort::WhenPossible);
    let stored = Stored::new(&config.state);
    let loaded = stored.rules();
    let rules = match &loaded {
        Ok(Some(rules)) if rules.agent.to_string() == end.spiffe.id() => rules.clone(),
        // The standby must not enforce those of an earlier enrolment.
        Ok(_) => stored.save_rules(&Rules::default()).map(|()| Rules::default())?,
        // The file stays until a broker's rules replace it, so the standby and the next start fall back too.
        Err(error) => stored::fallback(error, config.on_failure),
    };
    let pid = stored.pid();
    let had_pid = !matches!(pid, Ok(None));
    let has_died = !stored.take_stopped() && had_pid;
    state_file::or_report(pid);
    stored.save_pid()?;
    stored.save_settings(&config)?;
    let started = block_in_place(|| Filter::start(config.clone(), rules.clone(), filter::bind()?));
    let filter = started.inspect_err(|_| drop((!had_pid).then(|| stored.remove_pid())))?;
    let (guard, mut standby) = (filter.guard.clone(), Standby::start(&filter.guard.config.load())?);
    if let Some(error) = loaded.err() {
        guard.alert(AlertKind::RulesRemoved, &error.to_string());
    }
    if has_died {
        guard.alert(AlertKind::Died, "the agent's previous run ended unexpectedly");
    }
    let (events, inbox) = mpsc::channel(64);
    let over = CancellationToken::new();
    let (links, supervisor) = Links::start(end.clone(), 0, Some(events), over.clone());
    info!(name = end.name(), mode = %json_name(guard.current.load().judge.mode(now_ms())), "agent started");

    let role = Arc::new(AgentRole { guard: guard.clone(), links: links.clone() });
    let inventory = inventory::follow(guard.clone())?;
    let mut taken = inventory.clone();
    let mut uplink = Uplink { links, guard: guard.clone(), inventory, unsent: stored.take_unsent(), failures: 0 };
    let agent = Agent { filter, stored: stored.clone(), rules, rules_authority: 0, end: end.clone() };
    let stop = CancellationToken::new();
    let agent = selvedge_proto::spawn(agent.serve(inbox, stop.clone()));
    let reporting = async {
        loop {
            uplink.send_due().await;
            sleep(TICK).await;
        }
    };
    let reassuring = async {
        let mut decided = 0;
        loop {
            // Every thread may be waiting for a file system that does not answer.
            let before = std::mem::replace(&mut decided, guard.decided[0].load(Ordering::Relaxed));
            let is_stuck = before == decided && guard.busy.load(Ordering::Relaxed) == filter::THREADS;
            if !is_stuck && let Err(error) = standby.reassure(&guard.config.load()) {
                warn!(%error, "cannot reach the standby process");
            }
            sleep(TICK).await;
        }
    };
    let serving = async {
        service.run(&role, health).await;
        stop.cancel();
        // The firewall rules can be removed only after the agent's task, which would put them back, has ended.
        std::future::pending().await
    };
    tokio::select! {
        () = serving => {}
        () = reporting => {}
        () = reassuring => {}
        // After a panic the standby takes over.
        _ = taken.wait_for(|_| false) => return Err(Error::Machine("the inventory has stopped".to_owned())),
        ended = agent => ended.map_err(io::Error::other)?,
    }
    let config = guard.config.load_full();
    if config.on_failure == OnFailure::Pass || guard.current.load().judge.enforced(now_ms()).is_empty() {
        standby.dismiss()?;
        block_in_place(firewall::remove)?;
        stored.remove_pid()?;
    } else {
        retrying(stored.mark_stopped());
        info!("the standby process keeps enforcing the last rules; to open this host, run `selvedge agent restore`");
    }
    let last = guard.flows.lock().take(now_ms(), true);
    uplink.unsent.flows.extend(last.flows);
    uplink.unsent.alerts.extend(last.alerts);
    let _ = timeout(FLUSH_TIMEOUT, uplink.flush()).await;
    stored.save_unsent(&uplink.unsent)?;
    over.cancel();
    let _ = supervisor.await;
    info!("agent stopped");
    Ok(())
}

/// Without a valid configuration, only systemd can name the state directory.
fn close_with_last_settings() {
    let Some(state) = std::env::var_os("STATE_DIRECTORY") else { return };
    if let Some(config) = state_file::or_report(Stored::new(state.as_ref()).settings()) {
        retrying(close_if_enforced(&config));
    }
}

/// An agent that cannot start because of a damaged file leaves its host as a crash would, not open.
fn close_if_enforced(config: &Config) -> io::Result<()> {
    let judge = Judge::new(Stored::new(&config.state).rules_or_fallback(config.on_failure));
    if config.on_failure == OnFailure::Pass || judge.enforced(u64::MAX).is_empty() {
        return Ok(());
    }
    warn!(
        "new connections are allowed only on essential ports; to open this host, stop the service and run `selvedge agent restore`"
    );
    firewall::install(&config.essentials, false)
}

/// Returns true if a state directory has rules that a standby or the firewall may still enforce.
pub fn may_enforce(state: &Path) -> bool {
    match Stored::new(state).rules() {
        Ok(rules) => rules.is_some_and(|rules| !Judge::new(rules).enforced(now_ms()).is_empty()),
        Err(_) => true,
    }
}

/// Lets all connections pass on a host whose agent is not running: removes the firewall rules and ends the standby.
///
/// **Errors** if the agent is running, or the host does not permit it.
pub fn restore(state: &Path) -> Result<(), Error> {
    need_root()?;
    let stored = Stored::new(state);
    let is_agent = |pid| {
        std::fs::read(format!("/proc/{pid}/cmdline"))
            .is_ok_and(|line| memchr::memmem::find(&line, b"agent\0run\0").is_some())
    };
    if state_file::or_report(stored.pid()).is_some_and(is_agent) {
        return Err(Error::Machine("the agent is running; stop its service first".to_owned()));
    }
    stored.remove_pid()?;
    // The standby would put the rules back.
    filter::bind()?;
    firewall::remove().map_err(|error| Error::Machine(format!("cannot remove the firewall rules: {error}")))
}

impl Agent {
    async fn serve(mut self, mut inbox: mpsc::Receiver<(Arc<Link>, Event)>, stop: CancellationToken) {
        let mut parts = parts::Parts::default();
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                _ = ticks.tick() => retrying(block_in_place(|| self.filter.maintain())),
                Some((link, event)) = inbox.recv() => if let Event::Rules(part) = event {
                    let number = part.number;
                    let Some(bytes) = parts.add(&link, part) else { continue };
                    let taken = block_in_place(|| self.take_rules(&bytes, link.authority));
                    if taken.is_ok() && number != 0 {
                        // If this is lost, the broker sends the rules again.
                        let _ = link.try_send(from_end::Message::RulesTaken(RulesTaken { number }));
                    }
                    retrying(taken);
                },
            }
        }
    }

    fn take_rules(&mut self, bytes: &[u8], authority: u64) -> io::Result<()> {
        let mut rules = Rules::decode(bytes)?;
        // Two brokers send them, and one may be behind. A stolen one may have claimed to be far ahead.
        let is_behind = (rules.position, rules.state_ms) < (self.rules.position, self.rules.state_ms);
        if self.end.is_compromised(authority) || (is_behind && !self.end.is_compromised(self.rules_authority)) {
            return Ok(());
        }
        self.rules_authority = authority;
        let site = SiteRules { peers: Vec::new(), programs: Vec::new(), ..rules.site.clone() };
        let is_new_policy = site != self.rules.site;
        self.rules = Rules { site, ..rules };
        let (sent_ms, now_ms) = (rules.sent_ms, now_ms());
        for mode in rules.site.modes.iter_mut().filter(|mode| mode.until_ms != 0) {
            mode.until_ms = if mode.until_ms <= sent_ms { 1 } else { now_ms + (mode.until_ms - sent_ms) };
        }
        for policy in rules.site.policies.iter_mut().filter(|policy| policy.expires_ms != 0) {
            policy.expires_ms = now_ms + policy.expires_ms.saturating_sub(sent_ms);
        }
        // They are enforced, and confirmed, even if the disk is full.
        retrying(self.stored.save_rules(&rules));
        self.filter.set_rules(rules, is_new_policy)
    }
}

/// The name that a variant has in the API and in audit records, for log lines.
fn json_name(variant: impl serde::Serialize) -> String {
    match serde_json::to_value(variant) {
        Ok(serde_json::Value::String(name)) => name,
        _ => "unknown".to_owned(),
    }
}

fn need_root() -> Result<(), Error> {
    let is_root = rustix::process::geteuid().is_root();
    if is_root { Ok(()) } else { Err(Error::Machine("an agent must run as root".to_owned())) }
}

/// This host's time, in milliseconds since the Unix epoch.
fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64)
}
