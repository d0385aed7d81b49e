//! Reads the revisions that earlier versions wrote, for [`State::at_revision`].
//!
//! **Invariant:** a rollback never changes the members of an existing group that the revision did not list.

use crate::State;
use crate::rows::{Group, Replaced, Revision};
use crate::state::{Table, decoded};

impl State {
    /// Returns false if a revision precedes the migration that gave the local directory's groups a history.
    pub fn revision_has_all_lists(&self, revision: u64) -> bool {
        let mut raised_later = self.rows::<Revision>().filter(|row| row.number > revision && row.version_before != 0);
        raised_later.all(|row| has_all_lists(row.version_before))
    }
}

/// Returns false if the revisions of a version lack the members of the local directory's groups.
pub(crate) fn has_all_lists(version: u32) -> bool {
    version >= 5
}

/// In the state of an earlier revision, a deleted local group appears as a list, back to its creation, of which there is
/// no revision. Returns false for other rows. `next` is the revision after the earlier one.
pub(crate) fn undo_deleted(earlier: &mut State, replaced: &Replaced, next: &Revision) -> bool {
    let mut group: Group = decoded(&replaced.row);
    if !group.is_local {
        return false;
    }
    if group.created_ms > next.time_ms {
        earlier.put_stored(Table::Group, &group.id().key(), None);
        return true;
    }
    let users = match replaced.deleted {
        true => Some(std::mem::take(&mut group.users)),
        false => earlier.by_id::<Group>(group.id()).map(|list| list.users),
    };
    if let Some(users) = users {
        earlier.put(&Group { directory: None, is_local: false, role: 0, users, ..group });
    }
    true
}

/// Converts a state whose configuration was taken back to a revision of `version`.
pub(crate) fn migrate(earlier: &mut State, version: u32) {
    if !has_all_lists(version) {
        // A list here is from the time of the migration. Without it, the group is not a configuration object.
        for group in Vec::from_iter(earlier.listed_groups().filter(|group| group.is_local)) {
            earlier.put(&Group { is_kept: false, users: Vec::new(), ..group });
        }
    }
}
