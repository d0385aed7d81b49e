//! Read-only access to a data directory, for processes other than its broker.
//!
//! **Invariant:** nothing is written, locked or repaired; a broker that uses the directory is not affected.

use std::{
    fs,
    io::{ErrorKind, Write},
    ops::ControlFlow,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::{
    Error, dir,
    engine::{View, look_at_state, look_at_state_with_journal, segments::Segments},
    log::{self, Inspection},
    state::{self, RowChange},
};

/// Maximum number of attempts to open a database whose files are deleted while it is being written.
const ATTEMPTS: u32 = 5;
/// Delay between two attempts.
const PAUSE: Duration = Duration::from_millis(100);

/// The identity stored in a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Node ID.
    pub node_id: u64,
    /// The cluster that the node belongs to.
    pub cluster_id: Option<u128>,
    /// The boot counter.
    pub boot: u64,
    /// True if the directory is a copy that has not been marked as the original.
    pub copied: bool,
}

/// Reads the identity stored in a data directory.
///
/// **Errors:** [`Error::IdentityMissing`] if there is none; [`Error::MetaDamaged`].
pub fn identity(path: &Path) -> Result<Identity, Error> {
    let text = dir::read_small(&path.join(dir::NODE_FILE))?;
    let text = text.ok_or_else(|| Error::IdentityMissing { path: path.to_owned(), file: dir::NODE_FILE })?;
    let (node_id, cluster_id) = dir::parse_identity(&text)?;
    let boot = dir::read_small(&path.join(dir::BOOT_FILE))?.and_then(|text| text.trim().parse().ok()).unwrap_or(0);
    Ok(Identity { node_id, cluster_id, boot, copied: dir::is_copy(path)? })
}

/// PID of the process that uses a data directory.
///
/// **Source** proc_locks(5).
pub fn holder(path: &Path) -> Option<u32> {
    let lock = path.join(dir::LOCK_FILE);
    let found = fs::metadata(&lock).ok()?;
    let device = format!("{:02x}:{:02x}", rustix::fs::major(found.dev()), rustix::fs::minor(found.dev()));
    let inode = found.ino().to_string();
    let written: Option<u32> = fs::read_to_string(&lock).ok()?.trim().parse().ok();
    let locks = fs::read_to_string("/proc/locks").ok()?;
    locks.lines().find_map(|line| {
        let mut words = line.split_whitespace().skip(1);
        let (kind, pid, place) = (words.next()?, words.nth(2)?, words.next()?);
        let (on, of) = place.rsplit_once(':')?;
        // Some file systems report another device here, so also compare the PID that the lock's holder wrote into the
        // file.
        let pid = pid.parse::<u32>().ok().filter(|pid| *pid > 0);
        let is_it = kind == "FLOCK" && of == inode && (on == device || (pid.is_some() && pid == written));
        // The PID of a process in another namespace is not visible here.
        is_it.then(|| pid.or(written)).flatten()
    })
}

/// Inspects the Raft log and checks every record.
pub fn log(path: &Path) -> Result<Inspection, Error> {
    let look = || again(|| log::inspect(&Segments::look_at(&path.join(dir::LOG_DIR))?));
    let mut found = look()?;
    for _ in 1..ATTEMPTS {
        if found.damaged_end.is_none() {
            break;
        }
        // A running broker may be writing this tail right now.
        std::thread::sleep(PAUSE);
        found = look()?;
    }
    Ok(found)
}

/// Visits the records of the Raft log from an index onwards, in order, up to the end or the first damaged record.
pub fn records(path: &Path, from: u64, visit: impl FnMut(log::Record) -> ControlFlow<()>) -> Result<(), Error> {
    let engine = again(|| Segments::look_at(&path.join(dir::LOG_DIR)))?;
    log::walk(&engine, from, visit)
}

/// Streams the current state; returns its meta.
pub fn export(path: &Path, mut to: impl Write) -> Result<Vec<u8>, Error> {
    let engine = again(|| look_at_state(&path.join(dir::STATE_DIR)))?;
    let mut meta = Vec::new();
    engine.view(&mut |view: &dyn View| {
        meta = state::export(view, &mut to)?;
        Ok(())
    })?;
    Ok(meta)
}

/// The stored state: its meta, the rows of some tables, and the end of its journal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StateAtRest {
    /// The meta of the last write; `None` if there was none.
    pub meta: Option<Vec<u8>>,
    /// Rows of the requested tables.
    pub rows: Vec<RowChange>,
    /// Last sequence number of the journal.
    pub journal_last: u64,
}

