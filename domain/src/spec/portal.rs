//! Portal groups, and the web applications that they present.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::is_default;
use super::rule::some;

/// How long a login at a portal lasts unless its group says otherwise, in seconds.
const LOGIN_LIFE_S_DEFAULT: u32 = 8 * 3_600;

/// Portals that serve the same applications: a unit of scaling and failover.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct PortalGroup {
    /// Unique name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Public host name of the start page. Without one, users sign in at each application separately.
    // Written even if it is empty: earlier CLIs require the field.
    #[serde(default)]
    #[prost(string, tag = "2")]
    pub hostname: String,
    /// Port at which browsers reach the start page and every application; 443 by default.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(uint32, tag = "3")]
    pub port: u32,
    /// How long a sign-in lasts, in seconds: eight hours by default, and never longer than the user's directory allows.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(uint32, tag = "4")]
    pub login_life_s: u32,
    /// The region of its portals. They serve no application that is restricted to other `regions`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "5")]
    pub region: String,
}

impl PortalGroup {
    /// The `https` origin of one of the group's host names.
    pub fn origin(&self, hostname: &str) -> String {
        match self.port {
            0 | 443 => format!("https://{hostname}"),
            port => format!("https://{hostname}:{port}"),
        }
    }

    /// The origin of the start page, if the group has one.
    pub fn start_page(&self) -> Option<String> {
        (!self.hostname.is_empty()).then(|| self.origin(&self.hostname))
    }

    /// How long a login lasts, in milliseconds.
    pub fn login_life_ms(&self) -> u64 {
        u64::from(if self.login_life_s == 0 { LOGIN_LIFE_S_DEFAULT } else { self.login_life_s }) * 1_000
    }
}

/// Gives an application a public host name, at which browsers reach it through a portal.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct WebApplication {
    /// Unique name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Public host name.
    #[prost(string, tag = "2")]
    pub hostname: String,
    /// Name of the portal group that serves it.
    #[prost(string, tag = "3")]
    pub portal_group: String,
    /// Name of the application (`kind: Segment`) to serve.
    #[prost(string, tag = "4")]
    pub segment: String,
    /// Private host; not needed if the application has only one.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "5")]
    pub host: String,
    /// Private TCP port; not needed if the application has only one.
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
    /// SHA-256 fingerprints of the certificates that the application may present, regardless of host name, validity
    /// period and CA. Implies `tls`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "13")]
    pub certificate_sha256: Vec<String>,
    /// The application expects HTTP/2, as gRPC services do.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(bool, tag = "14")]
    pub http2: bool,
    /// Plain headers that tell the application who its user is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[prost(message, optional, tag = "15")]
    pub identity_headers: Option<IdentityHeaders>,
    /// Maximum lifetime of tokens for programmatic access, in seconds. Tokens are disabled if omitted.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(uint32, tag = "16")]
    pub token_life_s: u32,
    /// Paths that need no sign-in or token, if a policy allows `anonymous`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(message, repeated, tag = "17")]
    pub open_paths: Vec<OpenPath>,
    /// Reuse HTTP/1.1 connections after a request with a body. The application must read or discard every body.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(bool, tag = "18")]
    pub keep_alive: bool,
}

/// Names of the headers in which an application expects its user.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct IdentityHeaders {
    /// The directories whose users get these headers. Each of them can give a user any name.
    #[serde(deserialize_with = "some")]
    #[prost(string, repeated, tag = "1")]
    pub directories: Vec<String>,
    /// Header for the user's name, such as `X-WEBAUTH-USER`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "2")]
    pub user: String,
    /// Header for the e-mail address.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "3")]
    pub email: String,
    /// Header for the full name.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "4")]
    pub name: String,
    /// Header for the names of the groups, separated by commas.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "5")]
    pub groups: String,
    /// With `example.com`, the user `ann@example.com` is `ann`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "6")]
    pub strip_domain: String,
    /// Prefix for a workload's name in the `user` header; `workload:` by default.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "7")]
    pub workload_prefix: String,
}

impl IdentityHeaders {
    /// The names of the headers that are set.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        [&self.user, &self.email, &self.name, &self.groups].into_iter().filter(|name| !name.is_empty())
    }
}

/// A path that needs no sign-in.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct OpenPath {
    /// One path, such as `/hooks/deploy`, or everything below one: `/hooks/*`.
    #[prost(string, tag = "1")]
    pub path: String,
    /// Addresses or networks of the callers.
    #[serde(deserialize_with = "some")]
    #[prost(string, repeated, tag = "2")]
    pub from: Vec<String>,
    /// Methods, such as `POST`; all if omitted.
    #[serde(default, deserialize_with = "some", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "3")]
    pub methods: Vec<String>,
}
