//! Delegated administration of one application group.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::is_default;

/// Lets team leads manage the applications of one application group, and who may use them.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct Delegation {
    /// Unique name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Name of the application group.
    #[prost(string, tag = "2")]
    pub segment_group: String,
    /// Users who are leads, as `userName` or `directory/userName`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "3")]
    pub users: Vec<String>,
    /// Groups whose members are leads.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "4")]
    pub groups: Vec<String>,
    /// Host names or patterns (`*.domain`) that the applications may use.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "5")]
    pub hosts: Vec<String>,
    /// Addresses or CIDR networks that the applications may use, and that their host names must resolve to.
    #[serde(default)]
    #[prost(string, repeated, tag = "6")]
    pub networks: Vec<String>,
    /// Names of the connector groups that the applications may use.
    #[serde(default)]
    #[prost(string, repeated, tag = "7")]
    pub connector_groups: Vec<String>,
}
