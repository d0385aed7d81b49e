//! A copy of a stream that another broker writes, with the same files as the original.

use std::{
    collections::VecDeque,
    fs::{self, File, OpenOptions},
    io::Write as _,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use super::{
    Options, Record, StreamId,
    journal::QUOTA_SEGMENTS,
    record,
    recover::{Head, recover},
    segment::{Segment, segments},
};
use crate::{
    Error,
    dir::{make_private, sync_dir},
};

/// Appends to the copy of one stream.
pub struct Copy {
    dir: PathBuf,
    stream: StreamId,
    /// The last record; its number is 0 if there is none.
    head: Head,
    open: Option<Open>,
}

/// The segment that is being written.
struct Open {
    file: File,
    size: u64,
    since: Instant,
}

impl Open {
    fn is_due(&self, options: Options) -> bool {
        self.size >= options.segment_bytes.min(options.quota_bytes / QUOTA_SEGMENTS)
            || self.since.elapsed() >= Duration::from_millis(options.segment_age_ms)
    }
}

impl Copy {
    /// Opens the copy of a stream in `root`, and removes a tail that a crash tore.
    pub fn open(root: &Path, stream: StreamId) -> Result<Copy, Error> {
        make_private(root)?;
        let dir = root.join(stream.to_string());
        make_private(&dir)?;
        Ok(Copy { head: recover(root, stream, true)?, dir, stream, open: None })
    }

    /// Sequence number of the next record; 1 if there is none yet, in which case any record may come first.
    pub fn next_seq(&self) -> u64 {
        self.head.seq + 1
    }

    /// Stores records durably. Skips those that are here already; the first new one may leave a gap, because its broker
    /// may have been copied elsewhere in the meantime. Seals segments like a journal with these `options`, because only
    /// sealed ones can be deleted.
    ///
    /// **Errors:** [`Error::AuditBroken`] if a record does not belong to the stream, or does not follow the one before.
    pub fn append(&mut self, records: Vec<Vec<u8>>, options: Options) -> Result<(), Error> {
        let mut records: VecDeque<Record> = records
            .into_iter()
            .map(|bytes| Record::parse(bytes).map_err(|why| self.broken(why)))
            .collect::<Result<_, _>>()?;
        records.retain(|record| record.seq > self.head.seq);
        let Some(first) = records.front() else { return Ok(()) };
        let (first_seq, continues) = (first.seq, first.seq == self.head.seq + 1);
        let mut bytes = Vec::new();
        let mut head = self.head;
        for record in &records {
            let follows = record.seq == head.seq + 1 && (record.prev_hash == head.hash || head.seq == 0);
            if record.stream != self.stream || !(follows || (record.seq == first_seq && !continues)) {
                return Err(self.broken("a record does not follow the one before"));
            }
            record::frame_of(&mut bytes, record);
            head = Head { seq: record.seq, hash: record.hash };
        }
        if !continues || self.open.as_ref().is_none_or(|open| open.is_due(options)) {
            let segment = Segment::new(&self.dir, first_seq);
            let file = OpenOptions::new().append(true).create(true).mode(0o600).open(&segment.path);
            let file = file.map_err(Error::io("create", &segment.path))?;
            self.open = Some(Open { file, size: 0, since: Instant::now() });
            sync_dir(&self.dir)?;
        }
        if let Some(Open { file, size, .. }) = &mut self.open {
            let written = file.write_all(&bytes).and_then(|()| file.sync_data());
            if let Err(error) = written {
                // The next attempt may append to this file. If this fails too, opening the copy again repairs it.
                let _ = file.set_len(*size);
                self.open = None;
                return Err(Error::io("write", &self.dir)(error));
            }
            *size += bytes.len() as u64;
        }
        self.head = head;
        Ok(())
    }

    fn broken(&self, why: &str) -> Error {
        let (stream, seq, why) = (self.stream.to_string(), self.head.seq + 1, why.to_owned());
        std::sync::Arc::new(super::Broken { stream, segment: String::new(), offset: 0, seq, why }).into()
    }
}

/// Deletes the segments of a copy whose records are all before `needed_from`; the last one only if `is_over`. Returns the
/// bytes that are left.
pub fn delete_copied_before(root: &Path, stream: StreamId, needed_from: u64, is_over: bool) -> Result<u64, Error> {
    let dir = root.join(stream.to_string());
    let known = segments(&dir)?.known;
    let mut left = 0;
    for (at, segment) in known.iter().enumerate() {
        let is_delivered = known.get(at + 1).is_some_and(|next| next.first_seq <= needed_from);
        if is_delivered || (at + 1 == known.len() && is_over) {
            fs::remove_file(&segment.path).map_err(Error::io("remove", &segment.path))?;
        } else {
            left += fs::metadata(&segment.path).map_err(Error::io("read", &segment.path))?.len();
        }
    }
    if is_over && left == 0 {
        fs::remove_dir(&dir).map_err(Error::io("remove", &dir))?;
    }
    Ok(left)
}

#[cfg(test)]
mod tests {
    use super::super::{Journal, Reader, verify_stream};
    use super::*;

    const STREAM: StreamId = StreamId { broker: 7, boot: 1 };

    fn records(count: u64) -> Vec<Vec<u8>> {
        let dir = tempfile::tempdir().unwrap();
        let journal = Journal::open(dir.path(), STREAM, Options::default()).unwrap();
        for n in 0..count {
            journal.append(n, format!("{{\"n\":{n}}}").as_bytes()).unwrap().wait().unwrap();
        }
        let mut reader = journal.reader(STREAM, 1).unwrap();
        reader.next_batch(usize::MAX, usize::MAX).unwrap().iter().map(|record| record.bytes().to_vec()).collect()
    }

    #[test]
    fn a_copy_verifies_like_the_original_and_continues_after_a_crash() {
        let (dir, records) = (tempfile::tempdir().unwrap(), records(9));
        let mut copy = Copy::open(dir.path(), STREAM).unwrap();
        copy.append(records[..5].to_vec(), Options::default()).unwrap();
        drop(copy);
        let mut copy = Copy::open(dir.path(), STREAM).unwrap();
        assert_eq!(copy.next_seq(), 6);
        copy.append(records[3..].to_vec(), Options::default()).unwrap();
        let report = verify_stream(dir.path(), STREAM).unwrap();
        assert_eq!((report.first_seq, report.records), (1, 9));
        assert!(copy.append(vec![records[1].clone()], Options::default()).is_ok(), "known records are skipped");
        let foreign = StreamId { broker: 8, boot: 1 };
        assert!(Copy::open(dir.path(), foreign).unwrap().append(records.clone(), Options::default()).is_err());
    }

    #[test]
    fn delivered_records_are_deleted_under_a_small_quota_and_from_a_slow_stream() {
        let small = Options { quota_bytes: 1_000, ..Options::default() };
        let slow = Options { segment_age_ms: 0, ..Options::default() };
        for options in [small, slow] {
            let dir = tempfile::tempdir().unwrap();
            let mut copy = Copy::open(dir.path(), STREAM).unwrap();
            for record in records(9) {
                copy.append(vec![record], options).unwrap();
            }
            delete_copied_before(dir.path(), STREAM, 8, false).unwrap();
            let report = verify_stream(dir.path(), STREAM).unwrap();
            assert_eq!((report.first_seq, report.records), (8, 2), "{options:?}");
        }
    }

    #[test]
    fn a_copy_may_begin_late_and_is_deleted_once_delivered() {
        let (dir, records) = (tempfile::tempdir().unwrap(), records(9));
        let mut copy = Copy::open(dir.path(), STREAM).unwrap();
        copy.append(records[2..4].to_vec(), Options::default()).unwrap();
        copy.append(records[6..].to_vec(), Options::default()).unwrap();
        let error = Reader::open(dir.path(), STREAM, 1).err().unwrap();
        assert!(matches!(error, Error::AuditGone { first: 3, .. }), "{error}");
        assert!(delete_copied_before(dir.path(), STREAM, 7, false).unwrap() > 0);
        assert_eq!(segments(&dir.path().join(STREAM.to_string())).unwrap().known.len(), 1);
        assert_eq!(delete_copied_before(dir.path(), STREAM, 10, true).unwrap(), 0);
        assert!(!dir.path().join(STREAM.to_string()).exists());
    }
}
