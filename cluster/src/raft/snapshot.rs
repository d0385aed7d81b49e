//! Snapshots of the state: either a checkpoint that shares files with the database, or a stream that was received.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::storage::RaftSnapshotBuilder;
use parking_lot::Mutex;
use prost::Message as _;
use selvedge_domain::state::{Meta, StateHash, Table};
use selvedge_domain::{Id, rows};
use selvedge_proto::peer as wire;
use selvedge_storage::inspect;
use selvedge_storage::state::{self, ApplyBatch, Bridge, StateStore};
use serde::Serialize;

use crate::at_rest::wait_written;
use crate::blocking::Blocking;
use crate::metrics::SNAPSHOTS_TOTAL;
use crate::raft::convert;
use crate::raft::types::{Snapshot, SnapshotMeta, TypeConfig};

/// The rows of a snapshot. Clones share them; their files are removed with the last one.
#[derive(Clone)]
pub enum SnapshotData {
    /// Made on this broker.
    Checkpoint(Arc<Checkpoint>),
    /// Received from another broker, and installed.
    File(Arc<SnapshotFile>),
    /// Just received, with what lets this broker keep its journal and history. Only installed, never sent.
    Received(Arc<SnapshotFile>, Arc<Bridge>),
    /// What converts this broker's own state, which keeps its journal and history. Only installed, never sent.
    Converted(Arc<ApplyBatch>),
}

/// A checkpoint of the database.
pub struct Checkpoint {
    store: Arc<StateStore>,
    snapshot: state::Snapshot,
    dir: PathBuf,
}

impl Drop for Checkpoint {
    fn drop(&mut self) {
        if let Err(error) = self.store.remove_checkpoint(&self.dir) {
            tracing::warn!(%error, path = %self.dir.display(), "old snapshot not removed; retrying at the next start");
        }
    }
}

/// An exported stream, stored in a file.
pub struct SnapshotFile {
    path: PathBuf,
}

impl SnapshotFile {
    /// Takes ownership of a file, which is removed on drop.
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { path }
    }

    /// Checks that a received stream is intact and is what its sender announced; changes nothing. Blocks.
    pub(crate) fn verify(&self, said: &SnapshotMeta) -> io::Result<Meta> {
        let (_, meta, _) = read(&self.path)?;
        if snapshot_meta(&meta)? != *said {
            return Err(convert::invalid("the snapshot is not what its sender announced"));
        }
        Meta::decode(&*meta.domain).map_err(io::Error::other)
    }
}

impl Drop for SnapshotFile {
    fn drop(&mut self) {
        remove(&self.path, fs::remove_file(&self.path));
    }
}

fn remove(path: &Path, result: io::Result<()>) {
    if let Err(error) = result
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, path = %path.display(), "old snapshot not removed; retrying at the next start");
    }
}

impl SnapshotData {
    /// Writes the rows as one stream. Blocks.
    pub(crate) fn write_to(&self, mut to: impl Write) -> io::Result<()> {
        match self {
            Self::Checkpoint(checkpoint) => checkpoint.snapshot.export(to).map(drop).map_err(io::Error::other),
            Self::File(file) => io::copy(&mut BufReader::new(File::open(&file.path)?), &mut to).map(drop),
            Self::Received(..) | Self::Converted(_) => {
                Err(convert::invalid("a snapshot must be installed before it is sent"))
            }
        }
    }
}

/// The snapshot directory and the current snapshot.
#[derive(Clone)]
pub struct Snapshots {
    store: Arc<StateStore>,
    dir: PathBuf,
    blocking: Blocking,
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    made: u64,
    current: Option<Snapshot>,
}

