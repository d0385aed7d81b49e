//! Converts what earlier cluster versions stored. Each `version_N` module has the step that leads to that version.
//!
//! **Invariant:** no step gives anybody access, or creates an object with an ID. So the IDs in a migrated state do not
//! depend on where in the journal the migration's events are.
//! **Invariant:** a migration is never refused.

mod alignment;
mod layout_1;
pub(crate) mod revisions;
mod tail;
#[cfg(test)]
mod tests;
mod version_4;
mod version_5;
mod version_6;

pub use tail::{Mismatch, Tail};

use crate::command::DecodeError;
use crate::decide::Draft;
use crate::decide::policy::revision;
use crate::rows::Cluster;
use crate::{Changes, Command, Event, State};

/// Decodes a command from the log or a backup of any release.
///
/// **Errors** as for [`Command::decode`].
pub fn stored_command(bytes: &[u8]) -> Result<Command, DecodeError> {
    match bytes.split_first() {
        Some((&layout_1::FIRST_BYTE, rest)) => layout_1::decode(rest).ok_or(DecodeError::Malformed),
        _ => Command::decode(bytes),
    }
}

impl State {
    /// This state with its rows at the newest cluster version. Only for reading: no entry leads to it.
    pub fn migrated(&self) -> Self {
        let mut state = self.clone();
        state.migrate_quietly(&mut Changes::default());
        state
    }

    /// An earlier state, migrated if the present one has been since.
    pub fn migrated_like(&self, present: &Self) -> Self {
        if self.version() < present.version() { self.migrated() } else { self.clone() }
    }
}

/// Takes the rows from the version in `cluster` to `version`, which is one that this build runs.
pub(crate) fn raise(draft: &mut Draft, cluster: Cluster, version: u32) {
    let before = cluster.version;
    let version_1_until = if before < 2 { Some(draft.state.position()) } else { cluster.version_1_until };
    draft.emit(Event::ClusterPut(Cluster { version, version_1_until, ..cluster }));
    if before < 6 {
        // First, because the other steps would drop the fields that it reads.
        version_6::read_names(draft);
    }
    if before < 4 {
        version_4::migrate(draft);
    }
    if before < 5 {
        version_5::list_members(draft);
        // Verdicts have changed, and readers of earlier revisions need to know who wrote them.
        revision::record(draft, &format!("rules version {version}"), before);
    }
    if before < 6 {
        version_6::widen(draft);
        version_6::keep_plain_receivers(draft);
    }
}
