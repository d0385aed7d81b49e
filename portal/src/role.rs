//! The portal as a service: when it is ready, what a reload changes, and how it drains.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use selvedge_link::metrics::Limits;
use selvedge_link::service::Role;
use selvedge_link::service::config::NeedsRestart;

use super::trust::Trust;
use super::{Config, Portal};
use crate::metric_names::PORTAL_LIMITS;

impl Role for Portal {
    const NAME: &str = "portal";
    const LIMITS: Limits = PORTAL_LIMITS;

    fn shows_metrics_to(&self, address: std::net::IpAddr) -> bool {
        self.config.load().metrics_from.iter().any(|network| network.contains(&address))
    }

    fn trouble(&self) -> Option<String> {
        let waiting = || match self.ready_site() {
            None => Some("waiting for settings from a broker".to_owned()),
            Some(site) if self.certificates.is_ready(&self.config.load(), site.hostname()) => None,
            Some(site) if !site.has_start_page() => {
                let is_ready = site.hostnames().map(|name| self.certificates.is_ready(&self.config.load(), name)).max();
                (is_ready == Some(false)).then(|| "no application has a valid certificate".to_owned())
            }
            Some(_) => Some("the start page has no valid certificate".to_owned()),
        };
        self.client.has_stream().err().map(|error| error.to_string()).or_else(waiting)
    }

    fn reload(&self, file: &Path) -> Result<Vec<&'static str>, String> {
        let mut new = Config::load(file).map_err(|error| error.to_string())?;
        let old = self.config.load_full();
        new = new.inherit(old.inherited.as_ref())?;
        if new.acme != old.acme {
            // The new certificate files may rely on it.
            return Err("restart the portal to apply changes to `acme`".to_owned());
        }
        let mut fixed = NeedsRestart::default();
        fixed.keep("state", &mut new.state, &old.state);
        fixed.keep("join", &mut new.join, &old.join);
        fixed.keep("broker", &mut new.broker, &old.broker);
        fixed.keep("listen", &mut new.listen, &old.listen);
        fixed.keep("listen_http", &mut new.listen_http, &old.listen_http);
        fixed.keep("health", &mut new.health, &old.health);
        fixed.keep("proxy_protocol_from", &mut new.proxy_protocol_from, &old.proxy_protocol_from);
        fixed.keep("acme_secret", &mut new.acme_secret, &old.acme_secret);
        fixed.keep("phones", &mut new.phones, &old.phones);
        fixed.keep("via", &mut new.via, &old.via);
        let trust = Trust::load(&new)?;
        self.certificates.replace_files(&new)?;
        self.trust.store(Arc::new(trust));
        self.connections.set_limits(new.connections_max, new.connections_per_address_max);
        self.config.store(Arc::new(new));
        Ok(fixed.0)
    }

    fn begin_drain(&self) -> Duration {
        self.config.load().drain
    }

    fn open(&self) -> usize {
        self.connections.taken()
    }
}
