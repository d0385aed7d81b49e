//! Facts that only the operating system can supply, one file per system.

#[cfg_attr(not(target_os = "linux"), path = "no_descriptor_store.rs")]
pub mod descriptor_store;
#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;
#[cfg(target_os = "linux")]
pub mod netlink;
#[cfg(not(target_os = "linux"))]
pub(crate) mod no_readiness;
#[cfg(unix)]
pub mod resolv_conf;
#[cfg(target_os = "linux")]
pub mod sock_diag;
#[cfg(target_os = "linux")]
pub(crate) mod systemd;
pub(crate) mod trust;
#[cfg(windows)]
mod windows;

#[cfg(target_os = "linux")]
use linux::interface_index;
#[cfg(target_os = "macos")]
use macos::interface_index;
#[cfg(not(target_os = "linux"))]
pub(crate) use no_readiness as service_manager;
#[cfg(unix)]
pub use resolv_conf::name_servers;
#[cfg(target_os = "linux")]
pub(crate) use systemd as service_manager;
#[cfg(windows)]
pub use windows::name_servers;

/// Where pods mount their projected service account token.
pub(crate) const POD_TOKEN: &str = "/var/run/secrets/selvedge/token";
