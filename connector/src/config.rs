use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ipnet::IpNet;
use selvedge_link::allow::Allow;
use selvedge_link::block_list::BlockLists;
use selvedge_link::dial::Via;
use selvedge_link::dns::upstream;
use selvedge_link::join;
use selvedge_link::service::config;
use selvedge_proto::proxy_protocol::Version;
use selvedge_types::name::Host;
use serde::Deserialize;

use super::Error;

/// Highest `sessions_max` that can be configured.
pub const SESSIONS_MAX: usize = 100_000;
/// Highest `parked_hops` that can be configured.
pub const PARKED_HOPS_MAX: usize = 4;

/// Configuration of an app connector (TOML).
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The state directory that `enrol` created.
    pub state: PathBuf,
    /// How to join by a rule when it starts, instead of being enrolled.
    #[serde(default)]
    pub join: Option<join::Settings>,
    /// Name to show in logs; defaults to the name given at enrolment.
    #[serde(default)]
    pub name: String,
    /// Networks that may be reached, with optional ports: `10.0.0.0/8`, `127.77.0.0/16:8080-8090`.
    #[serde(default)]
    pub allow: Vec<String>,
    /// Also reach public addresses, for exits and internet applications.
    #[serde(default)]
    pub exit: bool,
    /// Files with internet names and networks to refuse.
    #[serde(default)]
    pub block_lists: Vec<PathBuf>,
    /// Addresses of names that this machine's resolver cannot resolve.
    #[serde(default)]
    pub hosts: BTreeMap<String, IpAddr>,
    /// Names below each of these domains are looked up below the other one.
    #[serde(default)]
    pub domains: BTreeMap<String, String>,
    /// Networks that may read `/metrics`, besides this machine.
    #[serde(default)]
    pub metrics_from: Vec<String>,
    /// Name servers to ask for SRV, TXT and PTR records, as `ADDRESS` or `ADDRESS:PORT`; defaults to this machine's.
    #[serde(default)]
    pub name_servers: Vec<String>,
    /// Serves `/livez`, `/readyz` and `/metrics`; without it, the connector listens on no port.
    #[serde(default)]
    pub health: Option<SocketAddr>,
    /// Where to dial instead of a broker's advertised edge address.
    #[serde(default)]
    pub via: Via,
    /// Applications that expect a PROXY header.
    #[serde(default)]
    pub proxy_protocol: ProxyProtocol,
    /// Hops to keep parked at each broker.
    #[serde(default = "parked_hops")]
    pub parked_hops: usize,
    /// Maximum number of concurrent sessions.
    #[serde(default = "sessions_max")]
    pub sessions_max: usize,
    /// How long to hold a session after its broker's lease has expired; defaults to the cluster's value.
    #[serde(default)]
    pub hold_ms: Option<u64>,
    /// Interval between health checks of applications.
    #[serde(default = "check_ms")]
    pub check_ms: u64,
    /// How long sessions have to end when the connector is asked to stop.
    #[serde(default = "drain_ms")]
    pub drain_ms: u64,
}

/// Addresses and ports of applications, written as in `allow`, by the version of the PROXY protocol that they expect.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ProxyProtocol {
    v1: Vec<String>,
    v2: Vec<String>,
}

fn parked_hops() -> usize {
    2
}

fn sessions_max() -> usize {
    4_096
}

fn check_ms() -> u64 {
    5_000
}

fn drain_ms() -> u64 {
    20_000
}

/// A validated configuration.
#[derive(Clone, Debug)]
pub struct Valid {
    pub(super) state: PathBuf,
    pub(super) join: Option<join::Settings>,
    pub(super) name: String,
    /// The longest first, each with a leading dot.
    domains: Vec<(String, String)>,
    pub(super) metrics_from: Vec<IpNet>,
    pub(super) allow: Allow,
    pub(super) exit: bool,
    pub(super) block_lists: Vec<PathBuf>,
    pub(super) hosts: BTreeMap<Host, IpAddr>,
    pub(super) name_servers: Vec<SocketAddr>,
    pub(super) health: Option<SocketAddr>,
    pub(super) via: Via,
    pub(super) proxy_protocol: [(Version, Allow); 2],
    pub(super) parked_hops: usize,
    pub(super) sessions_max: usize,
    pub(super) hold: Option<Duration>,
    pub(super) check: Duration,
    pub(super) drain: Duration,
}

impl Config {
    /// Reads a TOML file.
    ///
    /// **Errors**: [`Error::Config`].
    pub fn load(path: &Path) -> Result<Self, Error> {
        config::load(path, config::from_toml).map_err(Error::Config)
    }

