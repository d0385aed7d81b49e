//! The edge listener and the control streams on it.

pub(crate) mod checkpoint;
pub(crate) mod control;
pub(crate) mod destinations;
pub mod knock;
pub(crate) mod listener;
pub mod push;
pub(crate) mod reached;
mod shed_handshakes;
pub(crate) mod strangers;
pub(crate) mod stream;
mod update_offers;
