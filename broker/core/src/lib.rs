//! What all parts of a broker build on: certificates, secrets, policy decisions and paths.
//!
//! **Invariant:** admission control never sheds the lease, Raft, a revocation or an open session (`overload`).

pub mod address;
pub mod authorities;
pub mod background;
pub mod decision;
pub mod issuer;
pub mod os;
pub mod overload;
pub mod phones;
pub mod routing;
pub mod secrets;
pub mod server_credentials;
#[doc(hidden)]
pub mod testing;
mod verdicts;
pub mod workers;
