//! Why a release was not downloaded, accepted or installed.

use std::io;
use std::path::{Path, PathBuf};

use crate::{Unsupported, Version};

/// Each message includes its cause, because it is sent to administrators as text.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum Error {
    #[error(transparent)]
    Unsupported(#[from] Unsupported),
    #[error("cannot {action} `{}`: {cause}", path.display())]
    Io { action: &'static str, path: PathBuf, cause: io::Error },
    #[error("`release.pub` must contain only minisign public keys, and at least one")]
    InvalidKeys,
    #[error("the manifest is signed with a key that this machine does not trust")]
    UnknownKey,
    #[error("the manifest's signature is invalid: copy the release again")]
    InvalidSignature,
    #[error("the manifest is malformed: {0}")]
    InvalidManifest(serde_json::Error),
    #[error("the manifest lists `{0}`, which is not a plain file name")]
    InvalidName(String),
    #[error("the manifest is for {product} {version}, not for selvedge {expected}")]
    OtherRelease { product: String, version: Version, expected: Version },
    #[error("the release has no `{0}`")]
    NotListed(String),
    #[error("`{0}` is too large")]
    TooLarge(String),
    #[error("`{name}` is incomplete: {bytes} of {expected} bytes")]
    Incomplete { name: String, bytes: u64, expected: u64 },
    #[error("`{0}` does not match the hash in the signed manifest: copy the release again")]
    Altered(String),
    #[error("cannot download `{name}`: {cause}")]
    Download { name: String, cause: io::Error },
    #[error("not enough disk space in `{}`: {needed_mib} MiB needed, {free_mib} MiB free", dir.display())]
    NoSpace { dir: PathBuf, needed_mib: u64, free_mib: u64 },
    #[error("version {offered} is not newer than the installed version {installed}")]
    NotNewer { offered: Version, installed: Version },
    #[error("the installer did not respond: see `systemctl status selvedge-update.path selvedge-update.service`")]
    NoResponse,
    #[error("the package manager holds `selvedge` at its version: remove the hold, or skip this machine")]
    Held,
    #[error("the new version depends on the package `{0}`: install or upgrade that first")]
    Dependency(String),
    #[error("the client has open sessions")]
    InUse,
    #[error("the package manager is busy")]
    Busy,
    #[error("another installer is running")]
    AlreadyRunning,
    #[error("{0} was stopped during the update")]
    Stopped(String),
    #[error("`{command}` failed: {output}")]
    Command { command: String, output: String },
    #[error("the new program does not start: {0}")]
    DoesNotStart(Box<Error>),
    #[error("the package contains version {0}, unlike its manifest")]
    OtherProgram(Version),
    #[error("the new version did not start or keep running: see `journalctl -u {0}`")]
    Exited(String),
    #[error("the new version did not become ready in time ({status}): see `journalctl -u {unit}`")]
    NotReady { unit: String, status: String },
    #[error("neither the new nor the previous version became ready: the brokers or an application may be unreachable")]
    Unreachable,
    #[error("the installer was interrupted before it finished")]
    Interrupted,
    /// The message of an error from before an interruption.
    #[error("{0}")]
    Recorded(String),
    #[error("the program was replaced or removed by someone else during the update")]
    Replaced,
    #[error("the update could not be completed or undone, so install the package by hand: {0}")]
    NeedsRepair(Box<Error>),
}

impl Error {
    /// For `map_err`: names the file of an I/O error.
    pub(crate) fn io<E: Into<io::Error>>(action: &'static str, path: &Path) -> impl FnOnce(E) -> Self {
        move |cause| Self::Io { action, path: path.to_owned(), cause: cause.into() }
    }

    /// Whether a later attempt may succeed without an administrator.
    pub(crate) fn is_temporary(&self) -> bool {
        matches!(
            self,
            Self::Download { .. } | Self::InUse | Self::Busy | Self::Stopped(_) | Self::Unreachable | Self::Replaced
        )
    }

    /// Whether the machine's own condition is the cause, which says nothing about the release.
    fn is_local(&self) -> bool {
        matches!(self, Self::Interrupted | Self::Held | Self::Dependency(_) | Self::NoSpace { .. } | Self::Io { .. })
    }

    /// A laptop's own problems only postpone its update, because a failure stops the updates of all clients.
    pub(crate) fn postpones(&self, is_client: bool) -> bool {
        self.is_temporary() || (is_client && self.is_local())
    }
}
