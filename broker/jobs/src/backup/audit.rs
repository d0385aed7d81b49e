//! The audit log in the storage of the backups. New records go there in small files, which one file replaces once their
//! segment is sealed.
//!
//! **Shape:** a file's entries are numbered from 0, and hold records that are each preceded by a big-endian `u32` length.
//! **Invariant:** a file is deleted only by the node that wrote it: once another file has its records, or once the journal
//! has dropped them and it is older than every backup.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use selvedge_broker_core::issuer::Issuer;
use selvedge_storage::audit::{Copy as StreamCopy, Journal, Options, Record, Stored, StreamId};
use tokio::runtime::Handle;

use super::archive::{self, Writer};
use super::names::AuditName;
use super::pieces::blocking;
use super::{Backups, Error, PublicKey, RecoveryKey, Storage};
use crate::JobsContext;

const ENTRY_BYTES: usize = 1 << 20;
/// Files that a restore downloads at a time.
const DOWNLOADS_MAX: usize = 16;

/// Records of one stream, within one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Span {
    stream: StreamId,
    first: u64,
    last: u64,
}

/// A segment of the journal.
struct Segment {
    span: Span,
    is_sealed: bool,
}

impl Backups {
    /// Stores the audit records that the storage lacks. The default directory gets none: it shares the journal's disk.
    pub(super) async fn store_audit(&self, context: &JobsContext) -> Result<(), Error> {
        let state = context.cluster.state();
        if self.source.settings.to.is_none() || !self.has_key(&state) || state.rolled_back_ms().is_some() {
            return Ok(());
        }
        let (Some(issuer), key) = (context.issuer.clone(), self.load_key(&state)?) else { return Ok(()) };
        if context.cluster.status().no_room {
            return Err(Error::NoRoom(self.source.data_dir.clone()));
        }
        drop(state);
        self.store_journal(context.audit.journal(), &issuer, &key).await
    }

    pub(super) async fn store_journal(
        &self,
        journal: &Arc<Journal>,
        issuer: &Arc<Issuer>,
        key: &PublicKey,
    ) -> Result<(), Error> {
        let storage = self.source.storage().audit();
        let mut cached = self.audit_files.lock().await;
        // After a failure, the storage is asked again.
        let mut files = match cached.take() {
            Some(files) => files,
            None => {
                let listed = list(&storage, &self.prefix).await.map_err(Error::access("list", storage.to_string()))?;
                let names = listed.into_iter().map(|file| file.name);
                names.filter(|name| name.stream.broker == journal.stream().broker).collect()
            }
        };
        let shared = journal.clone();
        let segments = blocking(move || segments(&shared)).await.map_err(Error::file("read", journal.root()))?;
        let staged = self.source.data_dir.join("backup-audit.tmp");
        for span in Vec::from_iter(segments.iter().filter_map(|segment| missing(segment, key.tag(), &files))) {
            let (shared, signer, public, path) = (journal.clone(), issuer.clone(), key.clone(), staged.clone());
            let packed = blocking(move || pack(&shared, span, &signer, &public, &path)).await;
            let (time_ms, is_whole) = packed.map_err(Error::file("write", &staged))?;
            let name = AuditName { key: key.tag(), stream: span.stream, first: span.first, last: span.last, time_ms };
            let stored = self.put_in(&storage, &staged, &name.text(&self.prefix)).await;
            // The next file overwrites what stays.
            let _ = tokio::fs::remove_file(&staged).await;
            stored?;
            // Earlier files may have what is now damaged in the journal.
            if is_whole {
                let replaced =
                    files_from(&files, name.key, span.stream, span.first).take_while(|it| it.last <= span.last);
                let replaced = Vec::from_iter(replaced);
                self.delete_audit_files(&storage, replaced, &mut files).await;
            }
            files.insert(name);
        }
        let oldest_ms = self.known.lock().files.iter().map(|file| file.time_ms).min().unwrap_or(0);
        self.delete_audit_files(&storage, expired(&segments, &files, oldest_ms), &mut files).await;
        *cached = Some(files);
        Ok(())
    }

    /// A storage that refuses deletions must not stop the backup.
    async fn delete_audit_files(&self, storage: &Storage, names: Vec<AuditName>, files: &mut BTreeSet<AuditName>) {
        files.retain(|name| names.binary_search(name).is_err());
        for name in names {
            if let Err(error) = storage.delete(&name.text(&self.prefix)).await {
                tracing::warn!(%error, "cannot delete audit records from the storage of the backups");
                return;
            }
        }
    }
}

/// The segments of this broker's streams.
fn segments(journal: &Journal) -> io::Result<Vec<Segment>> {
    let mut segments = Vec::new();
    for (stream, end) in journal.ends() {
        for stored in Stored::of(journal.root(), stream).map_err(io::Error::other)? {
            let span = Span { stream, first: stored.first_seq, last: stored.last_seq.unwrap_or(end) };
            segments.push(Segment { span, is_sealed: stored.last_seq.is_some() || stream != journal.stream() });
        }
    }
    Ok(segments)
}

