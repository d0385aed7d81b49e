//! The results of the entries that this broker has decided and not applied yet. When one is committed, the leader takes
//! its result from here instead of building it again, and so keeps one copy of each row.
//!
//! **Invariant:** a result stands in only for the same bytes, applied to the state that they were decided on.

use std::collections::VecDeque;

use parking_lot::Mutex;
use selvedge_domain::entry::Name;
use selvedge_domain::{Changes, State};

use super::leader::ENTRIES_IN_FLIGHT_MAX;

#[derive(Default)]
pub(crate) struct OwnEntries(Mutex<VecDeque<OwnEntry>>);

pub(crate) struct OwnEntry {
    bytes: Vec<u8>,
    previous: Option<Name>,
    pub after: State,
    pub changes: Changes,
}

impl OwnEntry {
    pub fn new(bytes: Vec<u8>, before: &State, after: State, changes: Changes) -> Self {
        Self { bytes, previous: before.meta().entry, after, changes }
    }
}

impl OwnEntries {
    /// Keeps the newest results. An entry whose result is gone is applied as on a follower.
    pub fn add(&self, entry: OwnEntry) {
        let mut entries = self.0.lock();
        if entries.len() == ENTRIES_IN_FLIGHT_MAX {
            entries.pop_front();
        }
        entries.push_back(entry);
    }

    /// Takes the result of applying a committed entry to a state, and drops those that can no longer be committed.
    pub fn take(&self, bytes: &[u8], state: &State) -> Option<OwnEntry> {
        let mut entries = self.0.lock();
        let term = |state: &State| state.meta().entry.map(|name| name.term);
        entries.retain(|own| term(&own.after) >= term(state));
        let at = entries.iter().position(|own| own.bytes == bytes)?;
        let own = entries.drain(..=at).next_back()?;
        (own.previous == state.meta().entry).then_some(own)
    }
}

#[cfg(test)]
mod tests {
    use selvedge_domain::entry;
    use selvedge_domain::testing::Replica;

    use super::*;

    #[test]
    fn a_result_stands_in_only_for_its_entry_on_its_state() {
        let mut replica = Replica::new();
        let before = replica.state.clone();
        replica.user("ann");
        let entries = OwnEntries::default();
        let add = |byte| entries.add(OwnEntry::new(vec![byte], &before, replica.state.clone(), Changes::default()));

        (1..=3).for_each(add);
        assert_eq!(entries.take(&[2], &before).unwrap().after.meta(), replica.state.meta());
        assert!(entries.take(&[3], &replica.state).is_none(), "it is void there");
        add(4);
        assert!(entries.take(&[9], &before).is_none() && entries.take(&[4], &before).is_some());

        add(5);
        let mut later = before.clone();
        entry::encode(&before, &mut later, &mut Changes::default(), Name { term: 2, ..Name::default() });
        assert!(entries.take(&[9], &later).is_none() && entries.0.lock().is_empty(), "another broker leads");
    }
}
