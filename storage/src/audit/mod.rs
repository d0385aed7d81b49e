//! The audit journal: append-only segment files, in which every record contains the hash of the previous one.
//!
//! **Shape:** `<root>/<stream>/<first seq>.seg`; a stream is one boot of one broker; sequence numbers start at 1
//! without gaps. A frame is length u32, crc32c u32 (over length and record), record; all integers are big-endian.
//!
//! **Invariant:** a record is reported durable only after it and all earlier records were synced.
//! **Invariant:** data on disk changes in two ways only: whole sealed segments are deleted, and a tail torn by a crash
//! is removed if nothing readable follows it.
//!
//! This module does not know what a body means, nor who receives the records.

mod copy;
mod index;
mod journal;
mod reader;
mod record;
mod recover;
mod segment;
mod stored;
#[cfg(test)]
mod tests;
mod verify;

pub use copy::{Copy, delete_copied_before};
pub use index::{Block, Index, forget_indexes, segment_starts};
pub use journal::{Journal, Options, Ticket};
pub use reader::Reader;
pub use record::{Record, StreamId};
pub use segment::{segment_behind, streams};
pub use stored::Stored;
pub use verify::{Broken, Report, StreamReport, verify, verify_each, verify_stream};

/// Maximum size of a record's body.
pub const BODY_BYTES_MAX: usize = 1 << 20;
/// Maximum bytes queued for the disk; beyond it the journal refuses records.
pub const PENDING_BYTES_MAX: usize = 16 << 20;
/// Size at which a segment is sealed.
pub const SEGMENT_BYTES: u64 = 64 << 20;
/// Age at which a segment is sealed.
pub const SEGMENT_AGE_MS: u64 = 3_600_000;
/// Default of the maximum total size of all segments on this disk; beyond it the journal refuses records.
pub const QUOTA_BYTES: u64 = 10 << 30;
