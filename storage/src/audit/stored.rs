//! The segments on a disk, as far as their files tell without being read.

use std::{fs, path::Path, time::SystemTime};

use super::{StreamId, segment::segments};
use crate::Error;

/// One segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stored {
    /// Its stream.
    pub stream: StreamId,
    /// Its first record.
    pub first_seq: u64,
    /// Its last record, unless it is the last segment.
    pub last_seq: Option<u64>,

    /// Its size.
    pub bytes: u64,
    /// When it was last written to.
    pub modified: SystemTime,
}

impl Stored {
    /// The segments of a stream, oldest first.
    pub fn of(root: &Path, stream: StreamId) -> Result<Vec<Stored>, Error> {
        let known = segments(&root.join(stream.to_string()))?.known;
        let one = |at: usize| {
            let (segment, last_seq) = (&known[at], known.get(at + 1).map(|next| next.first_seq - 1));
            let file = fs::metadata(&segment.path).and_then(|file| Ok((file.len(), file.modified()?)));
            let (bytes, modified) = file.map_err(Error::io("read", &segment.path))?;
            Ok(Stored { stream, first_seq: segment.first_seq, last_seq, bytes, modified })
        };
        (0..known.len()).map(one).collect()
    }
}
