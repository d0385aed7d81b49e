//! Releases: finds their files, copies them between brokers, and updates this broker.

mod cache;
pub mod folder;
pub mod mirror;
pub mod origin;
pub mod own_update;
pub mod peers;
mod source_url;
#[cfg(test)]
mod tests;

pub use folder::VersionOrder;
pub use origin::check_release;
pub use own_update::broker_updates;
pub use peers::{held_releases, read_chunk, releases};
