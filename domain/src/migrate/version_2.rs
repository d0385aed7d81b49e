//! Version 2: a policy can wait for an object that does not exist.

use crate::decide::Draft;
use crate::decide::policy::reference::{bind, put_all};
use crate::policy::{Effects, is_there};
use crate::rows::Policy;

/// Policies from version 1 still refer to objects that were deleted since. Those that exclude somebody now
/// wait for a new object of the same name. The directory it was in is no longer known, so nothing that grants access is
/// rebound.
pub(super) fn mend_references(draft: &mut Draft) {
    let mut policies: Vec<Policy> = draft.state.rows().collect();
    policies.retain_mut(|policy| {
        let mut is_changed = false;
        let effects = Effects::of(&policy.template);
        for at in 0..policy.references.len() {
            if !is_there(draft.state, &policy.references[at]) && effects.excludes(at) {
                policy.references[at].id = None;
                is_changed = true;
            }
        }
        bind(draft.state, policy);
        is_changed
    });
    put_all(draft, policies, "");
}
