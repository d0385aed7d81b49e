//! Connections and calls between brokers, and what each knows about the others.

pub(crate) mod acquaintance;
pub(crate) mod detour;
pub(crate) mod dial;
pub(crate) mod links;
pub(crate) mod listen;
pub(crate) mod reach;
pub(crate) mod reports;
pub(crate) mod service;
pub(crate) mod transport;
pub(crate) mod trusted;
pub(crate) mod tunnel;
pub(crate) mod watched;
