//! The local directory.

use crate::id::Id;
use crate::rows::{Passkey, Sealed};

/// See [`super::Body::AddUser`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct AddUser {
    /// `userName`.
    #[prost(string, tag = "1")]
    pub user_name: String,
    /// `displayName`, or empty.
    #[prost(string, tag = "2")]
    pub display_name: String,
    /// Names of the user's groups, which are created if they are missing.
    #[prost(string, repeated, tag = "3")]
    pub groups: Vec<String>,
    /// The user's invitation.
    #[prost(message, required, tag = "4")]
    pub invite: Invite,
    /// What the user is to the earlier holders of the name.
    #[prost(enumeration = "super::Settlement", tag = "5")]
    pub settlement: i32,
    /// End date; 0 for none.
    #[prost(uint64, tag = "40")]
    pub expires_ms: u64,
}

/// See [`super::Body::InviteUsers`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct InviteUsers {
    /// Users to create.
    #[prost(message, repeated, tag = "1")]
    pub new: Vec<AddUser>,
    /// Users who have not accepted.
    #[prost(message, repeated, tag = "2")]
    pub resent: Vec<Resend>,
}

/// Invites an existing user who has no passkey or password, in place of any earlier invitation.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Resend {
    /// User.
    #[prost(message, required, tag = "1")]
    pub user: Id,
    /// The new invitation.
    #[prost(message, required, tag = "2")]
    pub invite: Invite,
}

/// A new invitation.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Invite {
    /// SHA-256 of its secret.
    #[prost(bytes = "vec", tag = "1")]
    pub secret_sha256: Vec<u8>,
    /// How long it is valid.
    #[prost(uint64, tag = "2")]
    pub life_ms: u64,
    /// Whether the user is an owner from now on; unchanged if none.
    #[prost(bool, optional, tag = "3")]
    pub is_owner: Option<bool>,
    /// The proposer wants to mail the link. It may only if the stored invitation says so.
    #[prost(bool, tag = "4")]
    pub by_mail: bool,
}

/// See [`super::Body::RecordMail`]. Invitations are named by the SHA-256 of their secrets.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RecordMail {
    /// Invitations that the mail server has accepted.
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub sent: Vec<Vec<u8>>,
    /// Invitations whose mail was rejected.
    #[prost(bytes = "vec", repeated, tag = "2")]
    pub undeliverable: Vec<Vec<u8>>,
}

/// See [`super::Body::ChangeUser`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct ChangeUser {
    /// User.
    #[prost(message, required, tag = "1")]
    pub user: Id,
    /// What to change.
    #[prost(oneof = "UserChange", tags = "2, 3, 4, 5, 6, 7, 8")]
    pub change: Option<UserChange>,
}

/// What an administrator does to a local user.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum UserChange {
    /// Voids the user's credentials and logins, and invites the user again.
    #[prost(message, tag = "2")]
    Reset(Invite),
    /// Changes the user's groups.
    #[prost(message, tag = "3")]
    Groups(GroupChanges),
    /// Ends a lock-out.
    #[prost(message, tag = "4")]
    Unlock(()),
    /// Deletes the user.
    #[prost(message, tag = "5")]
    Delete(()),
    /// Changes the user's names. A new user name voids a pending invitation, which went to the old one.
    #[prost(message, tag = "6")]
    Rename(UserNames),
    /// Gives or removes the role `owner`. The user keeps their passkeys and password.
    #[prost(bool, tag = "7")]
    Owner(bool),
    /// Gives the user's groups and end dates to this user of another directory, and deletes the user.
    #[prost(message, tag = "8")]
    Merge(Id),
}

/// New names of a local user. Those that are missing stay as they are.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct UserNames {
    /// The name to sign in with, and the address for invitations.
    #[prost(string, optional, tag = "1")]
    pub user_name: Option<String>,
    /// Full name.
    #[prost(string, optional, tag = "2")]
    pub display_name: Option<String>,
}

/// Groups of the local directory, by name.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct GroupChanges {
    /// Groups to join, which are created if they are missing.
    #[prost(string, repeated, tag = "1")]
    pub add: Vec<String>,
    /// Groups to leave.
    #[prost(string, repeated, tag = "2")]
    pub remove: Vec<String>,
}

/// See [`super::Body::AcceptInvitation`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct AcceptInvitation {
    /// SHA-256 of the invitation's secret.
    #[prost(bytes = "vec", tag = "1")]
    pub secret_sha256: Vec<u8>,
    /// The user's passkey, unless there is a password.
    #[prost(message, optional, tag = "2")]
    pub passkey: Option<Passkey>,
    /// Password hash and seed of the one-time passwords, sealed.
    #[prost(message, optional, tag = "3")]
    pub password: Option<Sealed>,
    /// Time step of the one-time password with which the user confirmed the seed.
    #[prost(uint64, tag = "4")]
    pub otp_step: u64,
}

/// A local user as they were when a credential was checked; a reset since then voids it.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message, serde::Serialize, serde::Deserialize)]
pub struct LocalUser {
    /// User.
    #[prost(message, required, tag = "1")]
    pub id: Id,
    /// The user's generation.
    #[prost(uint64, tag = "2")]
    pub generation: u64,
}

/// See [`super::Body::UseAccount`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct UseAccount {
    /// Whose account it is.
    #[prost(message, required, tag = "1")]
    pub user: LocalUser,
    /// What happens.
    #[prost(oneof = "AccountUse", tags = "2, 3, 4")]
    pub how: Option<AccountUse>,
    /// Index of the passkey that has signed.
    #[prost(uint32, tag = "5")]
    pub passkey: u32,
}

/// See [`super::Body::ChangePassword`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct ChangePassword {
    /// Whose password it is.
    #[prost(message, required, tag = "1")]
    pub user: LocalUser,
    /// The new password's hash and the unchanged seed of the one-time passwords, sealed.
    #[prost(message, required, tag = "2")]
    pub password: Sealed,
    /// The address whose mail the user has shown instead of the old password.
    #[prost(string, optional, tag = "3")]
    pub recovered_by: Option<String>,
}

/// See [`super::Body::ChangePasskeys`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct ChangePasskeys {
    /// What to change.
    #[prost(oneof = "PasskeyChange", tags = "1, 2")]
    pub change: Option<PasskeyChange>,
}

/// What users do to their own passkeys.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum PasskeyChange {
    /// Adds a passkey whose registration the proposer has checked.
    #[prost(message, tag = "1")]
    Add(Passkey),
    /// Removes the passkey with this public key, and signs the user out everywhere.
    #[prost(bytes = "vec", tag = "2")]
    Remove(Vec<u8>),
}

/// A step of signing in that every broker must know of.
#[derive(Clone, Copy, PartialEq, Eq, prost::Oneof)]
pub enum AccountUse {
    /// A password is about to be checked. Counted first, so that parallel guesses cannot get past the lock-out.
    #[prost(message, tag = "2")]
    Attempt(()),
    /// The password was right, and so was the one-time password of this time step.
    #[prost(uint64, tag = "3")]
    Password(u64),
    /// The passkey has signed, with this counter.
    #[prost(uint32, tag = "4")]
    Passkey(u32),
}
