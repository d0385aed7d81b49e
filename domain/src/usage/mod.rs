//! What people and workloads use, and the policies that would permit that and little else.
//!
//! A [`Survey`] combines what brokers have recorded with the current configuration. [`Survey::applications`] shows what is
//! used through broad segments, [`Survey::draft`] proposes narrow ones.
//!
//! **Invariant:** a draft permits everything that was used through the permits that it replaces.
//! **Invariant:** a draft permits nothing that a current policy forbids: its segments are inclusive, so that policies about
//! the broader segments still apply.
//!
//! This module does not know where records come from, and changes nothing.

mod applications;
mod cover;
mod draft;
mod groups;
mod names;
mod plan;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use ipnet::IpNet;

use crate::name::is_below;
use crate::policy::{Permit, PolicyIndex, Principal};
use crate::rows::Segment;
use crate::segment::{Endpoint, Matched, SegmentIndex, parse_network};
use crate::state::State;

pub use applications::{Application, Part};
pub use cover::{Block, cover};
pub use draft::{Draft, Kept, Later, Suggestion};
pub(crate) use names::Names;

/// Ports of a segment above which it counts as broad.
const PORTS_MAX: u32 = 100;

/// What one user or workload did with one port of a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Use {
    /// Who.
    pub principal: Principal,
    /// The application.
    pub endpoint: Endpoint,
    /// Sessions that were opened.
    pub sessions: u64,
    /// Attempts that were refused.
    pub refused: u64,
    /// The first of them: cluster time in milliseconds.
    pub first_ms: u64,
    /// The last of them.
    pub last_ms: u64,
    /// Whether the current policies allow it.
    pub standing: Standing,
    /// Permits that apply now.
    pub permits: Vec<Permit>,
}

/// Whether the current policies allow something.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// They do.
    Allowed,
    /// They would if simulated policies were enforced.
    Suspended,
    /// They do not.
    Denied,
}

/// Joins uses of the same application by the same principal. What was seen last counts for their standing.
pub fn merged(uses: impl IntoIterator<Item = Use>) -> Vec<Use> {
    let mut all: BTreeMap<(Principal, Endpoint), Use> = BTreeMap::new();
    for one in uses {
        let key = (one.principal, one.endpoint.clone());
        let Some(known) = all.get_mut(&key) else {
            all.insert(key, one);
            continue;
        };
        let (sessions, refused) = (known.sessions + one.sessions, known.refused + one.refused);
        let first_ms = known.first_ms.min(one.first_ms);
        if one.last_ms > known.last_ms {
            *known = one;
        }
        (known.sessions, known.refused, known.first_ms) = (sessions, refused, first_ms);
    }
    all.into_values().collect()
}

/// What was used, and the current configuration.
pub struct Survey<'a> {
    state: &'a State,
    segments: &'a SegmentIndex,
    policies: &'a PolicyIndex,
    uses: &'a [Use],
}

impl<'a> Survey<'a> {
    /// Prepares to evaluate uses. The indexes must be those of the state.
    pub fn new(state: &'a State, segments: &'a SegmentIndex, policies: &'a PolicyIndex, uses: &'a [Use]) -> Self {
        Self { state, segments, policies, uses }
    }

    /// The most specific segment of an endpoint.
    fn segment_of(&self, endpoint: &Endpoint) -> Option<(Matched, Segment)> {
        let matched = self.segments.matched(endpoint).into_iter().next()?;
        let row = self.state.by_id(matched.segment)?;
        Some((matched, row))
    }

    /// The broad segment through which an endpoint is used; none if a narrow one has it.
    fn broad_segment_of(&self, endpoint: &Endpoint) -> Option<Segment> {
        let (matched, row) = self.segment_of(endpoint)?;
        (is_broad(&matched.by) || has_many_ports(&row)).then_some(row)
    }

    /// Returns true if a broad segment can have narrow ones inside it. For that it has to be inclusive, and whoever may use
    /// an inclusive segment around it could then use it too.
    pub fn can_narrow(&self, segment: &Segment) -> bool {
        let mut others = self.state.rows::<Segment>().filter(|other| other.inclusive);
        segment.inclusive || !others.any(|other| is_around(&other, segment))
    }
}

/// Returns true if one segment has hosts or networks that contain some of another.
fn is_around(outer: &Segment, inner: &Segment) -> bool {
    let domain = |pattern: &String| pattern.strip_prefix("*.").unwrap_or(pattern).to_owned();
    let outer_domains: Vec<&str> = outer.hosts.iter().filter_map(|host| host.strip_prefix("*.")).collect();
    let is_inside = |host: &String| outer_domains.iter().any(|outer| is_below(&domain(host), outer));
    let networks = |segment: &Segment| -> Vec<IpNet> {
        segment.networks.iter().filter_map(|network| parse_network(network)).collect()
    };
    let outer_networks = networks(outer);
    let is_part = |network: &IpNet| outer_networks.iter().any(|outer| outer != network && outer.contains(network));
    inner.hosts.iter().any(is_inside) || networks(inner).iter().any(is_part)
}

/// Returns true if a host pattern or network stands for more than one host.
fn is_broad(pattern: &str) -> bool {
    pattern.starts_with("*.")
        || parse_network(pattern).is_some_and(|network| match network {
            IpNet::V4(network) => network.prefix_len() < 32,
            IpNet::V6(network) => network.prefix_len() < 128,
        })
}

fn has_many_ports(segment: &Segment) -> bool {
    segment.ports.iter().map(|range| range.last.saturating_sub(range.first) + 1).sum::<u32>() > PORTS_MAX
}
