//! Code for one operating system. Only Linux has an installer.

#[cfg(target_os = "linux")]
pub mod installer;
#[cfg_attr(target_os = "linux", path = "linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "other.rs")]
mod native;

pub use native::host_id;
pub(crate) use native::{free_bytes, require_service};
