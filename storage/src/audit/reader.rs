//! Reads a stream from a given record onwards, and follows it while it is being written.

use std::{
    fs::File,
    io,
    ops::Range,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use tokio::sync::watch;

use super::{
    Block, Broken, Record, StreamId,
    record::{self, FRAME_BYTES},
    segment::{Segment, segments},
};
use crate::Error;

/// Maximum number of attempts to read from a failing disk, and the delay between them, before the data counts as lost.
const READS_MAX: u32 = 4;
const READ_AGAIN_AFTER: Duration = Duration::from_millis(50);
/// Bytes that are read at a time.
const READ_AHEAD_BYTES: usize = 64 << 10;

/// A position in a stream.
pub struct Reader {
    dir: PathBuf,
    stream: StreamId,
    /// The first record to return.
    from_seq: u64,
    /// Sequence number of the record at `offset`.
    next_seq: u64,
    open: Option<(Segment, File)>,
    offset: u64,
    last_hash: Option<[u8; 32]>,
    /// The last durable record of a stream that is being written.
    durable: Option<watch::Receiver<u64>>,
    ahead: ReadAhead,
}

/// Bytes of the open segment that were read ahead.
#[derive(Default)]
struct ReadAhead {
    buffer: Vec<u8>,
    /// The part of the segment that the buffer starts with.
    range: Range<u64>,
    /// The last record that was durable then. After a failed write, the journal replaces later ones.
    durable_seq: u64,
}

impl Reader {
    /// Opens a stream that is no longer being written; it ends where its files end.
    ///
    /// **Errors:** [`Error::AuditGone`] if retention has deleted `from_seq`.
    pub fn open(root: &Path, stream: StreamId, from_seq: u64) -> Result<Reader, Error> {
        Reader::start(root, stream, from_seq, None)
    }

    pub(super) fn start(
        root: &Path,
        stream: StreamId,
        from_seq: u64,
        durable: Option<watch::Receiver<u64>>,
    ) -> Result<Reader, Error> {
        let from_seq = from_seq.max(1);
        let dir = root.join(stream.to_string());
        let known = segments(&dir)?.known;
        let start = known.iter().rev().find(|segment| segment.first_seq <= from_seq);
        let next_seq = match (start, known.first()) {
            (Some(segment), _) => segment.first_seq,
            (None, Some(first)) => return Err(Error::AuditGone { stream, first: first.first_seq }),
            (None, None) => 1,
        };
        let ahead = ReadAhead::default();
        Ok(Reader { dir, stream, from_seq, next_seq, open: None, offset: 0, last_hash: None, durable, ahead })
    }

    /// Opens a stream at a block of the segment that starts with `segment`.
    pub fn at(root: &Path, stream: StreamId, segment: u64, block: &Block) -> Result<Reader, Error> {
        let mut reader = Reader::start(root, stream, segment, None)?;
        let segment = Segment::new(&reader.dir, segment);
        let file = File::open(&segment.path).map_err(Error::io("open", &segment.path))?;
        reader.open = Some((segment, file));
        (reader.offset, reader.from_seq, reader.next_seq) = (block.offset, block.first_seq, block.first_seq);
        Ok(reader)
    }

    /// Where the next record is in its segment, unless that is the next one.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the next record; `None` at the end of the stream, or if no more records are durable yet. Blocks only on
    /// disk I/O.
    pub fn read_next(&mut self) -> Result<Option<Record>, Error> {
        loop {
            if self.ahead.durable_seq < self.next_seq {
                self.ahead.discard();
                self.ahead.durable_seq = self.durable.as_ref().map_or(u64::MAX, |durable| *durable.borrow());
                if self.ahead.durable_seq < self.next_seq {
                    return Ok(None);
                }
            }
            // A record that was damaged or incomplete may be readable at the next attempt.
            let Some(record) = self.read().inspect_err(|_| self.ahead.discard())? else { return Ok(None) };
            if record.seq >= self.from_seq {
                return Ok(Some(record));
            }
        }
    }

    /// Returns records until one of the limits is reached; empty if there are none yet.
    pub fn next_batch(&mut self, records_max: usize, bytes_max: usize) -> Result<Vec<Record>, Error> {
        let mut batch = Vec::new();
        let mut size_bytes = 0;
        while batch.len() < records_max && size_bytes < bytes_max {
            let Some(record) = self.read_next()? else { break };
            size_bytes += record.bytes().len();
            batch.push(record);
        }
        Ok(batch)
    }

    /// Waits until more records are durable; returns `false` if there will never be any. **Cancel safety:** safe.
    pub async fn wait(&mut self) -> bool {
        let wanted = self.next_seq.max(self.from_seq);
        match &mut self.durable {
            Some(durable) => durable.wait_for(|durable| *durable >= wanted).await.is_ok(),
            None => false,
        }
    }

    /// Sequence number of the record that [`Reader::read_next`] returns next.
    pub fn position(&self) -> u64 {
        self.next_seq.max(self.from_seq)
    }

    /// Reads the record at the current position, moving on to the next segment at the end of one.
    fn read(&mut self) -> Result<Option<Record>, Error> {
        let mut head = [0; FRAME_BYTES];
        loop {
            if let Some((segment, file)) = &self.open {
                match self.ahead.read(file, &mut head, self.offset) {
                    Ok(()) => break,
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                        let size = file.metadata().map_err(Error::io("read", &segment.path))?.len();
                        if size > self.offset {
                            return Err(self.broken("truncated"));
                        }
                    }
                    Err(error) => return Err(self.broken(&format!("cannot be read: {error}"))),
                }
            }
            let segment = Segment::new(&self.dir, self.next_seq);
            if self.open.as_ref().is_some_and(|(open, _)| *open == segment) {
                return Ok(None);
            }
            match File::open(&segment.path) {
                Ok(file) => {
                    self.open = Some((segment, file));
                    self.offset = 0;
                    self.ahead.discard();
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => return self.missing(),
                Err(error) => return Err(Error::io("open", &segment.path)(error)),
            }
        }
        let length = record::length(head).map_err(|why| self.broken(why))?;
        let mut bytes = vec![0; length];
        if let Some((_, file)) = &self.open {
            self.ahead.read(file, &mut bytes, self.offset + FRAME_BYTES as u64).map_err(|error| {
                match error.kind() {
                    io::ErrorKind::UnexpectedEof => self.broken("truncated"),
                    _ => self.broken(&format!("cannot be read: {error}")),
                }
            })?;
        }
        let record = record::check(head, &bytes).and_then(|()| Record::parse(bytes)).map_err(|why| self.broken(why))?;
        if (record.stream, record.seq) != (self.stream, self.next_seq) {
            return Err(self.broken("found another record in its place"));
        }
        if self.last_hash.is_some_and(|hash| hash != record.prev_hash) {
            return Err(self.broken("hash of the previous record does not match"));
        }
        self.offset += (FRAME_BYTES + length) as u64;
        self.next_seq += 1;
        self.last_hash = Some(record.hash);
        Ok(Some(record))
    }

    /// Called if no segment starts with the next record: either the stream ends here, or retention has deleted the
    /// record.
    fn missing(&self) -> Result<Option<Record>, Error> {
        let later = segments(&self.dir)?.known.into_iter().find(|segment| segment.first_seq > self.next_seq);
        match later {
            Some(later) => Err(Error::AuditGone { stream: self.stream, first: later.first_seq }),
            None => Ok(None),
        }
    }

    fn broken(&self, why: &str) -> Error {
        let broken = Broken {
            stream: self.stream.to_string(),
            segment: self.open.as_ref().map(|(segment, _)| segment.name()).unwrap_or_default(),
            offset: self.offset,
            seq: self.next_seq,
            why: why.to_owned(),
        };
        Arc::new(broken).into()
    }
}

impl ReadAhead {
    fn read(&mut self, file: &File, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        let end = offset + bytes.len() as u64;
        if offset < self.range.start || end > self.range.end {
            self.buffer.resize(READ_AHEAD_BYTES, 0);
            // Ignored: the failure may concern only later records, and the exact read below reports it otherwise.
            self.range = offset..offset + file.read_at(&mut self.buffer, offset).unwrap_or(0) as u64;
        }
        if end > self.range.end {
            return read_at(file, bytes, offset);
        }
        bytes.copy_from_slice(&self.buffer[(offset - self.range.start) as usize..][..bytes.len()]);
        Ok(())
    }

    fn discard(&mut self) {
        self.range = 0..0;
    }
}

fn read_at(file: &File, bytes: &mut [u8], offset: u64) -> io::Result<()> {
    for _ in 1..READS_MAX {
        match file.read_exact_at(bytes, offset) {
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => thread::sleep(READ_AGAIN_AFTER),
            read => return read,
        }
    }
    file.read_exact_at(bytes, offset)
}
