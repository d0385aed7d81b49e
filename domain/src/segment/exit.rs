//! Matches requests that go through an exit.
//!
//! **Invariant:** a segment with `exit` matches only such requests, and they match no other segment. So adding an exit changes no
//! other verdict. Other internet segments still count where a policy takes access away.
//! **Invariant:** an exit matches neither a private application nor one that its own connector group serves, since that may
//! trust the group's address.

use std::borrow::Cow;
use std::net::IpAddr;

use super::{Endpoint, Entry, Fate, SERVERS_PREFIX_MIN, SegmentIndex, Step, Target, parse_network};
use crate::id::Id;
use crate::name::{Host, is_public};
use crate::policy::Context;
use crate::rows::Transport;

/// Stands for the host pattern of an exit that has neither hosts nor networks.
const EVERYTHING: &str = "*";
const HTTPS_PORT: u16 = 443;

#[derive(Clone, Copy, Debug)]
pub(super) struct View {
    group: Id,
    /// The address of the requested name, once that is known.
    address: Option<IpAddr>,
}

impl SegmentIndex {
    /// The index as requests through the exit of a connector group see it.
    #[must_use]
    pub fn through_exit(&self, group: Id, address: Option<IpAddr>) -> Self {
        Self { exit: Some(View { group, address: address.map(|it| it.to_canonical()) }), ..self.clone() }
    }

    /// The index as a request in these circumstances sees it.
    pub fn for_request(&self, context: &Context) -> Cow<'_, Self> {
        match context.exit {
            Some(group) => Cow::Owned(self.through_exit(group, context.resolved)),
            None => Cow::Borrowed(self),
        }
    }

    /// Returns true for a view through an exit.
    pub fn is_exit(&self) -> bool {
        self.exit.is_some()
    }

    /// The connector group and the ID of each segment with `exit`.
    pub fn exits(&self) -> impl Iterator<Item = (Id, Id)> {
        let entries = self.lookup.exits.iter().map(|(at, _)| &self.lookup.segments[*at]);
        entries.filter_map(|entry| Some((*entry.connector_groups.first()?, entry.id)))
    }

    /// Returns true if an endpoint is not on the internet: by its address, by its zone, or because a private segment has it.
    pub fn is_private(&self, endpoint: &Endpoint) -> bool {
        self.is_private_host(&endpoint.host)
            || self.servers_at(&endpoint.host).any(|it| !it.internet && self.restricts(it, endpoint))
    }

    pub(super) fn walk_exit(&self, View { group, address }: View, endpoint: &Endpoint) -> Vec<Step> {
        let resolved = address.map(|address| Endpoint { host: Host::Address(address), ..*endpoint });
        let both = || std::iter::once(endpoint).chain(&resolved);
        let is_reserving = |entry: &Entry| !entry.internet || entry.connector_groups.contains(&group);
        let is_reserved =
            both().any(|it| self.is_private_host(&it.host) || self.servers_at(&it.host).any(is_reserving));
        let step = |(at, by): (usize, String)| {
            let fate = match self.entry(at).has_port(endpoint.transport, endpoint.port) {
                _ if is_reserved => Fate::Hidden,
                true => Fate::Matched,
                false => Fate::LacksPort,
            };
            Step { at, by, fate }
        };
        let mut steps = Vec::from_iter(self.exits_having(&endpoint.host).map(step));
        // The first match decides whether the application is disabled, which must not close the group's other exits.
        steps.sort_by_key(|step| self.entry(step.at).disabled);
        steps
    }

    /// The view's exits that have a host, each with its pattern or network. A name may be in any network until it is resolved.
    pub(super) fn exits_having<'a>(&'a self, host: &'a Host) -> impl Iterator<Item = (usize, String)> + 'a {
        self.lookup.exits.iter().filter_map(move |(at, targets)| {
            let view = self.exit.filter(|view| self.entry(*at).connector_groups.contains(&view.group))?;
            let has_host = |target: &&Target| match (target, host) {
                (Target::Host(pattern), Host::Name(name)) => pattern.matches(name),
                (Target::Host(_), Host::Address(_)) => false,
                (Target::Network(network), Host::Name(_)) => view.address.is_none_or(|it| network.contains(&it)),
                (Target::Network(network), Host::Address(address)) => network.contains(address),
            };
            let by =
                if targets.is_empty() { EVERYTHING.to_owned() } else { targets.iter().find(has_host)?.to_string() };
            Some((*at, by))
        })
    }

    /// Returns true if the restrictions on a segment hold at an endpoint's port. Through an exit, those on HTTPS also hold for HTTP/3.
    pub(super) fn restricts(&self, entry: &Entry, endpoint: &Endpoint) -> bool {
        entry.has_port(endpoint.transport, endpoint.port)
            || (self.is_exit() && endpoint.port == HTTPS_PORT && entry.has_port(Transport::Tcp, HTTPS_PORT))
    }

    fn is_private_host(&self, host: &Host) -> bool {
        match host {
            Host::Address(address) => !is_public(*address),
            Host::Name(name) => !name.contains('.') || (self.in_zone(host) && !self.passes(host)),
        }
    }

    /// The other segments that have a host, at any port, whether or not a narrower one hides them.
    fn servers_at<'a>(&'a self, host: &'a Host) -> impl Iterator<Item = &'a Entry> + 'a {
        let is_wide = |by: &str| parse_network(by).is_some_and(|network| network.prefix_len() < SERVERS_PREFIX_MIN);
        let levels = self.levels(host).into_iter().filter(move |(by, _)| !is_wide(by));
        levels.flat_map(|(_, level)| level).map(|at| self.entry(*at))
    }

    fn entry(&self, at: usize) -> &Entry {
        &self.lookup.segments[at]
    }
}