/// Reads the state, with the rows of `tables`.
pub fn state(path: &Path, tables: &[u8]) -> Result<StateAtRest, Error> {
    again(|| {
        let engine = look_at_state(&path.join(dir::STATE_DIR))?;
        let mut found = StateAtRest::default();
        engine.view(&mut |view: &dyn View| {
            let (side, meta, journal_last) = state::head(view)?;
            found = StateAtRest { meta, rows: Vec::new(), journal_last };
            for &table in tables {
                view.iterate(side, &[table], Some(&[table.saturating_add(1)]), &mut |key, value| {
                    let key = key.get(1..).unwrap_or_default().to_vec();
                    found.rows.push(RowChange { table, key, value: Some(value.into()) });
                    ControlFlow::Continue(())
                })?;
            }
            Ok(())
        })?;
        Ok(found)
    })
}

/// Reads the events that were written before a crash, but whose rows were not.
pub fn stored_tail(path: &Path) -> Result<Vec<state::JournalRow>, Error> {
    again(|| state::stored_tail(&*look_at_state_with_journal(&path.join(dir::STATE_DIR))?))
}

/// Visits the records of the history, oldest first.
pub fn history(path: &Path, visit: impl FnMut(u64, &[u8]) -> ControlFlow<()>) -> Result<(), Error> {
    let engine = again(|| look_at_state(&path.join(dir::STATE_DIR)))?;
    state::history::visit(&*engine, 0, u64::MAX, visit)
}

/// Paths of the log and of the state database.
pub fn databases(path: &Path) -> [PathBuf; 2] {
    [path.join(dir::LOG_DIR), path.join(dir::STATE_DIR)]
}

/// Path of the audit journal.
pub fn audit(path: &Path) -> PathBuf {
    path.join(dir::AUDIT_DIR)
}

/// Retries, because a running broker may delete a file while it is being read.
fn again<T>(look: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
    let may_be_gone = |error: &Error| match error {
        Error::Engine { .. } | Error::EngineDamaged { .. } => true,
        Error::Io { source, .. } => matches!(source.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof),
        _ => false,
    };
    for _ in 1..ATTEMPTS {
        match look() {
            Err(error) if may_be_gone(&error) => std::thread::sleep(PAUSE),
            done => return done,
        }
    }
    look()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{
        DataDir,
        engine::open_state,
        log::Log,
        state::{ApplyBatch, StateStore},
    };

    fn record(index: u64) -> log::Record {
        log::Record { id: log::LogId { term: 1, node: 1, index }, payload: log::Payload::Normal(vec![7; 9].into()) }
    }

    #[test]
    fn a_directory_in_use_is_read_and_left_unchanged() {
        let holder = tempfile::tempdir().expect("a directory");
        let path = holder.path().join("data");
        let dir = DataDir::open(&path).expect("opens");
        dir.join_cluster(7).expect("joins");
        let log = Log::open(Arc::new(Segments::open(&dir.log_path()).expect("opens"))).expect("opens");
        let (done, was_done) = std::sync::mpsc::sync_channel(1);
        log.append((1..=3).map(record).collect(), Box::new(move |result| drop(done.send(result))));
        was_done.recv().expect("called").expect("written");
        let store = StateStore::open(open_state(&dir.state_path()).expect("opens")).expect("opens");
        let row = |table, key: u8| RowChange { table, key: vec![key], value: Some([key; 4].as_slice().into()) };
        let write = |rows| ApplyBatch { rows, meta: b"meta".to_vec(), ..ApplyBatch::default() };
        store.write(write(vec![row(3, 1), row(4, 2), row(4, 3)]), true).expect("writes");

        let files = |path: &Path| {
            let names = fs::read_dir(path).expect("reads").map(|entry| entry.expect("reads").file_name());
            let mut names: Vec<_> = names.collect();
            names.sort();
            names
        };
        let before = [files(&path), files(&dir.log_path()), files(&dir.state_path())];
        let found = identity(&path).expect("reads");
        assert_eq!(found, Identity { node_id: dir.node_id(), cluster_id: Some(7), boot: 1, copied: false });
        assert_eq!(super::holder(&path), Some(std::process::id()));
        let inspection = super::log(&path).expect("reads");
        assert_eq!(inspection.bounds.last.map(|id| id.index), Some(3));
        assert_eq!(inspection.damaged_end, None);
        let state = state(&path, &[4]).expect("reads");
        assert_eq!((state.meta.as_deref(), state.rows.len()), (Some(b"meta".as_slice()), 2));
        assert_eq!(
            before,
            [files(&path), files(&dir.log_path()), files(&dir.state_path())],
            "no file was created or deleted"
        );
        store.write(write(vec![row(3, 9)]), true).expect("still writes");
        drop(dir);
        assert_eq!(super::holder(&path), None);
    }

    #[test]
    fn a_missing_directory_is_not_created() {
        let holder = tempfile::tempdir().expect("a directory");
        let path = holder.path().join("data");
        assert!(matches!(identity(&path), Err(Error::IdentityMissing { .. })));
        assert_eq!(super::holder(&path), None);
        assert!(super::log(&path).is_err() && state(&path, &[]).is_err());
        assert!(!path.exists());
    }
}
