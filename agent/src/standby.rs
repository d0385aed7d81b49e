//! A second process that goes on with the last rules if the agent stops or dies, until a new agent starts.

use std::io::{self, Read as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use rustix::process::{Signal, getppid, kill_process};
use selvedge_domain::agent::Judge;
use tracing::{info, warn};

use super::config::OnFailure;
use super::filter::{Filter, bind, retrying};
use super::stored::Stored;
use super::{Config, Error, TICK, now_ms};

/// An agent that shows no sign of life for this many seconds is killed, because connections are waiting for it.
const SILENCE_S_MAX: u32 = 10;
/// The variable in which the agent hands over its settings.
const SETTINGS: &str = "SELVEDGE_STANDBY_SETTINGS";
/// How quickly it gives way to a new agent.
const POLL: Duration = Duration::from_millis(50);

/// The agent's end of its standby.
pub(super) struct Standby(Child, Arc<Config>);

impl Standby {
    pub(super) fn start(config: &Arc<Config>) -> io::Result<Self> {
        // This still works after an upgrade has replaced the file.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("selvedge").args(["agent", "standby", "--config"]).arg(&config.file);
        command.env(SETTINGS, config.for_standby());
        let child = command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
        if let Some(pipe) = &child.stdin {
            rustix::io::ioctl_fionbio(pipe, true)?;
        }
        Ok(Self(child, config.clone()))
    }

    /// Shows a sign of life, and starts another standby if this one has ended or has an older configuration.
    pub(super) fn reassure(&mut self, config: &Arc<Config>) -> io::Result<()> {
        if self.0.try_wait()?.is_some() || !Arc::ptr_eq(&self.1, config) {
            std::mem::replace(self, Self::start(config)?).dismiss()?;
        }
        self.0.stdin.as_mut().map_or(Ok(()), |pipe| pipe.write_all(b"."))
    }

    pub(super) fn dismiss(&mut self) -> io::Result<()> {
        self.0.kill()?;
        self.0.wait().map(drop)
    }
}

/// Runs the standby of the agent that started this process. Blocks.
///
/// **Errors** if it cannot take over.
pub fn standby(file: &Path) -> Result<(), Error> {
    let not_started = || Error::Machine("only `selvedge agent run` can start a standby".to_owned());
    let config =
        Config::of_standby(file, &std::env::var(SETTINGS).map_err(|_| not_started())?).map_err(Error::Config)?;
    let (stored, agent) = (Stored::new(&config.state), getppid());
    let Some(agent) = agent.filter(|pid| stored.pid().ok() == Some(Some(pid.as_raw_nonzero().get() as u32))) else {
        return Err(not_started());
    };
    // A damaged file is no sign of a new agent.
    let is_wanted = || stored.pid().ok().is_none_or(|pid| pid == Some(agent.as_raw_nonzero().get() as u32));
    let (alive, signs) = mpsc::sync_channel(1);
    std::thread::spawn(move || while io::stdin().read_exact(&mut [0]).is_ok() && alive.send(()).is_ok() {});
    // Counted rather than timed: if the whole host was frozen, the agent has missed only one.
    let mut silence_s = 0;
    loop {
        match signs.recv_timeout(TICK) {
            Ok(()) => silence_s = 0,
            Err(RecvTimeoutError::Timeout) => silence_s += 1,
            Err(RecvTimeoutError::Disconnected) => break,
        }
        if silence_s == SILENCE_S_MAX && getppid() == Some(agent) {
            warn!("the agent is unresponsive; killing it");
            kill_process(agent, Signal::KILL).map_err(io::Error::from)?;
        }
    }
    let rules = stored.rules_or_fallback(config.on_failure);
    if config.on_failure == OnFailure::Pass || Judge::new(rules.clone()).enforced(now_ms()).is_empty() {
        warn!("the agent is not running; all connections are allowed until it starts again");
        return Ok(());
    }
    if !is_wanted() {
        return Ok(());
    }
    let queue = bind()?;
    // `restore` may have had the queue meanwhile, and its firewall rules must stay removed.
    if !is_wanted() {
        return Ok(());
    }
    let mut filter = Filter::start(config, rules, queue)?;
    warn!("the agent is not running; enforcing its last rules until it starts again");
    let mut maintained = Instant::now();
    while is_wanted() {
        std::thread::sleep(POLL);
        if maintained.elapsed() >= TICK {
            maintained = Instant::now();
            retrying(filter.maintain());
        }
    }
    info!("standby process is handing over to the agent");
    let mut unsent = stored.take_unsent();
    let last = filter.guard.flows.lock().take(now_ms(), true);
    unsent.flows.extend(last.flows);
    unsent.alerts.extend(last.alerts);
    Ok(stored.save_unsent(&unsent)?)
}
