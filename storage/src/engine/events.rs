//! The rows of the event journal, in files: appended one by one at the end, deleted from the start.
//!
//! **Shape:** `<sequence number of the first row>.seg`: eight bytes that identify the format, then rows without gaps. A
//! row is length u32, crc32c u32 (over sequence number u64 and bytes), bytes. Big-endian.

#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::{BufReader, Read, Seek, SeekFrom},
    num::NonZeroU64,
    ops::ControlFlow,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::{Arc, Weak},
};

use parking_lot::{Mutex, RwLock};
use rustix::fs::{Advice, fadvise};

use super::rocks::WRITE_OUT_BYTES;
use crate::{
    Error,
    dir::{make_private, sync_dir},
    removal,
};

const FORMAT: &[u8; 8] = b"selvevt\x01";
const SUFFIX: &str = ".seg";
/// A file of this size takes no more rows.
const SEGMENT_BYTES: u64 = 64 << 20;
/// Length of a row's header.
const HEAD_BYTES: u64 = 8;
/// Maximum bytes per write.
const WRITE_BYTES: usize = 1 << 20;
/// Bytes between two indexed rows.
const PLACE_BYTES: u64 = 64 << 10;

/// The files of a journal. There is only one writer at a time.
pub(super) struct Events {
    dir: PathBuf,
    segment_bytes: u64,
    /// Keyed by the number of their first row.
    segments: RwLock<BTreeMap<u64, Segment>>,
    end: Mutex<Option<End>>,
    /// Files that were written to and may not be on disk yet.
    unsynced: Mutex<Vec<Arc<File>>>,
    /// Locked during a sync. After a failed sync, no later sync succeeds.
    syncing: Mutex<Option<Error>>,
    /// Files without an intact row. They are kept until the first write, because the caller may still find the journal
    /// damaged.
    torn: Mutex<Option<Vec<u64>>>,
}

/// The file for the next row, unless it is full.
struct End {
    first: u64,
    file: Arc<File>,
    /// Offset up to which the system was told to write the file out.
    written_out: u64,
    /// Buffer, reused between writes.
    bytes: Vec<u8>,
}

impl End {
    fn of(first: u64, file: File) -> End {
        End { first, file: Arc::new(file), written_out: 0, bytes: Vec::new() }
    }

    /// Tells the system to start writing the data out: writing it all at the next sync would delay the sync of the log.
    fn write_out(&mut self, upto: u64) {
        if let Some(length) = NonZeroU64::new(upto - self.written_out).filter(|length| length.get() >= WRITE_OUT_BYTES)
        {
            // Only a hint: if it fails, nothing is lost.
            let _ = fadvise(&self.file, self.written_out, Some(length), Advice::DontNeed);
            self.written_out = upto;
        }
    }
}

#[derive(Clone, Default)]
struct Segment {
    /// Number of its last row plus one.
    next: u64,
    /// Length in bytes.
    end: u64,
    /// Positions of some rows, in order, including the first. Empty until needed if an earlier process wrote the
    /// segment.
    places: Vec<Place>,
}

impl Segment {
    /// The last known position at or before a row.
    fn near(&self, seq: u64) -> Place {
        let behind = self.places.partition_point(|place| place.seq <= seq);
        self.places[behind.saturating_sub(1)]
    }

    /// Stores the position of a row if it is far enough from the previous one.
    fn remember(&mut self, place: Place) {
        if self.places.last().is_none_or(|last| place.offset - last.offset >= PLACE_BYTES) {
            self.places.push(place);
        }
    }
}

#[derive(Clone, Copy)]
struct Place {
    seq: u64,
    offset: u64,
}

impl Events {
    /// Opens or creates the files. An incomplete last row is ignored; the caller knows how many rows there must be.
    pub(super) fn open(dir: &Path) -> Result<Events, Error> {
        Self::open_with(dir, SEGMENT_BYTES)
    }

    /// Opens the files for reading only.
    pub(super) fn look_at(dir: &Path) -> Result<Events, Error> {
        Self::read(dir, SEGMENT_BYTES, false)
    }

    fn open_with(dir: &Path, segment_bytes: u64) -> Result<Events, Error> {
        make_private(dir)?;
        Self::read(dir, segment_bytes, true)
    }

