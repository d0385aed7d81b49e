//! The few things that every layer needs: host names, hashes, places, row changes and a backoff. No I/O.
//!
//! **Invariant:** a connector or instance is ejected only for failures that a caller cannot cause, and only while a
//! peer can take its sessions. The users of `outlier` check both. Ejections are soft state.
#![warn(missing_docs)]

mod backoff;
pub mod denial;
pub mod doctor;
pub mod limits;
pub mod log_filter;
pub mod name;
pub mod networks;
pub mod notices;
pub mod open_path;
pub mod outlier;
pub mod phone;
mod place;
pub mod printable;
mod release_version;
mod row;
mod sha256;
mod span;
pub mod supported;
pub mod target;
mod version;

pub use backoff::Backoff;
pub use place::Place;
pub use release_version::{InvalidVersion, Version};
pub use row::{JournalRow, RowChange};
pub use sha256::sha256;
pub use span::span;
pub use version::version;
