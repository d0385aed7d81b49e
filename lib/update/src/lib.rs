//! Signed releases, and how a machine updates itself to one.
//!
//! A service's [`Updater`] downloads and verifies a release, then requests its installation. The installer in [`os`] runs
//! as root and verifies it again. The two communicate only through files, which other versions read too.
//!
//! **Invariant:** release keys come from this machine's disk, never from a broker.
//! **Invariant:** brokers choose when a machine updates, but it installs only a signed release that is newer than its
//! own (`os::installer`).
//! **Invariant:** the version is a word of its own in the output of `--version`, because released installers parse it
//! (`os::installer`).

mod download;
mod error;
mod installation;
mod keys;
mod manifest;
pub mod os;
mod status;
pub mod testing;
mod updater;

pub use download::{Chunks, Source, read_small};
pub use error::Error;
pub use installation::{Role, Settings};
pub use keys::Keys;
pub use manifest::{File, Manifest};
pub use os::host_id;
pub use selvedge_types::Version;
pub use status::{Offer, Progress, Stage, Status, Unsupported};
pub use updater::Updater;