    fn read(dir: &Path, segment_bytes: u64, is_writable: bool) -> Result<Events, Error> {
        let mut firsts = Vec::new();
        for entry in fs::read_dir(dir).map_err(Error::io("list", dir))? {
            let name = entry.map_err(Error::io("list", dir))?.file_name();
            firsts.extend(name.to_str().and_then(|name| name.strip_suffix(SUFFIX)?.parse::<u64>().ok()));
        }
        firsts.sort_unstable();
        let mut segments = BTreeMap::new();
        let (mut end, mut torn) = (None, Vec::new());
        while let Some(first) = firsts.pop() {
            let path = path(dir, first);
            let next = segments.first_key_value().map(|(next, _)| *next);
            let mut segment = Segment { next: next.unwrap_or(first), end: length(&path)?, places: Vec::new() };
            if next.is_none() {
                segment = scan(&path, first, segment.end)?;
                if segment.next == first {
                    torn.push(first);
                    continue;
                }
                let file = OpenOptions::new().read(!is_writable).write(is_writable).open(&path);
                end = Some(End::of(first, file.map_err(Error::io("open", &path))?));
            }
            segments.insert(first, segment);
        }
        Ok(Events {
            dir: dir.to_owned(),
            segment_bytes,
            segments: RwLock::new(segments),
            end: Mutex::new(end),
            unsynced: Mutex::default(),
            syncing: Mutex::default(),
            torn: Mutex::new(Some(torn)),
        })
    }

    /// Appends rows. **Durability:** after a later [`Events::sync`].
    pub(super) fn append(&self, mut rows: &[(u64, &[u8])]) -> Result<(), Error> {
        if rows.is_empty() {
            return Ok(());
        }
        let mut end = self.end.lock();
        self.tidy(end.as_ref())?;
        while let Some((seq, _)) = rows.first() {
            let last = end.as_mut().map(|end| {
                let segments = self.segments.read();
                let segment = &segments[&end.first];
                (segment.next, segment.end, end)
            });
            let Some((next, begin, last)) = last.filter(|(_, begin, _)| *begin < self.segment_bytes) else {
                self.begin(*seq, &mut end)?;
                continue;
            };
            if next != *seq {
                return Err(self.damaged(&format!("event {seq} cannot follow event {}", next - 1)));
            }
            let (mut places, mut taken) = (Vec::new(), 0);
            last.bytes.clear();
            for (seq, row) in rows {
                let offset = begin + last.bytes.len() as u64;
                if last.bytes.len() >= WRITE_BYTES || offset >= self.segment_bytes {
                    break;
                }
                places.push(Place { seq: *seq, offset });
                last.bytes.extend_from_slice(&u32::try_from(row.len()).unwrap_or(u32::MAX).to_be_bytes());
                last.bytes.extend_from_slice(&checksum(*seq, row).to_be_bytes());
                last.bytes.extend_from_slice(row);
                taken += 1;
            }
            last.file.write_all_at(&last.bytes, begin).map_err(Error::io("write", path(&self.dir, last.first)))?;
            self.will_sync(&last.file);
            last.write_out(begin + last.bytes.len() as u64);
            if let Some(segment) = self.segments.write().get_mut(&last.first) {
                segment.next += taken as u64;
                segment.end += last.bytes.len() as u64;
                places.into_iter().for_each(|place| segment.remember(place));
            }
            rows = &rows[taken..];
        }
        Ok(())
    }

    /// Removes the remains of a crash after the last intact row.
    fn tidy(&self, end: Option<&End>) -> Result<(), Error> {
        let Some(torn) = self.torn.lock().take() else { return Ok(()) };
        for first in torn {
            let path = path(&self.dir, first);
            fs::remove_file(&path).map_err(Error::io("remove", &path))?;
        }
        if let Some(end) = end {
            let length = self.segments.read()[&end.first].end;
            end.file.set_len(length).map_err(Error::io("cut", path(&self.dir, end.first)))?;
        }
        Ok(())
    }

    /// Makes all earlier writes durable; further writes continue in the meantime.
    pub(super) fn sync(&self) -> Result<(), Error> {
        let mut failed = self.syncing.lock();
        if let Some(failed) = &*failed {
            return Err(failed.clone());
        }
        let files = std::mem::take(&mut *self.unsynced.lock());
        let synced = files.iter().try_for_each(|file| file.sync_data()).map_err(Error::io("sync", &self.dir));
        synced.inspect_err(|error| *failed = Some(error.clone()))
    }

    fn will_sync(&self, file: &Arc<File>) {
        let mut unsynced = self.unsynced.lock();
        if !unsynced.last().is_some_and(|last| Arc::ptr_eq(last, file)) {
            unsynced.push(file.clone());
        }
    }

