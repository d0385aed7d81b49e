//! Operating system interfaces, one file for each system.

#[cfg(target_os = "linux")]
mod linux;

#[cfg(target_os = "linux")]
pub use linux::{clock_is_synchronised, since_last_ack, unsent_bytes};
