//! Portal groups, and the web applications that they present.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::is_default;

/// How long a login at a portal lasts unless its group says otherwise, in seconds.
const LOGIN_LIFE_S_DEFAULT: u32 = 8 * 3_600;

/// Portals that present the same applications: a unit of scaling and failover.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct PortalGroup {
    /// Unique name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Public host name of the start page.
    #[prost(string, tag = "2")]
    pub hostname: String,
    /// Port at which browsers reach the start page and every application; 443 by default.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(uint32, tag = "3")]
    pub port: u32,
    /// How long a login lasts, in seconds: eight hours by default, and never longer than the user's directory allows.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(uint32, tag = "4")]
    pub login_life_s: u32,
}

impl PortalGroup {
    /// The `https` origin of one of the group's host names.
    pub fn origin(&self, hostname: &str) -> String {
        match self.port {
            0 | 443 => format!("https://{hostname}"),
            port => format!("https://{hostname}:{port}"),
        }
    }

    /// How long a login lasts, in milliseconds.
    pub fn login_life_ms(&self) -> u64 {
        u64::from(if self.login_life_s == 0 { LOGIN_LIFE_S_DEFAULT } else { self.login_life_s }) * 1_000
    }
}

/// Gives a segment a public host name, at which browsers reach it through a portal.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct WebApplication {
    /// Unique name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Public host name.
    #[prost(string, tag = "2")]
    pub hostname: String,
    /// Name of the portal group that presents it.
    #[prost(string, tag = "3")]
    pub portal_group: String,
    /// Name of its segment.
    #[prost(string, tag = "4")]
    pub segment: String,
    /// Private host; not needed if the segment has only one.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "5")]
    pub host: String,
    /// Private TCP port; not needed if the segment has only one.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(uint32, tag = "6")]
    pub port: u32,
    /// The application expects HTTPS. Always true for port 443.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(bool, tag = "7")]
    pub tls: bool,
    /// Name on the start page; `name` by default.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "8")]
    pub title: String,
    /// One line for the start page.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "9")]
    pub description: String,
    /// Send the private host in the `Host` header instead of the public one.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(bool, tag = "10")]
    pub private_host_header: bool,
    /// Accept paths that contain `//`, `;` or an encoded slash.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(bool, tag = "11")]
    pub raw_paths: bool,
    /// Other origins whose pages may send it forms and open WebSockets, such as `https://login.example.com`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "12")]
    pub trusted_origins: Vec<String>,
}