    fn begin(&self, seq: u64, end: &mut Option<End>) -> Result<(), Error> {
        let path = path(&self.dir, seq);
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&path);
        let file = file.map_err(Error::io("create", &path))?;
        file.write_all_at(FORMAT, 0).map_err(Error::io("write", &path))?;
        let dir = File::open(&self.dir).map_err(Error::io("open", &self.dir))?;
        self.will_sync(&Arc::new(dir));
        let segment = Segment { next: seq, end: FORMAT.len() as u64, places: Vec::new() };
        self.segments.write().insert(seq, segment);
        *end = Some(End::of(seq, file));
        Ok(())
    }

    /// Visits the rows from a number onwards, in order, until `visit` breaks.
    pub(super) fn iterate(&self, from: u64, visit: &mut dyn FnMut(u64, &[u8]) -> ControlFlow<()>) -> Result<(), Error> {
        let mut next = from;
        while let Some((first, segment)) = self.segment_of(next)? {
            next = next.max(first);
            let mut rows = Rows::open(&path(&self.dir, first), segment.near(next), segment.end)?;
            while next < segment.next {
                let seq = rows.seq;
                match rows.next()? {
                    Some(_) if seq < next => {}
                    Some(Some(row)) => {
                        next += 1;
                        if let ControlFlow::Break(()) = visit(seq, row) {
                            return Ok(());
                        }
                    }
                    Some(None) | None => return Err(self.damaged(&format!("event {seq} is unreadable"))),
                }
            }
        }
        Ok(())
    }

    /// The segment that contains a row, or else the next segment.
    fn segment_of(&self, seq: u64) -> Result<Option<(u64, Segment)>, Error> {
        let first = {
            let segments = self.segments.read();
            let found = segments.range(..=seq).next_back().filter(|(_, segment)| segment.next > seq);
            let found = found.or_else(|| segments.range(seq..).next());
            found.filter(|(first, segment)| segment.next > **first).map(|(first, _)| *first)
        };
        first.map(|first| Ok((first, self.placed(first)?))).transpose()
    }

    /// A segment with its positions loaded.
    fn placed(&self, first: u64) -> Result<Segment, Error> {
        let found = self.segments.read().get(&first).cloned();
        let mut segment = found.ok_or_else(|| self.damaged(&format!("the segment of event {first} is missing")))?;
        if segment.places.is_empty() && segment.next > first {
            segment.places = scan(&path(&self.dir, first), first, segment.end)?.places;
            if segment.places.is_empty() {
                return Err(self.damaged(&format!("event {first} is unreadable")));
            }
            if let Some(known) = self.segments.write().get_mut(&first) {
                known.places.clone_from(&segment.places);
            }
        }
        Ok(segment)
    }

    /// Number of the last row.
    pub(super) fn last(&self) -> Option<u64> {
        let segments = self.segments.read();
        segments.last_key_value().filter(|(first, segment)| segment.next > **first).map(|(_, segment)| segment.next - 1)
    }

    /// Removes the rows `from` (inclusive) to `to` (exclusive): either rows at the end, or rows at the start, whose
    /// files are deleted once none of their rows is needed.
    pub(super) fn remove(&self, from: u64, to: u64) -> Result<(), Error> {
        // Blocks writes in the meantime.
        let mut end = self.end.lock();
        self.tidy(end.as_ref())?;
        let first = self.segments.read().first_key_value().map(|(first, _)| *first);
        let (Some(first), Some(last)) = (first, self.last()) else { return Ok(()) };
        if to > last {
            self.cut_from(from, &mut end)
        } else if from <= first {
            self.forget_before(to)
        } else {
            let why = format!("rows {from} to {to} are in the middle of the journal");
            Err(Error::Engine { what: "remove events", source: Arc::from(Box::from(why)) })
        }
    }

    fn forget_before(&self, seq: u64) -> Result<(), Error> {
        let is_over = |segment: &Segment| segment.next <= seq;
        let over: Vec<u64> = {
            let segments = self.segments.read();
            segments.iter().take_while(|(_, segment)| is_over(segment)).map(|(first, _)| *first).collect()
        };
        self.remove_files(over)?;
        sync_dir(&self.dir)
    }

    /// **Durability:** when it returns.
    fn cut_from(&self, seq: u64, end: &mut Option<End>) -> Result<(), Error> {
        let before = self.segments.read().range(..seq).next_back().map(|(first, _)| *first);
        let before = before.map(|first| self.cut_at(first, seq).map(|segment| (first, segment))).transpose()?;
        // Starting from the end, so that a crash leaves no gap.
        let behind: Vec<u64> = self.segments.read().range(seq..).rev().map(|(first, _)| *first).collect();
        self.remove_files(behind)?;
        *end = match before {
            None => None,
            Some((first, segment)) => {
                let path = path(&self.dir, first);
                let file = OpenOptions::new().write(true).open(&path).map_err(Error::io("open", &path))?;
                file.set_len(segment.end).and_then(|()| file.sync_all()).map_err(Error::io("cut", &path))?;
                self.segments.write().insert(first, segment);
                Some(End::of(first, file))
            }
        };
        sync_dir(&self.dir)
    }

    /// Returns a segment's description without its rows from `seq` onwards.
    fn cut_at(&self, first: u64, seq: u64) -> Result<Segment, Error> {
        let mut segment = self.placed(first)?;
        if segment.next > seq {
            let mut rows = Rows::open(&path(&self.dir, first), segment.near(seq), segment.end)?;
            while rows.seq < seq && rows.next()?.is_some() {}
            if rows.seq < seq {
                return Err(self.damaged(&format!("event {} is unreadable", rows.seq)));
            }
            segment.places.retain(|place| place.seq < seq);
            (segment.next, segment.end) = (seq, rows.offset);
        }
        Ok(segment)
    }

    fn remove_files(&self, firsts: Vec<u64>) -> Result<(), Error> {
        let mut removed = Vec::new();
        let done = firsts.into_iter().try_for_each(|first| {
            removed.push(removal::remove(&path(&self.dir, first), Weak::new())?);
            self.segments.write().remove(&first);
            Ok(())
        });
        removal::free(&self.dir, removed);
        done
    }

    fn damaged(&self, why: &str) -> Error {
        Error::EngineDamaged { path: self.dir.clone(), source: Arc::from(Box::from(why)) }
    }
}

