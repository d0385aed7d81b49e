//! What differs between operating systems: how processes that share a state directory reach each other.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub use unix::local;
#[cfg(windows)]
pub use windows::local;
