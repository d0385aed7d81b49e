//! Configuration objects as users write them: the YAML of `selvedge apply` and the JSON of the admin API.
//!
//! Objects refer to each other by name, not ID; names are resolved when they are applied. Commands carry these messages
//! unchanged, so field numbers are permanent.

mod channel;
mod check;
mod conditions;
mod delegation;
mod directory;
mod edit;
mod join_rule;
mod organisation;
mod portal;
mod posture;
mod receiver;
mod restrictions;
mod rule;
mod site;
mod software;

use std::collections::BTreeMap;
use std::marker::PhantomData;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use utoipa::ToSchema;

use crate::name::Pattern;

pub use channel::{Channel, ChannelType, MailTls};
pub use check::{Check, CheckProtocol};
pub use delegation::Delegation;
pub use directory::{Codes, Directory, Enrolling, LOGIN_LIFE_S_DEFAULT, UserAttribute};
pub use edit::Edit;
pub use join_rule::{JoinRule, Publishing};
pub use organisation::Organisation;
pub use portal::{IdentityHeaders, OpenPath, PortalGroup, WebApplication};
pub use posture::{Accepted, CLIENT, Posture, RequiredCertificate, RequiredFile};
pub use receiver::{Filter, Format, Framing, Hec, HecKind, Lss, Protocol, Receiver, Sasl, SecretText};
pub use rule::{Action, Conditions, Expected, Hours, Rule};
pub use site::{Site, Workload};
pub use software::Software;

/// One configuration object, tagged by `kind`.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Oneof)]
#[expect(clippy::large_enum_variant, reason = "most objects of a large file are applications")]
pub enum Object {
    /// A region.
    #[prost(message, tag = "1")]
    Region(Region),
    /// A zone.
    #[prost(message, tag = "2")]
    Zone(Zone),
    /// A connector group.
    #[prost(message, tag = "3")]
    ConnectorGroup(ConnectorGroup),
    /// An application group.
    #[prost(message, tag = "4")]
    SegmentGroup(SegmentGroup),
    /// An application.
    #[prost(message, tag = "5")]
    Segment(Segment),
    /// An access policy.
    #[prost(message, tag = "6")]
    Policy(Policy),
    /// A log receiver.
    #[prost(message, boxed, tag = "7")]
    Receiver(Box<Receiver>),
    /// Single sign-on (SSO) settings of a directory.
    #[prost(message, boxed, tag = "8")]
    Directory(Box<Directory>),
    /// A posture check.
    #[prost(message, boxed, tag = "9")]
    Posture(Box<Posture>),
    /// A local group of users.
    #[prost(message, tag = "10")]
    Group(Group),
    /// A site.
    #[prost(message, tag = "11")]
    Site(Site),
    /// A workload behind a site's gateways.
    #[prost(message, tag = "12")]
    Workload(Workload),
    /// A software identity.
    #[prost(message, boxed, tag = "13")]
    Software(Box<Software>),
    /// A portal group.
    #[prost(message, tag = "14")]
    PortalGroup(PortalGroup),
    /// The organisation's name, logo and help contact.
    #[prost(message, tag = "20")]
    Organisation(Organisation),
    /// A web application.
    #[prost(message, boxed, tag = "15")]
    WebApplication(Box<WebApplication>),
    /// A join rule.
    // 16 and 17 are the other fields of `ApplyPut`.
    #[prost(message, boxed, tag = "18")]
    JoinRule(Box<JoinRule>),
    /// A notification channel.
    #[prost(message, boxed, tag = "19")]
    Channel(Box<Channel>),
    /// A delegation of an application group to team leads.
    #[prost(message, tag = "21")]
    Delegation(Delegation),
}

impl Object {
    /// The object as people write it: a policy in the short form without the Cedar text that it stands for.
    #[must_use]
    pub fn as_written(mut self) -> Self {
        if let Self::Policy(policy) = &mut self
            && (policy.allow.is_some() || policy.deny.is_some())
        {
            policy.cedar.clear();
        }
        self
    }

