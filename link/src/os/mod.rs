//! Facts that only the operating system can supply, one file per system.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "linux")]
pub mod netlink;
#[cfg(target_os = "linux")]
pub mod resolv_conf;

#[cfg(target_os = "linux")]
pub use linux::name_servers;
