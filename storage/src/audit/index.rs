//! Finds records by words in them without reading whole journals: for each block of a segment, its time span and a Bloom
//! filter of its words. What a word is, the caller decides.

use std::{
    fs,
    path::{Path, PathBuf},
};

use selvedge_types::sha256;

use super::{Reader, Record, StreamId, segment::segments};
use crate::{Error, dir::make_private};

/// Size of the records in one block.
const BLOCK_BYTES: u64 = 1 << 20;
/// Bits of a block's filter: with 6,000 words, a block is read in vain in one of 13 cases.
const FILTER_BITS: u64 = 1 << 15;
/// Bits set for each word.
const BITS_PER_WORD: usize = 3;

/// Consecutive records of a segment.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Block {
    /// Sequence number of the first record.
    #[prost(uint64, tag = "1")]
    pub first_seq: u64,
    /// Offset of the first record in the segment.
    #[prost(uint64, tag = "2")]
    pub offset: u64,
    /// Number of records.
    #[prost(uint64, tag = "3")]
    pub records: u64,
    /// Earliest time of a record.
    #[prost(uint64, tag = "4")]
    pub first_ms: u64,
    /// Latest time of a record.
    #[prost(uint64, tag = "5")]
    pub last_ms: u64,
    #[prost(bytes = "vec", tag = "6")]
    filter: Vec<u8>,
}

impl Block {
    /// Returns false if no record in the block has this word.
    pub fn may_have(&self, word: &str) -> bool {
        bits(word).into_iter().all(|bit| self.filter.get(bit / 8).is_some_and(|byte| byte & (1 << (bit % 8)) != 0))
    }

    fn add(&mut self, word: &str) {
        self.filter.resize(FILTER_BITS as usize / 8, 0);
        for bit in bits(word) {
            self.filter[bit / 8] |= 1 << (bit % 8);
        }
    }
}

fn bits(word: &str) -> [usize; BITS_PER_WORD] {
    let hash = sha256(&[word.as_bytes()]);
    std::array::from_fn(|at| {
        let part = hash.as_chunks::<8>().0[at];
        (u64::from_be_bytes(part) % FILTER_BITS) as usize
    })
}

/// The blocks of one segment, in order.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Index {
    /// The blocks.
    #[prost(message, repeated, tag = "1")]
    pub blocks: Vec<Block>,
    /// Offset behind the last record; 0 in files from before version 3.
    #[prost(uint64, tag = "2")]
    end: u64,
}

impl Index {
    /// Returns the index of a segment that is no longer written, from `dir` or, if it is not there yet, by reading the
    /// segment. `words` returns the words of a record.
    ///
    /// **Errors:** if the segment cannot be read; what is before the first broken record is indexed.
    pub fn of(
        dir: &Path,
        root: &Path,
        stream: StreamId,
        first_seq: u64,
        words: impl Fn(&Record) -> Vec<String>,
    ) -> Result<Index, Error> {
        let path = path(dir, stream, first_seq);
        let stored: Option<Index> = fs::read(&path).ok().and_then(|bytes| prost::Message::decode(&bytes[..]).ok());
        // Files from before version 3 lack some words.
        if let Some(index) = stored.filter(|index| index.end != 0) {
            return Ok(index);
        }
        let index = Self::build(root, stream, first_seq, words)?;
        make_private(dir)?;
        make_private(path.parent().unwrap_or(dir))?;
        // A torn file after a crash does not decode, and is built again.
        fs::write(&path, prost::Message::encode_to_vec(&index)).map_err(Error::io("write", &path))?;
        Ok(index)
    }

    /// Reads a segment up to its end, or to what is durable.
    pub fn build(
        root: &Path,
        stream: StreamId,
        first_seq: u64,
        words: impl Fn(&Record) -> Vec<String>,
    ) -> Result<Index, Error> {
        let mut index = Index::default();
        index.extend(root, stream, first_seq, u64::MAX, words).map(|()| index)
    }

