//! The few things that every layer needs: host names, hashes, places and row changes. No I/O.
#![warn(missing_docs)]

pub mod limits;
pub mod name;
mod place;
mod row;
mod sha256;

pub use place::Place;
pub use row::{JournalRow, RowChange};
pub use sha256::sha256;
