//! Records that a receiver rejected, set aside so that they neither block the others nor get lost.
//!
//! Each receiver has two files next to the journal: the rejected lines with the reasons, for operators, and their ranges
//! in the journal, for resending. Deleting the first dismisses the second.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use selvedge_domain::rows::Receiver;
use selvedge_proto::state_file;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::encode::Message;

/// Directory next to the journal.
const DIR: &str = "audit-rejected";
/// Size at which a receiver's file takes no more lines: the journal still has them.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// Beyond this many ranges, a stream's last one grows instead, so that a resend also repeats accepted records.
const RANGES_MAX: usize = 1_000;

/// Consecutive records of a stream, of which `count` were rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Range {
    pub(super) stream: String,
    pub(super) from: u64,
    pub(super) upto: u64,
    pub(super) count: u64,
}

impl Range {
    /// The range of consecutive messages. A seal stands for the records that it covers.
    pub(super) fn of(messages: &[Message], count: u64) -> Option<Self> {
        let (stream, first) = messages.first()?.id.split_once('/')?;
        let from = first.split('-').next()?.parse().ok()?;
        let upto = messages.last()?.id.rsplit(['/', '-']).next()?.parse().ok()?;
        Some(Self { stream: stream.to_owned(), from, upto, count })
    }

    /// Adds the range to a list, unless it is there because a broken connection repeated it.
    pub(super) fn add_to(self, ranges: &mut Vec<Self>) {
        if ranges.iter().any(|known| known.stream == self.stream && known.from <= self.from && self.upto <= known.upto)
        {
            return;
        }
        let is_full = ranges.len() >= RANGES_MAX;
        match ranges.iter_mut().rfind(|last| is_full && last.stream == self.stream) {
            Some(last) => {
                last.from = last.from.min(self.from);
                last.upto = last.upto.max(self.upto);
                last.count += self.count;
            }
            None => ranges.push(self),
        }
    }
}

/// The files of all receivers. Methods block.
pub(super) struct Rejected {
    dir: PathBuf,
    writing: Mutex<()>,
}

impl Rejected {
    pub(super) fn new(journal: &Path) -> Self {
        Self { dir: journal.with_file_name(DIR), writing: Mutex::default() }
    }

    /// Sets messages aside. **Durability:** the range is on disk on return, so the cursor may pass it.
    pub(super) fn keep(&self, receiver: &Receiver, range: Range, messages: &[Message], reason: &str) -> io::Result<()> {
        let _writing = self.writing.lock();
        let mut ranges = self.ranges(receiver)?;
        range.add_to(&mut ranges);
        fs::create_dir_all(&self.dir)?;
        let mut out = OpenOptions::new().create(true).append(true).mode(0o600).open(self.lines_file(receiver))?;
        self.save(receiver, &ranges)?;
        if out.metadata()?.len() < FILE_BYTES_MAX {
            for message in messages {
                let line = json!({ "id": message.id, "reason": reason, "sent": message.text }).to_string() + "\n";
                out.write_all(line.as_bytes())?;
            }
        }
        Ok(())
    }

    /// Replaces ranges that were resent by the parts of them that were rejected again.
    pub(super) fn replace(&self, receiver: &Receiver, resent: &[Range], again: Vec<Range>) -> io::Result<()> {
        let _writing = self.writing.lock();
        let mut ranges = self.ranges(receiver)?;
        // They were dismissed in the meantime.
        if ranges.is_empty() {
            return Ok(());
        }
        ranges.retain(|range| !resent.contains(range));
        again.into_iter().for_each(|range| range.add_to(&mut ranges));
        self.save(receiver, &ranges)
    }

    /// Forgets the ranges, and keeps the lines.
    pub(super) fn dismiss(&self, receiver: &Receiver) -> io::Result<()> {
        let _writing = self.writing.lock();
        match fs::remove_file(self.ranges_file(receiver)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    /// The ranges that are neither resent nor dismissed.
    pub(super) fn ranges(&self, receiver: &Receiver) -> io::Result<Vec<Range>> {
        if !self.lines_file(receiver).try_exists()? {
            return Ok(Vec::new());
        }
        let cure = "import the `.jsonl` file next to it into the receiver, then delete both";
        Ok(state_file::json(&self.ranges_file(receiver), cure).map_err(io::Error::other)?.unwrap_or_default())
    }

    pub(super) fn lines_file(&self, receiver: &Receiver) -> PathBuf {
        self.file(&format!("{}.jsonl", receiver.name))
    }

    fn ranges_file(&self, receiver: &Receiver) -> PathBuf {
        self.file(&format!("{}.ranges", receiver.id()))
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.join(name.replace(|c: char| !c.is_alphanumeric() && !"-_.".contains(c), "_"))
    }

    fn save(&self, receiver: &Receiver, ranges: &[Range]) -> io::Result<()> {
        let mut file = tempfile::NamedTempFile::new_in(&self.dir)?;
        file.write_all(&serde_json::to_vec(ranges)?)?;
        file.as_file().sync_all()?;
        file.persist(self.ranges_file(receiver))?;
        File::open(&self.dir)?.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_list_still_covers_and_counts_each_record_once() {
        let mut ranges = Vec::new();
        for seq in (1..=1_100).chain(1..=1_100) {
            Range { stream: "a".to_owned(), from: 2 * seq, upto: 2 * seq, count: 1 }.add_to(&mut ranges);
        }
        assert_eq!((ranges.len(), ranges.last().unwrap().upto), (RANGES_MAX, 2_200));
        assert_eq!(ranges.iter().map(|range| range.count).sum::<u64>(), 1_100);
    }
}
