//! The configuration file of an agent.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use selvedge_domain::agent::is_network_service;
use selvedge_domain::rows::Transport;
use selvedge_domain::segment::transport_name;
use selvedge_link::dial::Via;
use selvedge_link::service::config;
use serde::{Deserialize, Serialize};

use super::Error;

/// ssh, DNS, DHCP and time.
const ESSENTIALS: [&str; 8] = ["22/tcp", "53/tcp", "53/udp", "67/udp", "68/udp", "123/udp", "546/udp", "547/udp"];
const ESSENTIALS_MAX: usize = 64;

/// Destination ports that need no allow rule, in both directions, and stay open while no process filters the host.
pub(super) type Essentials = BTreeSet<(Transport, u16)>;

/// The file, in TOML.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    state: PathBuf,
    #[serde(default)]
    on_failure: OnFailure,
    essentials: Option<Vec<String>>,
    cgroup: Option<PathBuf>,
    health: Option<SocketAddr>,
    #[serde(default)]
    via: Via,
}

/// What the host does while its agent is stopped or dead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum OnFailure {
    /// Go on with the last rules.
    #[default]
    Keep,
    /// Pass everything.
    Pass,
}

/// A validated configuration.
#[derive(Clone, Debug)]
pub struct Config {
    pub(super) file: PathBuf,
    pub(super) state: PathBuf,
    pub(super) on_failure: OnFailure,
    pub(super) essentials: Essentials,
    /// The processes that count as this host's; all if `None`.
    pub(super) cgroup: Option<PathBuf>,
    pub(super) health: Option<SocketAddr>,
    pub(super) via: Via,
}

impl Config {
    /// Reads and validates a file.
    ///
    /// **Errors**: [`Error::Config`].
    pub fn load(path: &Path) -> Result<Self, Error> {
        config::load(path, |text| Self::parse(path, text)).map_err(Error::Config)
    }

    /// The state directory.
    pub fn state(&self) -> &Path {
        &self.state
    }

    /// Returns true if connections to a port pass without a decision or a record.
    pub(super) fn is_exempt(&self, transport: Transport, port: u16) -> bool {
        is_network_service(transport, port) && self.essentials.contains(&(transport, port))
    }

    /// The settings that a standby needs, as JSON. The file may have changed since the agent accepted it.
    pub(super) fn for_standby(&self) -> String {
        let Self { state, on_failure, cgroup, .. } = self;
        let essentials =
            self.essentials.iter().map(|(transport, port)| format!("{port}/{}", transport_name(*transport)));
        let essentials: Vec<String> = essentials.collect();
        serde_json::json!({ "state": state, "on_failure": on_failure, "essentials": essentials, "cgroup": cgroup, "health": self.health })
            .to_string()
    }

    /// Reads what [`Config::for_standby`] has written.
    pub(super) fn of_standby(path: &Path, json: &str) -> Result<Self, String> {
        Self::validate(path, serde_json::from_str(json).map_err(|error| error.to_string())?)
    }

    fn parse(path: &Path, text: &str) -> Result<Self, String> {
        Self::validate(path, config::from_toml(text)?)
    }

    fn validate(path: &Path, file: File) -> Result<Self, String> {
        let File { state, on_failure, essentials, cgroup, health, via } = file;
        let essentials = essentials.unwrap_or_else(|| ESSENTIALS.map(str::to_owned).into());
        if essentials.len() > ESSENTIALS_MAX {
            return Err(format!("`essentials` can have at most {ESSENTIALS_MAX} ports"));
        }
        if let Some(cgroup) = cgroup.as_ref().filter(|path| !path.join("cgroup.controllers").exists()) {
            return Err(format!("`cgroup`: `{}` is not a directory of a cgroup2 file system", cgroup.display()));
        }
        let essentials = essentials.iter().map(|text| port(text)).collect::<Result<_, _>>()?;
        Ok(Self { file: path.to_owned(), state, on_failure, essentials, cgroup, health, via })
    }
}

fn port(text: &str) -> Result<(Transport, u16), String> {
    let lower = text.trim().to_lowercase();
    match lower.split_once('/').map(|(port, transport)| (port.parse(), transport)) {
        Some((Ok(port @ 1..), "tcp")) => Ok((Transport::Tcp, port)),
        Some((Ok(port @ 1..), "udp")) => Ok((Transport::Udp, port)),
        _ => Err(format!("`essentials`: `{text}` is not a port such as `22/tcp` or `53/udp`")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_gets_the_settings_of_its_agent() {
        let text = "state = '/x'\non_failure = 'pass'\nessentials = ['2222/tcp', '53/udp']";
        let own = Config::parse("f".as_ref(), text).unwrap();
        assert_eq!(format!("{:?}", Config::of_standby("f".as_ref(), &own.for_standby()).unwrap()), format!("{own:?}"));
    }

    #[test]
    fn errors_name_the_invalid_setting() {
        let with = |more: &str| Config::parse("f".as_ref(), &format!("\u{feff}state = '/x'\r\n{more}"));
        assert!(with("").unwrap().essentials.contains(&(Transport::Tcp, 22)));
        assert_eq!(with("essentials = ['2222/TCP']\r\n").unwrap().essentials, [(Transport::Tcp, 2_222)].into());
        for (more, needle) in
            [("essentials = ['22']", "`22/tcp`"), ("on_failure = 'open'", "keep"), ("cgroup = '/etc'", "cgroup2")]
        {
            let error = with(more).unwrap_err();
            assert!(error.contains(needle), "{error}");
        }
    }
}
