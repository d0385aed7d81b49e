//! Continuous backups: between full backups, committed changes go to the same storage in pieces.
//!
//! This needs no lease, because what was committed is never stale.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use selvedge_cluster::piece::{Collected, Cursor};
use selvedge_proto::{jobs, private_file, state_file};
use serde::{Deserialize, Serialize};
use tokio::fs;

use super::archive::Writer;
use super::names::PieceName;
use super::{Backups, Error, Storage};
use crate::JobsContext;

/// The entry of a piece's file.
pub(super) const ENTRY: &str = "piece";
const INTERVAL: Duration = Duration::from_secs(15);
const TEST_INTERVAL: Duration = Duration::from_secs(1);
/// Entries without an event are stored this seldom, but before the log drops them.
const IDLE_INTERVAL: Duration = Duration::from_secs(600);
/// Failures in a row after which `health` reports them.
const FAILURES_MAX: u32 = 3;
const LAST_TIMEOUT: Duration = Duration::from_secs(4);
const CURSOR_FILE: &str = "backup.cursor";

/// How far the log has been stored, and where.
#[derive(Serialize, Deserialize)]
struct Progress {
    location: String,
    cursor: Cursor,
}

/// Stores the changes of every few seconds.
pub async fn store_changes(context: Arc<JobsContext>, is_test: bool) {
    let Some(backups) = context.backups.get().cloned() else { return };
    let mut failures = 0;
    loop {
        jobs::pause(if is_test { TEST_INTERVAL } else { INTERVAL }).await;
        let now_ms = context.cluster.now_ms();
        let stored = backups.store_recent(&context).await;
        failures = if stored.is_ok() { 0 } else { failures + 1 };
        let mut known = backups.known.lock();
        match stored {
            Ok(true) => (known.changes_ms, known.changes_failure) = (now_ms, None),
            Ok(false) => known.changes_failure = None,
            Err(error) if failures >= FAILURES_MAX => {
                if known.changes_failure.replace(error.to_string()).is_none() {
                    tracing::warn!(code = "SE0140", %error, "cannot back up recent changes; retrying");
                }
            }
            Err(error) => tracing::debug!(%error, "cannot back up recent changes; retrying"),
        }
    }
}

/// Stores the audit records of every few seconds. A job of its own, so that a long backlog does not delay changes.
pub async fn store_audit(context: Arc<JobsContext>, is_test: bool) {
    let Some(backups) = context.backups.get().cloned() else { return };
    let mut failures = 0;
    loop {
        jobs::pause(if is_test { TEST_INTERVAL } else { INTERVAL }).await;
        let error = backups.store_audit(&context).await.err();
        failures = if error.is_none() { 0 } else { failures + 1 };
        if let Some(error) = error.as_ref().filter(|_| failures == FAILURES_MAX) {
            tracing::warn!(code = "SE0140", %error, "cannot back up recent audit records; retrying");
        }
        backups.known.lock().audit_failure = error.filter(|_| failures >= FAILURES_MAX).map(|it| it.to_string());
    }
}

/// Stores the last changes and audit records of a broker that is stopping.
pub async fn store_last_changes(context: &Arc<JobsContext>) {
    let Some(backups) = context.backups.get() else { return };
    let both = async { tokio::join!(backups.store_recent(context), backups.store_audit(context)) };
    if !matches!(tokio::time::timeout(LAST_TIMEOUT, both).await, Ok((Ok(_), Ok(())))) {
        tracing::warn!(code = "SE0140", "stopping without a backup of the last changes or audit records");
    }
}

impl Backups {
    /// `None` if the next piece would follow no full backup.
    pub(super) fn cursor(&self) -> Option<Cursor> {
        let path = self.source.node_dir.join(CURSOR_FILE);
        let read = state_file::read(&path, "the next backup replaces it", |it| serde_json::from_slice::<Progress>(it));
        state_file::or_report(read).filter(|it| it.location == self.location()).map(|it| it.cursor)
    }

    pub(super) async fn set_cursor(&self, cursor: Cursor) -> Result<(), Error> {
        let path = self.source.node_dir.join(CURSOR_FILE);
        let failed = Error::file("write", &path);
        let progress = Progress { location: self.location(), cursor };
        blocking(move || private_file::replace(&path, &serde_json::to_vec(&progress)?)).await.map_err(failed)
    }

