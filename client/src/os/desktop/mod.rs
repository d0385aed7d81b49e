//! What Windows and macOS share: `selvedge-client` is the only program there, so it also has the connector.

mod connector;
pub(super) mod launcher;
pub(super) mod machine;
pub(super) mod run;
mod service;
mod system_proxy;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

pub(crate) use launcher::{localhost_services, own_network};
pub(crate) use system_proxy::SystemProxy;

use crate::Profile;
use crate::terminal::telemetry;

/// What users type before a command of the client.
pub(crate) const PROGRAM: &str = "selvedge-client";
/// What `restore` does.
pub(crate) const RESTORE_HELP: &str = "Restore proxy and DNS settings after a crash or power loss";
/// Only the default profile can run `up`.
pub(crate) const SECOND_PROFILE_COMMAND: &str = "proxy";
/// `proxy --system` works.
pub(crate) const HAS_SYSTEM_PROXY: bool = true;

// The commands that Linux has in `selvedge`. A doc comment would become the program's help text.
#[expect(missing_docs)]
#[derive(Debug, clap::Subcommand)]
pub enum SystemCommand {
    /// Enrol and run an app connector
    #[command(subcommand)]
    Connector(connector::Command),
    /// Run `up` as a service that starts with the machine (preview)
    #[command(subcommand)]
    Service(service::Command),
    /// Restore the proxy settings when standard input is closed
    #[command(hide = true)]
    GuardProxy,
}

impl SystemCommand {
    /// Runs the command.
    pub async fn run(self, logs: &telemetry::Flags) -> anyhow::Result<ExitCode> {
        match self {
            Self::Connector(command) => command.run(logs).await?,
            Self::Service(command) => command.run(logs).await?,
            Self::GuardProxy => system_proxy::guard()?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// A path as part of a command that users are told to run. The usual paths have spaces.
pub(crate) fn argument(path: &Path) -> String {
    format!("\"{}\"", path.display())
}

/// The proxy for the client's own connections to `host:port`: the administrator's choice, or else the system's. Blocks.
pub(super) fn proxy_for(address: &str) -> Option<String> {
    let managed = super::managed_setting("Proxy")
        .inspect_err(|error| tracing::warn!(%error, "cannot read `Proxy` in this machine's settings"))
        .ok()?;
    match managed.as_deref().map(str::trim) {
        Some(word) if word.eq_ignore_ascii_case("none") => None,
        Some(url) if !url.eq_ignore_ascii_case("system") => Some(url.to_owned()),
        _ => super::system::proxy_for(address),
    }
}

/// The setting whose presence decides which source supplies `name`. A fingerprint is valid only with its own cluster.
pub(super) fn leading_setting(name: &str) -> &str {
    if name == "Pin" { "Cluster" } else { name }
}

/// A service, which runs this program.
pub(super) struct Job {
    /// `connector` or `client`.
    pub(super) role: &'static str,
    pub(super) arguments: Vec<String>,
    /// Its state directory, which it takes over.
    pub(super) state: PathBuf,
    #[cfg_attr(windows, expect(dead_code, reason = "a Windows service opens its log itself"))]
    pub(super) log: PathBuf,
}

/// Undoes what a client that was killed has left, and says so.
pub(crate) async fn restore(profile: &Profile) -> anyhow::Result<&'static str> {
    system_proxy::restore()?;
    // A running one restores the machine itself.
    if !profile.has_device() {
        crate::up::restore(profile).await?;
    }
    Ok("proxy and DNS settings are restored")
}

/// The command that logs the service in again.
pub(crate) fn service_login(_web: &str) -> String {
    format!("{PROGRAM} page")
}

/// The state directory of the client that runs as a service.
pub(crate) fn service_state() -> PathBuf {
    service::state_dir()
}

/// Stops the client's service. Returns how to start it again; `None` if it was not running. Blocks.
pub(crate) fn stop_service(_profile: &Profile) -> anyhow::Result<Option<String>> {
    super::system::service::stop(service::ROLE)
}
