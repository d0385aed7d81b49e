//! Backups: one signed file, encrypted to the recovery key, from which an empty server can restore the cluster.
//!
//! Each broker that is an issuer and serves `web` writes its own. The public key is a file, not a row of the state, so
//! that a cluster can be backed up at any cluster version.
//!
//! **Invariant:** a broker cannot read its backups.
//! **Invariant:** the CA keys of an emergency rotation are never encrypted to an earlier recovery key.
//! **Invariant:** a backup is deleted only by the node that wrote it, after it has stored a newer one.

mod archive;
mod audit;
mod contents;
mod fetch;
mod key;
mod mount;
mod names;
mod pieces;
mod report;
mod retention;
mod storage;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use selvedge_api::backups::BackupFile;
use selvedge_broker_audit::{AdminChange, clipped};
use selvedge_broker_core::background;
use selvedge_broker_core::issuer::Seal;
use selvedge_cluster::piece::Cursor;
use selvedge_domain::{State, rolled_back};
use selvedge_proto::jobs;
use selvedge_storage::room::Usage;
use tokio::fs;

use crate::JobsContext;
pub use audit::StoredAudit;
pub use contents::{CONFIG, HISTORY, Manifest, SNAPSHOT, TOTALS, Unpacked};
pub use fetch::{Wanted, fetch, has_later_changes};
pub use key::{PublicKey, RecoveryKey};
pub use pieces::{store_audit, store_changes, store_last_changes};
use report::{Known, Report};
pub use storage::{Bucket, Storage};

/// The action in the audit record of a backup.
pub const CREATE_ACTION: &str = "backup.create";
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How often a broker checks whether a backup is due, and retries one that failed.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// The snapshot, the encrypted file and its stored copy can be on one disk.
const COPIES_MAX: u64 = 3;

/// Why a backup cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The broker has nothing to encrypt to.
    #[error("this broker has no recovery key: run `selvedge backup init`")]
    NoKey,
    /// The broker's copy of the public key is damaged or unreadable.
    #[error(transparent)]
    Key(#[from] selvedge_proto::state_file::Error),
    /// Earlier backups may have revocations that the state has lost.
    #[error("{}: {}", rolled_back::CAUSE, rolled_back::CURE)]
    RolledBack,
    /// The state and the CA's keys might not match.
    #[error("the certificate authority (CA) changed during the backup: try again")]
    CaChanged,
    /// A backup could fill the disk that the broker needs.
    #[error("the disk of `{}` is too full for a backup", .0.display())]
    NoRoom(PathBuf),
    /// A file or the storage failed.
    #[error("cannot {action} `{place}`: {cause}")]
    Access {
        /// What was attempted.
        action: &'static str,
        /// A path or URL.
        place: String,
        /// The error and its causes.
        cause: String,
    },
    /// The backup cannot be read.
    #[error(transparent)]
    Read(io::Error),
    /// The storage has nothing to begin with. Has the reasons for the files that were tried.
    #[error("found no usable `.backup` file{0}")]
    NoBackup(String),
    /// Every backup is later than the time to restore.
    #[error("no backup is as old as `--until`: the oldest is from {}", selvedge_domain::end_date::text(*.0))]
    TooNew(u64),
    /// The key may have been stolen, with the CA of the backups that it opens.
    #[error("`{0}` is newer, and needs another recovery key: use that key, or name an older backup file")]
    KeyReplaced(String),
    /// A copy of the cluster ran next to the original.
    #[error(
        "the storage has changes of two clusters that ran at the same time, as after a rehearsal: name the backup file to \
         begin with, and pass `--until now`"
    )]
    TwoEpochs,
    /// The key's file has other contents.
    #[error("`{}` is not a recovery key: use the file that `selvedge setup` or `selvedge backup init` wrote", .0.display())]
    NotAKey(PathBuf),
    /// The format is unknown.
    #[error("the file is not a backup, or a newer version of Selvedge wrote it")]
    NotABackup,
    /// The backup names another public key.
    #[error("it is encrypted to another recovery key")]
    WrongKey,
    /// The file ends before its signature.
    #[error("the file is truncated: copy it again, or use an earlier backup")]
    Truncated,
    /// Decryption failed.
    #[error("the file is damaged: copy it again, or use an earlier backup")]
    Damaged,
    /// Somebody else encrypted it to the recovery key.
    #[error("it is not signed by the cluster that the recovery key belongs to")]
    Signature,
}

impl Error {
    fn access(action: &'static str, place: String) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::Access { action, place, cause: selvedge_proto::cause::describe(&error) }
    }

    fn file(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        Self::access(action, path.display().to_string())
    }
}

