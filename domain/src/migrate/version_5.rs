//! Version 5: every group that was created here lists its members in its row.

use std::collections::{BTreeMap, BTreeSet};

use crate::Event;
use crate::decide::Draft;
use crate::decide::people::local_group::listed;
use crate::end_date::has_passed;
use crate::rows::{Group, Reference, User};

/// Lists the members of the local directory's own groups. Nobody joins or leaves.
pub(super) fn list_members(draft: &mut Draft) {
    let Some(local) = draft.state.local_directory() else { return };
    let own = draft.state.rows_of::<Group>(local.id(), 0).filter(|group| group.is_local);
    let mut groups = BTreeMap::from_iter(own.map(|group| (group.number, Group { is_kept: true, ..group })));
    for user in draft.state.rows_of::<User>(local.id(), 0) {
        // An expired membership is listed too, so that a file cannot revive it.
        let expired = user.membership_ends.iter().filter(|end| has_passed(end.expires_ms, draft.now_ms()));
        for number in BTreeSet::from_iter(user.groups.iter().copied().chain(expired.map(|end| end.number))) {
            if let Some(group) = groups.get_mut(&number) {
                group.users.push(Reference { expires_ms: user.member_until_ms(number), ..listed(&user) });
            }
        }
    }
    groups.into_values().for_each(|group| draft.emit(Event::GroupPut(group)));
}
