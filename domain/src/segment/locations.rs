//! Which names lead to the same server, as far as connectors have resolved them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::{Endpoint, Lookup, Matched, SegmentIndex};
use crate::name::Host;
use crate::rows::{Location, PortRange, WebApplication};
use crate::state::{Table, TableSnapshot};
use crate::{Id, State};

#[derive(Debug, Default)]
pub(super) struct Locations {
    table: TableSnapshot,
    by_name: BTreeMap<String, Vec<IpAddr>>,
    by_address: BTreeMap<IpAddr, Vec<String>>,
}

impl Lookup {
    pub(super) fn reserve_for_portals(&mut self, state: &State) {
        for row in state.rows::<WebApplication>().filter(|row| row.spec.identity_headers.is_some()) {
            let segment = self.private.get(&row.segment).and_then(|found| found.first().copied());
            self.portal_only.extend(row.endpoint(state).ok().zip(segment));
        }
        let ports = self.portal_only.iter().map(|(endpoint, _)| (endpoint.transport as i32, u32::from(endpoint.port)));
        self.open_ports.extend(ports.map(|(transport, port)| (transport, port, port)));
    }
}

impl SegmentIndex {
    /// Returns true if the index has this state's addresses, which change without a policy revision.
    pub fn has_locations_of(&self, state: &State) -> bool {
        self.locations.table.is_same(&state.snapshot_of(Table::Location))
    }

    /// The known addresses of a host.
    pub fn addresses_of<'a>(&'a self, host: &'a Host) -> &'a [IpAddr] {
        match host {
            Host::Address(address) => std::slice::from_ref(address),
            Host::Name(name) => self.locations.by_name.get(name).map_or(&[], Vec::as_slice),
        }
    }

    /// The names that are known to resolve to an address.
    pub(crate) fn names_at(&self, address: IpAddr) -> &[String] {
        self.locations.by_address.get(&address).map_or(&[], Vec::as_slice)
    }

    /// The host names, without wildcards, of all segments.
    pub(crate) fn exact_names(&self) -> impl Iterator<Item = &String> {
        self.lookup.exact.keys()
    }

    /// The same of a private segment or segment group.
    pub(crate) fn names_of(&self, id: Id) -> impl Iterator<Item = &String> {
        self.lookup.private.get(&id).into_iter().flatten().flat_map(|at| &self.lookup.segments[*at].names)
    }

    /// Returns true if a segment or segment group has a name whose addresses are known.
    pub(crate) fn is_located(&self, id: Id) -> bool {
        self.names_of(id).any(|name| self.locations.by_name.contains_key(name))
    }

    /// The most specific private segments that have a host, at any port, each with its ports.
    pub(crate) fn hosting(&self, host: &Host) -> Vec<(Matched, &[PortRange])> {
        let Some((by, level)) = self.levels(host).into_iter().next() else { return Vec::new() };
        let entries = level.iter().map(|at| &self.lookup.segments[*at]).filter(|entry| !entry.internet);
        entries.map(|entry| (entry.matched_by(by.clone()), &entry.ports[..])).collect()
    }

    /// The most specific private segment that has a host on an endpoint's port. Through an exit too.
    pub(crate) fn server_at(&self, host: &Host, endpoint: &Endpoint) -> Option<Matched> {
        self.levels(host).into_iter().find_map(|(by, level)| {
            let mut entries = level.iter().map(|at| &self.lookup.segments[*at]);
            let entry = entries.find(|entry| !entry.internet && self.restricts(entry, endpoint))?;
            Some(entry.matched_by(by))
        })
    }

    /// Returns true if a network, a wildcard or a team's name is open on one of these ports, or one is reserved for portals.
    pub(crate) fn is_exposed(&self, ports: &[PortRange]) -> bool {
        ports.iter().any(|own| {
            let before = self.lookup.open_ports.range((own.transport, 0, 0)..=(own.transport, own.last, u32::MAX));
            before.rev().any(|(.., last)| own.first <= *last)
        })
    }

    /// The names of the disabled segments that close their servers on an endpoint's port.
    pub(crate) fn disabled_servers(&self, endpoint: &Endpoint) -> impl Iterator<Item = &str> {
        let entries = self.lookup.disabled.iter().map(|at| &self.lookup.segments[*at]);
        entries
            .filter(|entry| !entry.shares_address && self.restricts(entry, endpoint))
            .map(|entry| entry.name.as_str())
    }

    /// The endpoints that only portals may reach, each with its segment.
    pub(crate) fn portal_only(&self) -> impl Iterator<Item = (&Endpoint, Matched)> {
        let all = self.lookup.portal_only.iter();
        all.map(|(endpoint, at)| (endpoint, self.lookup.segments[*at].matched_by(endpoint.host.to_string())))
    }

    pub(super) fn locations_of(&self, state: &State) -> Arc<Locations> {
        if self.has_locations_of(state) {
            return self.locations.clone();
        }
        let mut locations = Locations { table: state.snapshot_of(Table::Location), ..Locations::default() };
        for Location { name, addresses, .. } in state.rows() {
            let addresses = BTreeSet::from_iter(addresses.iter().filter_map(|text| text.parse::<IpAddr>().ok()));
            addresses.iter().for_each(|address| locations.by_address.entry(*address).or_default().push(name.clone()));
            locations.by_name.insert(name, Vec::from_iter(addresses));
        }
        Arc::new(locations)
    }
}
