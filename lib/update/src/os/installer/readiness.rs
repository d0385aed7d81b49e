//! Decides whether restarted services work as well as they did before.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::inbox::Inbox;
use super::{Installer, ROLES};
use crate::status::Running;
use crate::{Error, Role, Version};

const POLL: Duration = Duration::from_millis(500);
/// A laptop that takes longer to connect has only just regained its network.
const CLIENT_CONNECT_TIME: Duration = Duration::from_secs(10);
const READY: &str = "ready";

/// A service that was running when the trial began.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Service {
    pub(super) unit: String,
    must_connect: bool,
    /// Whether it passed its own readiness checks, such as a gateway's of the firewall.
    was_ready: bool,
    /// The destinations that a connector reached.
    #[serde(default)]
    reached: BTreeSet<String>,
}

impl Installer<'_> {
    /// Lists the services to restart. The requester must always connect, or nothing would show that the new version can.
    pub(super) fn survey(&self, requester: Role) -> Result<Vec<Service>, Error> {
        let mut units = self.system.active_units()?;
        if !units.iter().any(|unit| unit == requester.unit()) {
            return Err(Error::Stopped(requester.unit().to_owned()));
        }
        units.sort_by_key(|unit| ROLES.iter().position(|role| role.unit() == unit).unwrap_or(ROLES.len()));
        let mut services = Vec::new();
        for unit in units {
            let pid = self.system.main_pid(&unit)?;
            let is_connected = self.running(&unit).is_some_and(|it| Some(it.pid) == pid && it.connected);
            let was_ready = self.system.status_text(&unit)? == READY;
            let must_connect = is_connected || unit == requester.unit();
            services.push(Service { must_connect, was_ready, reached: self.reached(&unit, pid), unit });
        }
        Ok(services)
    }

    /// Waits until the services are ready, on `version` if given, and stay ready for the stable period. Returns its start.
    pub(super) fn wait_until_ready(&self, services: &[Service], version: Option<&Version>) -> Result<Instant, Error> {
        let settings = self.installation.settings()?;
        let stable = Duration::from_secs(settings.stable_s.into());
        let deadline = self.system.now() + Duration::from_secs(settings.ready_timeout_s.into());
        let pids = services.iter().map(|it| self.system.main_pid(&it.unit)).collect::<Result<Vec<_>, _>>()?;
        let mut ready_since: Option<Instant> = None;
        loop {
            let mut unready = None;
            for (service, &pid) in services.iter().zip(&pids) {
                if pid.is_none() || self.system.main_pid(&service.unit)? != pid {
                    // All units but the broker's have `Restart=always`, so they become inactive only on request.
                    let unit = service.unit.clone();
                    let is_stopped = unit != Role::Broker.unit() && self.system.is_inactive(&unit)?;
                    return Err(if is_stopped { Error::Stopped(unit) } else { Error::Exited(unit) });
                }
                if let Some(status) = self.unready_status(service, pid, version)? {
                    unready = unready.or(Some(Error::NotReady { unit: service.unit.clone(), status }));
                }
            }
            let now = self.system.now();
            ready_since = unready.is_none().then_some(ready_since.unwrap_or(now));
            match unready {
                Some(error) if now >= deadline => return Err(error),
                None if ready_since.is_some_and(|since| now >= since + stable) => return Ok(now - stable),
                _ => self.system.sleep(POLL),
            }
        }
    }

    /// After a switch back: whether the previous version has trouble too, so that the new one is not to blame.
    pub(super) fn is_outage(&self, services: &[Service], is_client: bool) -> bool {
        let started = self.system.now();
        match self.wait_until_ready(services, None) {
            Ok(ready_since) => is_client && ready_since > started + CLIENT_CONNECT_TIME,
            Err(error) => matches!(error, Error::NotReady { .. } | Error::Stopped(_)),
        }
    }

    fn unready_status(
        &self,
        service: &Service,
        pid: Option<u32>,
        version: Option<&Version>,
    ) -> Result<Option<String>, Error> {
        let is_connected =
            |it: Running| Some(it.pid) == pid && it.connected && version.is_none_or(|version| it.version == *version);
        if service.must_connect && !self.running(&service.unit).is_some_and(is_connected) {
            return Ok(Some("not connected to the cluster".to_owned()));
        }
        let lost = service.reached.difference(&self.reached(&service.unit, pid)).count();
        if lost > 0 {
            return Ok(Some(format!(
                "cannot reach {lost} of the {} destinations that it reached",
                service.reached.len()
            )));
        }
        if !service.was_ready {
            return Ok(None);
        }
        let status = self.system.status_text(&service.unit)?;
        Ok((status != READY).then_some(status))
    }

    fn reached(&self, unit: &str, pid: Option<u32>) -> BTreeSet<String> {
        let role = ROLES.into_iter().find(|role| role.unit() == unit);
        let reached = role.and_then(|role| Inbox::reached(&self.installation.inbox(role)));
        reached.filter(|it| Some(it.pid) == pid).map(|it| it.targets).unwrap_or_default()
    }

    /// What a service last wrote about itself.
    pub(super) fn running(&self, unit: &str) -> Option<Running> {
        let role = ROLES.into_iter().find(|role| role.unit() == unit)?;
        Inbox::running(&self.installation.inbox(role))
    }
}
