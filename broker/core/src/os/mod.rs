//! Operating system interfaces, one file for each system.

#[cfg(target_os = "linux")]
mod linux;

#[cfg(target_os = "linux")]
pub use linux::{clock_is_synchronised, lower_thread_priority, since_last_ack, unsent_bytes};
