//! Writes values as copies from bytes that the reader already has, plus literal bytes. An event repeats its row, and a
//! row its previous value, so one new member of a long list costs a few bytes instead of the list three times.
//!
//! **Shape:** a value is a sequence of varints, ended by 0. `length << 1` is followed by that many bytes;
//! `length << 1 | 1` by a source and an offset into it. Sources are numbered from 1 in the order in which they were added,
//! and each row becomes one. Source 0 is a row's own previous value.

use std::sync::Arc;

use prost::encoding::{decode_varint, encode_varint};
use rustc_hash::FxHashMap;

use super::Error;

/// Bytes that are looked up to find a copy.
const ANCHOR_BYTES: usize = 16;
/// A source has an anchor at its start, and then at this distance.
const ANCHOR_STRIDE: usize = 256;
/// Places that are tried for one anchor, newest first.
const CANDIDATES_MAX: usize = 4;
/// A shorter copy saves nothing.
const COPY_BYTES_MIN: usize = 6;
/// A shorter row is compared only with its own previous value.
const SEARCH_BYTES_MIN: usize = 1 << 10;

#[derive(Default)]
pub(super) struct Writer<'a> {
    written: Vec<u8>,
    sources: Vec<&'a [u8]>,
    /// The newest place of each anchor, as an index into `places`.
    anchors: FxHashMap<&'a [u8; ANCHOR_BYTES], usize>,
    places: Vec<Place>,
}

#[derive(Clone, Copy)]
struct Place {
    source: usize,
    offset: usize,
    /// The place before it with the same anchor.
    older: Option<usize>,
}

/// Bytes from `start` of a value that a source has at `offset`.
struct Match {
    start: usize,
    length: usize,
    source: usize,
    offset: usize,
}

impl<'a> Writer<'a> {
    pub fn number(&mut self, number: usize) {
        encode_varint(number as u64, &mut self.written);
    }

    pub fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len());
        self.written.extend_from_slice(bytes);
    }

    pub fn add_source(&mut self, bytes: &'a [u8]) {
        let source = self.sources.len();
        self.sources.push(bytes);
        for offset in (0..bytes.len()).step_by(ANCHOR_STRIDE) {
            let Some(anchor) = bytes[offset..].first_chunk() else { break };
            let older = self.anchors.insert(anchor, self.places.len());
            self.places.push(Place { source, offset, older });
        }
    }

    /// Writes a row whose previous value is the source with the index `own`.
    pub fn row(&mut self, row: &'a [u8], own: usize) {
        let previous = self.sources[own];
        let worthwhile = |length| if length < COPY_BYTES_MIN { 0 } else { length };
        let start = worthwhile(common_start(row, previous));
        let end = worthwhile(common_end(&row[start..], &previous[start..]));
        let middle = &row[start..row.len() - end];
        self.copy(0, 0, start);
        if row.len() < SEARCH_BYTES_MIN {
            self.literal(middle)
        } else {
            self.search(middle)
        }
        self.copy(0, previous.len() - end, end);
        self.number(0);
        self.add_source(row);
    }

    pub fn value(&mut self, value: &[u8]) {
        self.search(value);
        self.number(0);
    }

    pub fn finish(self) -> Vec<u8> {
        self.written
    }

    fn search(&mut self, mut rest: &[u8]) {
        while let Some(found) = (0..rest.len()).find_map(|at| self.longest_match(rest, at)) {
            self.literal(&rest[..found.start]);
            self.copy(found.source + 1, found.offset, found.length);
            rest = &rest[found.start + found.length..];
        }
        self.literal(rest);
    }

    fn longest_match(&self, value: &[u8], at: usize) -> Option<Match> {
        let newest = self.places[*self.anchors.get(value[at..].first_chunk()?)?];
        let places = std::iter::successors(Some(newest), |place| Some(self.places[place.older?]));
        let matches = places.take(CANDIDATES_MAX).map(|Place { source, offset, .. }| {
            let (before, after) = self.sources[source].split_at(offset);
            let back = common_end(&value[..at], before);
            Match { start: at - back, length: back + common_start(&value[at..], after), source, offset: offset - back }
        });
        matches.max_by_key(|found| found.length)
    }

    fn literal(&mut self, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.number(bytes.len() << 1);
            self.written.extend_from_slice(bytes);
        }
    }

    fn copy(&mut self, source: usize, offset: usize, length: usize) {
        if length > 0 {
            [length << 1 | 1, source, offset].into_iter().for_each(|number| self.number(number));
        }
    }
}

