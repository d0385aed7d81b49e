//! Rows in append-only files, for the Raft log, whose rows are written once, in order, and are short-lived.
//!
//! Each batch becomes one frame at the end of the last segment. Zeros are written ahead of it, so that a sync writes
//! only the frame: the file's length and block allocation stay the same. A segment is deleted once none of its log
//! records is left; the small rows of [`Space::LogMeta`] are copied into the first frame of each new segment.
//!
//! **Shape:** a segment is eight bytes that identify the format, then frames, then zeros. A frame is length u32, crc32c
//! u32 (over everything after it), number u64, changes; a change is kind u8, space u8, length of its first part u32,
//! length of its second part u32, both parts. Big-endian.
//!
//! **Invariant:** frames are numbered without gaps, and a segment is named after its first frame.

#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io,
    ops::ControlFlow,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::{Mutex, RwLock};

use super::{END, Engine, Op, Pair, Space, View, Visit, WriteBatch};
use crate::{
    Error,
    dir::{lock, make_private, sync_dir},
    removal,
};

const FORMAT: &[u8; 7] = b"selvlog";
const VERSION: u8 = 1;
/// Offset of the first frame of a segment.
const BEGIN: u64 = 8;
const SUFFIX: &str = ".seg";
/// A frame that would grow a segment beyond this size starts the next segment.
const SEGMENT_BYTES: u64 = 64 << 20;
/// Bytes of zeros written ahead at a time.
const AHEAD_BYTES: usize = 1 << 20;
/// Length of a frame's header.
const HEAD_BYTES: usize = 16;
/// Length of a change without its two parts.
const CHANGE_BYTES: usize = 10;
/// Rows that an iteration looks up at a time.
const ITERATED_ROWS: usize = 256;
/// A file that every RocksDB database has: earlier builds kept the log in RocksDB.
const ROCKSDB_FILE: &str = "CURRENT";

const PUT: u8 = 1;
const DELETE: u8 = 2;
const DELETE_RANGE: u8 = 3;

/// The engine for the log.
pub struct Segments {
    dir: PathBuf,
    segment_bytes: u64,
    end: Mutex<Option<End>>,
    index: RwLock<Index>,
    dropped_bytes: u64,
    /// `None` if opened read-only.
    _lock: Option<File>,
}

/// Where the next frame goes. If there is none, the next write starts a new segment.
struct End {
    file: Arc<File>,
    offset: u64,
    /// Offset up to which the file is filled with frames and then zeros.
    filled: u64,
}

#[derive(Clone, Default)]
struct Index {
    rows: BTreeMap<(Space, Vec<u8>), Value>,
    segments: BTreeMap<u64, Segment>,
    /// Number of the next frame.
    next: u64,
}

#[derive(Clone)]
struct Segment {
    file: Arc<File>,
    /// Number of log records in this segment that are not deleted.
    records: usize,
}

#[derive(Clone)]
enum Value {
    /// Kept in memory; on disk it is in the last segment, in the first frame or a later one.
    Small(Vec<u8>),
    At {
        segment: u64,
        offset: u64,
        length: u32,
    },
}

impl Segments {
    /// Opens or creates the files of a log.
    ///
    /// **Errors:** [`Error::Locked`]; [`Error::EngineDamaged`] for any damage except a damaged last frame, which is
    /// dropped: see [`View::dropped_bytes`].
    pub fn open(dir: &Path) -> Result<Segments, Error> {
        Self::open_with(dir, SEGMENT_BYTES)
    }

    fn open_with(dir: &Path, segment_bytes: u64) -> Result<Segments, Error> {
        make_private(dir)?;
        let lock = lock(dir)?;
        Self::load(dir, segment_bytes, Some(lock))
    }

    /// Opens the files read-only at their current contents: takes no lock and writes nothing.
    pub fn look_at(dir: &Path) -> Result<Segments, Error> {
        Self::load(dir, SEGMENT_BYTES, None)
    }

