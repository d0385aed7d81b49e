use std::sync::Arc;

use rustc_hash::FxHashMap;

use crate::sha256;

/// Maximum number of rows whose hashes are cached.
const KNOWN_MAX: usize = 1 << 15;

/// Sum modulo 2^256 of SHA-256(table, key length, key, value) over all rows; updated as rows are added and removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateHash([u64; 4]);

impl StateHash {
    /// Adds a row to the sum.
    pub fn add(&mut self, table: u8, key: &[u8], value: &[u8]) {
        self.add_hash(row_hash(table, key, value));
    }

    pub(super) fn add_hash(&mut self, hash: RowHash) {
        let mut carry = false;
        for (limb, term) in self.0.iter_mut().zip(hash) {
            let (first, over) = limb.overflowing_add(term);
            let (second, over_again) = first.overflowing_add(u64::from(carry));
            (*limb, carry) = (second, over || over_again);
        }
    }

    /// Removes a row from the sum.
    pub fn remove(&mut self, table: u8, key: &[u8], value: &[u8]) {
        self.remove_hash(row_hash(table, key, value));
    }

    pub(super) fn remove_hash(&mut self, hash: RowHash) {
        let mut borrow = false;
        for (limb, term) in self.0.iter_mut().zip(hash) {
            let (first, under) = limb.overflowing_sub(term);
            let (second, under_again) = first.overflowing_sub(u64::from(borrow));
            (*limb, borrow) = (second, under || under_again);
        }
    }

    /// Little-endian bytes.
    pub fn to_array(self) -> [u8; 32] {
        let mut bytes = [0; 32];
        for (chunk, limb) in bytes.as_chunks_mut().0.iter_mut().zip(self.0) {
            *chunk = limb.to_le_bytes();
        }
        bytes
    }

    /// Reads the bytes of [`StateHash::to_array`]; none if the length is wrong.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let bytes: [u8; 32] = bytes.try_into().ok()?;
        let mut limbs = [0; 4];
        for (limb, chunk) in limbs.iter_mut().zip(bytes.as_chunks().0) {
            *limb = u64::from_le_bytes(*chunk);
        }
        Some(Self(limbs))
    }

    pub(super) fn to_bytes(self) -> Vec<u8> {
        self.to_array().to_vec()
    }
}

/// SHA-256 of a row, as a term of the sum.
type RowHash = [u64; 4];

/// Cached hashes of recently written rows, by memory address. A row that changes has often changed recently, and its
/// old hash is needed again to remove it from the sum.
///
/// **Invariant:** every row in the cache is in a table of the state that owns the cache, so nothing else can have its
/// address. A clone of the state starts with an empty cache.
#[derive(Debug, Default)]
pub(super) struct Known(FxHashMap<usize, RowHash>);

impl Clone for Known {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl Known {
    /// Hashes a row that is being written.
    pub(super) fn write(&mut self, table: u8, key: &[u8], value: &Arc<[u8]>) -> RowHash {
        let hash = row_hash(table, key, value);
        if self.0.len() == KNOWN_MAX {
            self.0.clear();
        }
        self.0.insert(value.as_ptr().addr(), hash);
        hash
    }

    /// The hash of a row that is being removed.
    pub(super) fn take(&mut self, table: u8, key: &[u8], value: &Arc<[u8]>) -> RowHash {
        self.0.remove(&value.as_ptr().addr()).unwrap_or_else(|| row_hash(table, key, value))
    }
}

fn row_hash(table: u8, key: &[u8], value: &[u8]) -> RowHash {
    let digest = sha256(&[&[table], &(key.len() as u64).to_be_bytes(), key, value]);
    let mut limbs = [0; 4];
    for (limb, chunk) in limbs.iter_mut().zip(digest.as_chunks().0) {
        *limb = u64::from_le_bytes(*chunk);
    }
    limbs
}
