//! Directories: how their users sign in.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Named, SecretText, is_default};

/// Lifetime of a login in seconds, unless the directory has another: a week.
pub const LOGIN_LIFE_S_DEFAULT: u32 = 7 * 24 * 3_600;

/// Single sign-on (SSO) settings of a directory, for OpenID Connect, SAML 2.0 or GitHub.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct Directory {
    /// Unique name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Domains of the users' e-mail addresses. A user who enters an address is sent to the directories with its domain.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "2")]
    pub domains: Vec<String>,
    /// The identity provider's issuer URL, or its entity ID.
    #[prost(string, tag = "3")]
    pub issuer: String,
    /// Client ID of this cluster at the identity provider.
    #[prost(string, tag = "4")]
    pub client_id: String,
    /// Client secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[prost(message, optional, tag = "5")]
    pub client_secret: Option<SecretText>,
    /// PEM certificate of the identity provider's certificate authority (CA); the broker's system CAs if omitted.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "6")]
    pub ca: String,
    /// The claim that identifies a user; `sub` if omitted.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "7")]
    pub claim: String,
    /// The SCIM attribute that has the same value; `externalId` if omitted.
    #[serde(default, with = "Named::<UserAttribute>", skip_serializing_if = "is_default")]
    #[schema(value_type = UserAttribute)]
    #[prost(enumeration = "UserAttribute", tag = "8")]
    pub attribute: i32,
    /// Create users when they first sign in, if the provider has verified an e-mail address in one of `domains`. For
    /// directories without SCIM provisioning.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(bool, tag = "9")]
    pub create_users: bool,
    /// Which sign-ins can enrol a new device; `browser` if omitted.
    #[serde(default, with = "super::NamedOption::<Enrolling>", skip_serializing_if = "is_default")]
    #[schema(value_type = Enrolling)]
    #[prost(enumeration = "Enrolling", optional, tag = "10")]
    pub enrol: Option<i32>,
    /// How long a sign-in lasts, in seconds; a week if omitted.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(uint32, tag = "11")]
    pub login_life_s: u32,
    /// Metadata of an identity provider that uses SAML 2.0: a URL, or the XML text. `issuer` is then its entity ID,
    /// `client_id` that of this cluster, and `client_secret` the private key that signs requests, if the provider
    /// requires signed requests.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "12")]
    pub saml_metadata: String,
    /// Additional claims or SAML attributes for use in policies: maps each name in policies to the provider's name.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(btree_map = "string, string", tag = "13")]
    pub claims: BTreeMap<String, String>,
    /// Scopes to ask an OpenID provider for, besides `openid`; `email`, `profile` and `offline_access` if omitted.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "14")]
    pub scopes: Vec<String>,
    /// What a one-time code does; `sign_in` if omitted.
    #[serde(default, with = "Named::<Codes>", skip_serializing_if = "is_default")]
    #[schema(value_type = Codes)]
    #[prost(enumeration = "Codes", tag = "15")]
    pub codes: i32,
    /// Step-up authentication: maps each authentication method that policies require to the level to request from the
    /// provider.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(btree_map = "string, string", tag = "16")]
    pub step_up: BTreeMap<String, String>,
    /// The GitHub organisation whose members sign in, with its teams as groups. `issuer` is then `https://github.com`, or
    /// the URL of a GitHub Enterprise Server.
    #[serde(default, alias = "github_organization", skip_serializing_if = "is_default")]
    #[prost(string, tag = "17")]
    pub github_organisation: String,
}

impl Directory {
    /// The secret fields, by name.
    pub fn secrets(&mut self) -> [(&'static str, &mut Option<SecretText>); 1] {
        [("client_secret", &mut self.client_secret)]
    }

    /// Returns true if a secret entered for one of the two could end up elsewhere with the other.
    pub fn leads_elsewhere(&self, other: &Self) -> bool {
        (&self.issuer, &self.ca) != (&other.issuer, &other.ca)
    }

    /// Returns true if somebody else could sign in as a user with one of the two than with the other.
    pub fn trusts_otherwise(&self, other: &Self) -> bool {
        self.leads_elsewhere(other)
            || (&self.client_id, &self.saml_metadata) != (&other.client_id, &other.saml_metadata)
            || (self.claim(), self.attribute) != (other.claim(), other.attribute)
            || self.github_organisation != other.github_organisation
    }

    /// Returns true if users sign in with GitHub.
    pub fn is_github(&self) -> bool {
        !self.github_organisation.is_empty()
    }

    /// URL of the GitHub server, without a slash at the end.
    pub fn github_server(&self) -> &str {
        self.issuer.trim_end_matches('/')
    }

    /// Returns true if users sign in with SAML.
    pub fn is_saml(&self) -> bool {
        !self.saml_metadata.is_empty()
    }

    /// The claim or SAML attribute that identifies a user.
    pub fn claim(&self) -> &str {
        match (self.claim.as_str(), self.is_saml()) {
            ("", true) => "NameID",
            ("", false) => "sub",
            (claim, _) => claim,
        }
    }

    /// Returns true if a login enrols a new device; `by_code` if the browser may run on another machine.
    pub fn enrols(&self, by_code: bool) -> bool {
        match self.enrol() {
            Enrolling::Browser => !by_code,
            Enrolling::Never => false,
            Enrolling::Code => true,
        }
    }

    /// How long a login lasts, in milliseconds.
    pub fn login_life_ms(&self) -> u64 {
        let life_s = if self.login_life_s == 0 { LOGIN_LIFE_S_DEFAULT } else { self.login_life_s };
        u64::from(life_s) * 1_000
    }
}

/// The SCIM attribute that identifies a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema, prost::Enumeration)]
#[repr(i32)]
pub enum UserAttribute {
    /// `externalId`.
    #[serde(rename = "externalId")]
    ExternalId = 0,
    /// `userName`.
    #[serde(rename = "userName")]
    UserName = 1,
}

/// Which sign-ins can enrol a new device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema, prost::Enumeration)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum Enrolling {
    /// Sign-ins with a browser on the same machine.
    Browser = 0,
    /// None: a device needs a one-time code first.
    Never = 1,
    /// Also sign-ins with a code that is entered in a browser on another machine.
    Code = 2,
}

/// What a one-time code does for the users of a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema, prost::Enumeration)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum Codes {
    /// Only enrols the device: the user signs in at the identity provider. Release 0.5.0 stored this as 1.
    Enrol = 0,
    /// Enrols the device and signs its user in, without the identity provider.
    SignIn = 2,
}
