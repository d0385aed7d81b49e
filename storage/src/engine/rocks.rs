//! RocksDB as the engine of the state: writes are not synced, and recovery yields one consistent point in time. The
//! event journal is stored next to it in files of its own, which are synced before anything else is written.

use std::{
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::Arc,
};

use rocksdb::{
    ColumnFamily, DB, DBCompressionType, DBRawIterator, DBRecoveryMode, ErrorKind, InfoLogger, LogLevel,
    MemtableFactory, Options, ReadOptions, Snapshot, WriteOptions, checkpoint::Checkpoint,
};

use super::closing::Database;
use super::{Engine, Op, Pair, Space, View, Visit, WriteBatch, events::Events};
use crate::Error;

/// Size of one memtable.
const WRITE_BUFFER_BYTES: usize = 32 << 20;
/// Total size of the write-ahead logs at which memtables are flushed.
const WAL_BYTES_MAX: u64 = 256 << 20;
/// Number of RocksDB's own info log files to keep.
const INFO_LOG_FILES: usize = 4;
/// Size at which the next info log is started. By default, only a restart does that.
const INFO_LOG_BYTES: usize = 1 << 20;
/// Size at which the manifest, which grows with every flush and compaction, is rewritten. The default is 1 GiB.
const MANIFEST_BYTES: usize = 1 << 20;
/// Unsynced writes are flushed to disk in chunks of this size.
pub(super) const WRITE_OUT_BYTES: u64 = 256 << 10;
/// Threads for flushes and compactions.
const BACKGROUND_JOBS: i32 = 2;
/// RocksDB's encoding overhead per batch, and per change in addition to its key and value.
const BATCH_HEADER_BYTES: usize = 12;
const OP_HEADER_BYTES_MAX: usize = 16;
/// Readahead for scans of a whole space.
const SCAN_BYTES: usize = 4 << 20;
/// Maximum number of files that RocksDB keeps open.
const OPEN_FILES_MAX: i32 = 512;

/// A RocksDB database.
pub struct Rocks {
    db: Database,
    /// `None` if opened read-only.
    events: Option<Events>,
    path: PathBuf,
}

impl Rocks {
    /// Opens or creates the state database.
    pub fn open_state(path: &Path) -> Result<Rocks, Error> {
        #[cfg(target_arch = "x86_64")]
        check_processor()?;
        std::fs::create_dir_all(path).map_err(Error::io("create", path))?;
        let options = options();
        let families = Space::STATE.iter().map(|space| {
            let mut options = options.clone();
            if matches!(space, Space::StateA | Space::StateB) {
                // Rows are written constantly and read only on startup, so sort them when flushing.
                options.set_memtable_factory(MemtableFactory::Vector);
            }
            (space.name(), options)
        });
        let db = DB::open_cf_with_opts(&options, path, families)
            .map_err(|error| failed("open the database", path, error))?;
        let db = Database::new(db);
        let events = Events::open(&path.join(Space::Journal.name()))?;
        Ok(Rocks { db, events: Some(events), path: path.to_owned() })
    }

    /// Opens a database read-only at its current contents, without the event journal. Takes no lock and writes no
    /// files, not even RocksDB's info log.
    pub fn look_at(path: &Path) -> Result<Rocks, Error> {
        #[cfg(target_arch = "x86_64")]
        check_processor()?;
        let mut options = Options::default();
        options.set_info_logger(InfoLogger::new_callback_logger(LogLevel::Fatal, |_, _| ()));
        let opened = DB::list_cf(&options, path)
            .and_then(|names| DB::open_cf_for_read_only(&options, path, names, false))
            .map_err(|error| failed("read the database", path, error))?;
        Ok(Rocks { db: Database::new(opened), events: None, path: path.to_owned() })
    }

    /// [`Rocks::look_at`] with the event journal.
    pub fn look_at_with_journal(path: &Path) -> Result<Rocks, Error> {
        let events = Events::look_at(&path.join(Space::Journal.name()))?;
        Ok(Rocks { events: Some(events), ..Self::look_at(path)? })
    }

    fn family(&self, space: Space) -> Result<&ColumnFamily, Error> {
        self.db.cf_handle(space.name()).ok_or_else(|| Error::Engine {
            what: "find a column family",
            source: Arc::from(Box::from(format!("`{}` not found in `{}`", space.name(), self.path.display()))),
        })
    }