    fn load(dir: &Path, segment_bytes: u64, lock: Option<File>) -> Result<Segments, Error> {
        if dir.join(ROCKSDB_FILE).exists() {
            return Err(damaged(dir, "written by an earlier build; move it away, then join this broker again"));
        }
        let mut index = Index { next: 1, ..Index::default() };
        let mut end = None;
        let mut dropped_bytes = 0;
        for (place, number) in numbers(dir)?.into_iter().enumerate() {
            let path = segment_path(dir, number);
            if place == 0 {
                index.next = number;
            } else if number != index.next {
                return Err(damaged(&path, &format!("expected it to start with frame {}", index.next)));
            }
            let file = OpenOptions::new().read(true).write(lock.is_some()).open(&path);
            let file = Arc::new(file.map_err(Error::io("open", &path))?);
            let bytes = fs::read(&path).map_err(Error::io("read", &path))?;
            if bytes.starts_with(FORMAT) && bytes.get(FORMAT.len()) != Some(&VERSION) {
                return Err(damaged(&path, "written by a newer build"));
            }
            let (mut last, mut offset) = (0, BEGIN as usize);
            let mut rest = bytes.get(offset..).unwrap_or_default();
            index.segments.insert(number, Segment { file: file.clone(), records: 0 });
            while let Some(changes) = frame(rest, index.next) {
                let behind = offset + HEAD_BYTES + changes.len();
                index.apply(number, offset + HEAD_BYTES, changes).map_err(|why| damaged(&path, why))?;
                rest = &rest[HEAD_BYTES + changes.len()..];
                (last, offset) = (if offset as u64 == BEGIN { 0 } else { offset }, behind);
                // Bytes dropped before this frame were already reported at an earlier start.
                dropped_bytes = 0;
            }
            let left = len_without_zeros(rest);
            if let Some(at) = (1..left).find(|at| is_behind(&rest[*at..], index.next)) {
                let why = format!("frame {} is unreadable, but a frame {at} bytes after it is readable", index.next);
                return Err(damaged(&path, &why));
            }
            dropped_bytes += left as u64;
            if lock.is_some() {
                // Data left by a killed process may not be on disk yet, but counts as durable from now on. It is
                // written again because the kernel may mark pages as clean after failing to write them.
                let again = bytes.get(last..offset).unwrap_or_default();
                let synced = file.write_all_at(again, last as u64).and_then(|()| file.sync_data());
                synced.map_err(Error::io("sync", &path))?;
            }
            if index.next == number {
                // No frame in this segment is intact: start it again.
                index.segments.remove(&number);
            }
            end = (index.next != number && left == 0).then(|| End {
                file,
                offset: offset as u64,
                filled: bytes.len() as u64,
            });
        }
        Ok(Segments {
            dir: dir.to_owned(),
            segment_bytes,
            end: Mutex::new(end),
            index: RwLock::new(index),
            dropped_bytes,
            _lock: lock,
        })
    }

    /// Starts a segment; returns its first frame, which also contains all small rows.
    fn begin(&self, end: &mut Option<End>, batch: &WriteBatch<'_>) -> Result<Vec<u8>, Error> {
        if let Some(last) = end.as_ref() {
            last.file.sync_data().map_err(Error::io("sync", &self.dir))?;
        }
        let index = self.index.read();
        let path = segment_path(&self.dir, index.next);
        // Don't truncate: the remains of a damaged first frame must be detected until this frame overwrites them.
        let create = OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(&path);
        let file = create.map_err(Error::io("create", &path))?;
        let head = [FORMAT.as_slice(), &[VERSION]].concat();
        file.write_all_at(&head, 0).map_err(Error::io("write", &path))?;
        sync_dir(&self.dir)?;
        *end = Some(End { file: Arc::new(file), offset: BEGIN, filled: BEGIN });
        let small = index.rows.iter().filter_map(|((space, key), value)| match value {
            Value::Small(value) => Some(Op::Put { space: *space, key, value }),
            Value::At { .. } => None,
        });
        Ok(encode(index.next, small.chain(batch.ops()), batch.size_bytes()))
    }

    /// Deletes leading segments without any records left. The deletions of those records must be durable.
    fn tidy(&self) {
        let mut index = self.index.write();
        let mut removed = Vec::new();
        while index.segments.len() > 1
            && let Some(first) = index.segments.first_entry()
            && first.get().records == 0
        {
            match removal::remove(&segment_path(&self.dir, *first.key()), Arc::downgrade(&first.get().file)) {
                Ok(file) => removed.push(file),
                Err(error) => {
                    tracing::warn!(%error, "cannot delete an old log segment; retrying later");
                    break;
                }
            }
            first.remove();
        }
        removal::free(&self.dir, removed);
    }
}

