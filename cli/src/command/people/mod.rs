//! Commands for users, groups, directories and credentials.

pub mod account;
pub mod delegation;
pub mod directory;
pub(super) mod directory_provisioning;
pub(super) mod directory_sync;
pub(super) mod end_date;
pub mod group;
pub mod identity;
pub mod invitations;
pub mod keys;
pub mod login;
pub mod made;
pub mod name;
pub mod portal_token;
pub mod request;
pub mod user;
