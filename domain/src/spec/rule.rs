//! The short form of access policies: who, what and when.

use std::collections::BTreeMap;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use super::posture::Accepted;
use super::{Named, is_default};
use crate::rows::HolderKind;

/// An allow or deny rule: its subjects, applications and conditions. In each list, any match is enough.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    /// Names of the groups that the rule applies to.
    #[serde(default, deserialize_with = "some", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "1")]
    pub groups: Vec<String>,
    /// Names of users.
    #[serde(default, deserialize_with = "some", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "2")]
    pub users: Vec<String>,
    /// Names of workloads.
    #[serde(default, deserialize_with = "some", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "3")]
    pub workloads: Vec<String>,
    /// Names of applications; every application if neither these nor application groups are named.
    #[serde(default, deserialize_with = "some", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "4")]
    pub segments: Vec<String>,
    /// Names of application groups.
    #[serde(default, deserialize_with = "some", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "5")]
    pub segment_groups: Vec<String>,
    /// Conditions that must all be met.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[prost(message, optional, tag = "6")]
    pub when: Option<Conditions>,
    /// The rule does not apply if all of these conditions are met.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[prost(message, optional, tag = "7")]
    pub unless: Option<Conditions>,
    /// Defaults to `talk` for a rule with `software` or `to`; otherwise to `connect` for `allow`, and to both `connect`
    /// and `egress` for `deny`.
    #[serde(default, with = "Named::<Action>", skip_serializing_if = "is_default")]
    #[schema(value_type = Action)]
    #[prost(enumeration = "Action", tag = "8")]
    pub action: i32,
    /// For microsegmentation: names of the source software.
    #[serde(default, deserialize_with = "some", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "9")]
    pub software: Vec<String>,
    /// For microsegmentation: names of the destination software.
    #[serde(default, deserialize_with = "some", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "10")]
    pub to: Vec<String>,
    /// With `software` or `to`: TCP ports, such as `443` or `8000-8099`. Every port if neither these nor UDP ports are named.
    #[serde(default, deserialize_with = "ports", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "11")]
    pub tcp: Vec<String>,
    /// UDP ports.
    #[serde(default, deserialize_with = "ports", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "12")]
    pub udp: Vec<String>,
    /// Instead of groups, users and workloads: the callers of the open paths of web applications.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(bool, tag = "13")]
    pub anonymous: bool,
    /// Names of directories: the rule applies to all their users.
    #[serde(default, deserialize_with = "some", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "40")]
    pub directories: Vec<String>,
    /// Accounts on applications with `credential`: login names, database roles, or groups for Kubernetes. `allow` also allows
    /// connecting; `deny` denies only these accounts.
    #[serde(default, deserialize_with = "some", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "41")]
    pub accounts: Vec<String>,
    /// With `accounts`: allow SSH to forward ports, agents and X11.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(bool, tag = "42")]
    pub forwarding: bool,
}

impl Rule {
    /// Returns true if it is about the action `assume`.
    pub fn has_accounts(&self) -> bool {
        !self.accounts.is_empty() || self.forwarding
    }

    /// Returns true if it is for agents.
    pub fn is_about_talk(&self) -> bool {
        self.action() == Action::Talk || !self.software.is_empty() || !self.to.is_empty()
    }
}

/// The type of traffic that a rule applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema, prost::Enumeration)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum Action {
    /// Not given.
    #[serde(skip_deserializing)]
    Unspecified = 0,
    /// Connections to private applications.
    Connect = 1,
    /// Connections of workloads to the internet.
    Egress = 2,
    /// Connections between programs (microsegmentation), enforced by agents.
    Talk = 3,
}

/// Conditions of a rule.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct Conditions {
    /// Posture checks that the device must all pass.
    #[serde(default, deserialize_with = "some", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "1")]
    pub posture: Vec<String>,
    /// Maximum time since the user signed in, such as `12h`.
    #[serde(default, deserialize_with = "duration", skip_serializing_if = "is_default")]
    #[prost(string, tag = "2")]
    pub login_within: String,
    /// Hours of the day.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[prost(message, optional, tag = "3")]
    pub hours: Option<Hours>,
    /// Networks (CIDR) or addresses that the caller may connect from.
    #[serde(default, deserialize_with = "some", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "4")]
    pub network: Vec<String>,
    /// File names of programs, as reported by the client.
    #[serde(default, deserialize_with = "some", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "5")]
    pub program: Vec<String>,
    /// Attributes of the user, from the directory or the sign-in, or claims of the token that a workload has joined
    /// with: accepted values by name.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schema(value_type = BTreeMap<String, serde_json::Value>)]
    #[prost(btree_map = "string, message", tag = "6")]
    pub attributes: BTreeMap<String, Accepted>,
    /// Countries that the caller may connect from, as ISO 3166 codes such as `DE`.
    #[serde(default, deserialize_with = "some", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "7")]
    pub country: Vec<String>,
    /// Operating systems, as reported by the client: `linux`, `macos`, `windows`, `ios`, `android`.
    #[serde(default, deserialize_with = "some", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "8")]
    pub platform: Vec<String>,
    /// How the caller connects: `client`, `browser`, `phone` or `workload`.
    #[serde(default, deserialize_with = "some", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "9")]
    pub client_type: Vec<String>,
    /// Maximum time since an application owner approved the user's access request, such as `8h`.
    #[serde(default, deserialize_with = "duration", skip_serializing_if = "is_default")]
    #[prost(string, tag = "10")]
    pub approved_within: String,
    /// Accepted authentication methods (`amr`), such as `mfa`.
    #[serde(default, deserialize_with = "some", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "11")]
    pub login_method: Vec<String>,
    /// Accepted authentication levels (`acr`, or SAML context classes).
    #[serde(default, deserialize_with = "some", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "12")]
    pub login_level: Vec<String>,
    /// `client up` forwards the connection for a container, a virtual machine or another machine.
    #[serde(default, skip_serializing_if = "is_default", deserialize_with = "only_true")]
    #[prost(bool, tag = "13")]
    pub forwarded: bool,
}