impl End {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, self.offset)?;
        let behind = self.offset + bytes.len() as u64;
        if behind > self.filled {
            let old = self.file.metadata()?.len().saturating_sub(behind);
            // The zeros make the next syncs faster, and overwrite the remains of a damaged first frame.
            let zeros = vec![0; AHEAD_BYTES.max(old as usize)];
            let ahead = self.file.write_all_at(&zeros, behind);
            self.filled = behind + if ahead.is_ok() { zeros.len() as u64 } else { 0 };
        }
        Ok(())
    }
}

impl Index {
    /// Applies the changes of a frame, which start at `offset` in the segment.
    fn apply(&mut self, segment: u64, mut offset: usize, mut changes: &[u8]) -> Result<(), &'static str> {
        while !changes.is_empty() {
            let change = Change::read(changes).ok_or("malformed change")?;
            let (first, second) = (change.first, change.second);
            match change.kind {
                PUT => {
                    let at = offset + CHANGE_BYTES + first.len();
                    let value = if change.space == Space::Log {
                        if let Some(segment) = self.segments.get_mut(&segment) {
                            segment.records += 1;
                        }
                        let length = u32::try_from(second.len()).map_err(|_| "value too long")?;
                        Value::At { segment, offset: at as u64, length }
                    } else {
                        Value::Small(second.to_vec())
                    };
                    let before = self.rows.insert((change.space, first.to_vec()), value);
                    self.forget(before);
                }
                DELETE => {
                    let before = self.rows.remove(&(change.space, first.to_vec()));
                    self.forget(before);
                }
                DELETE_RANGE if first < second => {
                    let range = (change.space, first.to_vec())..(change.space, second.to_vec());
                    let gone: Vec<Value> = self.rows.extract_if(range, |_, _| true).map(|(_, value)| value).collect();
                    gone.into_iter().for_each(|before| self.forget(Some(before)));
                }
                DELETE_RANGE => {}
                _ => return Err("unknown kind of change; written by a newer build"),
            }
            let length = CHANGE_BYTES + first.len() + second.len();
            offset += length;
            changes = &changes[length..];
        }
        self.next += 1;
        Ok(())
    }

    fn forget(&mut self, value: Option<Value>) {
        if let Some(Value::At { segment, .. }) = value
            && let Some(segment) = self.segments.get_mut(&segment)
        {
            segment.records -= 1;
        }
    }

    /// Everything needed to read a value after releasing the lock on the index.
    fn found(&self, value: &Value) -> Found {
        match value {
            Value::Small(value) => Found::Here(value.clone()),
            Value::At { segment, offset, length } => {
                Found::At(self.segments.get(segment).map(|segment| segment.file.clone()), *offset, *length)
            }
        }
    }

    fn some(&self, space: Space, from: Vec<u8>, to: &[u8]) -> Vec<(Vec<u8>, Found)> {
        if from.as_slice() >= to {
            return Vec::new();
        }
        let rows = self.rows.range((space, from)..(space, to.to_vec())).take(ITERATED_ROWS);
        rows.map(|((_, key), value)| (key.clone(), self.found(value))).collect()
    }
}

enum Found {
    Here(Vec<u8>),
    /// A deleted file stays readable while it is open.
    At(Option<Arc<File>>, u64, u32),
}

impl Found {
    fn read(self, dir: &Path) -> Result<Vec<u8>, Error> {
        match self {
            Found::Here(value) => Ok(value),
            Found::At(file, offset, length) => {
                let mut value = vec![0; length as usize];
                let file = file.ok_or_else(|| damaged(dir, "the segment of a record is missing"))?;
                file.read_exact_at(&mut value, offset).map_err(Error::io("read", dir))?;
                Ok(value)
            }
        }
    }
}

/// The encoding of a change.
struct Change<'a> {
    kind: u8,
    space: Space,
    /// Key, or start of a range.
    first: &'a [u8],
    /// Value, or end of a range.
    second: &'a [u8],
}