/// The table `backup` of a broker's configuration.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Whether this broker writes backups.
    pub enabled: bool,
    /// Where to store them, instead of `backups` in the data directory.
    pub to: Option<Storage>,
    /// Time between backups.
    pub interval: Duration,
    /// How many are kept, at least.
    pub keep: u32,
}

/// The broker to back up.
pub struct Source {
    /// When and where.
    pub settings: Settings,
    /// Its name.
    pub broker: String,
    /// Its data directory.
    pub data_dir: PathBuf,
    /// The directory of its own keys.
    pub node_dir: PathBuf,
    /// The directory of the CA's keys.
    pub issuer_dir: PathBuf,
    /// How both are sealed.
    pub seal: Seal,
    /// Its configuration file.
    pub config: PathBuf,
    /// The settings from variables and flags, in TOML.
    pub overrides: String,
    /// The files that the configuration names.
    pub files: Vec<PathBuf>,
}

impl Source {
    fn storage(&self) -> Storage {
        self.settings.to.clone().unwrap_or_else(|| Storage::Directory(self.data_dir.join("backups")))
    }

    fn staging_dir(&self) -> PathBuf {
        self.data_dir.join("backup.tmp")
    }
}

/// Enables backups if this broker is to write them.
pub fn enable(context: &JobsContext, source: Source) {
    if source.settings.enabled && context.issuer.is_some() {
        report::describe_metrics();
        let backups = || Arc::new(Backups::new(source, context.anchors.cluster_id(), context.cluster.node()));
        context.backups.get_or_init(backups);
    }
}

/// Writes backups when they are due. Needs a lease: backups of a stale state would displace better ones.
pub async fn schedule(context: Arc<JobsContext>) {
    if let Some(backups) = context.backups.get().cloned() {
        backups.run(context).await;
    }
}

/// One broker's backups.
pub struct Backups {
    source: Source,
    /// Begins each file's name, so that brokers and clusters can share the storage.
    prefix: String,
    /// Ends each name with the node ID. A restore changes it, so a rehearsal never deletes the original's backups.
    suffix: String,
    started: Instant,
    known: Mutex<Known>,
    writing: tokio::sync::Mutex<()>,
    /// Locked while a piece is being stored.
    piece_stored_at: tokio::sync::Mutex<Instant>,
    /// This node's files with audit records, once they have been listed. Locked while they are being stored.
    audit_files: tokio::sync::Mutex<Option<BTreeSet<names::AuditName>>>,
    /// Outlives the job, which starts afresh after each loss of the lease.
    last_check: Mutex<Option<Check>>,
}

#[derive(Clone, Copy)]
struct Check {
    at: Instant,
    ca_revision: u64,
    has_failed: bool,
}

impl Backups {
    fn new(source: Source, cluster_id: [u8; 16], node: u64) -> Self {
        let broker = source.broker.replace(|c: char| !c.is_ascii_alphanumeric() && !"-.".contains(c), "_");
        let prefix = format!("{}{broker}-", names::cluster_prefix(&hex::encode(cluster_id)));
        let suffix = format!("-{node}{}", names::BACKUP);
        Self {
            source,
            prefix,
            suffix,
            started: Instant::now(),
            known: Mutex::default(),
            writing: tokio::sync::Mutex::new(()),
            piece_stored_at: tokio::sync::Mutex::new(Instant::now()),
            audit_files: tokio::sync::Mutex::default(),
            last_check: Mutex::default(),
        }
    }

    /// Ignores a key from before an emergency rotation: the thief may have copied or chosen it.
    pub fn load_key(&self, state: &State) -> Result<PublicKey, Error> {
        PublicKey::load(&self.source.node_dir)?.filter(|key| key.emergency >= last_emergency(state)).ok_or(Error::NoKey)
    }

    /// A damaged key counts: its backups must fail, not be skipped.
    pub fn has_key(&self, state: &State) -> bool {
        !matches!(self.load_key(state), Err(Error::NoKey))
    }

    /// Stores the key that later backups are encrypted to.
    pub fn set_key(&self, key: &PublicKey, state: &State) -> Result<(), Error> {
        let key = PublicKey { emergency: last_emergency(state), ..key.clone() };
        key.store(&self.source.node_dir).map_err(Error::file("write to", &self.source.node_dir))
    }

    /// The directory or URL of the backups.
    pub fn location(&self) -> String {
        self.source.storage().to_string()
    }

