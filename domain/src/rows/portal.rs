//! Portals, their groups, and the web applications that they present.

use super::{Row, Segment, Transport, by_id};
use crate::id::Id;
use crate::name::{Host, Pattern};
use crate::segment::{Endpoint, parse_network};
use crate::spec;
use crate::state::{IndexKey, Shared, State, Table};

/// Portals that present the same applications.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PortalGroup {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// The group, with its host name in canonical form.
    #[prost(message, required, tag = "2")]
    pub spec: spec::PortalGroup,
}
by_id!(PortalGroup, Table::PortalGroup, |r| vec![IndexKey::name(&r.spec.name)]);

impl PortalGroup {
    /// Name of the group into which issuers enrol the portals on their own servers.
    pub const BUILT_IN: &str = "built-in";
}

/// A segment's public host name.
#[derive(Clone, PartialEq, prost::Message)]
pub struct WebApplication {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// The application, with its hosts and origins in canonical form.
    #[prost(message, required, tag = "2")]
    pub spec: spec::WebApplication,
    /// Its portal group.
    #[prost(message, required, tag = "3")]
    pub group: Id,
    /// Its segment.
    #[prost(message, required, tag = "4")]
    pub segment: Id,
}
by_id!(WebApplication, Table::WebApplication, |r| vec![
    IndexKey::name(&r.spec.name),
    IndexKey::Shared(Shared::Owner(r.group), r.id()),
    IndexKey::Shared(Shared::Named(r.segment), r.id()),
    IndexKey::Shared(Shared::External(r.group, r.spec.hostname.clone()), r.id()),
]);

impl WebApplication {
    /// Where its requests go.
    ///
    /// **Errors** with the reason if its segment does not have that host and port, or leaves a choice.
    pub fn endpoint(&self, state: &State) -> Result<Endpoint, String> {
        let segment = state.by_id::<Segment>(self.segment).ok_or("its application is being deleted")?;
        let name = &segment.name;
        if segment.is_withdrawn() {
            return Err(format!("application `{name}` is not published at the moment"));
        }
        if segment.internet {
            return Err(format!("application `{name}` is an internet destination"));
        }
        let host = match self.spec.host.as_str() {
            "" => only_host(&segment).ok_or_else(|| format!("application `{name}` has several hosts: set `host`"))?,
            host => Host::parse(host).map_err(|error| error.to_string())?,
        };
        if !has_host(&segment, &host) {
            return Err(format!("application `{name}` does not have the host `{host}`"));
        }
        let ports: Vec<_> = segment.ports.iter().filter(|range| range.transport() == Transport::Tcp).collect();
        let port = match (self.spec.port, &ports[..]) {
            (_, []) => return Err(format!("application `{name}` has no TCP port")),
            (0, [only]) if only.first == only.last => only.first,
            (0, _) => return Err(format!("application `{name}` has several TCP ports: set `port`")),
            (port, _) => port,
        };
        let is_listed = ports.iter().any(|range| (range.first..=range.last).contains(&port));
        match u16::try_from(port) {
            Ok(port) if is_listed => Ok(Endpoint { host, port, transport: Transport::Tcp }),
            _ => Err(format!("application `{name}` does not have the TCP port {port}")),
        }
    }
}

impl spec::OpenPath {
    /// Returns true if callers with this address may use it.
    pub fn admits(&self, source: std::net::IpAddr) -> bool {
        self.from.iter().filter_map(|text| parse_network(text)).any(|network| network.contains(&source))
    }
}

fn only_host(segment: &Segment) -> Option<Host> {
    match (&segment.hosts[..], &segment.networks[..]) {
        ([host], []) => Host::parse(host).ok(),
        ([], [network]) => parse_network(network)
            .filter(|net| net.prefix_len() == net.max_prefix_len())
            .map(|net| Host::Address(net.addr())),
        _ => None,
    }
}

fn has_host(segment: &Segment, host: &Host) -> bool {
    match host {
        Host::Name(name) => segment.hosts.iter().flat_map(|host| Pattern::parse(host)).any(|own| own.matches(name)),
        Host::Address(address) => {
            segment.networks.iter().flat_map(|net| parse_network(net)).any(|net| net.contains(address))
        }
    }
}

/// A portal.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Portal {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// Name given by its operator.
    #[prost(string, tag = "2")]
    pub name: String,
    /// The group whose applications it presents.
    #[prost(message, required, tag = "3")]
    pub group: Id,
    /// SHA-256 of its public key (SPKI).
    #[prost(bytes = "vec", tag = "4")]
    pub key_sha256: Vec<u8>,
    /// Raised on revocation.
    #[prost(uint64, tag = "5")]
    pub generation: u64,
    /// Revoked.
    #[prost(bool, tag = "6")]
    pub revoked: bool,
    /// Time of enrolment.
    #[prost(uint64, tag = "7")]
    pub enrolled_ms: u64,
    /// Last epoch in which somebody vouched for it; 0 if nobody has had to since it was created.
    #[prost(uint32, tag = "8")]
    pub vouched_epoch: u32,
    /// Public key for its identity headers, as an uncompressed P-256 point; empty until it has published one.
    #[prost(bytes = "vec", tag = "9")]
    pub signing_key: Vec<u8>,
    /// The challenge of its latest ACME order, until that is over.
    #[prost(message, optional, tag = "10")]
    pub challenge: Option<Challenge>,
}
by_id!(Portal, Table::Portal, |r| vec![IndexKey::Shared(Shared::Owner(r.group), r.id())]);

/// An ACME challenge that every portal of a group answers.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Challenge {
    /// The name that is being proven.
    #[prost(string, tag = "1")]
    pub hostname: String,
    /// The digest to answer with.
    #[prost(bytes = "vec", tag = "2")]
    pub digest: Vec<u8>,
    /// When the order is over at the latest.
    #[prost(uint64, tag = "3")]
    pub until_ms: u64,
}

impl State {
    /// Returns true if issuers may enrol portals into [`PortalGroup::BUILT_IN`]. A revoked portal there stops that.
    /// So does a start page, which a namesake from before version 4 always has.
    pub fn admits_built_in_portal(&self) -> bool {
        let is_closed = |group: PortalGroup| {
            let portals = self.sharing::<Portal>(&Shared::Owner(group.id()));
            // After a restore, a portal enrols only to replace one: an empty group's portal may have been deleted.
            let was_restored_empty = portals.is_empty() && group.id().epoch != self.position().epoch;
            !group.spec.hostname.is_empty() || was_restored_empty || portals.iter().any(|portal| portal.revoked)
        };
        !self.find::<PortalGroup>(IndexKey::name(PortalGroup::BUILT_IN)).is_some_and(is_closed)
    }

    /// The portals of a group that are not revoked.
    pub fn portals_of(&self, group: Id) -> Vec<Portal> {
        self.sharing::<Portal>(&Shared::Owner(group)).into_iter().filter(|portal| !portal.revoked).collect()
    }

    /// The applications that a portal group presents.
    pub fn web_applications_of(&self, group: Id) -> Vec<WebApplication> {
        self.sharing(&Shared::Owner(group))
    }

    /// The application that a portal group presents at a host name.
    pub fn web_application_at(&self, group: Id, hostname: &str) -> Option<WebApplication> {
        let found = self.sharing::<WebApplication>(&Shared::External(group, hostname.to_owned()));
        found.into_iter().find(|application| application.spec.hostname == hostname)
    }
}
