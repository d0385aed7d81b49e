//! The journal of this boot: accepts records, chains them, and syncs all queued records together on one OS thread.

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::{oneshot, watch};

use super::{
    BODY_BYTES_MAX, Broken, PENDING_BYTES_MAX, QUOTA_BYTES, Reader, SEGMENT_AGE_MS, SEGMENT_BYTES, Stored, StreamId,
    record,
    recover::{Head, recover},
    segment::{Segment, list_streams, segment_behind, segments},
};
use crate::{
    Error,
    dir::{make_private, sync_dir},
    metrics::{
        AUDIT_BATCH_RECORDS, AUDIT_BROKEN_STREAMS, AUDIT_DISK_BYTES, AUDIT_QUEUE_BYTES, AUDIT_QUOTA_BYTES,
        AUDIT_REFUSED_TOTAL, AUDIT_SYNC_SECONDS,
    },
    sync_times::SyncTimes,
};

/// Delay before retrying to repair a segment after a failed write.
const REPAIR_PAUSE: Duration = Duration::from_secs(1);
const UNHURRIED_WAIT: Duration = Duration::from_millis(2);
/// While several callers wait at once, syncs begin at least this far apart, so that more records share the CPU time of each.
const CONCURRENT_SYNC_INTERVAL: Duration = Duration::from_millis(2);

/// A segment takes at most one part in this many of the quota, so that little is deleted at a time.
pub(super) const QUOTA_SEGMENTS: u64 = 32;

/// Limits of a journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    /// Size at which a segment is sealed.
    pub segment_bytes: u64,
    /// Age at which a segment is sealed.
    pub segment_age_ms: u64,
    /// Maximum total size of all segments on this disk; beyond it the journal refuses records.
    pub quota_bytes: u64,
}

impl Default for Options {
    fn default() -> Options {
        Options { segment_bytes: SEGMENT_BYTES, segment_age_ms: SEGMENT_AGE_MS, quota_bytes: QUOTA_BYTES }
    }
}

/// A record that was accepted but may not be durable yet.
#[derive(Debug)]
#[must_use = "a record counts only once it is durable"]
pub struct Ticket {
    /// The record's sequence number.
    pub seq: u64,
    /// The record's hash.
    pub hash: [u8; 32],
    done: oneshot::Receiver<Result<(), Error>>,
}

impl Ticket {
    /// Waits until the record is durable. On an error the record is not in the journal, and its sequence number is
    /// reused.
    pub async fn durable(self) -> Result<(), Error> {
        self.done.await.unwrap_or(Err(Error::Closed))
    }

    /// Like [`Ticket::durable`], but blocks the thread.
    pub fn wait(self) -> Result<(), Error> {
        self.done.blocking_recv().unwrap_or(Err(Error::Closed))
    }
}

/// The audit journal of this boot. Dropping it writes all queued records first.
pub struct Journal {
    shared: Arc<Shared>,
    /// Broken streams, each with its first broken record.
    broken: Mutex<BTreeMap<String, Arc<Broken>>>,
    /// The last record of each earlier stream of this broker.
    ends: Mutex<BTreeMap<StreamId, u64>>,
    /// The first record of the segment that was being written at the last search, and its index.
    open_index: Mutex<(u64, super::Index)>,
    thread: Option<JoinHandle<()>>,
}

struct Shared {
    root: PathBuf,
    dir: PathBuf,
    stream: StreamId,
    options: Options,
    inner: Mutex<Inner>,
    work: Condvar,
    /// Total size of all streams on this disk.
    disk_bytes: AtomicU64,
    quota_bytes: AtomicU64,
    durable: watch::Sender<u64>,
    sync_times: Arc<SyncTimes>,
}

struct Inner {
    head: Head,
    pending: Vec<u8>,
    pending_first_seq: u64,
    waiting: Vec<oneshot::Sender<Result<(), Error>>>,
    failed: Option<Error>,
    closing: bool,
    /// How many of the pending records somebody waits for.
    awaited: usize,
}