impl<'a> Change<'a> {
    fn of(op: Op<'a>) -> Self {
        match op {
            Op::Put { space, key, value } => Self { kind: PUT, space, first: key, second: value },
            Op::Delete { space, key } => Self { kind: DELETE, space, first: key, second: &[] },
            Op::DeleteRange { space, from, to } => Self { kind: DELETE_RANGE, space, first: from, second: to },
        }
    }

    fn write(&self, to: &mut Vec<u8>) {
        let length = |part: &[u8]| u32::try_from(part.len()).unwrap_or(u32::MAX).to_be_bytes();
        to.extend_from_slice(&[self.kind, self.space as u8]);
        to.extend_from_slice(&length(self.first));
        to.extend_from_slice(&length(self.second));
        to.extend_from_slice(self.first);
        to.extend_from_slice(self.second);
    }

    fn read(bytes: &'a [u8]) -> Option<Self> {
        let (head, parts) = bytes.split_first_chunk::<CHANGE_BYTES>()?;
        let [kind, space, a0, a1, a2, a3, b0, b1, b2, b3] = *head;
        let (first, rest) = parts.split_at_checked(u32::from_be_bytes([a0, a1, a2, a3]) as usize)?;
        let second = rest.get(..u32::from_be_bytes([b0, b1, b2, b3]) as usize)?;
        let space = Space::LOG.iter().copied().find(|known| *known as u8 == space)?;
        Some(Self { kind, space, first, second })
    }
}

/// Encodes a frame; `about_bytes` is the estimated size of its keys and values.
fn encode<'a>(number: u64, ops: impl Iterator<Item = Op<'a>>, about_bytes: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEAD_BYTES + about_bytes + CHANGE_BYTES);
    bytes.resize(HEAD_BYTES, 0);
    ops.for_each(|op| Change::of(op).write(&mut bytes));
    let length = u32::try_from(bytes.len() - HEAD_BYTES).unwrap_or(u32::MAX);
    bytes[..4].copy_from_slice(&length.to_be_bytes());
    bytes[8..HEAD_BYTES].copy_from_slice(&number.to_be_bytes());
    let crc = crc32c::crc32c(&bytes[8..]);
    bytes[4..8].copy_from_slice(&crc.to_be_bytes());
    bytes
}

/// Returns the changes of the frame at the start of `bytes`, if it is intact and has this number.
fn frame(bytes: &[u8], number: u64) -> Option<&[u8]> {
    let (head, rest) = bytes.split_first_chunk::<HEAD_BYTES>()?;
    let [l0, l1, l2, l3, c0, c1, c2, c3, found @ ..] = *head;
    if u64::from_be_bytes(found) != number {
        return None;
    }
    let changes = rest.get(..u32::from_be_bytes([l0, l1, l2, l3]) as usize)?;
    let crc = crc32c::crc32c_append(crc32c::crc32c(&found), changes);
    (crc == u32::from_be_bytes([c0, c1, c2, c3])).then_some(changes)
}

/// The length without trailing zeros. Most of a preallocated segment is zeros, so whole blocks are compared.
fn len_without_zeros(mut bytes: &[u8]) -> usize {
    while let Some(shorter) = bytes.strip_suffix(&[0; 1_024]) {
        bytes = shorter;
    }
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// Returns true if `bytes` start with an intact frame that was written after the one with this number.
fn is_behind(bytes: &[u8], number: u64) -> bool {
    let found = bytes.get(8..).and_then(<[u8]>::first_chunk).map_or(0, |found| u64::from_be_bytes(*found));
    found > number && found - number < SEGMENT_BYTES && frame(bytes, found).is_some()
}

fn segment_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:020}{SUFFIX}"))
}

