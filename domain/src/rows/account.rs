//! How users without an identity provider prove who they are.

use super::{Maker, Row, by_id};
use crate::id::Id;
use crate::state::{IndexKey, Table};

/// The credentials of a user. Password hash and seed of the one-time passwords are its [`super::Secret`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Account {
    /// ID of the user.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// The user has the role `owner`, in logins with this account only.
    #[prost(bool, tag = "2")]
    pub is_owner: bool,
    /// Set until the user has chosen a passkey or a password.
    #[prost(message, optional, tag = "3")]
    pub invitation: Option<Invitation>,
    /// The user's passkeys, oldest first. Their indexes stay the same within a generation of the user.
    #[prost(message, repeated, tag = "4")]
    pub passkeys: Vec<Passkey>,
    /// Attempts with a password since the last successful one.
    #[prost(uint32, tag = "5")]
    pub attempts: u32,
    /// No password is checked before this time.
    #[prost(uint64, tag = "6")]
    pub locked_until_ms: u64,
    /// Time step of the last one-time password that was used.
    #[prost(uint64, tag = "7")]
    pub otp_step: u64,
    /// True if the user has a password; its secret is deleted otherwise.
    #[prost(bool, tag = "8")]
    pub has_password: bool,
    /// The user name that an administrator gave, which no directory can change. Empty if a directory had already changed the
    /// user, and before rules version 4.
    #[prost(string, tag = "9")]
    pub invited_as: String,
    /// A restore has removed a role of the user, which they are likely to get back.
    #[prost(bool, tag = "10")]
    pub had_role: bool,
}

by_id!(Account, Table::Account, |r| {
    let invitation = r.invitation.iter().map(|invitation| IndexKey::secret(&invitation.secret_sha256));
    invitation.chain([IndexKey::name(&r.id().to_string())]).collect()
});

impl Account {
    /// Name of its only secret field.
    pub const PASSWORD: &'static str = "password";

    /// The methods (`amr`) of a sign-in. Whoever phishes a password can add a passkey, so the passkeys of an account with a
    /// password do not count as the method `passkey`.
    pub fn methods(&self, by_passkey: bool) -> &'static [&'static str] {
        match (by_passkey, self.has_password) {
            (true, false) => &["mfa", "passkey"],
            (true, true) => &["mfa"],
            (false, _) => &["mfa", "otp", "pwd"],
        }
    }
}

/// A link with which a user chooses a passkey or a password, once.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Invitation {
    /// SHA-256 of the secret in the link.
    #[prost(bytes = "vec", tag = "1")]
    pub secret_sha256: Vec<u8>,
    /// Expiry time.
    #[prost(uint64, tag = "2")]
    pub expires_ms: u64,
    /// Who made it.
    #[prost(message, optional, tag = "3")]
    pub maker: Option<Maker>,
    /// The user's generation; a later one voids it. 0 before rules version 4.
    #[prost(uint64, tag = "4")]
    pub generation: u64,
    /// How far its mail has got.
    #[prost(enumeration = "MailStatus", tag = "5")]
    pub mail: i32,
    /// When its mail was queued; 0 without mail.
    #[prost(uint64, tag = "6")]
    pub queued_ms: u64,
}

/// The delivery of an invitation by mail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum MailStatus {
    /// The administrator passes the link on.
    NotMailed = 0,
    /// The mail waits in a broker's memory, or was lost there.
    Unsent = 1,
    /// The mail server has accepted it.
    Sent = 2,
    /// The mail server has rejected it, or the queue was full.
    Undeliverable = 3,
}

/// A WebAuthn credential.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Passkey {
    /// Public key, as SPKI.
    #[prost(bytes = "vec", tag = "1")]
    pub public_key: Vec<u8>,
    /// COSE algorithm number.
    #[prost(sint32, tag = "2")]
    pub algorithm: i32,
    /// The authenticator's signature counter; always 0 for passkeys that are synchronised.
    #[prost(uint32, tag = "3")]
    pub counter: u32,
    /// Credential ID; empty before rules version 4.
    #[prost(bytes = "vec", tag = "4")]
    pub credential_id: Vec<u8>,
    /// The user's name for it; empty for the passkey of an invitation.
    #[prost(string, tag = "5")]
    pub name: String,
}

impl Passkey {
    /// Its name in pages and audit records.
    pub fn label(&self) -> &str {
        if self.name.is_empty() { "First passkey" } else { &self.name }
    }
}