    /// Returns true if every change so far is stored.
    async fn store_recent(self: &Arc<Self>, context: &Arc<JobsContext>) -> Result<bool, Error> {
        let mut stored_at = self.piece_stored_at.lock().await;
        let state = context.cluster.state();
        if !self.has_key(&state) || state.rolled_back_ms().is_some() {
            return Ok(false);
        }
        let Some(cursor) = self.cursor() else {
            self.last_check.lock().take_if(|check| !check.has_failed);
            return Ok(false);
        };
        let is_idle = (cursor.position, cursor.history) == (state.position(), state.history().number);
        drop(state);
        if is_idle && stored_at.elapsed() < IDLE_INTERVAL {
            return Ok(true);
        }
        if context.cluster.status().no_room {
            return Err(Error::NoRoom(self.source.data_dir.clone()));
        }
        let staged = self.source.data_dir.join("backup-changes.tmp");
        let stored = self.store_piece(context, cursor, &staged).await;
        // The next piece overwrites what stays.
        let _ = fs::remove_file(&staged).await;
        if matches!(stored, Ok(true)) {
            *stored_at = Instant::now();
        }
        stored.map(|is_stored| is_stored || is_idle)
    }

    async fn store_piece(&self, context: &JobsContext, cursor: Cursor, staged: &Path) -> Result<bool, Error> {
        let cluster = context.cluster.clone();
        let collected = blocking(move || cluster.piece_after(&cursor)).await;
        let (bytes, end, state) = match collected.map_err(Error::file("read the log in", &self.source.data_dir))? {
            Collected::Piece { bytes, end, state } => (bytes, end, state),
            Collected::Nothing => return Ok(false),
            Collected::Unavailable => {
                tracing::info!(
                    "the log no longer has the recent changes, or they do not fit into a piece; a full backup follows"
                );
                let path = self.source.node_dir.join(CURSOR_FILE);
                return fs::remove_file(&path).await.map(|()| false).map_err(Error::file("delete", &path));
            }
        };
        // Checked against the piece's own state, which may include an emergency rotation.
        let key = self.load_key(&state)?;
        let name = PieceName {
            first: cursor.index + 1,
            last: end.index,
            time_ms: state.time_ms(),
            epoch: end.position.epoch,
            node: context.cluster.node(),
        };
        drop(state);
        let (issuer, path) = (context.issuer.clone(), staged.to_owned());
        let pack = move || {
            let issuer = issuer.ok_or_else(|| io::Error::other("this broker is not an issuer"))?;
            let mut writer = Writer::new(std::fs::File::create(path)?, &key)?;
            writer.add(ENTRY, bytes.as_slice())?;
            writer.finish(&issuer).map(drop)
        };
        blocking(pack).await.map_err(Error::file("write", staged))?;
        self.put_in(&self.source.storage().changes(), staged, &name.text(&self.prefix)).await?;
        self.set_cursor(end).await.map(|()| true)
    }

    /// Stores a file in a folder of the storage.
    pub(super) async fn put_in(&self, folder: &Storage, file: &Path, name: &str) -> Result<(), Error> {
        self.prepare_storage().await?;
        if let Storage::Directory(dir) = folder
            && !fs::try_exists(dir).await.map_err(Error::file("read", dir))?
        {
            fs::create_dir(dir).await.map_err(Error::file("create", dir))?;
        }
        let stored = folder.put(file, name, &self.partial_name()).await;
        stored.map(drop).map_err(Error::access("write to", folder.to_string()))
    }

    /// Deletes this node's pieces from before its oldest full backup, once that has changed.
    pub(super) async fn delete_old_pieces(&self, node: u64) {
        let oldest_ms = self.known.lock().files.iter().map(|file| file.time_ms).min();
        let Some(oldest_ms) = oldest_ms.filter(|it| *it > self.known.lock().pieces_since_ms) else { return };
        let storage = self.source.storage().changes();
        let deleted = async {
            for (name, _) in storage.list(&self.prefix).await? {
                if PieceName::parse(&name).is_some_and(|it| it.node == node && it.time_ms < oldest_ms) {
                    storage.delete(&name).await?;
                }
            }
            io::Result::Ok(())
        };
        match deleted.await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(%error, "cannot delete expired changes");
            }
            _ => self.known.lock().pieces_since_ms = oldest_ms,
        }
    }
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(io::Error::other(error)))
}