/// What to store of a segment: all of a sealed one, unless one file has it; the new records of the open one.
fn missing(segment: &Segment, key: u32, files: &BTreeSet<AuditName>) -> Option<Span> {
    let Span { stream, first, last } = segment.span;
    let mut own = files_from(files, key, stream, first).take_while(|it| it.first <= last);
    let first = if segment.is_sealed {
        if own.any(|it| it.first == first && it.last >= last) {
            return None;
        }
        first
    } else {
        own.map(|it| it.last + 1).max().unwrap_or(first)
    };
    (first <= last).then_some(Span { stream, first, last })
}

/// The files of a recovery key and a stream, from a record on.
fn files_from(files: &BTreeSet<AuditName>, key: u32, stream: StreamId, first: u64) -> impl Iterator<Item = AuditName> {
    files
        .range(AuditName::start(key, stream, first)..)
        .copied()
        .take_while(move |it| (it.key, it.stream) == (key, stream))
}

/// The files from before a time whose records the journal has dropped, in order.
fn expired(segments: &[Segment], files: &BTreeSet<AuditName>, before_ms: u64) -> Vec<AuditName> {
    let mut kept_from = BTreeMap::new();
    for Segment { span, .. } in segments {
        kept_from.entry(span.stream).or_insert(span.first);
    }
    let is_dropped = |name: &AuditName| kept_from.get(&name.stream).is_none_or(|first| name.last < *first);
    files.iter().copied().filter(|name| name.time_ms < before_ms && is_dropped(name)).collect()
}

/// Returns the time of the last record, and false if the journal is damaged before the end of the span.
fn pack(journal: &Journal, span: Span, issuer: &Issuer, key: &PublicKey, path: &Path) -> io::Result<(u64, bool)> {
    let mut reader = journal.reader(span.stream, span.first).map_err(io::Error::other)?;
    let mut writer = Writer::new(File::create(path)?, key)?;
    let mut entry = Vec::new();
    let mut entries = 0;
    let mut time_ms = 0;
    while reader.position() <= span.last {
        let record = match reader.read_next() {
            Ok(Some(record)) => record,
            Ok(None) | Err(selvedge_storage::Error::AuditBroken(_)) => break,
            Err(error) => return Err(io::Error::other(error)),
        };
        time_ms = record.time_ms;
        entry.extend((record.bytes().len() as u32).to_be_bytes());
        entry.extend(record.bytes());
        if entry.len() >= ENTRY_BYTES {
            writer.add(&entries.to_string(), entry.as_slice())?;
            entry.clear();
            entries += 1;
        }
    }
    writer.add(&entries.to_string(), entry.as_slice())?;
    writer.finish(issuer)?;
    Ok((time_ms, reader.position() > span.last))
}

#[derive(Clone, Debug)]
struct AuditFile {
    name: AuditName,
    text: String,
    bytes: u64,
}

async fn list(storage: &Storage, prefix: &str) -> io::Result<Vec<AuditFile>> {
    let files = match storage.list(prefix).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        listed => listed?,
    };
    let parsed = |(text, bytes): (String, u64)| Some(AuditFile { name: AuditName::parse(&text)?, text, bytes });
    Ok(files.into_iter().filter_map(parsed).collect())
}

/// A cluster's audit records in the storage of its backups. They are downloaded as they are restored, because they may
/// not fit into a temporary directory.
#[derive(Clone, Debug)]
pub struct StoredAudit {
    storage: Storage,
    files: Vec<AuditFile>,
    recovery_key: PathBuf,
    scratch: PathBuf,
    runtime: Handle,
}

impl StoredAudit {
    pub(super) async fn find(backups: &Storage, prefix: &str, recovery_key: &Path, dir: &Path) -> Result<Self, Error> {
        let storage = backups.audit();
        let files = list(&storage, prefix).await.map_err(Error::access("list", storage.to_string()))?;
        let (recovery_key, scratch) = (recovery_key.to_owned(), dir.join("audit"));
        Ok(Self { storage, files, recovery_key, scratch, runtime: Handle::current() })
    }