    fn failed(&self, what: &'static str) -> impl FnOnce(rocksdb::Error) -> Error + '_ {
        move |error| failed(what, &self.path, error)
    }
}

impl View for Rocks {
    fn read(&self, space: Space, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.db.get_cf(self.family(space)?, key).map_err(self.failed("read"))
    }

    fn iterate(&self, space: Space, from: &[u8], to: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), Error> {
        if let (Space::Journal, Some(events)) = (space, &self.events) {
            let to = to.map_or(u64::MAX, seq_of);
            return events.iterate(seq_of(from), &mut |seq, row| {
                if seq < to { visit(&seq.to_be_bytes(), row) } else { ControlFlow::Break(()) }
            });
        }
        let rows = self.db.raw_iterator_cf_opt(self.family(space)?, scan(from, to));
        walk(rows, from, visit).map_err(self.failed("iterate"))
    }

    fn last(&self, space: Space) -> Result<Option<Pair>, Error> {
        if let (Space::Journal, Some(events)) = (space, &self.events) {
            let mut last = None;
            events.iterate(events.last().unwrap_or(u64::MAX), &mut |seq, row| {
                last = Some((seq.to_be_bytes().to_vec(), row.to_vec()));
                ControlFlow::Continue(())
            })?;
            return Ok(last);
        }
        last_of(self.db.raw_iterator_cf(self.family(space)?)).map_err(self.failed("find the last key"))
    }
}

impl Engine for Rocks {
    fn write(&self, batch: WriteBatch<'_>, sync: bool) -> Result<(), Error> {
        let frames = BATCH_HEADER_BYTES + OP_HEADER_BYTES_MAX * batch.ops().len();
        let mut native = rocksdb::WriteBatch::with_capacity_bytes(frames + batch.size_bytes());
        let (mut events, mut gone) = (Vec::new(), Vec::new());
        for op in batch.ops() {
            match op {
                Op::Put { space: Space::Journal, key, value } => events.push((seq_of(key), value)),
                Op::Delete { space: Space::Journal, key } => gone.push((seq_of(key), seq_of(key).saturating_add(1))),
                Op::DeleteRange { space: Space::Journal, from, to } => gone.push((seq_of(from), seq_of(to))),
                Op::Put { space, key, value } => native.put_cf(self.family(space)?, key, value),
                Op::Delete { space, key } => native.delete_cf(self.family(space)?, key),
                Op::DeleteRange { space, from, to } => native.delete_range_cf(self.family(space)?, from, to),
            }
        }
        let journal = self.events.as_ref().ok_or(Error::Closed)?;
        journal.append(&events)?;
        if native.is_empty() && gone.is_empty() && !sync {
            return Ok(());
        }
        journal.sync()?;
        let mut options = WriteOptions::default();
        options.set_sync(sync);
        self.db.write_opt(native, &options).map_err(self.failed("write"))?;
        // If a crash prevents this, the leftover rows lie outside the journal's bounds, which this batch has updated.
        gone.into_iter().try_for_each(|(from, to)| journal.remove(from, to))
    }

    fn sync(&self) -> Result<(), Error> {
        self.events.as_ref().ok_or(Error::Closed)?.sync()?;
        self.db.flush_wal(true).map_err(self.failed("sync"))
    }

    fn view(&self, with: &mut dyn FnMut(&dyn View) -> Result<(), Error>) -> Result<(), Error> {
        with(&Moment { rocks: self, at: self.db.snapshot() })
    }

    fn checkpoint(&self, dir: &Path) -> Result<(), Error> {
        Checkpoint::new(&self.db)
            .and_then(|checkpoint| checkpoint.create_checkpoint(dir))
            .map_err(|error| failed("make a checkpoint", dir, error))
    }

    fn open_checkpoint(&self, dir: &Path) -> Result<Arc<dyn Engine>, Error> {
        Ok(Arc::new(Rocks::look_at(dir)?))
    }
}

/// A snapshot of the database.
struct Moment<'a> {
    rocks: &'a Rocks,
    at: Snapshot<'a>,
}

impl View for Moment<'_> {
    fn read(&self, space: Space, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.at.get_cf(self.rocks.family(space)?, key).map_err(self.rocks.failed("read"))
    }

    fn iterate(&self, space: Space, from: &[u8], to: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), Error> {
        let rows = self.at.raw_iterator_cf_opt(self.rocks.family(space)?, scan(from, to));
        walk(rows, from, visit).map_err(self.rocks.failed("iterate"))
    }

    fn last(&self, space: Space) -> Result<Option<Pair>, Error> {
        last_of(self.at.raw_iterator_cf(self.rocks.family(space)?)).map_err(self.rocks.failed("find the last key"))
    }
}