impl Snapshots {
    /// Uses a directory, and empties it first.
    pub(crate) fn new(store: Arc<StateStore>, dir: PathBuf, blocking: Blocking) -> io::Result<Self> {
        match fs::remove_dir_all(&dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        fs::create_dir_all(&dir)?;
        Ok(Self { store, dir, blocking, inner: Arc::default() })
    }

    pub(crate) fn blocking(&self) -> &Blocking {
        &self.blocking
    }

    pub(crate) fn current(&self) -> Option<Snapshot> {
        self.inner.lock().current.clone()
    }

    /// Returns an unused path.
    pub(crate) fn new_path(&self) -> PathBuf {
        let mut inner = self.inner.lock();
        inner.made += 1;
        self.dir.join(inner.made.to_string())
    }

    fn build(&self) -> io::Result<Snapshot> {
        let dir = self.new_path();
        if let Err(error) = self.store.checkpoint(&dir) {
            // Removes what a full disk left behind.
            let _ = self.store.remove_checkpoint(&dir);
            return Err(io::Error::other(error));
        }
        let snapshot = self.store.open_checkpoint(&dir).map_err(io::Error::other)?;
        let meta = snapshot.meta().map_err(io::Error::other)?.unwrap_or_default();
        let meta = snapshot_meta(&decode_meta(&meta)?)?;
        let made = Snapshot {
            meta,
            snapshot: SnapshotData::Checkpoint(Arc::new(Checkpoint { store: self.store.clone(), snapshot, dir })),
        };
        let mut inner = self.inner.lock();
        // A snapshot installed meanwhile is newer, and the log may begin right after it.
        let is_newest = inner.current.as_ref().is_none_or(|current| current.meta.last_log_id <= made.meta.last_log_id);
        let before = if is_newest { inner.current.replace(made.clone()) } else { None };
        drop(inner);
        // Removes its files, which takes a while.
        drop(before);
        ::metrics::counter!(SNAPSHOTS_TOTAL, "kind" => "built").increment(1);
        Ok(made)
    }

    /// Replaces the state with a snapshot. Blocks.
    pub(crate) fn install(&self, data: &SnapshotData) -> io::Result<()> {
        let (file, bridge) = match data {
            SnapshotData::Converted(batch) => {
                self.store.drop_stored_tail().map_err(io::Error::other)?;
                self.store.write(ApplyBatch::clone(batch), true).map_err(io::Error::other)?;
                return self.build().map(drop);
            }
            // A bridge starts from the rows before the first install, and two snapshots may arrive at once.
            SnapshotData::Received(file, bridge) if self.store.installs() == 0 => (file.clone(), bridge.clone()),
            SnapshotData::Received(file, _) | SnapshotData::File(file) => (file.clone(), Arc::default()),
            SnapshotData::Checkpoint(_) => {
                let path = self.new_path();
                let file = Arc::new(SnapshotFile::new(path.clone()));
                let mut writer = BufWriter::new(File::create(&path)?);
                data.write_to(&mut writer)?;
                writer.flush()?;
                (file, Arc::default())
            }
        };
        let meta = self.store.install_with(open(&file.path)?, &bridge).map_err(io::Error::other)?;
        let meta = decode_meta(&meta)?;
        let installed = Snapshot { meta: snapshot_meta(&meta)?, snapshot: SnapshotData::File(file) };
        let before = self.inner.lock().current.replace(installed);
        drop(before);
        ::metrics::counter!(SNAPSHOTS_TOTAL, "kind" => "installed").increment(1);
        Ok(())
    }
}

impl RaftSnapshotBuilder<TypeConfig> for Snapshots {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let this = self.clone();
        self.blocking.run(move || this.build()).await
    }
}

/// What a snapshot file contains.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SnapshotHead {
    /// The cluster's ID in hex; empty if it was not initialised.
    pub cluster_id: String,
    /// Position of the log.
    pub position: Id,
    /// Cluster time, milliseconds.
    pub time_ms: u64,
    /// Hash of the state, in hex.
    pub state_hash: String,
    /// Term of the last entry applied.
    pub term: u64,
    /// Index of the last entry applied.
    pub index: u64,
    /// Voters.
    pub voters: Vec<u64>,
    /// Learners.
    pub learners: Vec<u64>,
    /// Rows of the state.
    pub rows: u64,
    /// Rows per table, by table name; empty tables are left out.
    pub tables: BTreeMap<String, u64>,
    /// Size of the file.
    pub bytes: u64,
    /// Number of the last record of the history.
    #[serde(skip)]
    pub history: u64,
}

impl SnapshotHead {
    /// Reads a whole snapshot file and verifies it. Blocks; needs no cluster.
    ///
    /// **Errors**: the file cannot be read, or is not a complete snapshot.
    pub fn read(path: &Path) -> io::Result<Self> {
        let mut tables = BTreeMap::new();
        let (head, meta, cluster) = read_rows(path, |table, _, _| *tables.entry(table).or_default() += 1)?;
        let tables = tables.into_iter().map(|(table, rows)| match Table::from_number(table) {
            Some(table) => Ok((table.name(), rows)),
            None => Err(convert::invalid("the snapshot is from a later version")),
        });
        let domain = Meta::decode(&*meta.domain).map_err(|_| convert::invalid("the snapshot's metadata is invalid"))?;
        let membership = convert::stored_membership_back(meta.membership.as_ref())?;
        let last = meta.last_applied.unwrap_or_default();
        Ok(Self {
            cluster_id: cluster.map(|cluster| hex::encode(cluster.cluster_id)).unwrap_or_default(),
            position: domain.position.unwrap_or_default(),
            time_ms: domain.time_ms,
            state_hash: hex::encode(domain.state_hash),
            term: last.term,
            index: last.index,
            voters: membership.membership().voter_ids().collect(),
            learners: membership.membership().non_write_voter_ids().collect(),
            rows: head.rows,
            tables: tables.collect::<io::Result<_>>()?,
            bytes: fs::metadata(path)?.len(),
            history: domain.history.map_or(0, |head| head.number),
        })
    }
}