    /// Kind and name.
    pub fn key(&self) -> Key {
        let (kind, name) = match self {
            Self::Region(o) => (Kind::Region, &o.name),
            Self::Zone(o) => (Kind::Zone, &o.name),
            Self::ConnectorGroup(o) => (Kind::ConnectorGroup, &o.name),
            Self::SegmentGroup(o) => (Kind::SegmentGroup, &o.name),
            Self::Segment(o) => (Kind::Segment, &o.name),
            Self::Policy(o) => (Kind::Policy, &o.name),
            Self::Receiver(o) => (Kind::Receiver, &o.name),
            Self::Directory(o) => (Kind::Directory, &o.name),
            Self::Posture(o) => (Kind::Posture, &o.name),
            Self::Group(o) => (Kind::Group, &o.name),
            Self::Site(o) => (Kind::Site, &o.name),
            Self::Workload(o) => (Kind::Workload, &o.name),
            Self::Software(o) => (Kind::Software, &o.name),
            Self::Organisation(o) => (Kind::Organisation, &o.name),
            Self::PortalGroup(o) => (Kind::PortalGroup, &o.name),
            Self::WebApplication(o) => (Kind::WebApplication, &o.name),
            Self::JoinRule(o) => (Kind::JoinRule, &o.name),
            Self::Channel(o) => (Kind::Channel, &o.name),
            Self::Delegation(o) => (Kind::Delegation, &o.name),
        };
        Key { kind, name: name.clone() }
    }

    /// The field `delegated_to`, if this kind has it.
    pub fn delegated_to_mut(&mut self) -> Option<&mut String> {
        match self {
            Self::Policy(it) => Some(&mut it.delegated_to),
            Self::Segment(it) => Some(&mut it.delegated_to),
            _ => None,
        }
    }

    /// Takes from the stored object the fields that keep their values if a file omits them, for comparing the two.
    #[must_use]
    pub fn with_omitted(mut self, stored: Option<&Self>) -> Self {
        if let Some(stored) = stored {
            self.keep_restrictions(stored, false);
        }
        if let (Self::Group(new), Some(Self::Group(old))) = (&mut self, stored) {
            for (name, date) in old.expires.iter().filter(|(name, _)| new.users.contains(name)) {
                new.expires.entry(name.clone()).or_insert_with(|| date.clone());
            }
        }
        self.with_loosened(stored)
    }

    /// The same for a transaction that may loosen restrictions.
    #[must_use]
    pub fn with_loosened(mut self, stored: Option<&Self>) -> Self {
        self.drop_loosening_words();
        match (&mut self, stored) {
            (Self::Group(new), Some(Self::Group(old))) => {
                new.prune = new.prune.or(old.prune);
                new.expires.retain(|_, date| date != crate::end_date::NEVER);
            }
            (Self::Segment(new), Some(Self::Segment(old))) => {
                new.idle_timeout_s.get_or_insert(0);
                new.absolute_timeout_s.get_or_insert(0);
                if new.groups == old.groups {
                    new.delegated_to.clone_from(&old.delegated_to);
                }
            }
            _ => {}
        }
        self
    }

    /// Returns true for a segment that a join rule publishes. `apply` and pruning leave it alone.
    pub fn is_published(&self) -> bool {
        matches!(self, Self::Segment(segment) if !segment.published_by.is_empty())
    }

    /// Converts host names to ASCII, as used in DNS. Invalid names are left unchanged, and rejected later.
    pub fn fold_hosts(&mut self) {
        let fold = |host: &mut String| {
            if let Ok(pattern) = Pattern::parse(host) {
                *host = pattern.to_string();
            }
        };
        match self {
            Self::Zone(zone) => fold(&mut zone.name),
            Self::Delegation(delegation) => delegation.hosts.iter_mut().for_each(fold),
            Self::Segment(segment) => segment.hosts.iter_mut().for_each(fold),
            Self::Directory(directory) => directory.domains.iter_mut().for_each(fold),
            Self::JoinRule(rule) => rule.publish.iter_mut().for_each(|publish| fold(&mut publish.domain)),
            Self::PortalGroup(group) => fold(&mut group.hostname),
            Self::WebApplication(application) => {
                [&mut application.hostname, &mut application.host].into_iter().for_each(fold)
            }
            _ => {}
        }
    }
}

