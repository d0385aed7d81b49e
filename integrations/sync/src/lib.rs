//! Copies users and groups from a directory that does not push them into a cluster, as a SCIM client.
//!
//! A run reads the cluster, lists the source, plans and applies. No state is kept between runs.
//!
//! **Invariant:** only users and groups with an `externalId` are changed. They are matched by that ID, never by name.
//! **Invariant:** leavers, whose accounts are disabled or `deleted` in the source, are disabled before groups are listed or
//! a plan is made, so no later failure or hold delays them. Every other change needs a complete listing.
//! **Invariant:** a user becomes active only after they have joined all of their denied groups.
//! **Invariant:** a sync has no credential for the cluster but its directory's SCIM token (`scim`).
//! **Invariant:** members are added before any are removed, so that a move between groups cuts no session (`plan`).
#![warn(missing_docs)]

mod apply;
mod attributes;
pub mod config;
mod deleted;
mod effects;
pub mod google;
pub mod ldap;
pub mod listing;
mod plan;
mod preview;
mod run;
pub mod scim;
mod service;
mod stored;
pub mod trust;

pub use preview::{DryRun, dry_run};
pub use service::{run_once, serve};

/// Why a run failed or could not start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A request to the cluster failed.
    #[error(transparent)]
    Cluster(#[from] scim::Error),
    /// The LDAP listing is incomplete.
    #[error(transparent)]
    Ldap(Box<ldap::Error>),
    /// The Google Workspace listing is incomplete.
    #[error(transparent)]
    Google(Box<google::Error>),
    /// The listing did not end.
    #[error("listing the source timed out after {} minutes; select fewer users or groups", run::LIST_TIMEOUT.as_secs() / 60)]
    TimedOut,
    /// There is nobody to synchronise.
    #[error("the source lists no users; check the filters and the account's permissions")]
    NoUsers,
    /// The other changes were made.
    #[error("cannot read the members of group `{group}`, which therefore keeps them: {why}")]
    Unreadable {
        /// Name of the first such group.
        group: String,
        /// The source's error.
        why: String,
    },
    /// The cluster rejected some changes, and accepted the others.
    #[error("the cluster rejected {count} of the changes, which the next run retries: {first}")]
    Rejected {
        /// Number of rejected changes.
        count: usize,
        /// The first of them, with the reason.
        first: String,
    },
    /// Another instance has the lease.
    #[error("another instance on `{host}` is already synchronising this directory")]
    Standby {
        /// Host name of the other instance.
        host: String,
    },
}