impl Journal {
    /// Opens the journal of a stream, and removes torn records that a crash left at the end of this broker's streams.
    ///
    /// **Errors:** [`Error::AuditBroken`] if this stream itself is broken; broken earlier streams are left unchanged
    /// and reported by [`Journal::broken_streams`].
    pub fn open(root: &Path, stream: StreamId, options: Options) -> Result<Journal, Error> {
        let dir = root.join(stream.to_string());
        make_private(root)?;
        let (mut ends, mut broken) = (BTreeMap::new(), Vec::new());
        let mut disk_bytes = 0;
        let known = list_streams(root)?.known;
        let is_own = |earlier: &&StreamId| earlier.broker == stream.broker && **earlier != stream;
        let newest = known.iter().filter(is_own).max().copied();
        for earlier in known {
            if is_own(&&earlier) {
                match recover(root, earlier, Some(earlier) == newest) {
                    Ok(head) => drop(ends.insert(earlier, head.seq)),
                    Err(Error::AuditBroken(place)) => broken.push(place),
                    Err(error) => return Err(error),
                }
            }
            for segment in segments(&root.join(earlier.to_string()))?.known {
                disk_bytes += size(&segment.path)?;
            }
        }
        // Create the new stream only now: the next start expects a torn tail in the newest stream only.
        make_private(&dir)?;
        let head = recover(root, stream, true)?;
        let inner = Inner {
            head,
            pending: Vec::new(),
            pending_first_seq: head.seq + 1,
            waiting: Vec::new(),
            failed: None,
            closing: false,
            awaited: 0,
        };
        let shared = Arc::new(Shared {
            root: root.to_owned(),
            dir,
            stream,
            options,
            inner: Mutex::new(inner),
            work: Condvar::new(),
            disk_bytes: AtomicU64::new(disk_bytes),
            quota_bytes: AtomicU64::new(options.quota_bytes),
            durable: watch::Sender::new(head.seq),
            sync_times: Arc::default(),
        });
        let mut writer = Writer { shared: shared.clone(), open: None, durable: head, is_failing: false };
        let thread = std::thread::Builder::new()
            .name("selvedge-audit".to_owned())
            .spawn(move || writer.run())
            .map_err(Error::io("start the writer thread for", root))?;
        metrics::gauge!(AUDIT_DISK_BYTES).set(disk_bytes as f64);
        metrics::gauge!(AUDIT_BROKEN_STREAMS).set(0.0);
        let journal = Journal {
            shared,
            broken: Mutex::default(),
            ends: Mutex::new(ends),
            open_index: Mutex::default(),
            thread: Some(thread),
        };
        for place in &broken {
            journal.found_broken(place);
        }
        Ok(journal)
    }

    /// The index of the segment that is being written. Reads only the records that are new since the last
    /// call, so `words` must always be the same.
    pub fn open_index(
        &self,
        segment: u64,
        words: impl Fn(&super::Record) -> Vec<String>,
    ) -> Result<super::Index, Error> {
        let mut kept = self.open_index.lock();
        if kept.0 != segment {
            *kept = (segment, super::Index::default());
        }
        kept.1.extend(self.root(), self.stream(), segment, self.durable_seq(), &words)?;
        // What is not durable yet may be overwritten after a failure, so it is not kept.
        let mut index = kept.1.clone();
        index.extend(self.root(), self.stream(), segment, u64::MAX, words).map(|()| index)
    }

    /// Appends a record. Its position is final now; it is durable once the ticket resolves.
    ///
    /// **Errors:** [`Error::AuditFull`], [`Error::AuditRecordTooLarge`], or the reason why the disk cannot be written.
    /// The caller must then deny the operation that it wanted to record.
    pub fn append(&self, time_ms: u64, body: &[u8]) -> Result<Ticket, Error> {
        self.take(time_ms, body, true)
    }