/// Slices of this length are compared at once.
const BLOCK_BYTES: usize = 64;

fn common_start(one: &[u8], other: &[u8]) -> usize {
    let blocks = one.as_chunks::<BLOCK_BYTES>().0.iter().zip(other.as_chunks().0);
    let same = blocks.take_while(|(one, other)| one == other).count() * BLOCK_BYTES;
    same + one[same..].iter().zip(&other[same..]).take_while(|(one, other)| one == other).count()
}

fn common_end(one: &[u8], other: &[u8]) -> usize {
    let blocks = one.as_rchunks::<BLOCK_BYTES>().1.iter().rev().zip(other.as_rchunks().1.iter().rev());
    let same = blocks.take_while(|(one, other)| one == other).count() * BLOCK_BYTES;
    let rest = one.iter().rev().skip(same).zip(other.iter().rev().skip(same));
    same + rest.take_while(|(one, other)| one == other).count()
}

pub(super) struct Reader<'a> {
    rest: &'a [u8],
    sources: Vec<Arc<[u8]>>,
    /// Reused for each value, whose length is known only at its end.
    buffer: Vec<u8>,
}

impl<'a> Reader<'a> {
    pub fn new(written: &'a [u8]) -> Self {
        Self { rest: written, sources: Vec::new(), buffer: Vec::new() }
    }

    pub fn number(&mut self) -> Result<usize, Error> {
        decode_varint(&mut self.rest).ok().and_then(|number| number.try_into().ok()).ok_or(Error::Malformed)
    }

    pub fn bytes(&mut self) -> Result<&'a [u8], Error> {
        let length = self.number()?;
        self.rest.split_off(..length).ok_or(Error::Malformed)
    }

    pub fn add_source(&mut self, bytes: Arc<[u8]>) {
        self.sources.push(bytes);
    }

    /// Reads a row whose previous value is the source with the index `own`.
    pub fn row(&mut self, own: usize) -> Result<Arc<[u8]>, Error> {
        let row = Arc::<[u8]>::from(self.read(Some(own))?);
        self.add_source(row.clone());
        Ok(row)
    }

    pub fn value(&mut self) -> Result<Vec<u8>, Error> {
        self.read(None).map(Vec::from)
    }

    fn read(&mut self, own: Option<usize>) -> Result<&[u8], Error> {
        self.buffer.clear();
        loop {
            let head = self.number()?;
            let bytes = match head {
                0 => return Ok(&self.buffer),
                _ if head & 1 == 0 => self.rest.split_off(..head >> 1),
                _ => {
                    let source = self.number()?.checked_sub(1).or(own);
                    let offset = self.number()?;
                    source.and_then(|source| self.sources.get(source)?.get(offset..)?.get(..head >> 1))
                }
            };
            self.buffer.extend_from_slice(bytes.ok_or(Error::Malformed)?);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_row_and_any_value_that_repeats_it_come_back(
            old in prop::collection::vec(0..3_u8, 0..3_000),
            edits in prop::collection::vec((any::<prop::sample::Index>(), 0..30_usize, any::<Vec<u8>>()), 0..4),
        ) {
            let mut new = old.clone();
            for (at, length, bytes) in edits {
                let at = at.index(new.len() + 1);
                new.splice(at..new.len().min(at + length), bytes);
            }
            let event = [b"before", &old[..], b"after", &new[..]].concat();
            let mut writer = Writer::default();
            writer.add_source(&old);
            writer.row(&new, 0);
            writer.value(&event);
            let written = writer.finish();
            let mut reader = Reader::new(&written);
            reader.add_source(old.as_slice().into());
            prop_assert_eq!(&*reader.row(0).unwrap(), &new[..]);
            prop_assert_eq!(reader.value().unwrap(), event);
        }
    }
}