    /// Parses and validates the settings.
    ///
    /// **Errors**: [`Error::Config`] with the reason.
    pub fn validate(self) -> Result<Valid, Error> {
        let within = |name, value, min, max| config::within(name, value, min..=max).map_err(Error::Config);
        let parse_host = |(name, address): (String, IpAddr)| {
            Ok((Host::parse(&name).map_err(|error| Error::Config(format!("`hosts`: {error}")))?, address))
        };
        let check_ms = within("check_ms", usize::try_from(self.check_ms).unwrap_or(usize::MAX), 100, 600_000)?;
        let targets =
            |lines| Allow::parse(lines).map_err(|reason| Error::Config(format!("`proxy_protocol`: {reason}")));
        let domain = |text: &str| match Host::parse(text) {
            Ok(Host::Name(domain)) => Ok(format!(".{domain}")),
            _ => Err(Error::Config(format!("`domains`: `{text}` is not a valid domain"))),
        };
        let domains = self.domains.iter().map(|(asked, real)| Ok((domain(asked)?, domain(real)?)));
        let mut domains = domains.collect::<Result<Vec<_>, Error>>()?;
        domains.sort_by_key(|(asked, _)| std::cmp::Reverse(asked.len()));
        BlockLists::check(&self.block_lists).map_err(Error::Config)?;
        Ok(Valid {
            exit: self.exit,
            block_lists: self.block_lists,
            domains,
            join: config::join(self.join).map_err(Error::Config)?,
            metrics_from: config::networks("metrics_from", &self.metrics_from).map_err(Error::Config)?,
            proxy_protocol: [
                (Version::One, targets(&self.proxy_protocol.v1)?),
                (Version::Two, targets(&self.proxy_protocol.v2)?),
            ],
            allow: Allow::parse(&self.allow).map_err(|reason| Error::Config(format!("`allow`: {reason}")))?,
            hosts: self.hosts.into_iter().map(parse_host).collect::<Result<_, Error>>()?,
            name_servers: upstream::parse_all(&self.name_servers).map_err(Error::Config)?,
            parked_hops: within("parked_hops", self.parked_hops, 0, PARKED_HOPS_MAX)?,
            sessions_max: within("sessions_max", self.sessions_max, 1, SESSIONS_MAX)?,
            hold: self.hold_ms.map(Duration::from_millis),
            check: Duration::from_millis(check_ms as u64),
            drain: Duration::from_millis(self.drain_ms),
            state: self.state,
            name: self.name,
            health: self.health,
            via: self.via,
        })
    }
}

impl Valid {
    /// The name to ask the resolver for. One that `domains` has changed is absolute, so that no search domain is tried.
    pub(super) fn real_name(&self, name: &str) -> String {
        let changed = |(asked, real): &(String, String)| Some(format!("{}{real}.", name.strip_suffix(asked)?));
        self.domains.iter().find_map(changed).unwrap_or_else(|| name.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn valid(text: &str) -> Result<Valid, String> {
        let config: Config = config::from_toml(text)?;
        config.validate().map_err(|error| error.to_string())
    }

    #[test]
    fn a_configuration_needs_only_its_state_directory() {
        let config = valid("state = '/x'").unwrap();
        assert_eq!((config.parked_hops, config.sessions_max), (2, 4_096));
    }

    #[test]
    fn a_full_configuration_is_accepted() {
        let text = r#"
            state = "/x"
            name = "oslo-1"
            allow = ["127.77.0.0/16:8080-8090"]
            parked_hops = 0
            hold_ms = 3000
            [hosts]
            "CRM.internal" = "127.77.0.1"
            [via]
            "127.0.0.1:7101" = "127.0.0.1:9101"
        "#;
        let config = valid(text).unwrap();
        assert!(config.hosts.contains_key(&Host::parse("crm.internal").unwrap()));
        assert_eq!(config.hold, Some(Duration::from_secs(3)));
    }

    #[test]
    fn a_name_is_looked_up_below_the_domain_that_the_longest_match_stands_for() {
        let config = valid("state = '/x'\n[domains]\n'K.test' = 'svc.cluster.local'\n'eu.k.test' = 'eu'").unwrap();
        let real = ["web.shop.k.test", "web.eu.k.test", "k.test", "ok.test"].map(|name| config.real_name(name));
        assert_eq!(real, ["web.shop.svc.cluster.local.", "web.eu.", "k.test", "ok.test"]);
    }

    #[test]
    fn errors_name_the_invalid_setting() {
        for (text, needle) in [
            ("", "state"),
            ("state = '/x'\nstat = 1", "stat"),
            ("state = '/x'\nallow = ['crm']", "crm"),
            ("state = '/x'\nparked_hops = 99", "parked_hops"),
            ("state = '/x'\nsessions_max = 0", "sessions_max"),
            ("state = '/x'\nname_servers = ['dns.internal']", "dns.internal"),
            ("state = '/x'\ncheck_ms = 1", "check_ms"),
            ("state = '/x'\nproxy_protocol.v2 = ['crm']", "proxy_protocol"),
            ("state = '/x'\n[hosts]\n'a b' = '10.0.0.1'", "a b"),
        ] {
            let error = valid(text).unwrap_err();
            assert!(error.contains(needle), "{error}");
        }
    }
}
