//! Everything that dials out: enrolment, control streams to the best brokers, the app connector, the client and the gateway.
//!
//! Invariants: apart from a gateway, everything listens only on loopback and on sockets that check their callers;
//! private keys are generated
//! here and never leave this machine; application bytes leave it only inside the end-to-end TLS session.
//!
//! It makes no access decisions: brokers do. By itself it refuses only what its own configuration does not allow.
#![warn(missing_docs)]

pub mod client;
pub mod connector;
mod dns;
#[cfg(target_os = "linux")]
pub mod gateway;
mod link;
mod os;
pub mod up;

pub use link::dial::Via;
pub use link::streams::{Error as LinkError, LinkStatus};
pub use link::{enrol, login, state};
