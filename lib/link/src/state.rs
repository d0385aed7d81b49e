//! An end's files: `identity.pem` (certificate chain and key) and `state.json` (everything else).
//!
//! Invariants: only their owner can access the directory and its files; a file is synced, then replaces the old one as a whole.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use selvedge_proto::cause;
use selvedge_proto::identity::{Anchors, Authorities, SpiffeId};
use selvedge_proto::os::{self, Exposure};
use selvedge_proto::tls::{self, Identity};
use selvedge_proto::{private_file, state_file};
use serde::{Deserialize, Serialize};

/// Version of `state.json` that this build reads and writes.
pub const STATE_VERSION: u32 = 1;
/// Without `state.json`, the directory can be enrolled again.
pub(crate) const CURE: &str =
    "restore it from a backup, or delete `state.json`, enrol again with `selvedge join`, and revoke the old identity";

const STATE_FILE: &str = "state.json";
const IDENTITY_FILE: &str = "identity.pem";
const LOCK_FILE: &str = "lock";

/// Why state could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Nothing is enrolled in the directory.
    #[error("nothing is enrolled in `{0}`: enrol first")]
    NotEnrolled(String),
    /// A file could not be read or written.
    #[error("file `{path}`: {}", cause::describe(.source))]
    File {
        /// Path of the file.
        path: String,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// Other users can access the directory.
    #[error("directory `{path}` is accessible to other users ({exposure}): {}", Exposure::DIRECTORY_CURE)]
    Exposed {
        /// Path of the directory.
        path: String,
        /// What gives them access.
        exposure: Exposure,
    },
    /// The file is malformed or of an unsupported version.
    #[error("file `{path}` is not valid: {reason}")]
    Malformed {
        /// Path of the file.
        path: String,
        /// The reason.
        reason: String,
    },
    /// A file is damaged or unreadable.
    #[error(transparent)]
    Stored(#[from] state_file::Error),
    /// Another process is using the directory.
    #[error("another process uses `{0}`: stop it first")]
    InUse(String),
    /// The certificate or key cannot be used.
    #[error("identity")]
    Identity(#[from] tls::Error),
}

/// The state of an enrolled end. `Debug` omits the secrets.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct State {
    /// [`STATE_VERSION`].
    pub version: u32,
    /// What was enrolled: `connector`, `workload` or `device`.
    pub kind: String,
    /// The name given at enrolment.
    pub name: String,
    /// Its ID in the cluster.
    pub id: String,
    /// Its SPIFFE ID.
    pub spiffe: SpiffeId,
    /// `host:port` of the web listener used for enrolment.
    pub web: String,
    /// The trust anchors.
    pub anchors: Anchors,
    /// Keys for knocks, base64; the first one is used.
    pub knock_keys: Vec<String>,
    /// The latest list of brokers.
    pub brokers: SignedBrokers,
    /// Login grants, base64.
    pub grants: Vec<String>,
    /// How long to hold a session after its broker's lease has expired.
    pub hold_ms: u64,
    /// SHA-256 of the enrolment secret, so that a repeated enrolment is recognised.
    pub secret_sha256: String,
    /// The last stream number used.
    #[serde(default)]
    pub stream: u64,
}

/// A signed broker list, base64.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedBrokers {
    /// An encoded `BrokerList`.
    pub list: String,
    /// An issuer's signature over it.
    pub signature: String,
    /// Certificate of the signer, DER.
    #[serde(default)]
    pub signer: String,
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("State")
            .field("name", &self.name)
            .field("spiffe", &self.spiffe.to_string())
            .field("web", &self.web)
            .finish_non_exhaustive()
    }
}

impl State {
    /// Reads `state.json` from a directory, along with the history of the certificate authorities.
    ///
    /// **Errors**: [`Error::NotEnrolled`] if the file does not exist; never [`Error::InUse`].
    pub fn load(dir: &Path) -> Result<Self, Error> {
        let path = dir.join(STATE_FILE);
        // Valid JSON with other fields may be a newer build's, and should not be deleted.
        let parse = |bytes: &[u8]| match serde_json::from_slice::<Self>(bytes) {
            Err(error) if !error.is_data() => Err(error),
            parsed => Ok(parsed),
        };
        let parsed =
            state_file::read(&path, CURE, parse)?.ok_or_else(|| Error::NotEnrolled(dir.display().to_string()))?;
        let malformed = |reason: String| Error::Malformed { path: path.display().to_string(), reason };
        let state = parsed.map_err(|error| {
            malformed(format!("unexpected content at line {}, column {}", error.line(), error.column()))
        })?;
        if state.version != STATE_VERSION {
            return Err(malformed(format!("version {} is not supported by this build", state.version)));
        }
        // Without the history, the machine might trust a compromised authority again.
        // An earlier build leaves the history behind when it enrols the directory with another cluster.
        if let Some(history) = Authorities::load(dir)?.filter(|it| it.cluster_id == state.anchors.cluster_id()) {
            state.anchors.set(&history).map_err(|error| malformed(error.to_string()))?;
        }
        Ok(state)
    }

    /// Deletes `state.json` and the cluster's private zones from a directory. Nothing is enrolled there afterwards.
    pub fn forget(dir: &Path) -> Result<(), Error> {
        remove(&dir.join(crate::remembered::FILE_NAME))?;
        remove(&dir.join(STATE_FILE))
    }

    /// Like [`Self::forget`], and deletes the private key too.
    pub fn erase(dir: &Path) -> Result<(), Error> {
        remove(&identity_path(dir))?;
        Self::forget(dir)
    }