/// Kinds of configuration objects.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema, prost::Enumeration,
)]
#[repr(i32)]
pub enum Kind {
    /// A region.
    Region = 1,
    /// A zone.
    Zone = 2,
    /// A connector group.
    ConnectorGroup = 3,
    /// An application group.
    SegmentGroup = 4,
    /// An application.
    Segment = 5,
    /// An access policy.
    Policy = 6,
    /// A log receiver.
    Receiver = 7,
    /// Single sign-on (SSO) settings of a directory.
    Directory = 8,
    /// A posture check.
    Posture = 9,
    /// A local group of users.
    Group = 10,
    /// A site.
    Site = 11,
    /// A workload behind a site's gateways.
    Workload = 12,
    /// A software identity.
    Software = 13,
    /// A portal group.
    PortalGroup = 14,
    /// A web application.
    WebApplication = 15,
    /// A join rule.
    JoinRule = 16,
    /// A notification channel.
    Channel = 17,
    /// The organisation's name, logo and help contact.
    Organisation = 18,
    /// A delegation of an application group to team leads.
    Delegation = 19,
}

/// Identifies an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema)]
pub struct Key {
    /// Kind.
    pub kind: Kind,
    /// Name.
    pub name: String,
}

/// A geographic region.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct Region {
    /// Unique name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Degrees north, -90 to 90.
    #[prost(double, tag = "2")]
    pub latitude: f64,
    /// Degrees east, -180 to 180.
    #[prost(double, tag = "3")]
    pub longitude: f64,
    /// A label, such as `eu`. Brokers in this region copy audit records only to regions with the same label.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "4")]
    pub audit_boundary: String,
}

/// A private domain.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct Zone {
    /// The domain.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Fall back to system DNS for names that the user cannot access through a broker.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(bool, tag = "2")]
    pub pass: bool,
    /// Use as a DNS search domain, so that `wiki` resolves as `wiki.DOMAIN`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(bool, tag = "3")]
    pub search: bool,
}

/// A group of connectors that can reach the same applications.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct ConnectorGroup {
    /// Unique name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Name of a region.
    #[prost(string, tag = "2")]
    pub region: String,
}

/// An application group: a named set of applications.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct SegmentGroup {
    /// Unique name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// A former name. The object of that name is renamed, unless the new name exists.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "20")]
    pub renamed_from: String,
}

/// A local group of users, managed in Selvedge instead of an identity provider.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct Group {
    /// Unique name; no directory may have a group of this name already.
    #[prost(string, tag = "1")]
    pub name: String,
    /// A former name. The object of that name is renamed, unless the new name exists.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "20")]
    pub renamed_from: String,
    /// A disabled group grants no access, but deny rules still apply. If omitted, it stays as it is.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(bool, optional, tag = "21")]
    pub disabled: Option<bool>,
    /// Its members, as `userName` or `directory/userName`.
    #[serde(default)]
    #[prost(string, repeated, tag = "2")]
    pub users: Vec<String>,
    /// End dates of members, by their names in `users`: the last day in UTC, a time in RFC 3339, or `never`.
    /// A date that is omitted stays as it is.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(btree_map = "string, string", tag = "40")]
    pub expires: BTreeMap<String, String>,
    /// With `false`, `apply --prune` never deletes it. If omitted, it stays as it is.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(bool, optional, tag = "41")]
    pub prune: Option<bool>,
}

