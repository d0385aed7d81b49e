//! Keeps the machine set up while its network, its name servers and the private zones change.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::machine::{Machine, source_for};
use super::{Shared, Trusted};
use crate::{Error, Report, Status};

/// How often to look at the machine. A new `resolv.conf` sends private names to other name servers for up to twice as long.
const INTERVAL: Duration = Duration::from_millis(250);
/// How long to wait for the first broker before telling the user why nothing happens.
const QUIET_FOR: Duration = Duration::from_secs(5);

/// What `client up` has set up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setup {
    /// Name of the network device.
    pub device: String,
    /// IPv4 addresses for private names.
    pub pool: String,
    /// How programs are made to ask this client; `None` while they are not.
    pub resolver: Option<String>,
    /// The machine's other name servers.
    pub name_servers: Vec<IpAddr>,
    /// The machine is on a trusted network, so applications are reached directly.
    pub trusted: bool,
    /// Why programs may not find private names.
    pub problem: Option<String>,
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = match (&self.resolver, self.trusted) {
            (_, true) => "on a trusted network: applications are reached directly".to_owned(),
            (Some(how), _) => format!("private names work in every program, through {how}"),
            (None, _) => "private names do not work yet".to_owned(),
        };
        writeln!(f, "client up    {state}")?;
        writeln!(f, "addresses    {} on {}", self.pool, self.device)?;
        let servers: Vec<String> = self.name_servers.iter().map(IpAddr::to_string).collect();
        writeln!(
            f,
            "public DNS   {}",
            if servers.is_empty() { "no name server".to_owned() } else { servers.join(" ") }
        )?;
        self.problem.iter().try_for_each(|problem| writeln!(f, "problem      {problem}"))
    }
}

/// Follows changes until `stop`, and then restores the machine.
///
/// **Errors:** if the machine cannot be set up in the first place, or not be restored.
pub(super) async fn keep<M: Machine>(
    shared: &Arc<Shared>,
    mut machine: M,
    trusted: Vec<Trusted>,
    stop: &CancellationToken,
) -> Result<(), Error> {
    let (trusted, mut tell_at) = (Arc::new(trusted), Some(Instant::now() + QUIET_FOR));
    let (mut domains, mut has_worked, mut outcome) = (None, false, Ok(()));
    while !stop.is_cancelled() {
        let status = tokio::select! {
            status = shared.client.status() => status.ok(),
            () = stop.cancelled() => break,
        };
        // Until the zones are known, programs keep asking others: we would only pass everything on to them.
        domains = status.as_ref().and_then(|status| shared.domains(status)).or(domains);
        if domains.is_none() && tell_at.take_if(|at| *at <= Instant::now()).is_some() {
            let reason = status.and_then(|status| status.last_error).unwrap_or_else(|| "timed out".to_owned());
            (shared.report)(Report::Waiting(reason));
        }
        let (looking, trusted, wanted) = (shared.clone(), trusted.clone(), domains.clone());
        let look = move || (looking.set_up(&mut machine, &trusted, wanted.as_deref()), machine);
        let setup;
        (setup, machine) = spawn_blocking(look).await.map_err(|error| Error::Machine(error.to_string()))?;
        if let (Some(problem), None, false) = (&setup.problem, &setup.resolver, has_worked) {
            outcome = Err(Error::Machine(problem.clone()));
            break;
        }
        has_worked |= setup.resolver.is_some() || setup.trusted;
        shared.announce(setup);
        tokio::select! {
            () = sleep(if domains.is_some() { INTERVAL } else { INTERVAL / 5 }) => {}
            () = stop.cancelled() => {}
        }
    }
    let restored = spawn_blocking(move || machine.restore()).await.map_err(std::io::Error::other).flatten();
    outcome.and(restored.map_err(|error| Error::Machine(error.to_string())))
}

impl Shared {
    /// The domains that programs have to ask us about, the most important first; none until the zones are known.
    fn domains(&self, status: &Status) -> Option<Vec<String>> {
        let [first, second, ..] = self.own.octets();
        let mut domains = status.zones.clone()?;
        domains.push(format!("{second}.{first}.in-addr.arpa"));
        if let Some(network) = *self.network_v6.lock() {
            let digits: Vec<String> =
                hex::encode(&network.addr().octets()[..6]).chars().rev().map(String::from).collect();
            domains.push(format!("{}.ip6.arpa", digits.join(".")));
        }
        domains.extend(status.names.iter().cloned());
        Some(domains)
    }

    fn set_up<M: Machine>(&self, machine: &mut M, trusted: &[Trusted], domains: Option<&[String]>) -> Setup {
        let network = machine.network(self.server);
        let mut setup = Setup {
            device: M::DEVICE.to_owned(),
            pool: self.pool.to_string(),
            name_servers: network.servers().map(|server| server.ip()).collect(),
            trusted: trusted.iter().any(|one| one.is(&network, self.own.into())),
            ..Setup::default()
        };
        self.network.store(Arc::new(network));
        let done = match domains.filter(|_| !setup.trusted) {
            Some(domains) => machine.redirect(self.server, domains).map(|how| Some(how.to_owned())),
            None => machine.restore().map(|()| None),
        };
        match done {
            Ok(how) => (setup.resolver, setup.problem) = (how, self.misrouted(self.server)),
            Err(error) => setup.problem = Some(error.to_string()),
        }
        setup
    }

    /// Says so if packets to an address of the pool do not come here.
    pub(super) fn misrouted(&self, address: Ipv4Addr) -> Option<String> {
        let advice =
            "another VPN or a routing rule takes it; choose other addresses with `--pool`, or exempt these there";
        (source_for(address.into()) != Some(self.own.into())).then(|| format!("{address} does not lead here: {advice}"))
    }

    /// Tells the user what has changed.
    fn announce(&self, now: Setup) {
        let before = self.setup.swap(Arc::new(now.clone()));
        match now.problem {
            Some(problem) if before.problem.as_ref() != Some(&problem) => (self.report)(Report::Trouble(problem)),
            None if now.trusted && !before.trusted => (self.report)(Report::Direct),
            None if now.resolver.is_some() && (before.resolver.is_none() || before.problem.is_some()) => {
                (self.report)(Report::Up);
            }
            _ => {}
        }
    }
}
