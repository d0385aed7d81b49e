//! How delegation limits a verdict.
//!
//! **Invariant:** an administrator's deny of a delegated application covers every other application of that team on the
//! same port, unless the connector has found that all its names lead to other addresses. So a lead's alias evades nothing.

use std::collections::BTreeSet;

use super::evaluate::Subject;
use super::index::Loaded;
use super::{Fact, PolicyIndex, Reason, Request, Verdict};
use crate::State;
use crate::name::{Host, Pattern};
use crate::segment::{Endpoint, Matched, SegmentIndex};

/// In a verdict, by what a denied application covers a request for its possible alias.
pub const SAME_SERVER: &str = "the same server";
/// Most names that a connector resolves for one session. The others count as aliases.
const COMPARED_NAMES_MAX: usize = 32;

/// Returns true if an endpoint may be a server of another application of its team, which an administrator denies.
pub fn has_possible_aliases(segments: &SegmentIndex, policies: &PolicyIndex, endpoint: &Endpoint) -> bool {
    !denied_siblings(segments, policies, endpoint, &segments.matched(endpoint)).is_empty()
}

/// The names that a connector must compare with a session's address, because they may be denied to its principal.
pub fn names_to_compare(
    state: &State,
    segments: &SegmentIndex,
    policies: &PolicyIndex,
    principal: super::Principal,
    endpoint: &Endpoint,
) -> Vec<String> {
    let matched = segments.matched(endpoint);
    let siblings = denied_siblings(segments, policies, endpoint, &matched);
    let subject = (!siblings.is_empty()).then(|| Subject::find(state, principal)).flatten();
    let Some((subject, _)) = subject else { return Vec::new() };
    let request = Request { principal, endpoint: endpoint.clone(), context: super::Context::default() };
    let covering = siblings.iter().map(|(sibling, _)| sibling.clone()).collect();
    let verdict = Verdict { covering, ..Verdict::denial(segments, policies, &request) };
    let candidates = subject.candidates(policies, &verdict).into_iter().filter(|it| it.row.allow.is_none());
    let named = BTreeSet::from_iter(candidates.flat_map(|it| &it.row.references).filter_map(|it| it.id));
    let is_named = |it: &Matched| it.groups.iter().chain([&it.segment]).any(|id| named.contains(id));
    let hosts = siblings.into_iter().filter(|(sibling, _)| is_named(sibling)).flat_map(|(_, hosts)| hosts);
    let names = hosts.filter_map(|host| if let Pattern::Exact(name) = host { Some(name.clone()) } else { None });
    names.take(COMPARED_NAMES_MAX).collect()
}

/// The denied applications whose server a connector may have reached for this request.
pub(super) fn aliases(
    segments: &SegmentIndex,
    policies: &PolicyIndex,
    request: &Request,
    matched: &[Matched],
) -> impl Iterator<Item = Matched> {
    // A wildcard cannot be resolved.
    let is_elsewhere =
        |host: &Pattern| matches!(host, Pattern::Exact(name) if request.context.elsewhere.contains(name));
    let siblings = denied_siblings(segments, policies, &request.endpoint, matched).into_iter();
    siblings.filter(move |(_, hosts)| !hosts.iter().all(is_elsewhere)).map(|(sibling, _)| sibling)
}

fn denied_siblings<'a>(
    segments: &'a SegmentIndex,
    policies: &PolicyIndex,
    endpoint: &Endpoint,
    matched: &[Matched],
) -> Vec<(Matched, &'a [Pattern])> {
    let Some(first) = matched.first().filter(|first| !first.confined_to.is_empty()) else { return Vec::new() };
    let denied = policies.denied_resources();
    if denied.is_empty() {
        return Vec::new();
    }
    // A rule about a group that has both applies anyway.
    let is_denied = |id| denied.contains(&id) && id != first.segment && !first.groups.contains(&id);
    segments.siblings(first, endpoint, is_denied)
}

/// Returns false for a lead's policy if the most specific match is not in the lead's segment group.
pub(super) fn is_in_scope(policy: &Loaded, matched: &[Matched]) -> bool {
    policy.row.scope.is_none_or(|group| matched.first().is_some_and(|first| first.groups.contains(&group)))
}

/// Denies a delegated name that resolves outside its allotment, or whose connector does not report the address.
pub(super) fn check_address(request: &Request, matched: &[Matched]) -> Result<(), Reason> {
    let Some(segment) = matched.first().filter(|first| !first.confined_to.is_empty()) else { return Ok(()) };
    let is_allotted = match (&request.endpoint.host, request.context.resolved) {
        (Host::Address(_), _) => true,
        (_, Some(address)) => segment.confined_to.iter().any(|network| network.contains(&address.to_canonical())),
        // The session is judged again once its address is known.
        (_, None) => !request.context.unknown.contains(&Fact::Address),
    };
    is_allotted.then_some(()).ok_or_else(|| Reason::Unanswerable {
        message: format!("the name must resolve to a network that is allotted to application `{}`", segment.name),
    })
}
