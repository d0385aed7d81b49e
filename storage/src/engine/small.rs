//! A RocksDB database with one key space and little memory, for data that is derived from other data.
//!
//! **Durability:** writes are atomic and not synced; after a power loss, a prefix of them survives.

use std::path::{Path, PathBuf};

use rocksdb::{BlockBasedOptions, Cache, DB};

use super::Visit;
use super::closing::Database;
use super::rocks::{failed, options, scan, walk};
use crate::Error;

/// Size of the memtable, and of the cache.
const MEMORY_BYTES: usize = 2 << 20;
const OPEN_FILES_MAX: i32 = 64;
/// Most lookups are for keys that do not exist.
const FILTER_BITS_PER_KEY: f64 = 10.0;

/// An open database.
pub struct Small {
    db: Database,
    path: PathBuf,
}

impl Small {
    /// Opens or creates a database.
    pub fn open(path: &Path) -> Result<Self, Error> {
        crate::dir::make_private(path)?;
        let mut blocks = BlockBasedOptions::default();
        blocks.set_block_cache(&Cache::new_lru_cache(MEMORY_BYTES));
        blocks.set_bloom_filter(FILTER_BITS_PER_KEY, false);
        let mut options = options();
        options.set_block_based_table_factory(&blocks);
        options.set_write_buffer_size(MEMORY_BYTES);
        options.set_max_bytes_for_level_base(8 * MEMORY_BYTES as u64);
        options.set_manifest_preallocation_size(0);
        options.set_max_open_files(OPEN_FILES_MAX);
        let db = DB::open(&options, path).map_err(|error| failed("open the database", path, error))?;
        Ok(Self { db: Database::new(db), path: path.to_owned() })
    }

    /// Returns the value of a key.
    pub fn read(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.db.get(key).map_err(|error| failed("read", &self.path, error))
    }

    /// Visits the keys from `from` up to, but not including, `to`.
    pub fn iterate(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Error> {
        walk(self.db.raw_iterator_opt(scan(from, Some(to))), from, visit)
            .map_err(|error| failed("iterate", &self.path, error))
    }

    /// Sets keys, and deletes those without a value.
    pub fn write(&self, rows: impl IntoIterator<Item = (String, Option<String>)>) -> Result<(), Error> {
        let mut batch = rocksdb::WriteBatch::default();
        for (key, value) in rows {
            match value {
                Some(value) => batch.put(key, value),
                None => batch.delete(key),
            }
        }
        self.db.write(batch).map_err(|error| failed("write", &self.path, error))
    }

    /// Deletes the keys from `from` up to, but not including, `to`.
    pub fn delete_range(&self, from: &[u8], to: &[u8]) -> Result<(), Error> {
        let mut batch = rocksdb::WriteBatch::default();
        batch.delete_range(from, to);
        self.db.write(batch).map_err(|error| failed("delete", &self.path, error))
    }
}
