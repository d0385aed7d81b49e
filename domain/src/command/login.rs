//! Logins.

use std::collections::BTreeMap;

use super::people::UserFields;
use crate::id::Id;
use crate::rows::{AdminRole, Browser, ClaimValues, Sealed};

/// A user whose identity a broker has verified.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LogIn {
    /// The directory whose identity provider vouches for the user.
    #[prost(message, required, tag = "1")]
    pub directory: Id,
    /// Value of the claim that identifies the user in that directory.
    #[prost(string, tag = "2")]
    pub subject: String,
    /// The user to create if the directory has no such user and allows that.
    #[prost(message, optional, tag = "3")]
    pub fields: Option<UserFields>,
    /// When the user proved who they are. Cluster time, in milliseconds.
    #[prost(uint64, tag = "4")]
    pub login_ms: u64,
    /// `github`, `local`, `oidc` or `saml`.
    #[prost(string, tag = "5")]
    pub method: String,
    /// Unique random name for the login.
    #[prost(string, tag = "6")]
    pub name: String,
    /// The provider's refresh token, sealed.
    #[prost(message, optional, tag = "7")]
    pub refresh_token: Option<Sealed>,
    /// Where the user logs in.
    #[prost(oneof = "LogInOn", tags = "8, 9, 10, 13, 14, 18")]
    pub on: Option<LogInOn>,
    /// What the provider says about the user, by the names that policies use.
    #[prost(btree_map = "string, message", tag = "11")]
    pub claims: BTreeMap<String, ClaimValues>,
    /// Claims that the provider left out: those with too many values, and [`crate::rows::AUTH_TIME`].
    #[prost(string, repeated, tag = "12")]
    pub omitted: Vec<String>,
    /// How the user proved who they are (`amr`).
    #[prost(string, repeated, tag = "15")]
    pub methods: Vec<String>,
    /// Levels of the login (`acr`, or SAML's context class).
    #[prost(string, repeated, tag = "16")]
    pub levels: Vec<String>,
    /// Set, in place of `subject`, if the user signed in with an account.
    #[prost(message, optional, tag = "17")]
    pub local: Option<super::LocalUser>,
    /// The session at the OpenID provider.
    #[prost(message, optional, tag = "20")]
    pub provider_session: Option<crate::rows::ProviderSession>,
    /// Set if the user signed in with GitHub.
    #[prost(message, optional, boxed, tag = "25")]
    pub github: Option<Box<super::GithubMember>>,
}

/// Where a user logs in.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum LogInOn {
    /// An enrolled device, which has proven its key.
    #[prost(message, tag = "8")]
    Device(Id),
    /// A device to enrol.
    #[prost(message, tag = "9")]
    NewDevice(NewDevice),
    /// The administrators' API. SHA-256 of the secret that the user will present.
    #[prost(bytes, tag = "10")]
    Api(Vec<u8>),
    /// The user's own pages in a browser, for which no role is needed. SHA-256 of the secret that the user will present.
    #[prost(bytes, tag = "13")]
    Own(Vec<u8>),
    /// A browser at a portal.
    #[prost(message, tag = "14")]
    Portal(Browser),
    /// A phone to enrol.
    #[prost(message, tag = "18")]
    NewPhone(super::NewPhone),
}

/// A device that is enrolled by a login.
#[derive(Clone, PartialEq, prost::Message)]
pub struct NewDevice {
    /// Name given by its owner.
    #[prost(string, tag = "1")]
    pub name: String,
    /// SHA-256 of its public key (SPKI), for which it proved possession.
    #[prost(bytes = "vec", tag = "2")]
    pub key_sha256: Vec<u8>,
    /// True if the user logged in with a code, in a browser that may run on another machine.
    #[prost(bool, tag = "3")]
    pub by_code: bool,
}

/// See [`super::Body::LogOut`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct LogOut {
    /// Login.
    #[prost(message, required, tag = "1")]
    pub login: Id,
    /// The identity provider has refused the login, so what else acts as its user ends too.
    #[prost(bool, tag = "2")]
    pub refused: bool,
}

/// A logout token that a broker has verified.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ProviderLogout {
    /// The sessions that have ended.
    #[prost(message, required, tag = "1")]
    pub session: crate::rows::ProviderSession,
    /// The user, if the token identifies one. Their OpenID logins from before version 4 name no session, and all end.
    #[prost(message, optional, tag = "2")]
    pub user: Option<Id>,
}

/// See [`super::Body::SignOutUser`].
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct SignOutUser {
    /// User.
    #[prost(message, required, tag = "1")]
    pub user: Id,
}

/// Logins that their identity providers have confirmed.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ConfirmLogins {
    /// Logins.
    #[prost(message, repeated, tag = "1")]
    pub logins: Vec<ConfirmedLogin>,
}

/// A login that its identity provider has confirmed.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ConfirmedLogin {
    /// Login.
    #[prost(message, required, tag = "1")]
    pub login: Id,
    /// The next refresh token, sealed, if there is a new one.
    #[prost(message, optional, tag = "2")]
    pub refresh_token: Option<Sealed>,
    /// What GitHub reports now. Without it, a GitHub login only gets its next token.
    #[prost(message, optional, tag = "8")]
    pub github: Option<super::GithubMember>,
    /// The user has left the GitHub organisation, and is disabled instead.
    #[prost(bool, tag = "9")]
    pub left_organisation: bool,
    /// Name of the login when it was checked.
    #[prost(string, tag = "3")]
    pub name: String,
}

/// See [`super::Body::AskLoginCode`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct AskLoginCode {
    /// SHA-256 of the code.
    #[prost(bytes = "vec", tag = "1")]
    pub code_sha256: Vec<u8>,
    /// What is requested, sealed.
    #[prost(message, required, tag = "2")]
    pub request: Sealed,
}

/// See [`super::Body::AnswerLoginCode`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct AnswerLoginCode {
    /// SHA-256 of the code.
    #[prost(bytes = "vec", tag = "1")]
    pub code_sha256: Vec<u8>,
    /// Who approved it, sealed.
    #[prost(message, required, tag = "2")]
    pub answer: Sealed,
}

/// See [`super::Body::SetGroupRole`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct SetGroupRole {
    /// Group.
    #[prost(message, required, tag = "1")]
    pub group: Id,
    /// `AdminRole`; `Unspecified` for none.
    #[prost(enumeration = "AdminRole", tag = "2")]
    pub role: i32,
}

/// See [`super::Body::Disable`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Disable {
    /// What to disable or enable.
    #[prost(oneof = "Disabled", tags = "1, 2")]
    pub subject: Option<Disabled>,
    /// True to disable, false to enable again.
    #[prost(bool, tag = "3")]
    pub disabled: bool,
}

/// What an administrator can disable and enable again.
#[derive(Clone, Copy, PartialEq, Eq, prost::Oneof)]
pub enum Disabled {
    /// A user.
    #[prost(message, tag = "1")]
    User(Id),
    /// A device.
    #[prost(message, tag = "2")]
    Device(Id),
}
