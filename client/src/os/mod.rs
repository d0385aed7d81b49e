//! Facts that only the operating system can supply, one file per system.

#[cfg(target_os = "linux")]
mod linux;

#[cfg(target_os = "linux")]
pub(crate) use linux::machine::Linux as ThisMachine;
#[cfg(target_os = "linux")]
pub(crate) use linux::posture::facts;
#[cfg(target_os = "linux")]
pub(crate) use linux::{Programs, parent_program, socket_of};
