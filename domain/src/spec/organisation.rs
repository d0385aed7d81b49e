//! The organisation's name, logo and help contact.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::is_default;

/// What users see of the organisation on sign-in pages and in invitations, and its rules for devices and accounts. A
/// cluster has at most one.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct Organisation {
    /// Name in files and commands.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The name that users see; `name` by default.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "2")]
    pub display_name: String,
    /// Help contact: an e-mail address, an `https` URL or a line of text.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "3")]
    pub help: String,
    /// A PNG, JPEG, WebP or SVG image of at most 64 KiB, as a base64 `data:` URL. In files, also `{file: PATH}`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "4")]
    pub logo: String,
    /// Devices and phones that users enrol by signing in get no access until an administrator approves them. If omitted, it
    /// stays as it is.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(bool, optional, tag = "5")]
    pub approve_devices: Option<bool>,
    /// Local users without a role can replace a forgotten password, with a mailed link and their authenticator app.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(bool, tag = "6")]
    pub password_recovery: bool,
    /// How long a sign-in with a passkey or password lasts, in seconds; a week by default.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(uint32, tag = "7")]
    pub login_life_s: u32,
}

impl Organisation {
    /// How long a sign-in with a passkey or password lasts.
    pub fn login_life_ms(&self) -> u64 {
        super::Directory { login_life_s: self.login_life_s, ..Default::default() }.login_life_ms()
    }

    /// The name that users see.
    pub fn title(&self) -> &str {
        if self.display_name.is_empty() { &self.name } else { &self.display_name }
    }
}
