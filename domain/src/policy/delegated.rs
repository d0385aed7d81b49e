//! How delegation limits a verdict.

use super::loaded::Loaded;
use super::{Fact, Reason, Request};
use crate::name::Host;
use crate::segment::Matched;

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
