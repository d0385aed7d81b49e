//! The configuration file of a gateway.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ipnet::Ipv4Net;
use selvedge_link::allow::Allow;
use selvedge_link::block_list::BlockLists;
use selvedge_link::dial::Via;
use selvedge_link::dns::upstream;
use selvedge_link::service::config;
use selvedge_session::dns::parse_pool;
use serde::Deserialize;

use super::Error;

/// Highest `connections_max` that can be configured.
const CONNECTIONS_MAX: usize = 100_000;
/// Longest name of a network interface.
const INTERFACE_BYTES_MAX: usize = 15;

/// The file, in TOML.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    state: PathBuf,
    interfaces: Vec<String>,
    pool: Option<String>,
    #[serde(default)]
    name_servers: Vec<String>,
    #[serde(default)]
    other_names: OtherNames,
    #[serde(default)]
    private_ipv6: bool,
    allow: Option<Vec<String>>,
    #[serde(default)]
    block_lists: Vec<PathBuf>,
    health: Option<SocketAddr>,
    connections_max: Option<usize>,
    connections_per_address_max: Option<usize>,
    drain_ms: Option<u64>,
    #[serde(default)]
    via: Via,
    pair: Option<Pair>,
}

/// What happens to DNS questions about names that are not private.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum OtherNames {
    #[default]
    Forward,
    /// Forwarded if a policy lets the workload reach the name.
    Permitted,
    Refuse,
}

/// The other gateway of a pair.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Pair {
    /// Its health port.
    pub(super) peer: SocketAddr,
    /// A program with its arguments, which routes the site's traffic here.
    pub(super) take_over: Vec<String>,
}

/// A validated configuration.
#[derive(Clone, Debug)]
pub struct Config {
    pub(super) state: PathBuf,
    pub(super) interfaces: Vec<String>,
    pub(super) pool: Ipv4Net,
    /// Empty for those of the machine.
    pub(super) name_servers: Vec<SocketAddr>,
    pub(super) other_names: OtherNames,
    /// Private names have IPv6 addresses too.
    pub(super) private_ipv6: bool,
    allow: Allow,
    pub(super) block_lists: Vec<PathBuf>,
    pub(super) health: SocketAddr,
    pub(super) connections_max: usize,
    pub(super) connections_per_address_max: usize,
    pub(super) drain: Duration,
    pub(super) via: Via,
    pub(super) pair: Option<Pair>,
}

impl Config {
    /// Reads and validates a file.
    ///
    /// **Errors**: [`Error::Config`].
    pub fn load(path: &Path) -> Result<Self, Error> {
        config::load(path, Self::parse).map_err(Error::Config)
    }

    /// The address in the pool at which workloads can ask about names.
    pub(super) fn name_server(&self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.pool.network().to_bits() + 2)
    }

    pub(super) fn allows(&self, to: SocketAddr) -> bool {
        self.allow.check(to, &BTreeSet::new()).is_ok()
    }

    fn parse(text: &str) -> Result<Self, String> {
        let file: File = config::from_toml(text)?;
        if file.interfaces.is_empty() {
            return Err("`interfaces` is empty: list the network interfaces that receive workload traffic".to_owned());
        }
        let is_name = |name: &&String| {
            let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
            is_plain && (1..=INTERFACE_BYTES_MAX).contains(&name.len()) && *name != "lo"
        };
        if let Some(name) = file.interfaces.iter().find(|name| !is_name(name)) {
            return Err(format!("`interfaces`: `{name}` is not an interface that can receive workload traffic"));
        }
        if file.pair.as_ref().is_some_and(|pair| pair.take_over.is_empty()) {
            return Err(
                "`pair.take_over` is empty: set a command that routes the site's traffic to this gateway".to_owned()
            );
        }
        let limit = |name: &str, value: usize| config::within(name, value, 1..=CONNECTIONS_MAX);
        let per_address = file.connections_per_address_max.unwrap_or(4_096);
        let allow = file.allow.unwrap_or_else(|| vec!["0.0.0.0/0".to_owned(), "::/0".to_owned()]);
        BlockLists::check(&file.block_lists)?;
        Ok(Self {
            block_lists: file.block_lists,
            pool: parse_pool(file.pool.as_deref().unwrap_or("100.127.0.0/16"))
                .map_err(|why| format!("`pool`: {why}"))?,
            name_servers: upstream::parse_all(&file.name_servers)?,
            allow: Allow::parse(&allow).map_err(|why| format!("`allow`: {why}"))?,
            health: file.health.unwrap_or(([0; 4], 8_091).into()),
            connections_max: limit("connections_max", file.connections_max.unwrap_or(20_000))?,
            connections_per_address_max: limit("connections_per_address_max", per_address)?,
            drain: Duration::from_millis(file.drain_ms.unwrap_or(20_000)),
            state: file.state,
            interfaces: file.interfaces,
            other_names: file.other_names,
            private_ipv6: file.private_ipv6,
            via: file.via,
            pair: file.pair,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_invalid_setting() {
        let with = |more: &str| Config::parse(&format!("\u{feff}state = '/x'\r\n{more}"));
        assert_eq!(with("interfaces = ['eth0']\r\n").unwrap().other_names, OtherNames::Forward);
        for (more, needle) in [
            ("", "interfaces"),
            ("interfaces = []", "empty"),
            ("interfaces = ['eth0\" accept']", "not an interface"),
            ("interfaces = ['lo']", "not an interface"),
            ("interfaces = ['a']\npool = '10.0.0.0/24'", "`pool`"),
            ("interfaces = ['a']\nconnections_max = 0", "connections_max"),
            ("interfaces = ['a']\nother_names = 'drop'", "refuse"),
            ("interfaces = ['a']\n[pair]\npeer = '10.0.0.2:1'\ntake_over = []", "take_over"),
        ] {
            let error = with(more).unwrap_err();
            assert!(error.contains(needle), "{error}");
        }
    }
}