/// Reads a whole stream and checks that its rows match the hash that it names.
fn read(path: &Path) -> io::Result<(state::Head, wire::StateMeta, Option<rows::Cluster>)> {
    read_rows(path, |_, _, _| ())
}

/// [`read`] that also visits each row's table, key and value; after an error, whatever was done with them must be
/// undone.
pub(crate) fn read_rows(
    path: &Path,
    mut visit: impl FnMut(u8, &[u8], &[u8]),
) -> io::Result<(state::Head, wire::StateMeta, Option<rows::Cluster>)> {
    let mut hash = StateHash::default();
    let mut cluster = None;
    let head = state::verify(open(path)?, |table, key, value| {
        hash.add(table, key, value);
        visit(table, key, value);
        if table == Table::Cluster as u8 {
            cluster = rows::Cluster::decode(value).ok();
        }
    });
    let head = head.map_err(io::Error::other)?;
    let meta = decode_meta(&head.meta)?;
    let domain = Meta::decode(&*meta.domain).map_err(|_| convert::invalid("the snapshot's metadata is invalid"))?;
    if !domain.state_hash.is_empty() && domain.state_hash != hash.to_array() {
        return Err(convert::invalid("the snapshot's rows do not match its hash"));
    }
    Ok((head, meta, cluster))
}

/// Writes the current state to a new file, durably. Blocks.
pub(crate) fn save(store: &StateStore, path: &Path) -> io::Result<SnapshotHead> {
    write(path, |to| store.export(to).map(drop))
}

/// Writes the state of a data directory to a new file, durably, whether or not its broker is running. Blocks.
///
/// **Errors**: the directory, the file; an existing file is left alone.
pub fn save_at_rest(dir: &Path, path: &Path) -> io::Result<SnapshotHead> {
    wait_written(dir);
    let mut attempts = 1;
    loop {
        match write(path, |to| inspect::export(dir, to).map(drop)) {
            // A running broker may remove a file while it is being read; then the rows do not match the hash.
            Err(error) if error.kind() == io::ErrorKind::InvalidData && attempts < AT_REST_ATTEMPTS => attempts += 1,
            done => return done,
        }
    }
}

/// Attempts at reading a running broker's state while its rows do not match the hash.
const AT_REST_ATTEMPTS: u32 = 5;

/// Writes a snapshot to a temporary file, reads it back, and only then gives it its name.
fn write(
    path: &Path,
    export: impl FnOnce(&mut BufWriter<File>) -> Result<(), selvedge_storage::Error>,
) -> io::Result<SnapshotHead> {
    let file_name = path.file_name().ok_or_else(|| convert::invalid("the path does not name a file"))?;
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    if path.exists() {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    let mut temporary = file_name.to_owned();
    // Random, because another save or another file may use the name.
    temporary.push(format!(".{:08x}", rand::random::<u32>()));
    let temporary = dir.join(temporary);
    let written = (|| {
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
        let mut to = BufWriter::with_capacity(1 << 20, file);
        export(&mut to).map_err(io::Error::other)?;
        to.into_inner()?.sync_all()?;
        let head = SnapshotHead::read(&temporary)?;
        fs::hard_link(&temporary, path)?;
        File::open(dir)?.sync_all()?;
        Ok(head)
    })();
    remove(&temporary, fs::remove_file(&temporary));
    written
}

pub(crate) fn decode_meta(bytes: &[u8]) -> io::Result<wire::StateMeta> {
    wire::StateMeta::decode(bytes).map_err(|_| convert::invalid("the stored state metadata is invalid"))
}

fn snapshot_meta(meta: &wire::StateMeta) -> io::Result<SnapshotMeta> {
    Ok(SnapshotMeta {
        last_log_id: meta.last_applied.as_ref().map(convert::log_id_back),
        last_membership: convert::stored_membership_back(meta.membership.as_ref())?,
    })
}

fn open(path: &Path) -> io::Result<impl Read> {
    Ok(BufReader::with_capacity(1 << 20, File::open(path)?))
}