/// An application: the hosts, networks and ports that policies grant access to.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct Segment {
    /// Unique name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// A former name. The object of that name is renamed, unless the new name exists.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "20")]
    pub renamed_from: String,
    /// A disabled application denies every connection. If omitted, it stays as it is.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(bool, optional, tag = "21")]
    pub disabled: Option<bool>,
    /// Host names or patterns (`*.domain`).
    #[serde(default)]
    #[prost(string, repeated, tag = "2")]
    pub hosts: Vec<String>,
    /// Addresses or networks in CIDR form.
    #[serde(default)]
    #[prost(string, repeated, tag = "3")]
    pub networks: Vec<String>,
    /// TCP ports: `443`, or a range `8000-8099`.
    #[serde(default)]
    #[prost(string, repeated, tag = "4")]
    pub tcp: Vec<String>,
    /// UDP ports.
    #[serde(default)]
    #[prost(string, repeated, tag = "5")]
    pub udp: Vec<String>,
    /// Also match less specific applications, for example for a port that this one lacks.
    #[serde(default)]
    #[prost(bool, tag = "6")]
    pub inclusive: bool,
    /// Other applications have the same addresses and ports, as behind an ingress. Denying or disabling this one then does not
    /// close its addresses.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(bool, tag = "44")]
    pub shares_address: bool,
    /// Names of the connector groups that reach it. Optional with `internet`: traffic then leaves from the gateway.
    #[serde(default)]
    #[prost(string, repeated, tag = "7")]
    pub connector_groups: Vec<String>,
    /// Names of the application groups that it belongs to.
    #[serde(default)]
    #[prost(string, repeated, tag = "8")]
    pub groups: Vec<String>,
    /// Close a session after this long without traffic, in seconds; 0 means never. If omitted, it stays as it is.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(uint32, optional, tag = "9")]
    pub idle_timeout_s: Option<u32>,
    /// Close a session after this long, in seconds; 0 means never. If omitted, it stays as it is.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(uint32, optional, tag = "10")]
    pub absolute_timeout_s: Option<u32>,
    /// When connectors run health checks on the application; `always` if omitted.
    #[serde(default, with = "Named::<HealthChecks>", skip_serializing_if = "is_default")]
    #[schema(value_type = HealthChecks)]
    #[prost(enumeration = "HealthChecks", tag = "11")]
    pub health_checks: i32,
    /// An HTTP or TLS health check; without one, connectors only open a TCP connection.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(message, optional, boxed, tag = "22")]
    pub check: Option<Box<Check>>,
    /// Spread users over all addresses of a host name, and keep each user on one.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(bool, tag = "23")]
    pub balance: bool,
    /// Share of users for each connector group, instead of the fastest path. A group with 0 is a standby.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(btree_map = "string, uint32", tag = "24")]
    pub weights: BTreeMap<String, u32>,
    /// Names of groups whose members can approve or deny access requests, in addition to administrators.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "12")]
    pub owners: Vec<String>,
    /// Mail the owners whenever somebody gains or loses access.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(bool, tag = "40")]
    pub notify_owners: bool,
    /// Marks internet destinations, which only policies with the action `egress` can allow.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(bool, tag = "13")]
    pub internet: bool,
    /// Makes its one connector group an exit for `client up --exit`: to the whole internet, or only to `hosts` and `networks`.
    /// Implies `internet`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(bool, tag = "41")]
    pub exit: bool,
    /// With `exit`: record allowed sessions without their host and address.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(bool, tag = "42")]
    pub hide_destinations: bool,
    /// Brokers sign users in to this kind of server, with the `accounts` that policies allow.
    #[serde(default, with = "Named::<ServerKind>", skip_serializing_if = "is_default")]
    #[schema(value_type = ServerKind)]
    #[prost(enumeration = "ServerKind", tag = "43")]
    pub credential: i32,
    /// Reconnect grace period: how long a disconnected session can be resumed, in seconds; 120 if omitted. With 0, the
    /// session closes immediately.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(uint32, optional, tag = "14")]
    pub hold_s: Option<u32>,
    /// Keep it reachable for signed-in users for this long after the cluster has lost its quorum, such as `8h`; at most
    /// `7d`. Revocations can then take as long.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "25")]
    pub offline_for: String,
    /// Only brokers and connectors in these regions carry its sessions; any if omitted.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "15")]
    pub regions: Vec<String>,
    /// Brokers and connectors in these regions carry its sessions whenever they can.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "16")]
    pub preferred_regions: Vec<String>,
    /// Set by brokers: the name of the join rule that publishes it. `apply` skips such an application.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "17")]
    pub published_by: String,
    /// Set by `get`: the application group whose team leads manage this application. An administrator's `apply` does
    /// not bring it back once they have deleted it.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "26")]
    pub delegated_to: String,
}