/// The segments of a directory, in order.
fn numbers(dir: &Path) -> Result<Vec<u64>, Error> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(dir).map_err(Error::io("list", dir))? {
        let name = entry.map_err(Error::io("list", dir))?.file_name();
        numbers.extend(name.to_str().and_then(|name| name.strip_suffix(SUFFIX)?.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

fn damaged(path: &Path, why: &str) -> Error {
    Error::EngineDamaged { path: path.to_owned(), source: Arc::from(Box::from(why)) }
}

impl View for Segments {
    fn read(&self, space: Space, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let found = {
            let index = self.index.read();
            index.rows.get(&(space, key.to_vec())).map(|value| index.found(value))
        };
        found.map(|found| found.read(&self.dir)).transpose()
    }

    fn iterate(&self, space: Space, from: &[u8], to: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), Error> {
        let (mut from, to) = (from.to_vec(), to.unwrap_or(END));
        loop {
            let rows = self.index.read().some(space, from.clone(), to);
            let Some((last, _)) = rows.last() else { return Ok(()) };
            from = [last.as_slice(), &[0]].concat();
            for (key, found) in rows {
                if let ControlFlow::Break(()) = visit(&key, &found.read(&self.dir)?) {
                    return Ok(());
                }
            }
        }
    }

    fn last(&self, space: Space) -> Result<Option<Pair>, Error> {
        let found = {
            let index = self.index.read();
            let mut rows = index.rows.range((space, Vec::new())..(space, END.to_vec()));
            rows.next_back().map(|((_, key), value)| (key.clone(), index.found(value)))
        };
        found.map(|(key, found)| Ok((key, found.read(&self.dir)?))).transpose()
    }

    fn dropped_bytes(&self) -> u64 {
        self.dropped_bytes
    }
}

impl Engine for Segments {
    fn write(&self, batch: WriteBatch<'_>, sync: bool) -> Result<(), Error> {
        let mut end = self.end.lock();
        let number = self.index.read().next;
        let mut bytes = encode(number, batch.ops(), batch.size_bytes());
        // A segment without frames is started again: its first write has failed.
        let fits = |end: &End| end.offset > BEGIN && end.offset + bytes.len() as u64 <= self.segment_bytes;
        if !end.as_ref().is_some_and(fits) {
            bytes = self.begin(&mut end, &batch)?;
        }
        let Some(end) = end.as_mut() else { return Err(Error::Closed) };
        end.write(&bytes).map_err(Error::io("write", &self.dir))?;
        if sync {
            end.file.sync_data().map_err(Error::io("sync", &self.dir))?;
        }
        {
            let mut index = self.index.write();
            if end.offset == BEGIN {
                index.segments.insert(number, Segment { file: end.file.clone(), records: 0 });
            }
            let segment = index.segments.last_key_value().map_or(number, |(last, _)| *last);
            let changes = &bytes[HEAD_BYTES..];
            index.apply(segment, end.offset as usize + HEAD_BYTES, changes).map_err(|why| damaged(&self.dir, why))?;
        }
        end.offset += bytes.len() as u64;
        if sync {
            self.tidy();
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), Error> {
        let end = self.end.lock();
        end.as_ref().map_or(Ok(()), |end| end.file.sync_data()).map_err(Error::io("sync", &self.dir))
    }

    fn view(&self, with: &mut dyn FnMut(&dyn View) -> Result<(), Error>) -> Result<(), Error> {
        // Release the lock before the callback: writes continue in the meantime.
        let index = self.index.read().clone();
        with(&Segments {
            dir: self.dir.clone(),
            segment_bytes: self.segment_bytes,
            end: Mutex::default(),
            index: RwLock::new(index),
            dropped_bytes: self.dropped_bytes,
            _lock: None,
        })
    }

    fn checkpoint(&self, dir: &Path) -> Result<(), Error> {
        let end = self.end.lock();
        fs::create_dir(dir).map_err(Error::io("create", dir))?;
        let numbers: Vec<u64> = self.index.read().segments.keys().copied().collect();
        for number in &numbers {
            let (from, to) = (segment_path(&self.dir, *number), segment_path(dir, *number));
            // The last segment is still being written, so copy it.
            let copied = if Some(number) == numbers.last() {
                fs::copy(&from, &to).and_then(|_| File::open(&to)?.sync_all())
            } else {
                fs::hard_link(&from, &to)
            };
            copied.map_err(Error::io("copy", &to))?;
        }
        drop(end);
        sync_dir(dir)
    }

    fn open_checkpoint(&self, dir: &Path) -> Result<Arc<dyn Engine>, Error> {
        Ok(Arc::new(Segments::look_at(dir)?))
    }
}
