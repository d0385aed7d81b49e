//! Asks for every feature that any crate of the workspace asks of a dependency, so that `cargo test -p CRATE` reuses the
//! same compiled dependencies for every crate.
//!
//! Crates name it as a development dependency only, so it is in no program that is built with `-p`.
