//! Finds the expiry that explains a missing permit.

use super::evaluate::{judged, resource_scopes};
use super::subject::Subject;
use super::{Context, PolicyIndex, Request, Verdict};
use crate::State;
use crate::end_date::{has_passed, text};
use crate::rows::User;
use crate::segment::SegmentIndex;

/// Expired policies that are tried, latest first: each takes a decision.
const POLICIES_MAX: usize = 20;

/// The policy or membership to renew, if that alone would allow the request.
pub(super) fn remedy(
    state: &State,
    segments: &SegmentIndex,
    policies: &PolicyIndex,
    request: &Request,
    subject: &Subject,
    verdict: &Verdict,
) -> Option<String> {
    let now_ms = request.context.now_ms;
    let mut expired = policies.about(&resource_scopes(&verdict.matched));
    expired.retain(|it| has_passed(it.row.expires_ms, now_ms));
    expired.sort_by_key(|it| std::cmp::Reverse(it.row.expires_ms));
    for policy in expired.iter().take(POLICIES_MAX).map(|it| &it.row) {
        let context = Context { now_ms: policy.expires_ms - 1, ..request.context.clone() };
        let earlier = Request { principal: request.principal, endpoint: request.endpoint.clone(), context };
        let then = judged(segments, policies, &earlier, Ok(subject.clone()));
        if then.allowed && then.deciding.iter().any(|it| it.id == policy.id()) {
            return Some(format!("extend policy `{}`, which expired at {}", policy.name, text(policy.expires_ms)));
        }
    }
    let user = state.by_id::<User>(subject.id)?;
    user.membership_ends.iter().filter(|end| end.expires_ms <= now_ms).find_map(|end| {
        let group = state.unique_name(&state.group_without_users(end.group).filter(|group| !group.disabled)?);
        let mut member = subject.clone();
        member.groups.push(end.group);
        judged(segments, policies, request, Ok(member)).allowed.then(|| {
            format!(
                "add `{}` to group `{group}` again: the membership expired at {}",
                subject.name,
                text(end.expires_ms)
            )
        })
    })
}
