//! The agent as a service: when it is ready, and what a reload changes.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use selvedge_link::service::Role;
use selvedge_link::service::config::NeedsRestart;
use selvedge_link::streams::Links;

use super::Config;
use super::guard::Guard;
use super::stored::Stored;

/// How long the first start waits for its rules.
const FIRST_RULES_WAIT: Duration = Duration::from_secs(15);

pub(super) struct AgentRole {
    pub(super) guard: Arc<Guard>,
    pub(super) links: Arc<Links>,
}

impl Role for AgentRole {
    const NAME: &str = "agent";
    /// The stored rules are in force by now. The network waits for this service, so it cannot wait for a broker.
    const START_WAIT: Duration = Duration::ZERO;

    /// After an enrolment there are none, and the network is up already.
    fn start_wait(&self) -> Duration {
        if self.guard.current.load().judge.has_rules() { Self::START_WAIT } else { FIRST_RULES_WAIT }
    }

    fn trouble(&self) -> Option<String> {
        let has_rules = self.guard.current.load().judge.has_rules();
        self.links.trouble().or_else(|| (!has_rules).then(|| "waiting for rules from a broker".to_owned()))
    }

    /// The firewall rules and the standby follow within a second.
    fn reload(&self, file: &Path) -> Result<Vec<&'static str>, String> {
        let mut new = Config::load(file).map_err(|error| error.to_string())?;
        let old = self.guard.config.load_full();
        let mut fixed = NeedsRestart::default();
        fixed.keep("state", &mut new.state, &old.state);
        fixed.keep("cgroup", &mut new.cgroup, &old.cgroup);
        fixed.keep("health", &mut new.health, &old.health);
        fixed.keep("via", &mut new.via, &old.via);
        Stored::new(&new.state).save_settings(&new).map_err(|error| format!("cannot store the settings: {error}"))?;
        self.guard.config.store(Arc::new(new));
        Ok(fixed.0)
    }

    /// Connections do not pass through the agent, so they outlast it.
    fn begin_drain(&self) -> Duration {
        Duration::ZERO
    }

    fn open(&self) -> usize {
        0
    }
}
