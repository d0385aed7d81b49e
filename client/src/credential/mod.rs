//! Credentials for servers, kept in files where stock programs read them.
//!
//! **Invariant:** a private key never leaves the user's own directory, and a certificate is replaced atomically.

pub(crate) mod postgres;
pub(crate) mod setup;

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use selvedge_link::{clock, state};
use selvedge_proto::identity::sha256;
use selvedge_proto::{private_file, tls};
use selvedge_session::credential::{CredentialRequest, Issuance};
use selvedge_types::name::Host;
use serde::{Deserialize, Serialize};

use crate::terminal::context;

/// A credential is replaced this long before it expires, because the server's clock may be ahead.
const RENEW_BEFORE_MS: u64 = 100_000;
/// Of a key, its credential and its [`Issued`]. `ssh` looks for a certificate under that name.
const ENDINGS: [&str; 3] = ["", "-cert.pub", ".json"];
/// Targets share this many locks, so that few wait for another's answer.
const LOCKS: u8 = 64;
const LOCK_INTERVAL: std::time::Duration = std::time::Duration::from_millis(20);
/// The name of a file must have room for a host too.
const ACCOUNT_BYTES_MAX: usize = 64;

/// A kind of server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Kind {
    Ssh,
    Kubernetes,
    Postgres,
}

/// A server, and an account on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) kind: Kind,
    /// Empty for Kubernetes.
    pub(crate) account: String,
    pub(crate) host: String,
    pub(crate) port: u16,
}

/// A credential that is in its file.
pub(crate) struct Stored {
    pub(crate) key: PathBuf,
    /// Has the certificate or token.
    pub(crate) path: PathBuf,
    /// When to replace it, on this machine's clock.
    pub(crate) renew_ms: u64,
}

/// The broker has refused a credential, with this text for the user.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Refused(String);

/// What is known about the credential in a file.
#[derive(Serialize, Deserialize)]
struct Issued {
    /// The identity of the client that got it.
    holder: String,
    issued_ms: u64,
    renew_ms: u64,
}

impl Kind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Ssh => "ssh",
            Self::Kubernetes => "kubernetes",
            Self::Postgres => "postgres",
        }
    }

    fn default_port(self) -> u16 {
        match self {
            Self::Ssh => 22,
            Self::Kubernetes => 6443,
            Self::Postgres => 5432,
        }
    }

    /// The directory of this user's credentials.
    fn dir(self) -> anyhow::Result<PathBuf> {
        Ok(std::path::absolute(context::home()?)?.join("credentials").join(self.name()))
    }
}

impl Target {
    /// Parses `ACCOUNT@HOST[:PORT]`, or `HOST[:PORT]` for Kubernetes.
    pub(crate) fn parse(kind: Kind, text: &str) -> anyhow::Result<Self> {
        let text = text.trim_start_matches("https://").trim_end_matches('/');
        let (account, address) = text.rsplit_once('@').unwrap_or(("", text));
        match kind {
            Kind::Kubernetes => ensure!(account.is_empty(), "expected HOST:PORT: a token has all your accounts"),
            _ => ensure!(!account.is_empty(), "expected ACCOUNT@HOST or ACCOUNT@HOST:PORT"),
        }
        let with_port = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
        let (host, port) = with_port.unwrap_or((address, kind.default_port()));
        Ok(Self { kind, account: account.to_owned(), host: host.trim_matches(['[', ']']).to_owned(), port })
    }

