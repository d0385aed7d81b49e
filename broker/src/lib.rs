//! A broker as a process: its configuration, its start and end, and the listener for operations.
//!
//! It wires up the crates in the folders next to this one. A broker decides from its own copy of the log and writes every
//! decision to its audit journal. It cannot read the data of a session, which is encrypted between client and connector.
#![warn(missing_docs)]

pub mod config;
pub mod metrics;
pub mod node;
pub mod ops;

pub use selvedge_broker_audit::{self as audit, simulation, usage};
use selvedge_broker_core::os;
pub use selvedge_broker_core::{decision, issuer, routing, secrets};
pub use selvedge_broker_edge::{self as edge, splice};
pub use selvedge_broker_web::{self as web, oidc, saml};
