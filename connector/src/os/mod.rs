//! Facts that only the operating system can supply, one file per system.

#[cfg(target_os = "linux")]
mod linux;

#[cfg(target_os = "linux")]
pub(crate) use linux::machine::{Linux as ThisMachine, name_servers};
#[cfg(target_os = "linux")]
pub(crate) use linux::posture::facts;
#[cfg(target_os = "linux")]
pub(crate) use linux::{Programs, boot_ms, parent_program, socket_of};
