//! Work with the other brokers.

pub(crate) mod availability;
pub(crate) mod exchange;
pub(crate) mod fleet;
pub(crate) mod relay_service;