    /// The same for a record that nobody waits for. It is kept back for a moment, so that the next one need not wait for two syncs.
    pub fn append_unhurried(&self, time_ms: u64, body: &[u8]) -> Result<Ticket, Error> {
        self.take(time_ms, body, false)
    }

    fn take(&self, time_ms: u64, body: &[u8], is_awaited: bool) -> Result<Ticket, Error> {
        let taken = self.shared.append(time_ms, body, is_awaited);
        if taken.is_err() {
            metrics::counter!(AUDIT_REFUSED_TOTAL).increment(1);
        }
        taken
    }

    /// Sequence number and hash of the last accepted record; (0, zero) if there is none.
    pub fn head(&self) -> (u64, [u8; 32]) {
        let head = self.shared.inner.lock().head;
        (head.seq, head.hash)
    }

    /// Sequence number of the last durable record; 0 if there is none.
    pub fn durable_seq(&self) -> u64 {
        *self.shared.durable.borrow()
    }

    /// How long the recent syncs took.
    pub fn sync_times(&self) -> Arc<SyncTimes> {
        self.shared.sync_times.clone()
    }

    /// This journal's stream.
    pub fn stream(&self) -> StreamId {
        self.shared.stream
    }

    /// The directory that contains all streams.
    pub fn root(&self) -> &Path {
        &self.shared.root
    }

    /// The reason why the journal currently refuses records.
    pub fn failure(&self) -> Option<Error> {
        self.shared.inner.lock().failed.clone()
    }

    /// The first broken record of each broken stream on this disk, whether found on opening or later.
    pub fn broken_streams(&self) -> Vec<Arc<Broken>> {
        self.broken.lock().values().cloned().collect()
    }

    /// Registers a broken record found by a reader; logged once per stream.
    pub fn found_broken(&self, place: &Arc<Broken>) {
        let mut broken = self.broken.lock();
        if !broken.contains_key(&place.stream) {
            tracing::error!(code = "SE0202", %place, "an audit stream is broken");
            broken.insert(place.stream.clone(), place.clone());
            metrics::gauge!(AUDIT_BROKEN_STREAMS).set(broken.len() as f64);
        }
    }

    /// This broker's streams on this disk, each with its last record. Excludes broken streams, whose end is unknown.
    pub fn ends(&self) -> BTreeMap<StreamId, u64> {
        let mut ends = self.ends.lock().clone();
        ends.insert(self.stream(), self.durable_seq());
        ends
    }

    /// Total size of all segments on this disk.
    pub fn disk_bytes(&self) -> u64 {
        self.shared.disk_bytes.load(Ordering::Relaxed)
    }

    /// The limit for [`Journal::disk_bytes`].
    pub fn quota_bytes(&self) -> u64 {
        self.shared.quota_bytes.load(Ordering::Relaxed)
    }

    /// Changes that limit.
    pub fn set_quota_bytes(&self, bytes: u64) {
        self.shared.quota_bytes.store(bytes, Ordering::Relaxed);
        metrics::gauge!(AUDIT_QUOTA_BYTES).set(bytes as f64);
    }

    /// Opens a reader for a stream on this disk. The stream of this boot is followed as it grows, durable records only.
    pub fn reader(&self, stream: StreamId, from_seq: u64) -> Result<Reader, Error> {
        let durable = (stream == self.shared.stream).then(|| self.shared.durable.subscribe());
        Reader::start(&self.shared.root, stream, from_seq, durable)
    }

    /// Like [`Journal::reader`], but starts at the first remaining record if retention has deleted `from_seq`.
    pub fn reader_of_kept(&self, stream: StreamId, from_seq: u64) -> Result<Reader, Error> {
        match self.reader(stream, from_seq) {
            Err(Error::AuditGone { first, .. }) => self.reader(stream, first),
            opened => opened,
        }
    }

    /// The first record of the segment after the one that contains `seq`.
    pub fn segment_behind(&self, stream: StreamId, seq: u64) -> Result<Option<u64>, Error> {
        segment_behind(&self.shared.root, stream, seq)
    }

