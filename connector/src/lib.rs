//! Everything that dials out: enrolment, control streams to the best brokers, the app connector, the client, the gateway,
//! the agent and the portal.
//!
//! Invariants: apart from gateways and portals, everything listens only on loopback and on sockets that check their callers;
//! private keys are generated here and never leave this machine; application bytes reach a broker only inside the end-to-end
//! TLS session.
//!
//! Brokers decide about sessions; by itself an end refuses only what its own configuration does not allow. An agent decides
//! about its host's connections, with rules from a broker.
#![warn(missing_docs)]

#[cfg(target_os = "linux")]
pub mod agent;
pub mod client;
pub mod connector;
mod dns;
#[cfg(target_os = "linux")]
pub mod gateway;
mod health;
mod link;
mod os;
mod places;
pub mod portal;
pub mod up;

pub use link::dial::Via;
pub use link::streams::{Error as LinkError, LinkStatus};
pub use link::{enrol, login, state};
