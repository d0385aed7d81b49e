//! What brokers, services and the installer tell each other about an update.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Error, Version};

/// The file in which a service passes an [`Offer`] to the installer.
pub(crate) const REQUEST: &str = "request";
/// The file that contains [`Running`].
pub(crate) const RUNNING: &str = "running";
/// The file that contains [`Reached`].
pub(crate) const REACHED: &str = "reached";
const REASON_CHARS_MAX: usize = 500;

/// The cluster's instruction to update now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The version to install.
    pub version: Version,
    /// A machine tries each attempt once; a retry has a new ID.
    pub attempt: u64,
}

/// What a service reports to its brokers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Why this service ignores offers, if it does.
    pub unsupported: Option<Unsupported>,
    /// The offered attempt, or else the latest one on this host.
    pub progress: Option<Progress>,
}

/// Why a machine does not update itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum Unsupported {
    #[error("automatic updates need Linux on x86-64 or arm64")]
    System,
    #[error("runs in a container, or outside its standard systemd service")]
    NoService,
    #[error("not installed from a package or tarball")]
    NoPackage,
    #[error("updates are turned off in `/etc/selvedge/update.toml`")]
    Disabled,
    #[error("`/etc/selvedge/update.toml` is invalid or unreadable")]
    InvalidSettings,
    #[error("no valid release key is installed: install a signed package, or add `/etc/selvedge/release.pub`")]
    NoKey,
    #[error("the installer is not enabled: run `systemctl enable --now selvedge-update.path`")]
    NoInstaller,
    #[error("updated with its broker")]
    WithBroker,
}

/// The state of one attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The offered version.
    pub version: Version,
    /// The offer's attempt ID.
    pub attempt: u64,
    /// How far the attempt got.
    pub stage: Stage,
    /// One line that explains a postponement or failure; otherwise empty.
    pub reason: String,
}

/// How far an attempt got. The last three stages are final.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The service is fetching the release.
    Downloading,
    /// The installer is working. The new version may be running, but can still be switched back.
    Installing,
    /// The new version is installed and was ready.
    Updated,
    /// A temporary obstacle; a new attempt may succeed.
    Postponed,
    /// An administrator has to act.
    Failed,
}

impl Progress {
    pub(crate) fn at(offer: &Offer, stage: Stage) -> Self {
        Self { version: offer.version.clone(), attempt: offer.attempt, stage, reason: String::new() }
    }

    pub(crate) fn stopped(offer: &Offer, error: &Error, is_client: bool) -> Self {
        let reason = selvedge_types::printable::line(&error.to_string()).chars().take(REASON_CHARS_MAX).collect();
        Self { reason, ..Self::at(offer, if error.postpones(is_client) { Stage::Postponed } else { Stage::Failed }) }
    }

    pub(crate) fn is_of(&self, offer: &Offer) -> bool {
        self.attempt == offer.attempt && self.version == offer.version
    }
}

/// The installer's recent attempts.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Results {
    #[serde(flatten)]
    pub(crate) latest: Progress,
    /// Newest first.
    pub(crate) earlier: Vec<Progress>,
}

/// A service's readiness, for the installer.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Running {
    pub(crate) version: Version,
    pub(crate) pid: u32,
    pub(crate) connected: bool,
}

/// The destinations whose health checks a connector passes, for the installer.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Reached {
    pub(crate) pid: u32,
    pub(crate) targets: BTreeSet<String>,
}
