//! Zones, segments, and the connector groups that serve them.

use super::{Reference, Row, by_id};
use crate::id::Id;
use crate::policy::names_now;
use crate::spec::{self, HealthChecks};
use crate::state::{IndexKey, Shared, State, Table};

/// A domain that the organisation declares private.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Zone {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// The domain, in canonical form.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Names that the caller cannot reach through a broker are left to the caller's other name servers.
    #[prost(bool, tag = "3")]
    pub pass: bool,
    /// Names without a dot are looked for here.
    #[prost(bool, tag = "4")]
    pub search: bool,
}
by_id!(Zone, Table::Zone, |r| vec![IndexKey::name(&r.name)]);

/// Transport protocol of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum Transport {
    /// TCP.
    Tcp = 0,
    /// UDP.
    Udp = 1,
}

/// A range of ports of a segment, including both ends.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct PortRange {
    /// Transport.
    #[prost(enumeration = "Transport", tag = "1")]
    pub transport: i32,
    /// First port.
    #[prost(uint32, tag = "2")]
    pub first: u32,
    /// Last port.
    #[prost(uint32, tag = "3")]
    pub last: u32,
}

/// An application segment: names, addresses and ports of one application.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Segment {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// Unique name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Canonical host patterns (`name`, `*.name`).
    #[prost(string, repeated, tag = "3")]
    pub hosts: Vec<String>,
    /// Networks in CIDR form.
    #[prost(string, repeated, tag = "4")]
    pub networks: Vec<String>,
    /// Ports.
    #[prost(message, repeated, tag = "5")]
    pub ports: Vec<PortRange>,
    /// Also match less specific segments, for example for a port that this one lacks.
    #[prost(bool, tag = "6")]
    pub inclusive: bool,
    /// Restrictions on it do not cover its addresses.
    #[prost(bool, tag = "44")]
    pub shares_address: bool,
    /// Connector groups that serve it.
    #[prost(message, repeated, tag = "7")]
    pub connector_groups: Vec<Id>,
    /// Segment groups that it belongs to.
    #[prost(message, repeated, tag = "8")]
    pub groups: Vec<Id>,
    /// Sessions without traffic for this long are closed, in milliseconds; 0 means never.
    #[prost(uint64, tag = "9")]
    pub idle_ms: u64,
    /// Sessions are closed after this long, in milliseconds; 0 means never.
    #[prost(uint64, tag = "10")]
    pub absolute_ms: u64,
    /// When connectors check that its applications respond.
    #[prost(enumeration = "HealthChecks", tag = "11")]
    pub health_checks: i32,
    /// Groups whose members answer requests for access.
    #[prost(message, repeated, tag = "12")]
    pub owners: Vec<Reference>,
    /// Destinations on the internet, for the action `egress`. Without connector groups, traffic leaves from the gateway.
    #[prost(bool, tag = "13")]
    pub internet: bool,
    /// It matches only requests through the exit of its one connector group.
    #[prost(bool, tag = "41")]
    pub exit: bool,
    /// Allowed sessions are recorded without their destination.
    #[prost(bool, tag = "42")]
    pub hide_destinations: bool,
    /// `ServerKind`.
    #[prost(enumeration = "spec::ServerKind", tag = "43")]
    pub credential: i32,
    /// See [`Segment::hold_ms`].
    #[prost(uint32, optional, tag = "14")]
    pub hold_s: Option<u32>,
    /// Names of the regions whose brokers and connectors may carry its sessions; empty for all.
    #[prost(string, repeated, tag = "15")]
    pub regions: Vec<String>,
    /// Names of the regions whose brokers and connectors come first.
    #[prost(string, repeated, tag = "16")]
    pub preferred_regions: Vec<String>,
    /// Its owners get mail about gains and losses of access.
    #[prost(bool, tag = "40")]
    pub notify_owners: bool,
    /// Earlier names, the latest first.
    #[prost(string, repeated, tag = "20")]
    pub former_names: Vec<String>,
    /// It still matches its hosts, and denies every connection.
    #[prost(bool, tag = "21")]
    pub disabled: bool,
    /// Name of the join rule that publishes it; empty if an administrator wrote it.
    #[prost(string, tag = "17")]
    pub published_by: String,
    /// If it is or was delegated: the networks that its names must resolve to.
    #[prost(string, repeated, tag = "30")]
    pub confined_to: Vec<String>,
    /// Only a lead has disabled it, so a lead may enable it.
    #[prost(bool, tag = "31")]
    pub disabled_by_lead: bool,
    /// How connectors check the health of its servers.
    #[prost(message, optional, boxed, tag = "32")]
    pub check: Option<Box<spec::Check>>,
    /// Connectors spread users over the addresses of a name.
    #[prost(bool, tag = "33")]
    pub balance: bool,
    /// Empty, or one for each of `connector_groups`.
    #[prost(uint32, repeated, tag = "34")]
    pub weights: Vec<u32>,
    /// How long it stays reachable without a quorum; 0 if it does not.
    #[prost(uint64, tag = "35")]
    pub offline_ms: u64,
}
by_id!(Segment, Table::Segment, |r| {
    let mut keys = vec![IndexKey::name(&r.name)];
    keys.extend(super::transition::disabled_keys(r.id(), r.disabled, &r.former_names));
    keys.extend(r.owners.iter().flat_map(Reference::index).map(|key| IndexKey::Shared(key, r.id())));
    if !r.networks.is_empty() {
        keys.push(IndexKey::Shared(Segment::with_networks(), r.id()));
    }
    if r.offline_ms > 0 {
        keys.push(IndexKey::Shared(Segment::with_offline_access(), r.id()));
    }
    if !r.published_by.is_empty() {
        keys.push(IndexKey::Shared(Segment::of_publisher(&r.published_by), r.id()));
    }
    keys
});