    /// Deletes sealed segments whose records are all older than `before_ms` and before the first record that is still
    /// needed, which `needed_from` returns for each stream. Returns the bytes freed. A broken segment and all later
    /// ones are kept.
    pub fn delete_sealed_before(&self, before_ms: u64, needed_from: impl Fn(StreamId) -> u64) -> Result<u64, Error> {
        let mut freed = 0;
        for stream in list_streams(&self.shared.root)?.known {
            freed += self.delete_sealed_of(stream, before_ms, needed_from(stream))?;
        }
        metrics::gauge!(AUDIT_DISK_BYTES).set(self.disk_bytes() as f64);
        Ok(freed)
    }

    /// Deletes the first segment of a stream without reading it, and an earlier stream with its last segment.
    pub fn delete(&self, oldest: &Stored) -> Result<(), Error> {
        let dir = self.shared.root.join(oldest.stream.to_string());
        let path = Segment::new(&dir, oldest.first_seq).path;
        fs::remove_file(&path).map_err(Error::io("remove", &path))?;
        self.shared.disk_bytes.fetch_sub(oldest.bytes, Ordering::Relaxed);
        metrics::gauge!(AUDIT_DISK_BYTES).set(self.disk_bytes() as f64);
        sync_dir(&dir)?;
        if oldest.last_seq.is_none() && fs::remove_dir(&dir).is_ok() {
            self.ends.lock().remove(&oldest.stream);
        }
        Ok(())
    }

