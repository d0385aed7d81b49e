//! Windows.

pub mod local;