/// Hours of the day in a time zone.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct Hours {
    /// Start time, such as `8:00`.
    #[prost(string, tag = "1")]
    pub from: String,
    /// End time, such as `18:00`. A time earlier than `from` is on the next day.
    #[prost(string, tag = "2")]
    pub to: String,
    /// Name of the time zone, such as `Europe/Berlin`.
    #[prost(string, tag = "3")]
    pub zone: String,
    /// `mon`, `tue`, `wed`, `thu`, `fri`, `sat`, `sun`; every day if omitted.
    #[serde(default, deserialize_with = "some", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "4")]
    pub days: Vec<String>,
}

/// A policy test. Configuration changes that would make it fail are rejected.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct Expected {
    /// A user, as `userName` or `directory/userName`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "1")]
    pub user: String,
    /// Instead of `user`: anybody who is in all of these groups and no other.
    #[serde(default, deserialize_with = "some", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "2")]
    pub groups: Vec<String>,
    /// Instead of `user`: a workload.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "3")]
    pub workload: String,
    /// The application: `crm.internal:443` or `dns.internal:53/udp`.
    #[prost(string, tag = "4")]
    pub to: String,
    /// When, such as `2026-05-31T08:00:00Z`; now if omitted.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "5")]
    pub at: String,
    /// Posture checks that the device fails; it passes all others.
    #[serde(default, deserialize_with = "some", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "6")]
    pub lacks: Vec<String>,
    /// The expected verdict.
    #[prost(bool, tag = "7")]
    pub allowed: bool,
    /// Address that the caller connects from; none if omitted.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "8")]
    pub from: String,
    /// Country that the caller connects from; one that no policy names if omitted.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "9")]
    pub country: String,
    /// Operating system that the client reports; none if omitted.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "10")]
    pub platform: String,
    /// An owner of the application has just approved access.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(bool, tag = "11")]
    pub approved: bool,
    /// The user has only a browser, and so no device.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(bool, tag = "12")]
    pub browser: bool,
    /// Authentication methods of the sign-in; none if omitted.
    #[serde(default, deserialize_with = "some", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "13")]
    pub login_method: Vec<String>,
    /// Levels of the sign-in; none if omitted.
    #[serde(default, deserialize_with = "some", skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "14")]
    pub login_level: Vec<String>,
    /// Instead of `user`: a program that is this software and no other. `to` then names software too: `postgres:5432`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "15")]
    pub software: String,
    /// With `workload`: the claims of the token that it has joined with.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schema(value_type = BTreeMap<String, serde_json::Value>)]
    #[prost(btree_map = "string, message", tag = "16")]
    pub claims: BTreeMap<String, Accepted>,
}

impl Expected {
    /// The users, groups and workloads that it names.
    pub(crate) fn names(&self) -> impl Iterator<Item = (HolderKind, &String)> {
        let groups = self.groups.iter().map(|name| (HolderKind::Group, name));
        let others = [(HolderKind::User, &self.user), (HolderKind::Workload, &self.workload)];
        groups.chain(others).filter(|(_, name)| !name.is_empty())
    }

    pub(crate) fn names_mut(&mut self) -> impl Iterator<Item = (HolderKind, &mut String)> {
        let groups = self.groups.iter_mut().map(|name| (HolderKind::Group, name));
        let others = [(HolderKind::User, &mut self.user), (HolderKind::Workload, &mut self.workload)];
        groups.chain(others).filter(|(_, name)| !name.is_empty())
    }
}

/// Refuses an empty list: without its restriction, a rule would concern everybody or everything.
pub(super) fn some<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    let list = Vec::deserialize(deserializer)?;
    if list.is_empty() {
        Err(D::Error::custom("the list is empty: add at least one entry, or omit the field to match all"))
    } else {
        Ok(list)
    }
}

/// Refuses an empty duration, such as a template leaves behind: it would drop the condition.
fn duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let text = Some(String::deserialize(deserializer)?).filter(|text| !text.is_empty());
    text.ok_or_else(|| D::Error::custom("the duration is empty: write one such as `12h`, or omit the field"))
}

/// Refuses an empty end date, such as a template leaves behind: the policy would never end.
pub(super) fn date<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let text = Some(String::deserialize(deserializer)?).filter(|text| !text.is_empty());
    text.ok_or_else(|| D::Error::custom("the end date is empty: write one such as `2030-03-31`, or omit the field"))
}

/// Refuses `false`, which would drop the condition instead of negating it.
fn only_true<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    let wrong = || D::Error::custom("`forwarded` can only be `true`: for the opposite, swap `when` and `unless`");
    bool::deserialize(deserializer)?.then_some(true).ok_or_else(wrong)
}

/// Ports are text, because of ranges, but are mostly written as numbers.
fn ports<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    let text = |port: serde_json::Value| port.as_str().map_or_else(|| port.to_string(), str::to_owned);
    Ok(some(deserializer)?.into_iter().map(text).collect())
}