    /// How the backups are doing.
    pub fn report(&self, context: &JobsContext) -> Report {
        let mut known = self.known.lock().clone();
        let has_key = match self.load_key(&context.cluster.state()) {
            Err(Error::NoKey) if matches!(PublicKey::load(&self.source.node_dir), Ok(Some(_))) => {
                return Report::of_withdrawn_key(&self.source.broker);
            }
            Err(Error::NoKey) => false,
            key => {
                let recent = known.changes_failure.take().or(known.audit_failure.take());
                known.failure = key.err().map(|error| error.to_string()).or(known.failure).or(recent);
                true
            }
        };
        // It may have been moved since the last check.
        known.exposed_key.take_if(|path| !path.exists());
        known.report(&self.source, has_key, context.cluster.now_ms(), self.started.elapsed())
    }

    /// Asks the storage. Oldest first.
    pub async fn list(&self) -> Result<Vec<BackupFile>, Error> {
        self.prepare_storage().await?;
        let storage = self.source.storage();
        let mut files = Vec::new();
        for (name, bytes) in storage.list(&self.prefix).await.map_err(Error::access("list", storage.to_string()))? {
            files.extend(self.time_in(&name).map(|time_ms| self.file(time_ms, bytes)));
        }
        files.sort_by_key(|file| file.time_ms);
        let is_on_own_disk = storage.shares_disk_with(&self.source.data_dir).await;
        let mut exposed_key = None;
        for dir in self.source.config.parent().into_iter().chain([&*self.source.data_dir]) {
            let path = dir.join("recovery.key");
            exposed_key = exposed_key.or(fs::try_exists(&path).await.is_ok_and(|exists| exists).then_some(path));
        }
        let mut known = self.known.lock();
        known.exposed_key = exposed_key;
        known.files.clone_from(&files);
        known.is_on_own_disk = is_on_own_disk;
        Ok(files)
    }

    /// Writes a backup, then deletes expired ones. **Cancel safety**: the work goes on.
    pub async fn create(self: Arc<Self>, context: Arc<JobsContext>) -> Result<BackupFile, Error> {
        if !self.has_key(&context.cluster.state()) {
            return Err(Error::NoKey);
        }
        if context.cluster.state().rolled_back_ms().is_some() {
            return Err(Error::RolledBack);
        }
        let interrupted = Error::file("back up", &self.source.data_dir);
        let work = background::handle().spawn(async move {
            let _only_writer = self.writing.lock().await;
            let mut written = self.write(&context).await;
            if matches!(written, Err(Error::CaChanged)) {
                written = self.write(&context).await;
            }
            // The next attempt removes what stays.
            let _ = fs::remove_dir_all(self.source.staging_dir()).await;
            match &written {
                Ok(file) => tracing::info!(location = %file.location, bytes = file.bytes, "wrote a backup"),
                Err(error) => tracing::warn!(code = "SE0140", %error, "cannot write a backup"),
            }
            self.known.lock().failure = written.as_ref().err().map(ToString::to_string);
            written
        });
        work.await.map_err(io::Error::other).map_err(interrupted)?
    }

    /// Creates the default directory, or checks that a configured one is mounted.
    async fn prepare_storage(&self) -> Result<(), Error> {
        let Storage::Directory(dir) = self.source.storage() else { return Ok(()) };
        if self.source.settings.to.is_none() {
            return fs::create_dir_all(&dir).await.map_err(Error::file("create", &dir));
        }
        let (failed, node_dir) = (Error::file("list", &dir), self.source.node_dir.clone());
        pieces::blocking(move || mount::check(&dir, &node_dir)).await.map_err(failed)
    }

    async fn run(self: Arc<Self>, context: Arc<JobsContext>) {
        loop {
            jobs::pause(POLL_INTERVAL).await;
            self.known.lock().publish_metrics();
            let revision = context.cluster.state().ca_revision();
            let last = *self.last_check.lock();
            if last.is_some_and(|last| last.ca_revision == revision && last.at.elapsed() < CHECK_INTERVAL) {
                continue;
            }
            let has_key = self.has_key(&context.cluster.state());
            let is_due = has_key && self.is_due(&context).await;
            // The cause is logged, and reported by `health`.
            let is_failing = is_due && self.clone().create(context.clone()).await.is_err();
            if is_failing && !last.is_some_and(|last| last.has_failed) {
                self.audit(&context, &self.location(), "failed").await;
            }
            *self.last_check.lock() = Some(Check { at: Instant::now(), ca_revision: revision, has_failed: is_failing });
            self.delete_old_pieces(context.cluster.node()).await;
        }
    }