    /// Returns a credential from its file, or else from `request`. `None` if the server has no such credential for this user.
    ///
    /// Parallel calls for one target wait for the first.
    pub(crate) async fn credential(
        &self,
        holder: &str,
        request: impl AsyncFnOnce(CredentialRequest) -> anyhow::Result<Issuance>,
    ) -> anyhow::Result<Option<Stored>> {
        let Some(name) = self.file_name() else { return Ok(None) };
        let dir = self.kind.dir()?;
        dir.parent().into_iter().chain([&*dir]).try_for_each(state::prepare_dir)?;
        let [key, path, notes] = ENDINGS.map(|ending| dir.join(format!("{name}{ending}")));
        let stored = |renew_ms| Stored { key: key.clone(), path: path.clone(), renew_ms };
        let fresh = || {
            let issued: Issued = serde_json::from_slice(&fs::read(&notes).ok()?).ok()?;
            let is_fresh = issued.holder == holder && (issued.issued_ms..issued.renew_ms).contains(&clock::unix_ms());
            (is_fresh && path.exists()).then(|| stored(issued.renew_ms))
        };
        if let Some(stored) = fresh() {
            return Ok(Some(stored));
        }
        let _lock = lock(&dir.join(format!("{}.lock", sha256(name.as_bytes())[0] % LOCKS))).await?;
        if let Some(stored) = fresh() {
            return Ok(Some(stored));
        }
        let csr = if self.kind == Kind::Kubernetes { Vec::new() } else { tls::csr(&tls::stored_key(&key)?)? };
        let Self { kind, account, host, port } = self.clone();
        let issued_ms = clock::unix_ms();
        match request(CredentialRequest { kind: kind.name().to_owned(), host, port, account, csr }).await? {
            Issuance::NotApplicable => {
                // Leaves no file for each host that `ssh` has asked about. A missing one is no error.
                let _ = [&key, &path, &notes].map(fs::remove_file);
                Ok(None)
            }
            Issuance::Refused(reason) => Err(Refused(reason).into()),
            Issuance::Issued { text, life_ms } => {
                let renew_ms = issued_ms + life_ms - RENEW_BEFORE_MS.min(life_ms / 3);
                let issued = serde_json::to_vec(&Issued { holder: holder.to_owned(), issued_ms, renew_ms })?;
                for (path, bytes) in [(&path, text.as_bytes()), (&notes, &issued)] {
                    private_file::replace(path, bytes).with_context(|| format!("cannot write `{}`", path.display()))?;
                }
                Ok(Some(stored(renew_ms)))
            }
        }
    }

    /// As `ssh` builds it from [`setup`]'s template. `None` for what cannot be an account or host of an application.
    fn file_name(&self) -> Option<String> {
        let is_plain = |text: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || "_.-:".contains(c));
        let Self { account, host, port, .. } = self;
        let is_valid =
            is_plain(account) && account.len() <= ACCOUNT_BYTES_MAX && is_plain(host) && Host::parse(host).is_ok();
        is_valid.then(|| format!("{account}@{host}_{port}"))
    }
}

/// Deletes the credentials of an identity that ends. Whatever cannot be deleted expires within minutes.
pub(crate) fn forget(holder: &str) {
    let dirs = [Kind::Ssh, Kind::Kubernetes, Kind::Postgres]
        .into_iter()
        .filter_map(|kind| fs::read_dir(kind.dir().ok()?).ok());
    for notes in dirs.flatten().flatten().map(|entry| entry.path()) {
        let Some(key) = notes.to_str().and_then(|path| path.strip_suffix(".json")) else { continue };
        let issued = fs::read(&notes).ok().and_then(|bytes| serde_json::from_slice::<Issued>(&bytes).ok());
        if issued.is_some_and(|issued| issued.holder == holder) {
            let _ = ENDINGS.map(|ending| fs::remove_file(format!("{key}{ending}")));
        }
    }
}

async fn lock(path: &Path) -> anyhow::Result<File> {
    let file = File::create(path).with_context(|| format!("cannot create `{}`", path.display()))?;
    // By polling, so that the caller's time limit also ends the wait.
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(fs::TryLockError::WouldBlock) => tokio::time::sleep(LOCK_INTERVAL).await,
            Err(error) => return Err(error).context("cannot lock the credentials"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_never_names_a_file_elsewhere() {
        let name = |text: &str| Target::parse(Kind::Ssh, text).unwrap().file_name();
        assert_eq!(name("deploy@db1.internal").unwrap(), "deploy@db1.internal_22");
        assert_eq!(name("deploy@fd00::1:2222").unwrap(), "deploy@fd00::1_2222");
        for text in ["../x@db1.internal", "a@../db1", "a,b@db1.internal", "a\n@db1.internal"] {
            assert_eq!(name(text), None, "{text}");
        }
    }
}
