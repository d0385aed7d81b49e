//! The configuration file of a portal.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ipnet::IpNet;
use selvedge_acme::Settings as Acme;
use selvedge_link::dial::Via;
use selvedge_link::join;
use selvedge_link::service::config;
use selvedge_proto::os::portal_socket;
use selvedge_types::name::Host;
use serde::Deserialize;

use super::Error;

/// Highest `connections_max` that can be configured.
const CONNECTIONS_MAX: usize = 100_000;

/// The file, in TOML.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    state: PathBuf,
    join: Option<join::Settings>,
    #[serde(default)]
    metrics_from: Vec<String>,
    broker: Option<Broker>,
    listen: Option<SocketAddr>,
    listen_http: Option<SocketAddr>,
    health: Option<SocketAddr>,
    #[serde(default)]
    proxy_protocol_from: Vec<String>,
    #[serde(default)]
    certificates: Vec<CertificateFiles>,
    acme: Option<Acme>,
    acme_secret: Option<String>,
    application_ca: Option<PathBuf>,
    connections_max: Option<usize>,
    connections_per_address_max: Option<usize>,
    drain_ms: Option<u64>,
    #[serde(default)]
    via: Via,
    #[serde(default)]
    phones: Phones,
}

/// Local settings for phones. The brokers decide whether phones are served.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Phones {
    /// By default every address, at the port that phones dial.
    pub(super) listen: Option<SocketAddr>,
    /// DNS servers for public names; the system's if empty.
    pub(super) name_servers: Vec<SocketAddr>,
}

/// The broker on this server, whose port the portal shares.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Broker {
    pub(super) socket: PathBuf,
    /// The broker's user, unless it is the portal's.
    pub(super) uid: Option<u32>,
}

impl Default for Broker {
    fn default() -> Self {
        Self { socket: portal_socket::PATH.into(), uid: None }
    }
}

/// A chain, leaf first, and its key, as PEM.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CertificateFiles {
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
}

/// A validated configuration.
#[derive(Clone, Debug)]
pub struct Config {
    pub(super) state: PathBuf,
    pub(super) join: Option<join::Settings>,
    pub(super) metrics_from: Vec<IpNet>,
    pub(super) broker: Option<Broker>,
    pub(super) inherited: Option<portal_socket::Settings>,
    /// Web servers that terminate TLS in front of the broker's port.
    pub(super) forwarded_for_from: Vec<IpNet>,
    pub(super) listen: SocketAddr,
    /// Off by default: port 80 may belong to another portal, a web server, or the program that renews certificates.
    pub(super) listen_http: Option<SocketAddr>,
    pub(super) health: SocketAddr,
    pub(super) proxy_protocol_from: Vec<IpNet>,
    pub(super) certificates: Vec<CertificateFiles>,
    pub(super) acme: Option<Acme>,
    /// The Kubernetes Secret that holds the ACME account and certificates, in place of `state`.
    pub(super) acme_secret: Option<String>,
    pub(super) application_ca: Option<PathBuf>,
    pub(super) connections_max: usize,
    pub(super) connections_per_address_max: usize,
    pub(super) drain: Duration,
    pub(super) via: Via,
    pub(super) phones: Phones,
}

impl Config {
    /// Reads and validates a file.
    ///
    /// **Errors**: [`Error::Config`].
    pub fn load(path: &Path) -> Result<Self, Error> {
        config::load(path, Self::parse).map_err(Error::Config)
    }

    /// Adds the settings of the broker whose port the portal shares. The file's own take precedence.
    pub(super) fn inherit(mut self, settings: Option<&portal_socket::Settings>) -> Result<Self, String> {
        let Some(settings) = settings.filter(|_| self.broker.is_some()) else { return Ok(self) };
        self.forwarded_for_from = config::networks("web.forwarded_for_from", &settings.forwarded_for_from)?;
        if !self.forwarded_for_from.is_empty() {
            // All connections come from the web server's address.
            self.connections_per_address_max = self.connections_max;
        }
        if self.acme.is_none() {
            self.acme = settings.acme.clone().map(|portal_socket::Acme { directory, contact, ca }| Acme {
                directory,
                contact,
                ca,
                agree_to_terms: true,
                eab_key_id: None,
                eab_key_file: None,
                dns_hook: Vec::new(),
                wildcards: Vec::new(),
            });
        }
        self.via = settings.via.clone().into_iter().chain(self.via).collect();
        self.inherited = Some(settings.clone());
        Ok(self)
    }