/// The sequence number of a journal key or range bound; a bound shorter than eight bytes counts as 0.
fn seq_of(key: &[u8]) -> u64 {
    match key.first_chunk() {
        Some(seq) => u64::from_be_bytes(*seq),
        None => 0,
    }
}

/// RocksDB is compiled for the CPU instructions set in `.cargo/config.toml`.
#[cfg(target_arch = "x86_64")]
fn check_processor() -> Result<(), Error> {
    if is_x86_feature_detected!("sse4.2") && is_x86_feature_detected!("pclmulqdq") {
        return Ok(());
    }
    let why = "this CPU lacks SSE 4.2 or PCLMULQDQ, which x86-64 servers have had since 2011";
    Err(Error::Engine { what: "open the database", source: Arc::from(Box::from(why)) })
}

pub(super) fn options() -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    options.set_recycle_log_file_num(0);
    options.set_paranoid_checks(true);
    options.set_write_buffer_size(WRITE_BUFFER_BYTES);
    options.set_max_total_wal_size(WAL_BYTES_MAX);
    options.set_max_background_jobs(BACKGROUND_JOBS);
    // There is only one writer at a time.
    options.set_allow_concurrent_memtable_write(false);
    options.set_max_open_files(OPEN_FILES_MAX);
    options.set_keep_log_file_num(INFO_LOG_FILES);
    options.set_max_log_file_size(INFO_LOG_BYTES);
    options.set_max_manifest_file_size(MANIFEST_BYTES);
    options.set_log_level(LogLevel::Warn);
    options.set_compression_type(DBCompressionType::Lz4);
    // Otherwise the next sync of the log waits until all of this data is on disk.
    options.set_bytes_per_sync(WRITE_OUT_BYTES);
    options.set_wal_bytes_per_sync(WRITE_OUT_BYTES);
    options
}

pub(super) fn scan(from: &[u8], to: Option<&[u8]>) -> ReadOptions {
    let mut options = ReadOptions::default();
    match to {
        Some(to) => options.set_iterate_upper_bound(to),
        None if from.is_empty() => {
            // A scan of a whole space reads each block only once.
            options.set_readahead_size(SCAN_BYTES);
            options.fill_cache(false);
        }
        None => {}
    }
    options
}

pub(super) fn walk(mut rows: DBRawIterator<'_>, from: &[u8], visit: &mut Visit<'_>) -> Result<(), rocksdb::Error> {
    rows.seek(from);
    while let Some((key, value)) = rows.item() {
        if let ControlFlow::Break(()) = visit(key, value) {
            return Ok(());
        }
        rows.next();
    }
    rows.status()
}

fn last_of(mut rows: DBRawIterator<'_>) -> Result<Option<Pair>, rocksdb::Error> {
    rows.seek_to_last();
    if let Some((key, value)) = rows.item() {
        return Ok(Some((key.to_vec(), value.to_vec())));
    }
    rows.status().map(|()| None)
}

/// RocksDB reports a full disk, a read-only disk and a held lock only in the error text.
pub(super) fn failed(what: &'static str, path: &Path, error: rocksdb::Error) -> Error {
    let text = error.as_ref();
    if text.contains("No space left") {
        return Error::NoSpace { path: path.to_owned() };
    }
    if text.contains("Read-only file system") {
        return Error::ReadOnly { path: path.to_owned() };
    }
    if text.contains("lock hold by current process") || (text.contains("/LOCK") && text.contains("unavailable")) {
        return Error::Locked { path: path.to_owned(), holder: String::new() };
    }
    if error.kind() == ErrorKind::Corruption {
        return Error::EngineDamaged { path: path.to_owned(), source: Arc::new(error) };
    }
    Error::Engine { what, source: Arc::new(error) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_whose_contents_do_not_grow_stays_small() {
        let dir = tempfile::tempdir().unwrap();
        let db = Database::new(DB::open(&options(), dir.path()).unwrap());
        // The manifest records the first and last key of every table that is written.
        let key = vec![7_u8; MANIFEST_BYTES / 32];
        for round in 0..40_u8 {
            db.put(&key, [round]).unwrap();
            db.compact_range(None::<&[u8]>, None::<&[u8]>);
        }
        let files = std::fs::read_dir(dir.path()).unwrap();
        let bytes: u64 = files.filter_map(|file| file.unwrap().metadata().ok()).map(|file| file.len()).sum();
        assert!(bytes < 2 * MANIFEST_BYTES as u64, "{bytes}");
    }
}
