//! Windows.
#![expect(unsafe_code, reason = "named pipes have no safe wrapper for security attributes and callers")]

pub mod local;