/// Iterates over the rows of one file.
struct Rows {
    file: BufReader<File>,
    path: PathBuf,
    /// Number and offset of the next row.
    seq: u64,
    offset: u64,
    end: u64,
    row: Vec<u8>,
}

impl Rows {
    fn open(path: &Path, from: Place, end: u64) -> Result<Rows, Error> {
        let mut file = File::open(path).map_err(Error::io("open", path))?;
        file.seek(SeekFrom::Start(from.offset)).map_err(Error::io("read", path))?;
        let file = BufReader::with_capacity(PLACE_BYTES as usize, file);
        Ok(Rows { file, path: path.to_owned(), seq: from.seq, offset: from.offset, end, row: Vec::new() })
    }

    /// Returns the next row, `Some(None)` if that row is damaged, or `None` at the end.
    fn next(&mut self) -> Result<Option<Option<&[u8]>>, Error> {
        let mut head = [0; HEAD_BYTES as usize];
        if self.offset + HEAD_BYTES > self.end {
            return Ok(None);
        }
        self.file.read_exact(&mut head).map_err(Error::io("read", &self.path))?;
        let [l0, l1, l2, l3, c0, c1, c2, c3] = head;
        let length = u32::from_be_bytes([l0, l1, l2, l3]);
        let behind = self.offset + HEAD_BYTES + u64::from(length);
        if behind > self.end {
            return Ok(None);
        }
        self.row.resize(length as usize, 0);
        self.file.read_exact(&mut self.row).map_err(Error::io("read", &self.path))?;
        let is_whole = checksum(self.seq, &self.row) == u32::from_be_bytes([c0, c1, c2, c3]);
        (self.seq, self.offset) = (self.seq + 1, behind);
        Ok(Some(is_whole.then_some(&self.row)))
    }
}

/// Scans a file up to its last intact row.
fn scan(path: &Path, first: u64, end: u64) -> Result<Segment, Error> {
    let mut format = [0; FORMAT.len()];
    let begin = FORMAT.len() as u64;
    if end >= begin {
        let file = File::open(path).map_err(Error::io("open", path))?;
        file.read_exact_at(&mut format, 0).map_err(Error::io("read", path))?;
        if format.starts_with(&FORMAT[..7]) && format != *FORMAT {
            let why = "written by a newer build";
            return Err(Error::EngineDamaged { path: path.to_owned(), source: Arc::from(Box::from(why)) });
        }
    }
    if format != *FORMAT {
        return Ok(Segment { next: first, end: 0, places: Vec::new() });
    }
    let mut segment = Segment { next: first, end: begin, places: Vec::new() };
    let mut rows = Rows::open(path, Place { seq: first, offset: begin }, end)?;
    loop {
        let place = Place { seq: rows.seq, offset: rows.offset };
        let Some(row) = rows.next()? else { break };
        let is_whole = row.is_some();
        segment.remember(place);
        if is_whole {
            (segment.next, segment.end) = (rows.seq, rows.offset);
        }
    }
    segment.places.retain(|place| place.seq < segment.next);
    Ok(segment)
}

fn checksum(seq: u64, row: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&seq.to_be_bytes()), row)
}

fn path(dir: &Path, first: u64) -> PathBuf {
    dir.join(format!("{first:020}{SUFFIX}"))
}

fn length(path: &Path) -> Result<u64, Error> {
    fs::metadata(path).map(|found| found.len()).map_err(Error::io("read", path))
}