    async fn is_due(&self, context: &JobsContext) -> bool {
        let _no_writer = self.writing.lock().await;
        let Ok(files) = self.list().await else { return true };
        let has_failed = self.known.lock().failure.is_some() || self.load_key(&context.cluster.state()).is_err();
        let now_ms = context.cluster.now_ms();
        // Machines refuse a restored CA that they have dropped. The first revision only publishes the existing one.
        let changed = context.cluster.state().ca().filter(|ca| ca.revision > 1 && ca.changed_ms <= now_ms);
        let lacks_ca =
            changed.is_some_and(|ca| !files.iter().any(|file| (ca.changed_ms..=now_ms).contains(&file.time_ms)));
        let lacks_base = self.cursor().is_none();
        has_failed || lacks_ca || lacks_base || retention::is_due(&times_of(&files), now_ms, self.interval_ms())
    }

    /// Records a backup that the broker started by itself.
    pub async fn audit(&self, context: &JobsContext, location: &str, outcome: &str) {
        let record = AdminChange {
            actor: format!("broker/{}", context.cluster.node()),
            actor_name: self.source.broker.clone(),
            action: CREATE_ACTION.to_owned(),
            target: clipped(location),
            outcome: outcome.to_owned(),
            ..AdminChange::default()
        };
        context.audit.note_change(record).await;
    }

    async fn write(self: &Arc<Self>, context: &Arc<JobsContext>) -> Result<BackupFile, Error> {
        let earlier = self.list().await?;
        let staging = self.source.staging_dir();
        // Usually it does not exist.
        let _ = fs::remove_dir_all(&staging).await;
        let needed_bytes = earlier.last().map_or(0, |file| file.bytes.saturating_mul(COPIES_MAX));
        let lacks_room = Usage::of(&self.source.data_dir).is_ok_and(|disk| disk.usable_bytes() < needed_bytes);
        if lacks_room || context.cluster.status().no_room {
            return Err(Error::NoRoom(self.source.data_dir.clone()));
        }
        let time_ms = context.cluster.now_ms();
        let revision = context.cluster.state().ca_revision();
        let key = self.load_key(&context.cluster.state())?;
        let cursor = save_state(context, &staging).await.map_err(Error::file("save the state in", &staging))?;
        let this = self.clone();
        let shared = context.clone();
        let packed = tokio::task::spawn_blocking(move || contents::pack(&shared, &this, &key, time_ms)).await;
        let packed = packed.unwrap_or_else(|error| Err(io::Error::other(error)));
        let path = packed.map_err(Error::file("prepare a backup in", &staging))?;
        if context.cluster.state().ca_revision() != revision {
            return Err(Error::CaChanged);
        }

        let storage = self.source.storage();
        let stored = storage.put(&path, &self.name(time_ms), &self.partial_name()).await;
        let file = self.file(time_ms, stored.map_err(Error::access("write to", storage.to_string()))?);
        self.known.lock().files.push(file.clone());
        if self.cursor().is_none() {
            self.set_cursor(cursor).await?;
        }
        let times_ms = times_of(&earlier);
        for old_ms in retention::expired(&times_ms, time_ms, self.interval_ms(), self.source.settings.keep) {
            if let Err(error) = storage.delete(&self.name(*old_ms)).await {
                tracing::warn!(%error, "cannot delete an expired backup");
                break;
            }
        }
        Ok(file)
    }

    fn interval_ms(&self) -> u64 {
        self.source.settings.interval.as_secs().saturating_mul(1_000)
    }

    fn file(&self, time_ms: u64, bytes: u64) -> BackupFile {
        let location = format!("{}/{}", self.source.storage(), self.name(time_ms));
        BackupFile { broker: self.source.broker.clone(), location, time_ms, bytes }
    }

    fn name(&self, time_ms: u64) -> String {
        format!("{}{}{}", self.prefix, names::time_text(time_ms), self.suffix)
    }

    fn partial_name(&self) -> String {
        format!("{}new{}.partial", self.prefix, self.suffix)
    }

    fn time_in(&self, name: &str) -> Option<u64> {
        names::backup_time_ms(name).filter(|time_ms| self.name(*time_ms) == name)
    }
}

fn last_emergency(state: &State) -> u64 {
    state.ca().map_or(0, |ca| ca.compromised_below)
}

fn times_of(files: &[BackupFile]) -> Vec<u64> {
    files.iter().map(|file| file.time_ms).collect()
}

/// Saves a snapshot with every change that has been acknowledged so far.
async fn save_state(context: &JobsContext, dir: &Path) -> io::Result<Cursor> {
    context.newest().await.map_err(|problem| io::Error::other(problem.detail.to_string()))?;
    fs::create_dir(dir).await?;
    let head = context.cluster.save_snapshot(dir.join(SNAPSHOT)).await.map_err(io::Error::other)?;
    Ok(Cursor { index: head.index, position: head.position, history: head.history })
}
