//! Logins of users, and requests to log in from machines without a browser.

use std::collections::BTreeMap;

use super::{Row, by_id};
use crate::id::Id;
use crate::state::{IndexKey, Shared, Table};

/// Among the omitted claims of a login: the identity provider did not say when the user proved who they are.
pub const AUTH_TIME: &str = "auth_time";

/// A user who is logged in, on a device, at a portal or as an administrator.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Login {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// User.
    #[prost(message, optional, tag = "2")]
    pub user: Option<Id>,
    /// The user's generation at the time.
    #[prost(uint64, tag = "3")]
    pub user_generation: u64,
    /// The device; none for administrators and at portals.
    #[prost(message, optional, tag = "4")]
    pub device: Option<Id>,
    /// For administrators: SHA-256 of the secret that they present.
    #[prost(bytes = "vec", tag = "5")]
    pub secret_sha256: Vec<u8>,
    /// When the user last proved who they are.
    #[prost(uint64, tag = "6")]
    pub login_ms: u64,
    /// When the login ends.
    #[prost(uint64, tag = "7")]
    pub expires_ms: u64,
    /// `code`, `github`, `local`, `oidc` or `saml`.
    #[prost(string, tag = "8")]
    pub method: String,
    /// When the identity provider last confirmed it; its refresh token is a [`super::Secret`].
    #[prost(uint64, tag = "9")]
    pub checked_ms: u64,
    /// Unique random name, to which the refresh token is sealed.
    #[prost(string, tag = "10")]
    pub name: String,
    /// What the identity provider said about the user, by the names that policies use.
    #[prost(btree_map = "string, message", tag = "11")]
    pub claims: BTreeMap<String, ClaimValues>,
    /// Claims that the provider left out: those with too many values, and [`AUTH_TIME`].
    #[prost(string, repeated, tag = "12")]
    pub omitted: Vec<String>,
    /// Set for a login at a portal.
    #[prost(message, optional, tag = "13")]
    pub browser: Option<Browser>,
    /// How the user proved who they are (`amr`).
    #[prost(string, repeated, tag = "14")]
    pub methods: Vec<String>,
    /// Levels of the login (`acr`, or SAML's context class).
    #[prost(string, repeated, tag = "15")]
    pub levels: Vec<String>,
    /// Claims that the directory began to use after this login.
    #[prost(string, repeated, tag = "16")]
    pub unasked: Vec<String>,
    /// The session at the OpenID provider.
    #[prost(message, optional, tag = "17")]
    pub provider_session: Option<super::ProviderSession>,
}

/// The browser in which a user is logged in at a portal. It proves that with both its key and the code.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Browser {
    /// The portal group.
    #[prost(message, required, tag = "1")]
    pub group: Id,
    /// Ed25519 public key; the private one is in a cookie.
    #[prost(bytes = "vec", tag = "2")]
    pub key: Vec<u8>,
    /// SHA-256 of the code that the browser got when its user signed in.
    #[prost(bytes = "vec", tag = "3")]
    pub code_sha256: Vec<u8>,
}

/// The values of a claim.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ClaimValues {
    /// Values.
    #[prost(string, repeated, tag = "1")]
    pub values: Vec<String>,
}

impl Login {
    /// The method of logins with an [`super::Account`].
    pub const LOCAL: &'static str = "local";
    /// The method of logins with GitHub.
    pub const GITHUB: &'static str = "github";

    /// Returns true if it came from a one-time code, not from an identity provider.
    pub fn is_by_code(&self) -> bool {
        self.method == "code"
    }

    /// Returns true if the user signed in with an [`super::Account`].
    pub fn is_local(&self) -> bool {
        self.method == Self::LOCAL
    }
}

by_id!(Login, Table::Login, |r| {
    let mut keys = vec![IndexKey::name(&r.name)];
    if !r.secret_sha256.is_empty() {
        keys.push(IndexKey::Secret(r.secret_sha256.clone()));
    }
    let owners = [r.user, r.device].into_iter().flatten();
    keys.extend(owners.map(|owner| IndexKey::Shared(Shared::Owner(owner), r.id())));
    let sessions = r.provider_session.iter().flat_map(|session| &session.keys);
    keys.extend(sessions.map(|key| IndexKey::Shared(Shared::ProviderSession(key.clone()), r.id())));
    keys
});

/// A request to log in with a code, which the user enters in a browser on any machine.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LoginCode {
    /// SHA-256 of the code.
    #[prost(bytes = "vec", tag = "1")]
    pub code_sha256: Vec<u8>,
    /// What is requested, sealed.
    #[prost(message, required, tag = "2")]
    pub request: super::Sealed,
    /// Expiry time.
    #[prost(uint64, tag = "3")]
    pub expires_ms: u64,
    /// Who approved it, sealed; none until somebody has.
    #[prost(message, optional, tag = "4")]
    pub answer: Option<super::Sealed>,
}

impl Row for LoginCode {
    const TABLE: Table = Table::LoginCode;

    const INDEX_TAG_LAST: u32 = 0;

    fn key(&self) -> Vec<u8> {
        self.code_sha256.clone()
    }
}