    fn delete_sealed_of(&self, stream: StreamId, before_ms: u64, needed_from: u64) -> Result<u64, Error> {
        let dir = self.shared.root.join(stream.to_string());
        let known = segments(&dir)?.known;
        let own = stream == self.shared.stream;
        let (mut freed, mut left) = (0, known.len());
        for (at, segment) in known.iter().enumerate() {
            let next = known.get(at + 1).map(|next| next.first_seq);
            if own && next.is_none() {
                break;
            }
            let span = match span(&self.shared.root, stream, segment, next) {
                Err(Error::AuditBroken(place)) => {
                    self.found_broken(&place);
                    break;
                }
                span => span?,
            };
            let Some((last_seq, newest_ms)) = span else { break };
            if newest_ms >= before_ms || last_seq >= needed_from {
                break;
            }
            let bytes = size(&segment.path)?;
            fs::remove_file(&segment.path).map_err(Error::io("remove", &segment.path))?;
            self.shared.disk_bytes.fetch_sub(bytes, Ordering::Relaxed);
            freed += bytes;
            left -= 1;
        }
        if left < known.len() {
            sync_dir(&dir)?;
        }
        if left == 0 && !own {
            fs::remove_dir(&dir).map_err(Error::io("remove", &dir))?;
            self.ends.lock().remove(&stream);
        }
        Ok(freed)
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        self.shared.inner.lock().closing = true;
        self.shared.work.notify_all();
        if let Some(thread) = self.thread.take() {
            // The panic hook has already reported a panic of that thread.
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn append(&self, time_ms: u64, body: &[u8], is_awaited: bool) -> Result<Ticket, Error> {
        if body.len() > BODY_BYTES_MAX {
            return Err(Error::AuditRecordTooLarge { bytes: body.len(), limit_bytes: BODY_BYTES_MAX });
        }
        let mut inner = self.inner.lock();
        if let Some(failed) = &inner.failed {
            return Err(failed.clone());
        }
        if inner.closing {
            return Err(Error::Closed);
        }
        let queued = inner.pending.len() + record::framed_bytes(body);
        if queued > PENDING_BYTES_MAX {
            return Err(Error::AuditFull { what: "its write queue is full" });
        }
        if self.disk_bytes.load(Ordering::Relaxed) + queued as u64 > self.quota_bytes.load(Ordering::Relaxed) {
            return Err(Error::AuditFull { what: "it has reached `audit.max_size`" });
        }
        let seq = inner.head.seq + 1;
        let prev_hash = inner.head.hash;
        if inner.pending.is_empty() {
            inner.pending_first_seq = seq;
        }
        let hash = record::frame(&mut inner.pending, self.stream, seq, time_ms, &prev_hash, body);
        inner.head = Head { seq, hash };
        let (tell, done) = oneshot::channel();
        inner.waiting.push(tell);
        inner.awaited += usize::from(is_awaited);
        let wakes_writer = inner.waiting.len() == 1 || is_awaited && inner.awaited == 1;
        metrics::gauge!(AUDIT_QUEUE_BYTES).set(inner.pending.len() as f64);
        drop(inner);
        if wakes_writer {
            self.work.notify_one();
        }
        Ok(Ticket { seq, hash, done })
    }
}

/// The state owned by the journal thread.
struct Writer {
    shared: Arc<Shared>,
    open: Option<Open>,
    durable: Head,
    /// The last write failed.
    is_failing: bool,
}

struct Open {
    segment: Segment,
    file: File,
    durable_bytes: u64,
    since: Instant,
}

struct Batch {
    bytes: Vec<u8>,
    first_seq: u64,
    awaited: usize,
    head: Head,
    waiting: Vec<oneshot::Sender<Result<(), Error>>>,
}

impl Writer {
    fn run(&mut self) {
        while let Some(batch) = self.take() {
            let begun = Instant::now();
            self.shared.sync_times.begin();
            let result = self.write(&batch);
            self.shared.sync_times.end();
            metrics::histogram!(AUDIT_SYNC_SECONDS).record(begun.elapsed());
            metrics::histogram!(AUDIT_BATCH_RECORDS).record(batch.waiting.len() as f64);
            // Read before anybody is answered, so that a lone caller's next record is never delayed.
            let is_concurrent = batch.awaited > 0 && batch.awaited + self.shared.inner.lock().awaited > 1;
            match result {
                Ok(()) => {
                    self.durable = batch.head;
                    self.is_failing = false;
                    self.shared.durable.send_replace(batch.head.seq);
                    for waiting in batch.waiting {
                        // Ignore callers that have stopped waiting.
                        let _ = waiting.send(Ok(()));
                    }
                }
                Err(error) => self.fail(error, batch.waiting),
            }
            if is_concurrent {
                std::thread::sleep(CONCURRENT_SYNC_INTERVAL.saturating_sub(begun.elapsed()));
            }
        }
    }

    /// Waits for records; in the meantime seals an old segment or repairs a failed one. `None` when closed.
    fn take(&mut self) -> Option<Batch> {
        let shared = self.shared.clone();
        let mut inner = shared.inner.lock();
        loop {
            if !inner.pending.is_empty() {
                shared.work.wait_while_for(&mut inner, |inner| inner.awaited == 0 && !inner.closing, UNHURRIED_WAIT);
                metrics::gauge!(AUDIT_QUEUE_BYTES).set(0.0);
                return Some(Batch {
                    bytes: std::mem::take(&mut inner.pending),
                    first_seq: inner.pending_first_seq,
                    awaited: std::mem::take(&mut inner.awaited),
                    head: inner.head,
                    waiting: std::mem::take(&mut inner.waiting),
                });
            }
            if inner.closing {
                return None;
            }
            if inner.failed.is_some() {
                shared.work.wait_for(&mut inner, REPAIR_PAUSE);
                if MutexGuard::unlocked(&mut inner, || self.repair()).is_ok() {
                    inner.failed = None;
                }
                continue;
            }
            match &self.open {
                None => shared.work.wait(&mut inner),
                Some(open) => {
                    let deadline = open.since + Duration::from_millis(shared.options.segment_age_ms);
                    if Instant::now() >= deadline {
                        self.open = None;
                    } else {
                        shared.work.wait_until(&mut inner, deadline);
                    }
                }
            }
        }
    }

    fn write(&mut self, batch: &Batch) -> Result<(), Error> {
        let options = self.shared.options;
        let added = batch.bytes.len() as u64;
        let segment_bytes = options.segment_bytes.min(self.shared.quota_bytes.load(Ordering::Relaxed) / QUOTA_SEGMENTS);
        self.open.take_if(|open| {
            open.durable_bytes + added > segment_bytes
                || open.since.elapsed() >= Duration::from_millis(options.segment_age_ms)
        });
        if self.open.is_none() {
            let segment = Segment::new(&self.shared.dir, batch.first_seq);
            let file = OpenOptions::new()
                .append(true)
                .create_new(true)
                .mode(0o600)
                .open(&segment.path)
                .map_err(Error::io("create", &segment.path))?;
            self.open = Some(Open { segment, file, durable_bytes: 0, since: Instant::now() });
            sync_dir(&self.shared.dir)?;
        }
        let open = self.open.as_mut().expect("opened above");
        open.file
            .write_all(&batch.bytes)
            .and_then(|()| open.file.sync_data())
            .map_err(Error::io("write", &open.segment.path))?;
        open.durable_bytes += added;
        let disk_bytes = self.shared.disk_bytes.fetch_add(added, Ordering::Relaxed) + added;
        metrics::gauge!(AUDIT_DISK_BYTES).set(disk_bytes as f64);
        Ok(())
    }

    /// Discards all records that are not durable, and returns the error to their callers.
    fn fail(&mut self, error: Error, mut waiting: Vec<oneshot::Sender<Result<(), Error>>>) {
        if !std::mem::replace(&mut self.is_failing, true) {
            tracing::error!(%error, "cannot write the audit log");
        }
        {
            let mut inner = self.shared.inner.lock();
            inner.head = self.durable;
            inner.pending.clear();
            inner.awaited = 0;
            waiting.append(&mut inner.waiting);
            inner.failed = Some(error.clone());
        }
        if self.repair().is_ok() {
            self.shared.inner.lock().failed = None;
        }
        metrics::counter!(AUDIT_REFUSED_TOTAL).increment(waiting.len() as u64);
        for waiting in waiting {
            // Ignore callers that have stopped waiting.
            let _ = waiting.send(Err(error.clone()));
        }
    }

    /// Removes partially written records before their sequence numbers are reused. Until this succeeds, new records are
    /// refused immediately, however long the disk takes.
    fn repair(&mut self) -> Result<(), Error> {
        if let Some(open) = &self.open {
            cut(open, &self.shared.dir)?;
        }
        // The kernel may have dropped dirty pages of this file, so start a new one.
        self.open = None;
        Ok(())
    }
}

/// Truncates a segment to its durable length.
fn cut(open: &Open, dir: &Path) -> Result<(), Error> {
    if open.durable_bytes == 0 {
        match fs::remove_file(&open.segment.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(Error::io("remove", &open.segment.path)(error));
            }
            _ => return sync_dir(dir),
        }
    }
    open.file
        .set_len(open.durable_bytes)
        .and_then(|()| open.file.sync_all())
        .map_err(Error::io("cut", &open.segment.path))
}

/// The last sequence number and the newest time in a segment; `next` is the first record of the next segment.
fn span(root: &Path, stream: StreamId, segment: &Segment, next: Option<u64>) -> Result<Option<(u64, u64)>, Error> {
    let mut reader = Reader::open(root, stream, segment.first_seq)?;
    let mut span: Option<(u64, u64)> = None;
    while next.is_none_or(|next| reader.position() < next) {
        let Some(record) = reader.read_next()? else { break };
        let newest = span.map_or(0, |(_, newest)| newest).max(record.time_ms);
        span = Some((record.seq, newest));
    }
    Ok(span)
}

fn size(path: &Path) -> Result<u64, Error> {
    fs::metadata(path).map(|meta| meta.len()).map_err(Error::io("read", path))
}
