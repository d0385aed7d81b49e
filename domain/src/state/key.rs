//! In-memory keys of rows and of the index, stored inline rather than in an allocation of their own.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use super::table::{IndexKey, Shared, Table};
use crate::id::Id;
use crate::sha256;

const SHORT_BYTES_MAX: usize = 14;

/// The key of a row. IDs and most other keys are short.
#[derive(Clone)]
pub(super) enum Key {
    Short { length: u8, bytes: [u8; SHORT_BYTES_MAX] },
    // A thin pointer, so that the variant takes no more space than a short key.
    Long(Arc<Vec<u8>>),
}

impl Key {
    pub(super) fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Short { length, bytes } => &bytes[..usize::from(*length)],
            Self::Long(bytes) => bytes,
        }
    }
}

impl From<&[u8]> for Key {
    fn from(key: &[u8]) -> Self {
        let mut bytes = [0; SHORT_BYTES_MAX];
        match (bytes.get_mut(..key.len()), u8::try_from(key.len())) {
            (Some(place), Ok(length)) => {
                place.copy_from_slice(key);
                Self::Short { length, bytes }
            }
            _ => Self::Long(Arc::new(key.to_vec())),
        }
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Short { length: a, bytes: x }, Self::Short { length: b, bytes: y }) => {
                number(*a, x).cmp(&number(*b, y))
            }
            _ => self.as_bytes().cmp(other.as_bytes()),
        }
    }
}

/// A short key as a number, which sorts like the bytes but compares faster: unused bytes are 0, and of two keys that
/// otherwise compare equal the shorter one comes first.
fn number(length: u8, bytes: &[u8; SHORT_BYTES_MAX]) -> u128 {
    let mut number = [0; 16];
    number[..SHORT_BYTES_MAX].copy_from_slice(bytes);
    number[15] = length;
    u128::from_be_bytes(number)
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_bytes().fmt(f)
    }
}

/// The position of an index key: the table, and a number or 120 bits of a SHA-256, which no two names or secrets share.
/// For keys that rows can share, 56 bits are from the hash, and the rest identifies the row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place([u8; 16]);

impl PartialOrd for Place {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Place {
    /// The order of the bytes, without a call to `memcmp`.
    fn cmp(&self, other: &Self) -> Ordering {
        u128::from_be_bytes(self.0).cmp(&u128::from_be_bytes(other.0))
    }
}

impl Place {
    pub(super) fn of(table: Table, key: &IndexKey) -> Self {
        let mut place = [0; 16];
        place[0] = table as u8;
        let digest = |kind: u8, scope: &[u8], text: &[u8]| sha256(&[&[kind], scope, text]);
        let digest = match key {
            IndexKey::Number(number) => {
                // In ascending order, numbers would leave every node of the index half empty.
                place[12..].copy_from_slice(&number.reverse_bits().to_be_bytes());
                return Self(place);
            }
            IndexKey::Name(scope, name) => digest(1, &scope.key(), name.as_bytes()),
            IndexKey::Secret(sha256) => {
                // Already a digest.
                place[1..].iter_mut().zip(sha256).for_each(|(place, byte)| *place = *byte);
                return Self(place);
            }
            IndexKey::Listed(directory) => digest(7, &directory.key(), &[]),
            IndexKey::Shared(shared, id) => {
                let digest = match shared {
                    Shared::External(directory, external) => digest(3, &directory.key(), external.as_bytes()),
                    Shared::Owner(owner) => digest(4, &owner.key(), &[]),
                    Shared::Named(object) => digest(5, &object.key(), &[]),
                    Shared::Namesake(user) => digest(9, &user.key(), &[]),
                    Shared::ProviderSession(key) => digest(8, &[], key.as_bytes()),
                    Shared::Awaited(kind, name) => digest(6, kind.as_bytes(), format!("\n{name}").as_bytes()),
                };
                place[1..8].copy_from_slice(&digest[..7]);
                // Sequence numbers continue across epochs, so no two rows have the same.
                place[8..].copy_from_slice(&id.seq.to_be_bytes());
                return Self(place);
            }
        };
        place[1..].copy_from_slice(&digest[..15]);
        Self(place)
    }

    /// First and last possible position of rows that share a key.
    pub(super) fn shared(table: Table, shared: &Shared) -> (Self, Self) {
        let first = Self::of(table, &IndexKey::Shared(shared.clone(), Id::new(0, 0)));
        let mut last = first;
        last.0[8..].fill(u8::MAX);
        (first, last)
    }
}

/// Consecutive IDs, so that a page of a long list is found without counting its rows one by one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Block {
    epoch: u32,
    number: u64,
}

impl Block {
    pub(super) const FIRST: Self = Self { epoch: 0, number: 0 };
    pub(super) const LAST: Self = Self { epoch: u32::MAX, number: u64::MAX };
    const IDS: u64 = 1_024;

    /// The block of a row whose key is its ID.
    pub(super) fn of(key: &[u8]) -> Self {
        let (epoch, seq) = key.split_at(key.len().min(4));
        let number = |bytes: &[u8]| bytes.iter().fold(0, |number: u64, byte| number << 8 | u64::from(*byte));
        Self { epoch: number(epoch) as u32, number: number(seq) / Self::IDS }
    }

    /// The lowest ID in the block.
    pub(super) fn first(self) -> Id {
        Id::new(self.epoch, self.number * Self::IDS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_any_length_sort_like_their_bytes() {
        let long = [[b'a'; SHORT_BYTES_MAX].as_slice(), b"\0"].concat();
        let texts = [
            &b""[..],
            b"\0",
            b"a",
            b"a\0",
            b"a\0b",
            b"a\x0f",
            &[b'a'; SHORT_BYTES_MAX],
            &long,
            &[b'a'; SHORT_BYTES_MAX + 1],
            &[b'a'; 300],
            b"b",
        ];
        let keys: Vec<Key> = texts.iter().map(|text| Key::from(*text)).collect();
        for (a, text_a) in keys.iter().zip(texts) {
            assert_eq!(a.as_bytes(), text_a);
            for (b, text_b) in keys.iter().zip(texts) {
                assert_eq!(a.cmp(b), text_a.cmp(text_b));
            }
        }
        assert_eq!(size_of::<Key>(), 16);
    }
}
