//! The connector as a service: when it is ready, what a reload changes, and how it drains.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use selvedge_link::service;
use selvedge_link::service::config::NeedsRestart;
use tracing::info;

use super::{Config, Role};

impl service::Role for Role {
    const NAME: &str = "connector";

    fn shows_metrics_to(&self, address: std::net::IpAddr) -> bool {
        self.config.load().metrics_from.iter().any(|network| network.contains(&address))
    }

    fn trouble(&self) -> Option<String> {
        self.links.trouble()
    }

    fn reload(&self, file: &Path) -> Result<Vec<&'static str>, String> {
        let mut new = Config::load(file).and_then(Config::validate).map_err(|error| error.to_string())?;
        let old = self.config.load_full();
        let mut fixed = NeedsRestart::default();
        fixed.keep("state", &mut new.state, &old.state);
        fixed.keep("join", &mut new.join, &old.join);
        fixed.keep("exit", &mut new.exit, &old.exit);
        fixed.keep("health", &mut new.health, &old.health);
        fixed.keep("via", &mut new.via, &old.via);
        fixed.keep("parked_hops", &mut new.parked_hops, &old.parked_hops);
        self.config.store(Arc::new(new));
        self.cut_disallowed();
        self.health.again();
        Ok(fixed.0)
    }

    fn begin_drain(&self) -> Duration {
        // Tells the brokers.
        self.health.changed();
        info!("draining: new sessions go to other connectors, if there are any");
        self.config.load().drain
    }

    fn open(&self) -> usize {
        let is_restart = self.restart.is_cancelled();
        self.sessions.lock().values().filter(|entry| !is_restart || entry.held.is_none()).count()
    }
}