    fn parse(text: &str) -> Result<Self, String> {
        let mut file: File = config::from_toml(text)?;
        if file.broker.is_some() && (file.listen.is_some() || file.join.is_some()) {
            return Err("`broker` cannot be combined with `listen` or `join`".to_owned());
        }
        match &file.acme {
            None if file.certificates.is_empty() && file.broker.is_none() => {
                return Err("no certificates: add `[[certificates]]` or `[acme]`".to_owned());
            }
            Some(acme) if !acme.agree_to_terms => {
                return Err("`acme`: read the certificate authority's terms of service, then set `agree_to_terms = \
                     true`"
                    .to_owned());
            }
            Some(acme) if !acme.directory.starts_with("https://") => {
                return Err(format!("`acme.directory`: `{}` is not an `https` URL", acme.directory));
            }
            Some(acme) if !acme.wildcards.is_empty() && acme.dns_hook.is_empty() => {
                return Err(
                    "`acme.wildcards` needs `acme.dns_hook`: wildcard certificates require a DNS challenge".to_owned()
                );
            }
            Some(acme) if acme.eab_key_id.is_some() != acme.eab_key_file.is_some() => {
                return Err("`acme.eab_key_id` and `acme.eab_key_file` must be set together".to_owned());
            }
            _ => {}
        }
        for wildcard in file.acme.iter_mut().flat_map(|acme| &mut acme.wildcards) {
            let domain = wildcard.strip_prefix("*.").and_then(|domain| Host::parse(domain).ok());
            let Some(Host::Name(domain)) = domain else {
                return Err(format!("`acme.wildcards`: `{wildcard}` is not a name such as `*.apps.example.com`"));
            };
            *wildcard = format!("*.{domain}");
        }
        if let Some(address) = file.phones.listen.iter().chain(&file.phones.name_servers).find(|at| at.port() == 0) {
            return Err(format!("`phones`: `{address}` needs a port other than 0"));
        }
        let limit = |name: &str, value: usize| config::within(name, value, 1..=CONNECTIONS_MAX);
        let per_address = file.connections_per_address_max.unwrap_or(512);
        let listen = file.listen.unwrap_or(([0; 4], 443).into());
        let health = file.health.unwrap_or(([127, 0, 0, 1], 8_092).into());
        if listen == health {
            return Err(format!("`listen` and `health` are both `{listen}`"));
        }
        for (name, address) in [("listen", listen), ("health", health)] {
            if file.listen_http == Some(address) {
                return Err(format!("`listen_http` and `{name}` are both `{address}`"));
            }
        }
        Ok(Self {
            proxy_protocol_from: config::networks("proxy_protocol_from", &file.proxy_protocol_from)?,
            metrics_from: config::networks("metrics_from", &file.metrics_from)?,
            join: config::join(file.join)?,
            broker: file.broker,
            inherited: None,
            forwarded_for_from: Vec::new(),
            listen,
            listen_http: file.listen_http,
            health,
            connections_max: limit("connections_max", file.connections_max.unwrap_or(10_000))?,
            connections_per_address_max: limit("connections_per_address_max", per_address)?,
            drain: Duration::from_millis(file.drain_ms.unwrap_or(20_000)),
            state: file.state,
            certificates: file.certificates,
            acme: file.acme,
            acme_secret: file.acme_secret,
            application_ca: file.application_ca,
            via: file.via,
            phones: file.phones,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_invalid_setting() {
        let with = |more: &str| Config::parse(&format!("\u{feff}state = '/x'\r\n{more}"));
        assert_eq!(with("[acme]\r\nagree_to_terms = true\r\n").unwrap().listen.port(), 443);
        for (more, needle) in [
            ("", "no certificates"),
            ("listen = '0.0.0.0:443'\n[broker]", "cannot be combined"),
            ("[acme]", "agree_to_terms"),
            ("[broker]\n[phones]\nlisten = '0.0.0.0:0'", "a port other than 0"),
            ("[acme]\nagree_to_terms = true\nwildcards = ['*.a.example']", "needs `acme.dns_hook`"),
            ("[acme]\nagree_to_terms = true\ndns_hook = ['x']\nwildcards = ['a.example']", "not a name such as"),
            ("[acme]\nagree_to_terms = true\neab_key_id = 'x'", "must be set together"),
            ("[acme]\nagree_to_terms = true\ndirectory = 'http://x'", "`acme.directory`"),
            ("connections_max = 0\n[acme]\nagree_to_terms = true", "connections_max"),
            ("listen = '127.0.0.1:8092'\n[acme]\nagree_to_terms = true", "both"),
            ("listen_http = '0.0.0.0:443'\n[acme]\nagree_to_terms = true", "`listen_http` and `listen`"),
            ("[[certificates]]\ncertificate = 'a'", "key"),
            ("proxy_protocol_from = ['lb']\n[acme]\nagree_to_terms = true", "`lb` is not a network"),
        ] {
            let error = with(more).unwrap_err();
            assert!(error.contains(needle), "{error}");
        }
    }
}