/// When connectors run health checks on an application. An application that is not checked counts as available.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema, prost::Enumeration)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum HealthChecks {
    /// Regularly.
    Always = 0,
    /// Regularly for as long as it is in use.
    OnAccess = 1,
    /// Never.
    Never = 2,
}

/// A kind of server for which brokers sign credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema, prost::Enumeration)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum ServerKind {
    /// No credentials are signed.
    None = 0,
    /// OpenSSH, with user certificates.
    Ssh = 1,
    /// A Kubernetes API server, with tokens.
    Kubernetes = 2,
    /// PostgreSQL, with client certificates.
    Postgres = 3,
}

impl ServerKind {
    /// The kind as users write it.
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Ssh => "ssh",
            Self::Kubernetes => "kubernetes",
            Self::Postgres => "postgres",
        }
    }

    /// How credentials name a server: by its host, and by its port unless that is the usual one.
    pub fn server_name(self, host: &crate::name::Host, port: u16) -> String {
        match (self, port) {
            (Self::Ssh, 22) | (Self::Postgres, 5432) => host.to_string(),
            _ if host.to_string().contains(':') => format!("[{host}]:{port}"),
            _ => format!("{host}:{port}"),
        }
    }
}

/// Writes the number that protobuf stores as the name of its variant.
struct Named<E>(PhantomData<E>);

impl<E: TryFrom<i32> + Into<i32> + Default> Named<E> {
    fn serialize<S: Serializer>(number: &i32, serializer: S) -> Result<S::Ok, S::Error>
    where
        E: Serialize,
    {
        E::try_from(*number).unwrap_or_default().serialize(serializer)
    }

    fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<i32, D::Error>
    where
        E: Deserialize<'de>,
    {
        E::deserialize(deserializer).map(Into::into)
    }
}

/// The same for a field that can be omitted.
struct NamedOption<E>(PhantomData<E>);

impl<E: TryFrom<i32> + Into<i32> + Default> NamedOption<E> {
    fn serialize<S: Serializer>(number: &Option<i32>, serializer: S) -> Result<S::Ok, S::Error>
    where
        E: Serialize,
    {
        Named::<E>::serialize(&number.unwrap_or_default(), serializer)
    }

    fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<i32>, D::Error>
    where
        E: Deserialize<'de>,
    {
        Named::<E>::deserialize(deserializer).map(Some)
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// An access policy.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct Policy {
    /// Unique name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The text of one Cedar policy. Entities are written by name: `Group::"sales"`, `Segment::"crm"`. With `allow` or
    /// `deny`, it is generated.
    #[serde(default)]
    #[prost(string, tag = "2")]
    pub cedar: String,
    /// Evaluate and record the policy, but do not enforce it.
    #[serde(default)]
    #[prost(bool, tag = "3")]
    pub simulate: bool,
    /// An allow rule, as an alternative to `cedar`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[prost(message, optional, boxed, tag = "4")]
    pub allow: Option<Box<Rule>>,
    /// A deny rule, which overrides all allow rules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[prost(message, optional, boxed, tag = "5")]
    pub deny: Option<Box<Rule>>,
    /// Policy tests: expected verdicts, evaluated against all policies together.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(message, repeated, tag = "6")]
    pub tests: Vec<Expected>,
    /// End date: the last day in UTC, such as `2030-03-31`, a time in RFC 3339, or `never`. An allow rule that omits it
    /// keeps its date.
    #[serde(default, deserialize_with = "rule::date", skip_serializing_if = "is_default")]
    #[prost(string, tag = "40")]
    pub expires: String,
    /// The application group whose team leads own this policy. An administrator's `apply` does not bring it back once
    /// they have deleted it. Without this field, a policy that an administrator changes becomes the administrators'.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "41")]
    pub delegated_to: String,
    /// Users, groups, workloads, posture checks and attributes that the policy denies, but that do not exist yet. Other
    /// unknown names in a restriction are refused.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "45")]
    pub waits_for: Vec<String>,
}
