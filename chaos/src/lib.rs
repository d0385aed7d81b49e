//! The invariants that must hold whatever fails, and the architecture rules that no compiler checks (`tests/arrows.rs`).
#![warn(missing_docs)]

pub mod check;
