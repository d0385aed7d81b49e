//! Describes the old value of a row in terms of its new one. Most changes touch a few bytes, also of a list of members.
//!
//! **Shape:** a sequence of varints `length << 1`, followed by that many bytes; and `length << 1 | 1`, followed by a
//! varint offset into the new value.

use prost::encoding::{decode_varint, encode_varint};

/// Bytes that are searched for, to find where two values agree again.
const ANCHOR_BYTES: usize = 16;
/// Bounds the work at this many passes over the new value.
const DEPTH_MAX: u32 = 8;
/// A shorter copy saves nothing.
const COPY_BYTES_MIN: usize = 4;

pub(super) fn encode(old: &[u8], new: &[u8]) -> Vec<u8> {
    let mut delta = Vec::new();
    split(old, new, 0, DEPTH_MAX, &mut delta);
    delta
}

/// `None` if the delta was not made for this value.
pub(super) fn decode(mut delta: &[u8], new: &[u8]) -> Option<Vec<u8>> {
    let number = |from: &mut &[u8]| usize::try_from(decode_varint(from).ok()?).ok();
    let mut old = Vec::with_capacity(new.len());
    while !delta.is_empty() {
        let head = number(&mut delta)?;
        let bytes = if head & 1 == 1 {
            new.get(number(&mut delta)?..)?.get(..head >> 1)?
        } else {
            delta.split_off(..head >> 1)?
        };
        old.extend_from_slice(bytes);
    }
    Some(old)
}

/// `new` begins at `offset` of the whole value.
fn split(old: &[u8], new: &[u8], offset: usize, depth: u32, delta: &mut Vec<u8>) {
    let start = common(old.iter(), new.iter());
    copy(offset, start, delta);
    let (old, new, offset) = (&old[start..], &new[start..], offset + start);
    let end = common(old.iter().rev(), new.iter().rev());
    let (old, new) = (&old[..old.len() - end], &new[..new.len() - end]);
    let middle = old.len() / 2;
    let anchor = old.get(middle..middle + ANCHOR_BYTES).filter(|_| depth > 0);
    if let Some(found) = anchor.and_then(|anchor| new.windows(ANCHOR_BYTES).position(|it| it == anchor)) {
        split(&old[..middle], &new[..found], offset, depth - 1, delta);
        split(&old[middle..], &new[found..], offset + found, depth - 1, delta);
    } else if !old.is_empty() {
        encode_varint((old.len() as u64) << 1, delta);
        delta.extend_from_slice(old);
    }
    copy(offset + new.len(), end, delta);
}

fn common<'a>(one: impl Iterator<Item = &'a u8>, other: impl Iterator<Item = &'a u8>) -> usize {
    let length = one.zip(other).take_while(|(one, other)| one == other).count();
    if length < COPY_BYTES_MIN { 0 } else { length }
}

fn copy(offset: usize, length: usize, delta: &mut Vec<u8>) {
    if length > 0 {
        encode_varint((length as u64) << 1 | 1, delta);
        encode_varint(offset as u64, delta);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_old_value_comes_back(
            old in prop::collection::vec(0..3_u8, 0..400),
            edits in prop::collection::vec((any::<prop::sample::Index>(), 0..30_usize, any::<Vec<u8>>()), 0..4),
        ) {
            let mut new = old.clone();
            for (at, length, bytes) in edits {
                let at = at.index(new.len() + 1);
                new.splice(at..new.len().min(at + length), bytes);
            }
            prop_assert_eq!(decode(&encode(&old, &new), &new), Some(old));
        }
    }

    #[test]
    fn one_member_of_a_long_list_costs_a_few_bytes() {
        let row = |version: u32, without: u32| {
            let members = (0..100_000).filter(|it| *it != without).map(|it| format!("user-{it}@example.com;"));
            format!("group version {version};{}", String::from_iter(members)).into_bytes()
        };
        for removed in [0, 31_337, 49_999, 99_999] {
            assert!(encode(&row(1, u32::MAX), &row(2, removed)).len() < 100);
        }
    }
}
