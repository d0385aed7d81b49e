//! The gateway as a service: when it is ready, what a reload changes, and how it drains.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use selvedge_link::metrics::Limits;
use selvedge_link::service::Role;
use selvedge_link::service::config::NeedsRestart;

use super::{Config, Gateway};
use crate::metric_names::GATEWAY_LIMITS;

impl Role for Gateway {
    const NAME: &str = "gateway";
    const LIMITS: Limits = GATEWAY_LIMITS;
    /// Routes need this long to move to the other gateway. New connections are still carried.
    const DRAIN_MIN: Duration = Duration::from_secs(3);

    fn trouble(&self) -> Option<String> {
        self.obstacle.lock().clone().or_else(|| self.client.is_attached().err().map(|error| error.to_string()))
    }

    fn reload(&self, file: &Path) -> Result<Vec<&'static str>, String> {
        let mut new = Config::load(file).map_err(|error| error.to_string())?;
        let old = self.config();
        let mut fixed = NeedsRestart::default();
        fixed.keep("state", &mut new.state, &old.state);
        fixed.keep("interfaces", &mut new.interfaces, &old.interfaces);
        fixed.keep("pool", &mut new.pool, &old.pool);
        fixed.keep("health", &mut new.health, &old.health);
        fixed.keep("via", &mut new.via, &old.via);
        self.connections.set_limits(new.connections_max, new.connections_per_address_max);
        self.config.send_replace(Arc::new(new));
        self.forwarded.forget_verdicts();
        Ok(fixed.0)
    }

    fn begin_drain(&self) -> Duration {
        self.config().drain
    }

    fn open(&self) -> usize {
        self.connections.taken()
    }
}
