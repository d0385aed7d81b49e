//! Health checks that speak an application's protocol.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Named, is_default};

/// A health check that every instance of an application must pass, in addition to accepting connections.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
#[serde(expecting = "fields such as `{protocol: http, path: /healthz}`")]
#[schema(as = ApplicationCheck)]
pub struct Check {
    /// The protocol. Certificates are not verified.
    #[serde(with = "Named::<CheckProtocol>")]
    #[schema(value_type = CheckProtocol)]
    #[prost(enumeration = "CheckProtocol", tag = "1")]
    pub protocol: i32,
    /// Path and query of the `GET` request; `/` if omitted.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "2")]
    pub path: String,
    /// The expected HTTP status; any from 200 to 399 if omitted.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(uint32, tag = "3")]
    pub status: u32,
    /// The TCP port that is checked, if the application has several.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(uint32, tag = "4")]
    pub port: u32,
}

/// The protocol of a health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema, prost::Enumeration)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum CheckProtocol {
    /// An HTTP/1.1 request.
    Http = 0,
    /// The same in TLS.
    Https = 1,
    /// Only a TLS handshake.
    Tls = 2,
}
