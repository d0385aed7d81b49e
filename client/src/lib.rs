//! The client: what a person or a workload runs to reach applications. Its front ends open sessions with
//! [`selvedge_session`].
//!
//! **Invariant:** `client up` makes only changes to the machine that its next start undoes (`up`). An exit's firewall
//! block outlasts a crash or Ctrl-C on purpose. It ends with `client down`, a start without `--exit`, `leave`,
//! removal of the package, or a reboot (`up::exit`).
//! **Invariant:** in the crates of `selvedge-client`, only the `os` folders have code for one operating system.
//! `tests/systems.rs` checks that.
//! **Invariant:** only the two programs embed the commit, so that a new commit recompiles no library
//! (`terminal::version`).

mod account;
pub mod command;
mod credential;
pub mod down;
mod forward;
mod front;
mod os;
mod pac;
mod page;
mod platform;
mod profile;
mod proxy;
mod run;
mod selftest;
pub mod terminal;
mod udp;
pub mod up;

pub use front::{Listen, Report, connect, nc};
pub use profile::{InvalidProfile, Profile};
pub use proxy::proxy;
pub use selvedge_session::{Client, Error, Options, Plea, SignInOptions, Status, Step, Tunnel, login, logout};
pub use udp::connect_udp;

use selvedge_proto::frame::Transport;
use selvedge_session::{Scope, applications, dns, local, refusals, tunnel};
