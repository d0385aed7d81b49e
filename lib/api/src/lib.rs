//! Requests and answers of the admin API, shared by the server, the console and the command line.
//!
//! **Invariant:** the answers of brokers from 0.5.0 on can be read. A field that was added since is an `Option` or has a
//! default, and `#[schema(required = true)]` says that current brokers always send it. All other fields are required, so
//! a mismatch is an error.
//! **Invariant:** unknown fields of answers are ignored, and a value from a set that may grow is a `String` or [`Open`].
//! The objects of an [`config::ObjectList`] are the exception: one that was read in part would be applied in part.
//! **Invariant:** brokers refuse unknown fields in requests, so a field that was added since is sent only if it is set.
//!
//! Names and doc comments of the types appear in the OpenAPI document. Types that carry a secret have no `Debug`. This
//! crate knows neither routes nor HTTP.

pub mod access;
pub mod activity;
pub mod agents;
pub mod audit;
pub mod audit_export;
pub mod backups;
pub mod ca;
pub mod ca_import;
pub mod change;
pub mod channels;
pub mod cluster;
pub mod config;
pub mod csv;
pub mod effects;
pub mod end_dates;
pub mod enrolment;
pub mod events;
pub mod explain;
mod finding;
pub mod flows;
pub mod health;
pub mod import_columns;
pub mod invitations;
pub mod machines;
pub mod names;
mod object_forms;
pub mod past;
pub mod people;
pub mod phones;
pub mod portal_tokens;
pub mod posture;
pub mod problem;
pub mod provisioning;
pub mod publish;
mod reading;
pub mod receivers;
pub mod record;
pub mod requests;
pub mod review;
pub mod server_keys;
pub mod sessions;
pub mod sync;
#[cfg(test)]
mod tests;
pub mod updates;
pub mod usage;
pub mod user_export;

use reading::list;
pub use reading::{List, Open, Verbatim, named};