    /// Adds the records that were written to the segment since this index was built or last extended.
    pub(super) fn extend(
        &mut self,
        root: &Path,
        stream: StreamId,
        first_seq: u64,
        durable_seq: u64,
        words: impl Fn(&Record) -> Vec<String>,
    ) -> Result<(), Error> {
        let next = super::segment_behind(root, stream, first_seq)?.unwrap_or(durable_seq.saturating_add(1));
        let mut reader = match self.blocks.last() {
            Some(last) => {
                let rest = Block { first_seq: last.first_seq + last.records, offset: self.end, ..Block::default() };
                Reader::at(root, stream, first_seq, &rest)?
            }
            None => Reader::open(root, stream, first_seq)?,
        };
        while reader.position() < next {
            let offset = reader.offset();
            let record = match reader.read_next() {
                Ok(Some(record)) => record,
                // The tail of a segment that is being written may be incomplete.
                Ok(None) | Err(Error::AuditBroken(_)) => break,
                Err(error) => return Err(error),
            };
            self.end = reader.offset();
            if self.blocks.last().is_none_or(|last| offset.saturating_sub(last.offset) >= BLOCK_BYTES) {
                let (first_seq, first_ms) = (record.seq, record.time_ms);
                self.blocks.push(Block { first_seq, offset, first_ms, ..Block::default() });
            }
            if let Some(block) = self.blocks.last_mut() {
                block.records += 1;
                block.first_ms = block.first_ms.min(record.time_ms);
                block.last_ms = block.last_ms.max(record.time_ms);
                words(&record).iter().for_each(|word| block.add(word));
            }
        }
        Ok(())
    }
}

/// The first record of each segment of a stream, in order.
pub fn segment_starts(root: &Path, stream: StreamId) -> Result<Vec<u64>, Error> {
    let known = segments(&root.join(stream.to_string()))?.known;
    Ok(known.into_iter().map(|segment| segment.first_seq).collect())
}

/// Deletes the indexes of segments that no longer exist.
pub fn forget_indexes(dir: &Path, root: &Path) -> Result<(), Error> {
    for stream in super::streams(dir)? {
        let starts = segment_starts(root, stream)?;
        let own = dir.join(stream.to_string());
        for index in segments(&own)?.known.into_iter().filter(|index| !starts.contains(&index.first_seq)) {
            fs::remove_file(&index.path).map_err(Error::io("remove", &index.path))?;
        }
        if starts.is_empty() {
            fs::remove_dir(&own).map_err(Error::io("remove", &own))?;
        }
    }
    Ok(())
}

/// Named like the segment, so that the two are easily matched.
fn path(dir: &Path, stream: StreamId, first_seq: u64) -> PathBuf {
    super::segment::Segment::new(&dir.join(stream.to_string()), first_seq).path
}

#[cfg(test)]
mod tests {
    use super::super::{Journal, Options};
    use super::*;

    #[test]
    fn each_record_of_the_open_segment_is_indexed_once() {
        let (dir, stream) = (tempfile::tempdir().unwrap(), StreamId { broker: 1, boot: 1 });
        let journal = Journal::open(dir.path(), stream, Options::default()).unwrap();
        let (words, read) = (|record: &Record| vec![record.seq.to_string()], std::cell::Cell::new(0));
        for n in 1..=8 {
            journal.append(n, &vec![b'x'; 200_000]).unwrap().wait().unwrap();
            let index = journal.open_index(1, |record| (read.set(read.get() + 1), words(record)).1).unwrap();
            assert_eq!((index, read.get()), (Index::build(dir.path(), stream, 1, words).unwrap(), n));
        }
    }

    #[test]
    fn only_blocks_that_may_have_a_word_need_to_be_read() {
        let (journal_dir, dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (root, stream) = (journal_dir.path(), StreamId { broker: 1, boot: 1 });
        let journal = Journal::open(root, stream, Options::default()).unwrap();
        let body = |n: u64| format!("word{n} {}", "x".repeat(100_000));
        (1..=30).for_each(|n| journal.append(n * 10, body(n).as_bytes()).unwrap().wait().unwrap());
        let words = |record: &Record| {
            let text = String::from_utf8_lossy(record.body()).into_owned();
            text.split(' ').take(1).map(str::to_owned).collect()
        };
        let index = Index::of(dir.path(), root, stream, 1, words).unwrap();
        assert!(index.blocks.len() == 3 && index.blocks.iter().map(|block| block.records).sum::<u64>() == 30);
        let with = |word: &str| index.blocks.iter().filter(|block| block.may_have(word)).count();
        assert_eq!((with("word17"), with("word99")), (1, 0));
        let block = &index.blocks[1];
        let mut reader = Reader::at(root, stream, 1, block).unwrap();
        let first = reader.read_next().unwrap().unwrap();
        assert_eq!((first.seq, first.time_ms), (block.first_seq, block.first_ms));
        assert_eq!(Index::of(dir.path(), root, stream, 1, |_| Vec::new()).unwrap(), index, "it was stored");
        fs::remove_dir_all(root.join(stream.to_string())).unwrap();
        forget_indexes(dir.path(), root).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
