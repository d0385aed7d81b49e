//! Join rules.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::is_default;
use super::posture::Accepted;
use super::rule::some;
use crate::limits::JOIN_LIFE_S_DEFAULT;
use crate::rows::EnrolKind;

/// Trusts the tokens of an OpenID issuer, such as Kubernetes or a CI system. Whoever has a matching one joins as an
/// ephemeral workload instance, connector or portal.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct JoinRule {
    /// Unique name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The `iss` of the tokens.
    #[prost(string, tag = "2")]
    pub issuer: String,
    /// The issuer's public keys as a JSON Web Key Set; if omitted, brokers ask the issuer for them.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "3")]
    pub keys: String,
    /// PEM certificate of the authority that verifies the issuer's web server; the broker's own authorities if omitted.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "4")]
    pub ca: String,
    /// The `aud` that tokens must have: this cluster's name.
    #[prost(string, tag = "5")]
    pub audience: String,
    /// Accepted values by claim. A token must have one of each; `*` stands for any text.
    #[schema(value_type = BTreeMap<String, serde_json::Value>)]
    #[prost(btree_map = "string, message", tag = "6")]
    pub claims: BTreeMap<String, Accepted>,
    /// Name of the workload that a match becomes an instance of.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "7")]
    pub workload: String,
    /// Instead of `workload`: name of the group in which a match becomes a connector.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "8")]
    pub connector_group: String,
    /// Instead of `workload`: name of the group in which a match becomes a portal.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "9")]
    pub portal_group: String,
    /// How long an identity lasts without a fresh token, in seconds; 3600 if omitted.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(uint32, tag = "10")]
    pub life_s: u32,
    /// With `connector_group`: a match may also publish services as segments.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[prost(message, optional, tag = "11")]
    pub publish: Option<Publishing>,
}

/// Where published services appear.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct Publishing {
    /// The domain below which they get their names.
    #[prost(string, tag = "1")]
    pub domain: String,
    /// Names of the segment groups that they all belong to, for policies to name.
    #[serde(default, deserialize_with = "some", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "2")]
    pub segment_groups: Vec<String>,
}

impl JoinRule {
    /// What a match becomes, and the name of its workload or group; none unless the rule names exactly one.
    pub fn target(&self) -> Option<(EnrolKind, &str)> {
        match (&*self.workload, &*self.connector_group, &*self.portal_group) {
            ("", "", "") => None,
            (name, "", "") => Some((EnrolKind::Workload, name)),
            ("", name, "") => Some((EnrolKind::Connector, name)),
            ("", "", name) => Some((EnrolKind::Portal, name)),
            _ => None,
        }
    }

    /// How long an identity lasts without a fresh token.
    pub fn life_ms(&self) -> u64 {
        u64::from(if self.life_s == 0 { JOIN_LIFE_S_DEFAULT } else { self.life_s }) * 1_000
    }
}
