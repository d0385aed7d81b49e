//! Routes for brokers, backups, the certificate authority and health.

pub(super) mod backups;
pub(super) mod brokers;
pub(super) mod ca;
pub(super) mod certificate;
pub mod health;
pub(super) mod secret_keys;
pub(crate) mod server_keys;
pub(super) mod votes;
