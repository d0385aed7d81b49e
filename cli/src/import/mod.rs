//! Configurations of other products, as files for `selvedge apply`.
//!
//! **Invariant:** a translation is never wider than its source. What cannot be read exactly denies, or stops the import.

mod api;
mod report;
mod rules;
mod show;
mod source;
mod terraform;
#[cfg(test)]
mod tests;
mod value;
mod zpa;

pub use source::Source;
pub use terraform::Variables;
pub use zpa::{Imported, import as zpa};
