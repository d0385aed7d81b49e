//! How delegation limits a verdict.
//!
//! **Invariant:** an administrator's deny of a delegated application or host covers every other host of that team on the
//! same port, unless the connector has found that they lead to different addresses. So a lead's alias evades nothing.
//! Disabling affects every user, so it covers only the hosts that the connector has found to be the same server.

use std::collections::BTreeSet;

use super::evaluate::Subject;
use super::index::Loaded;
use super::{Context, Fact, PolicyIndex, Reason, Request, Verdict};
use crate::State;
use crate::name::{Host, Pattern};
use crate::segment::{Endpoint, Matched, SegmentIndex};

/// In a verdict, by what a denied application covers a request for its possible alias.
pub const SAME_SERVER: &str = "the same server";
/// Most denied names that a connector resolves for one session, and most disabled ones. Further denied names count as aliases.
const COMPARED_NAMES_MAX: usize = 32;

/// What an administrator has restricted among the other hosts of an endpoint's team, on its port.
#[derive(Default)]
pub(super) struct Restricted<'a> {
    /// Applications that a policy names.
    pub denied: Vec<(Matched, &'a [Pattern])>,
    /// Hosts that a policy's condition may single out.
    pub hosts: Vec<Host>,
    disabled: Vec<(Matched, &'a [Host])>,
}

impl<'a> Restricted<'a> {
    pub fn around(
        segments: &'a SegmentIndex,
        policies: &PolicyIndex,
        endpoint: &Endpoint,
        matched: &[Matched],
    ) -> Self {
        let Some(first) = matched.first().filter(|first| !first.confined_to.is_empty()) else { return Self::default() };
        let denied = policies.denied();
        let mut found = Self { disabled: segments.blocked_siblings(first, endpoint).collect(), ..Self::default() };
        if !denied.resources.is_empty() {
            // A rule about a group that has both applies anyway.
            let is_denied = |id| denied.resources.contains(&id) && id != first.segment && !first.groups.contains(&id);
            found.denied = segments.siblings(first, endpoint, is_denied);
        }
        if !denied.hosts.is_empty() {
            let is_of_team = |host: &&Host| match host {
                Host::Address(address) => first.confined_to.iter().any(|network| network.contains(address)),
                Host::Name(_) => {
                    let other = segments.matched(&Endpoint { host: (*host).clone(), ..endpoint.clone() });
                    other.first().is_some_and(|it| it.confined_to == first.confined_to)
                }
            };
            let names = segments.sibling_names(first, endpoint).filter(|name| denied.hosts.may_match(name));
            let alike = names.map(|name| Host::Name(name.clone()));
            let hosts = BTreeSet::from_iter(denied.hosts.hosts.iter().filter(is_of_team).cloned().chain(alike));
            found.hosts = hosts.into_iter().filter(|host| *host != endpoint.host).collect();
        }
        found
    }

    /// Adds to a verdict what may be the server that a connector has reached for its request.
    pub fn cover(self, context: &Context, verdict: &mut Verdict) {
        let resolved = context.resolved.filter(|_| !context.unknown.contains(&Fact::Address));
        let resolved = resolved.map(|address| address.to_canonical());
        // A wildcard cannot be resolved.
        let is_elsewhere = |host: &Pattern| matches!(host, Pattern::Exact(name) if context.elsewhere.contains(name));
        let is_same = |host: &Host| match host {
            Host::Name(name) => context.same_server.contains(name),
            Host::Address(address) => resolved == Some(*address),
        };
        let may_be_same = |host: &Host| match host {
            Host::Name(name) => !context.elsewhere.contains(name),
            Host::Address(address) => resolved.is_none_or(|own| own == *address),
        };
        let disabled = self.disabled.into_iter().filter(|(_, hosts)| hosts.iter().any(is_same));
        verdict.disabled_server = disabled.map(|(sibling, _)| sibling.name).next();
        let denied = self.denied.into_iter().filter(|(_, hosts)| !hosts.iter().all(is_elsewhere));
        verdict.covering.extend(denied.map(|(sibling, _)| sibling));
        verdict.aliases = self.hosts.into_iter().filter(may_be_same).collect();
    }
}

/// Returns true if an endpoint may be a server of another host of its team, which an administrator has restricted.
pub fn has_possible_aliases(segments: &SegmentIndex, policies: &PolicyIndex, endpoint: &Endpoint) -> bool {
    let found = Restricted::around(segments, policies, endpoint, &segments.matched(endpoint));
    !(found.denied.is_empty() && found.hosts.is_empty() && found.disabled.is_empty())
}

/// The names that a connector must compare with a session's address, because they may be closed to its principal.
pub fn names_to_compare(
    state: &State,
    segments: &SegmentIndex,
    policies: &PolicyIndex,
    principal: super::Principal,
    endpoint: &Endpoint,
) -> Vec<String> {
    let is_name = |host: &String| matches!(Host::parse(host), Ok(Host::Name(_)));
    let lists = closed_hosts(state, segments, policies, principal, endpoint);
    lists.into_iter().flat_map(|hosts| hosts.into_iter().filter(is_name).take(COMPARED_NAMES_MAX)).collect()
}

/// The names, wildcards and addresses of an endpoint's team that may be denied to a principal, and the disabled ones.
pub(super) fn closed_hosts(
    state: &State,
    segments: &SegmentIndex,
    policies: &PolicyIndex,
    principal: super::Principal,
    endpoint: &Endpoint,
) -> [BTreeSet<String>; 2] {
    let Restricted { denied, hosts, disabled } =
        Restricted::around(segments, policies, endpoint, &segments.matched(endpoint));
    let disabled = disabled.iter().flat_map(|(_, hosts)| *hosts).map(Host::to_string).collect();
    let subject = (!denied.is_empty() || !hosts.is_empty()).then(|| Subject::find(state, principal)).flatten();
    let Some((subject, _)) = subject else { return [BTreeSet::new(), disabled] };
    let request = Request { principal, endpoint: endpoint.clone(), context: Context::default() };
    let covering = denied.iter().map(|(sibling, _)| sibling.clone()).collect();
    let verdict = Verdict { covering, ..Verdict::denial(segments, policies, &request) };
    let mut candidates = subject.candidates(policies, &verdict);
    candidates.retain(|it| it.row.allow.is_none() && !it.is_simulated() && !it.row.expired);
    let named = BTreeSet::from_iter(candidates.iter().flat_map(|it| &it.row.references).filter_map(|it| it.id));
    let is_named = |it: &Matched| it.groups.iter().chain([&it.segment]).any(|id| named.contains(id));
    let patterns = denied.into_iter().filter(|(sibling, _)| is_named(sibling)).flat_map(|(_, hosts)| hosts);
    let singled_out = hosts.iter().filter(|host| candidates.iter().any(|it| it.denied_hosts().has(host)));
    [patterns.map(Pattern::to_string).chain(singled_out.map(Host::to_string)).collect(), disabled]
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
