//! Linux and macOS.

pub mod local;
