//! The small key-value engine underneath the log and the state.
//!
//! **Invariant:** a batch is applied completely or not at all, in order. A batch written with `sync` survives a power
//! loss, together with every batch before it; of the unsynced batches after it, a prefix survives.

mod batch;
#[cfg(feature = "rocksdb")]
mod closing;
#[cfg(feature = "rocksdb")]
mod events;
pub mod mem;
#[cfg(feature = "rocksdb")]
pub mod rocks;
pub mod segments;
#[cfg(feature = "rocksdb")]
pub mod small;

use std::{ops::ControlFlow, path::Path, sync::Arc};

pub use batch::{Op, WriteBatch};

use crate::Error;

/// A key greater than every stored key (keys are at most eight bytes long, or start with a byte below `0xff`).
pub const END: &[u8] = &[0xff; 9];

/// Opens the state database, creating it if it does not exist.
///
/// **Errors**: those of the engine; unsupported without the `rocksdb` feature.
pub fn open_state(path: &Path) -> Result<Arc<dyn Engine>, Error> {
    #[cfg(feature = "rocksdb")]
    return Ok(Arc::new(rocks::Rocks::open_state(path)?));
    #[cfg(not(feature = "rocksdb"))]
    Err(Error::io("open", path)(std::io::ErrorKind::Unsupported.into()))
}

/// Opens the state database for reading, even while another process writes to it.
///
/// **Errors**: as [`open_state`].
pub fn look_at_state(path: &Path) -> Result<Arc<dyn Engine>, Error> {
    #[cfg(feature = "rocksdb")]
    return Ok(Arc::new(rocks::Rocks::look_at(path)?));
    #[cfg(not(feature = "rocksdb"))]
    Err(Error::io("open", path)(std::io::ErrorKind::Unsupported.into()))
}

/// [`look_at_state`] with the event journal, which takes longer to open.
pub(crate) fn look_at_state_with_journal(path: &Path) -> Result<Arc<dyn Engine>, Error> {
    #[cfg(feature = "rocksdb")]
    return Ok(Arc::new(rocks::Rocks::look_at_with_journal(path)?));
    #[cfg(not(feature = "rocksdb"))]
    look_at_state(path)
}

/// A separate key space; a column family in RocksDB. The numbers are stored in the log's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Space {
    /// Log records by index.
    Log = 0,
    /// Vote, committed position, last purged record.
    LogMeta = 1,
    /// Rows of the state, if this side is active.
    StateA,
    /// Rows of the state, if this side is active.
    StateB,
    /// Metadata of the state.
    StateMeta,
    /// Event journal by sequence number. Rows are appended in order and without gaps. After a power loss this space may
    /// hold more rows than the last surviving batch wrote, but never fewer.
    Journal,
    /// Older rows of the event journal, fetched after the rows that follow them.
    Fetched,
}

impl Space {
    /// The spaces of the log.
    pub const LOG: &[Space] = &[Space::Log, Space::LogMeta];
    /// The spaces of the state database. The journal is stored next to it.
    pub const STATE: &[Space] = &[Space::StateA, Space::StateB, Space::StateMeta, Space::Fetched];

    /// The name on disk. It never changes.
    pub fn name(self) -> &'static str {
        match self {
            Space::Log => "log",
            Space::LogMeta => "log_meta",
            Space::StateA => "state_a",
            Space::StateB => "state_b",
            Space::StateMeta => "state_meta",
            Space::Journal => "events",
            // Earlier builds kept the whole journal here.
            Space::Fetched => "journal",
        }
    }
}

/// A key and its value.
pub type Pair = (Vec<u8>, Vec<u8>);

/// Callback for each key and value of an iteration.
pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// Read access to an engine.
pub trait View {
    /// Returns the value of a key.
    fn read(&self, space: Space, key: &[u8]) -> Result<Option<Vec<u8>>, Error>;
    /// Visits the keys from `from` (inclusive) to `to` (exclusive; `None` is the end) in order, until `visit` breaks.
    fn iterate(&self, space: Space, from: &[u8], to: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), Error>;
    /// Returns the greatest key and its value.
    fn last(&self, space: Space) -> Result<Option<Pair>, Error>;
    /// Bytes of a damaged last write that were dropped on opening. That write may have been synced.
    fn dropped_bytes(&self) -> u64 {
        0
    }
}

/// An ordered key-value store with a few [`Space`]s.
pub trait Engine: View + Send + Sync + 'static {
    /// Applies a batch. **Durability:** with `sync`, this batch and all earlier ones are durable when this returns.
    fn write(&self, batch: WriteBatch<'_>, sync: bool) -> Result<(), Error>;
    /// Makes all earlier writes durable.
    fn sync(&self) -> Result<(), Error>;
    /// Calls `with` once with a consistent snapshot; writes continue in the meantime.
    fn view(&self, with: &mut dyn FnMut(&dyn View) -> Result<(), Error>) -> Result<(), Error>;
    /// Creates a durable copy of all spaces in a new directory, which must not exist yet; shares files where possible.
    fn checkpoint(&self, dir: &Path) -> Result<(), Error>;
    /// Opens a copy created by [`Engine::checkpoint`], read-only.
    fn open_checkpoint(&self, dir: &Path) -> Result<Arc<dyn Engine>, Error>;
    /// Removes a copy that is no longer being read; succeeds if it does not exist.
    fn remove_checkpoint(&self, dir: &Path) -> Result<(), Error> {
        match std::fs::remove_dir_all(dir) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(Error::io("remove", dir)(error)),
            _ => Ok(()),
        }
    }
}
