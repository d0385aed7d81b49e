//! Commands about users, groups, directories, sign-ins and credentials.

pub(super) mod access;
pub(super) mod account;
#[cfg(test)]
mod account_tests;
pub(crate) mod bar;
pub(super) mod claims;
pub(super) mod directory;
pub(crate) mod end_date;
pub(super) mod github;
#[cfg(test)]
mod github_tests;
pub(super) mod group;
pub(crate) mod invitation_mail;
pub(super) mod invitations;
pub(super) mod leaver;
pub(crate) mod lifetime;
pub(super) mod local;
pub(crate) mod local_group;
pub(super) mod login;
#[cfg(test)]
mod login_tests;
pub(super) mod maker;
pub(super) mod passkey;
pub(crate) mod password;
pub(crate) mod portal_token;
pub(super) mod provider_logout;
pub(super) mod provisioning;
#[cfg(test)]
mod restriction_tests;
#[cfg(test)]
mod role_tests;
pub(super) mod sign_out;
pub(crate) mod suspension;
#[cfg(test)]
mod suspension_tests;
pub(super) mod sync;
mod twin;
pub(super) mod user;
pub(crate) mod user_list;