    /// Writes `state.json` to a directory.
    ///
    /// **Durability**: synced, then renamed over the old file.
    pub fn save(&self, dir: &Path) -> Result<(), Error> {
        let path = dir.join(STATE_FILE);
        let text = serde_json::to_string_pretty(self)
            .map_err(|error| Error::Malformed { path: path.display().to_string(), reason: error.to_string() })?;
        write_private(&path, text.as_bytes())
    }
}

/// Path of an end's certificate chain and key.
pub fn identity_path(dir: &Path) -> PathBuf {
    dir.join(IDENTITY_FILE)
}

/// Reads an end's certificate chain and key.
pub(crate) fn load_identity(dir: &Path) -> Result<Identity, Error> {
    Identity::load(&identity_path(dir)).map_err(|error| match error {
        tls::Error::Stored(state_file::Error::Damaged { path, cause, .. }) => {
            state_file::Error::Damaged { path, cause, cure: CURE }.into()
        }
        other => Error::Identity(other),
    })
}

/// Path of the file that the running end has locked.
pub fn lock_path(dir: &Path) -> PathBuf {
    dir.join(LOCK_FILE)
}

/// Creates a private directory, or checks that an existing one is accessible to its owner only.
pub fn prepare_dir(dir: &Path) -> Result<(), Error> {
    os::create_private_dir(dir).map_err(|source| file_error(dir, source))?;
    if let Some(exposure) = os::exposure(dir).map_err(|source| file_error(dir, source))? {
        return Err(Error::Exposed { path: dir.display().to_string(), exposure });
    }
    Ok(())
}

/// Writes a file that only its owner can read.
///
/// **Durability**: as [`private_file::replace`].
pub(crate) fn write_private(path: &Path, bytes: &[u8]) -> Result<(), Error> {
    private_file::replace(path, bytes).map_err(|source| file_error(path, source))
}

/// Exclusive use of a state directory for as long as this value lives. Two processes with one identity would keep
/// replacing each other's control streams.
#[derive(Debug)]
pub struct Lock(#[expect(dead_code, reason = "held, never read")] File);

impl Lock {
    /// Acquires the lock.
    ///
    /// **Errors**: [`Error::InUse`] if another process holds it.
    pub fn take(dir: &Path) -> Result<Self, Error> {
        let path = lock_path(dir);
        let file = os::open_lock_file(&path).map_err(|source| file_error(&path, source))?;
        match file.try_lock() {
            Ok(()) => Ok(Self(file)),
            Err(TryLockError::WouldBlock) => Err(Error::InUse(dir.display().to_string())),
            Err(TryLockError::Error(source)) => Err(file_error(&path, source)),
        }
    }
}

/// The state of a running end: held in memory, and written to disk after each change.
pub(crate) struct Store {
    dir: PathBuf,
    state: Mutex<State>,
}

impl Store {
    /// Reads the state and the identity from a directory.
    pub(crate) fn open(dir: &Path) -> Result<(Self, Identity), Error> {
        prepare_dir(dir)?;
        let state = State::load(dir)?;
        let identity = load_identity(dir)?;
        Ok((Self { dir: dir.to_owned(), state: Mutex::new(state) }, identity))
    }

    /// Changes the state and saves it. Blocks for the disk sync, so call it only where blocking is allowed.
    pub(crate) fn update(&self, change: impl FnOnce(&mut State)) -> Result<(), Error> {
        let mut state = self.state.lock();
        change(&mut state);
        state.save(&self.dir)
    }

    /// Reads from the state.
    pub(crate) fn with<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.state.lock())
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }
}

pub(crate) fn remove(path: &Path) -> Result<(), Error> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(file_error(path, error)),
        _ => Ok(()),
    }
}

pub(crate) fn file_error(path: &Path, source: io::Error) -> Error {
    Error::File { path: path.display().to_string(), source }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn the_directory_must_be_private_to_its_owner() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("a/b");
        prepare_dir(&dir).unwrap();
        assert_eq!(fs::metadata(&dir).unwrap().permissions().mode() & 0o777, 0o700);
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o750)).unwrap();
        let refusal = prepare_dir(&dir).unwrap_err().to_string();
        assert!(refusal.ends_with("is accessible to other users (mode 750): run `chmod 700` on it"), "{refusal}");
    }

    #[test]
    fn a_missing_state_is_told_apart_from_a_malformed_one() {
        let temp = tempfile::tempdir().unwrap();
        assert!(matches!(State::load(temp.path()), Err(Error::NotEnrolled(_))));
        fs::write(temp.path().join(STATE_FILE), "{}").unwrap();
        assert!(matches!(State::load(temp.path()), Err(Error::Malformed { .. })));
    }

    #[test]
    fn an_empty_or_truncated_file_is_named_with_the_cure() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        for (state, identity) in [("", ""), ("{\"version\": 1, \"ki", "-----BEGIN CERTIFICATE-----\nMIIB")] {
            write_private(&dir.join(STATE_FILE), state.as_bytes()).unwrap();
            write_private(&identity_path(dir), identity.as_bytes()).unwrap();
            for (file, error) in [(STATE_FILE, State::load(dir).err()), (IDENTITY_FILE, load_identity(dir).err())] {
                let said = error.unwrap().to_string();
                assert!(said.contains(&format!("{file}` is damaged")) && said.contains("selvedge join"), "{said}");
            }
        }
    }

    #[test]
    fn a_second_process_cannot_acquire_the_lock() {
        let temp = tempfile::tempdir().unwrap();
        let first = Lock::take(temp.path()).unwrap();
        assert!(matches!(Lock::take(temp.path()), Err(Error::InUse(_))));
        drop(first);
        Lock::take(temp.path()).unwrap();
    }
}
