//! Commands about applications, policies and the history of the configuration.

pub(super) mod address;
pub(super) mod apply;
pub(super) mod approval;
pub(crate) mod delegation;
pub(super) mod disabling;
pub(super) mod former_names;
#[cfg(test)]
mod lifecycle_tests;
pub(super) mod location;
pub(super) mod managed;
#[cfg(test)]
mod namesake_tests;
pub(super) mod portal;
pub(super) mod publish;
pub(crate) mod reference;
pub(super) mod rename;
mod restrictions;
pub(crate) mod revision;
pub(super) mod rollback;
mod routing;
pub(super) mod web_application;
