//! `selvedge setup` and `selvedge join`: one command gives a machine its identity, its configuration and its service.
//!
//! **Invariant:** both can be run again after any failure. They never change a configuration file that exists, and remove
//! only what the same run created and the cluster cannot know of. With `--foreground`, see [`container`].

mod bbr;
#[cfg(feature = "broker")]
mod behind;
#[cfg(feature = "broker")]
mod broker;
#[cfg(feature = "broker")]
mod checks;
pub mod container;
mod files;
mod join;
mod laptop;
mod leave;
mod portal;
#[cfg(feature = "broker")]
mod restore;
mod service;
#[cfg(feature = "broker")]
mod set_aside;
#[cfg(feature = "broker")]
mod setup;
mod token;
pub mod update;
#[cfg(feature = "broker")]
mod welcome;

pub(crate) use join::{Join, join};
pub(crate) use leave::{Leave, leave, retire_replaced};
#[cfg(feature = "broker")]
pub use service::{broker_uid, machine_services, service_proxy};
pub use service::{enrolled_dirs, installed};
#[cfg(feature = "broker")]
pub use set_aside::SetAside;
#[cfg(feature = "broker")]
pub(crate) use setup::{Setup, setup};
pub use token::JoinToken;

/// Where `setup` and `join` write a broker's configuration.
pub const BROKER_CONFIG: &str = "/etc/selvedge/broker.toml";
