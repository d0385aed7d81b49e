//! Routes for the configuration, and for explaining and simulating its effect.

pub(super) mod applications;
pub(super) mod config;
pub(super) mod effects;
mod exits;
pub(super) mod explain;
pub(super) mod lifecycle;
pub(super) mod managed;
mod marked_exports;
mod members;
pub(super) mod objects;
pub(crate) mod preview;
pub(super) mod reach;
pub(super) mod revisions;
pub(super) mod sealing;
pub(super) mod simulate;
pub(crate) mod situation;
pub(super) mod software;
pub mod steps;
pub(super) mod surprises;
pub(super) mod talk;
mod unworkable;
pub mod usage;
pub(super) mod web_surprises;