    /// Writes the newest records that fit into `bytes_max` to the journal in `root`, of the brokers that `admits` accepts.
    /// Returns what is damaged or missing, in words. Blocks, so it must not run on a thread of the runtime.
    ///
    /// **Errors** if a local disk fails.
    pub fn restore(&self, root: &Path, bytes_max: u64, admits: impl Fn(u64) -> bool) -> Result<Vec<String>, Error> {
        let key = RecoveryKey::load(&self.recovery_key)?;
        let is_wanted = |file: &&AuditFile| file.name.key == key.public.tag() && admits(file.name.stream.broker);
        let mut files = Vec::from_iter(self.files.iter().filter(is_wanted));
        files.sort_by_key(|file| Reverse((file.name.time_ms, file.name)));
        let mut bytes = 0;
        files.retain(|file| {
            bytes += file.bytes;
            bytes <= bytes_max
        });
        if bytes > bytes_max {
            tracing::warn!(storage = %self.storage, "older audit records exceed `audit.max_size`, and are not restored");
        }
        files.sort_by_key(|file| file.name);

        let mut problems = Vec::new();
        for files in files.chunk_by(|one, other| one.name.stream == other.name.stream) {
            let mut copy = None;
            for files in files.chunks(DOWNLOADS_MAX) {
                fs::create_dir(&self.scratch).map_err(Error::file("create", &self.scratch))?;
                let names = Vec::from_iter(files.iter().map(|file| file.text.clone()));
                let paths = self.runtime.block_on(self.storage.get(&names, &self.scratch));
                let paths = paths.map_err(Error::access("read", self.storage.to_string()))?;
                for (number, (file, path)) in files.iter().zip(paths).enumerate() {
                    let dir = self.scratch.join(number.to_string());
                    fs::create_dir(&dir).map_err(Error::file("create", &dir))?;
                    let opened = path.and_then(File::open).map_err(Error::Read);
                    match opened.and_then(|opened| archive::extract(BufReader::new(opened), &key, &dir)) {
                        Ok(()) => {
                            problems.extend(append(&dir, root, &mut copy).map_err(Error::file("write to", root))?)
                        }
                        Err(error) => problems.push(format!("`{}`: {error}", file.text)),
                    }
                }
                fs::remove_dir_all(&self.scratch).map_err(Error::file("delete", &self.scratch))?;
            }
        }
        Ok(problems)
    }
}

/// Appends the entries in `dir` to a stream. Describes the records that are missing before them.
fn append(dir: &Path, root: &Path, copy: &mut Option<StreamCopy>) -> io::Result<Option<String>> {
    let mut gap = None;
    for path in (0_u32..).map(|number| dir.join(number.to_string())).take_while(|path| path.exists()) {
        let entry = fs::read(path)?;
        let mut rest = entry.as_slice();
        let mut records = Vec::new();
        while let Some((length, after)) = rest.split_first_chunk::<4>() {
            let split = after.split_at_checked(u32::from_be_bytes(*length) as usize);
            let (record, after) = split.ok_or(io::ErrorKind::InvalidData)?;
            records.push(record.to_vec());
            rest = after;
        }
        let Some(first) = records.first() else { continue };
        let Record { stream, seq, .. } = Record::parse(first.clone()).map_err(io::Error::other)?;
        let copy = match copy {
            Some(copy) => copy,
            None => copy.insert(StreamCopy::open(root, stream).map_err(io::Error::other)?),
        };
        let next = copy.next_seq();
        if next > 1 && seq > next {
            gap = Some(format!("audit records {next} to {} of stream {stream} are missing", seq - 1));
        }
        copy.append(records, Options::default()).map_err(io::Error::other)?;
    }
    Ok(gap)
}

#[cfg(test)]
mod tests {
    use super::*;

    const STREAM: StreamId = StreamId { broker: 7, boot: 1 };

    fn files(spans: &[(u64, u64)]) -> BTreeSet<AuditName> {
        spans.iter().map(|&(first, last)| AuditName { key: 1, stream: STREAM, first, last, time_ms: last }).collect()
    }

    fn segment(first: u64, last: u64, is_sealed: bool) -> Segment {
        Segment { span: Span { stream: STREAM, first, last }, is_sealed }
    }

    #[test]
    fn an_open_segment_is_continued_and_a_sealed_one_is_stored_whole() {
        let span = |segment: Segment, stored| missing(&segment, 1, &files(stored)).map(|it| (it.first, it.last));
        assert_eq!(span(segment(5, 9, false), &[(1, 4)]), Some((5, 9)));
        assert_eq!(span(segment(5, 9, false), &[(5, 6), (7, 7)]), Some((8, 9)));
        assert_eq!(span(segment(5, 9, false), &[(5, 6), (7, 9)]), None);
        assert_eq!(span(segment(5, 9, true), &[(5, 6), (7, 9)]), Some((5, 9)));
        assert_eq!(span(segment(5, 9, true), &[(5, 6), (5, 9)]), None);
        assert_eq!(span(segment(1, 0, false), &[]), None);
        assert!(missing(&segment(5, 9, true), 0, &files(&[(5, 9)])).is_some(), "another key gets it again");
    }

    #[test]
    fn a_file_stays_while_the_journal_has_its_records_or_a_backup_is_as_old() {
        let stored = files(&[(1, 4), (5, 9)]);
        assert_eq!(expired(&[segment(5, 9, true)], &stored, 100), Vec::from_iter(files(&[(1, 4)])));
        assert!(expired(&[], &stored, 4).is_empty());
    }
}