impl Segment {
    /// The index key of the segments that have networks.
    pub(crate) fn with_networks() -> Shared {
        Shared::awaited("Network", "")
    }

    /// The index key of the segments that have `offline_for`.
    pub(crate) fn with_offline_access() -> Shared {
        Shared::awaited("Offline", "")
    }

    /// The index key of the segments that a join rule has published.
    pub(crate) fn of_publisher(rule: &str) -> Shared {
        Shared::awaited("JoinRule", rule)
    }

    /// Returns true if users' clients resolve its names and route its networks.
    pub fn is_for_clients(&self) -> bool {
        !self.exit && !self.connector_groups.is_empty()
    }

    /// Returns true if it is no longer published, and is kept only because something names it.
    pub fn is_withdrawn(&self) -> bool {
        !self.published_by.is_empty() && self.hosts.is_empty()
    }

    /// How long a session that has lost its path waits to be resumed; 0 if it does not.
    pub fn hold_ms(&self) -> u64 {
        u64::from(self.hold_s.unwrap_or(crate::limits::SEGMENT_HOLD_S_DEFAULT)) * 1_000
    }

    /// Returns true if brokers and connectors in this region may carry its sessions.
    pub fn admits(&self, region: &str) -> bool {
        self.regions.is_empty() || self.regions.iter().any(|own| own.eq_ignore_ascii_case(region))
    }

    /// Returns true if no other region comes before this one.
    pub fn prefers(&self, region: &str) -> bool {
        self.preferred_regions.is_empty() || self.preferred_regions.iter().any(|own| own.eq_ignore_ascii_case(region))
    }

    /// The hosts that connectors can check: exact names and single addresses.
    pub fn checked_hosts(&self) -> impl Iterator<Item = String> {
        let single = self.networks.iter().filter_map(|network| {
            let network = crate::segment::parse_network(network)?;
            (network.prefix_len() == network.max_prefix_len()).then(|| network.addr().to_string())
        });
        self.hosts.iter().filter(|host| !host.starts_with('*')).cloned().chain(single)
    }

    /// The ports that connectors can check: single TCP ports.
    pub fn checked_ports(&self) -> impl Iterator<Item = u32> {
        self.ports.iter().filter(|it| it.transport() == Transport::Tcp && it.first == it.last).map(|it| it.first)
    }

    /// The segment as users write it.
    pub fn spec(&self, state: &State) -> spec::Segment {
        let port = |range: &PortRange| match range.first == range.last {
            true => range.first.to_string(),
            false => format!("{}-{}", range.first, range.last),
        };
        let ports =
            |transport| self.ports.iter().filter(|range| range.transport() == transport).map(port).collect::<Vec<_>>();
        let seconds = |ms: u64| u32::try_from(ms / 1_000).unwrap_or(u32::MAX);
        let connector_group = |id: &Id| state.by_id::<ConnectorGroup>(*id).map(|row| row.name);
        let group = |id: &Id| state.by_id::<SegmentGroup>(*id).map(|row| row.name);
        let weight = |(id, weight): (&Id, &u32)| Some((connector_group(id)?, *weight));
        spec::Segment {
            name: self.name.clone(),
            hosts: self.hosts.clone(),
            networks: self.networks.clone(),
            tcp: ports(Transport::Tcp),
            udp: ports(Transport::Udp),
            inclusive: self.inclusive,
            shares_address: self.shares_address,
            connector_groups: self.connector_groups.iter().filter_map(connector_group).collect(),
            groups: self.groups.iter().filter_map(group).collect(),
            idle_timeout_s: Some(seconds(self.idle_ms)),
            absolute_timeout_s: Some(seconds(self.absolute_ms)),
            health_checks: self.health_checks,
            check: self.check.clone(),
            balance: self.balance,
            weights: self.connector_groups.iter().zip(&self.weights).filter_map(weight).collect(),
            owners: names_now(state, &self.owners),
            internet: self.internet,
            exit: self.exit,
            hide_destinations: self.hide_destinations,
            credential: self.credential,
            hold_s: self.hold_s,
            offline_for: crate::offline::setting_text(self.offline_ms),
            regions: self.regions.clone(),
            preferred_regions: self.preferred_regions.clone(),
            notify_owners: self.notify_owners,
            published_by: self.published_by.clone(),
            delegated_to: String::new(),
            renamed_from: String::new(),
            // Released programs refuse this field.
            disabled: None,
        }
    }
}

/// A named set of segments.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SegmentGroup {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// Unique name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Earlier names, the latest first.
    #[prost(string, repeated, tag = "20")]
    pub former_names: Vec<String>,
}
by_id!(SegmentGroup, Table::SegmentGroup, |r| vec![IndexKey::name(&r.name)]);

/// Connectors next to the same applications: a unit of scaling and failover.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ConnectorGroup {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// Unique name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Name of its region.
    #[prost(string, tag = "3")]
    pub region: String,
}
by_id!(ConnectorGroup, Table::ConnectorGroup, |r| vec![IndexKey::name(&r.name)]);
