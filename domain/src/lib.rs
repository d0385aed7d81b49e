//! The replicated state and every decision made on it, without any I/O.
//!
//! IDs, commands, events, the state with `decide` and `evolve`, policy evaluation and path selection. Everything here
//! is pure: time and seeds are arguments, and there are no sockets, clocks or randomness, so every broker that applies
//! the same log holds the same state, byte for byte.
//!
//! # Invariants
//!
//! `ARCHITECTURE.md` has the invariants of the whole system, and module headers have those of one module. In
//! addition:
//!
//! - Brokers compare their copies of the state by a running hash over all rows (`state::hash`).
//! - `CredentialKind` lists every kind of credential (`credential::list`). A credential that acts as a user ends when
//!   the user's identity provider refuses them or is removed (`decide::people::sign_out`). One whose creator has left
//!   gives nobody a role (`decide::people::leaver`). `tests/access` checks both with random sequences of every
//!   command.
//! - A credential that an administrator creates names its creator (`decide::people::maker`).
//!   The only join token that a broker creates by itself is an issuer's, for its built-in portal, once an
//!   administrator has created that portal group (`decide::machines::enrol`).
//! - An identity provider signs in only users of its own directory, and identifies them by a permanent ID, never by
//!   e-mail address (`decide::people::login`). One exception: a provider that takes over the local directory with
//!   `create_users` claims each invited user once by verified address. SAML providers cannot.
//! - A sign-in has the role `owner` only if it used a local account. No directory or identity provider can confer
//!   that role (`permission`).
//! - An ephemeral identity is renewed only with a fresh token (`decide::machines::ephemeral`).
//! - A group that was created here, not by a directory, lists its members in its row, and so has a history. If it has
//!   a role, its members are local users (`decide::people::local_group`), and a rollback never adds to them
//!   (`decide::people::user_list`).
//! - Disabling a group or an application allows nothing new (`decide::policy::disabling`, `policy::disabled`).
//! - A portal token meets no condition about a device or a sign-in (`policy::fact`).
//! - A portal's caller without a grant or token is the anonymous principal of one application. Only a permit that
//!   names this principal applies to it (`policy::evaluate`).
//! - Only a policy that names the action `egress` opens the internet. For users, its scope must name only that
//!   action, and only users or groups (`policy::index`).
//! - No revocation waits for the comparison of two states (`policy::effects`).
#![warn(missing_docs)]
#![deny(clippy::iter_over_hash_type)]

pub mod affected;
pub mod agent;
pub mod audit;
pub mod ca;
pub mod command;
pub mod credential;
pub mod decide;
pub mod dependents;
pub mod device;
pub mod document;
pub mod end_date;
pub mod enrolled;
pub mod entry;
pub mod event;
pub mod evidence;
pub mod history;
pub mod id;
pub mod join;
pub mod limits;
pub mod logo;
pub mod migrate;
pub mod mistakes;
pub mod offline;
pub mod path;
pub mod permission;
pub mod phone;
pub mod placement;
pub mod policy;
pub mod posture;
pub mod provisioning;
pub mod prune;
pub mod register;
pub mod residency;
pub mod revoking;
pub mod rolled_back;
pub mod rows;
pub mod scope;
pub mod segment;
pub mod shut_out;
pub mod site;
pub mod spec;
pub mod state;
#[doc(hidden)]
pub mod testing;
pub mod theft;
pub mod update;
pub mod usage;
pub mod words;

pub use command::{Actor, ActorKind, Body, Command, Dedupe, Outcome, Rejected, RejectedCode};
pub use credential::{Asker, Credential};
pub use event::{Envelope, Event};
pub use id::Id;
pub use permission::Permission;
pub use selvedge_types::denial;
pub use selvedge_types::{log_filter, name, printable, sha256};
pub use state::{Changes, JournalRow, RowChange, State};
