//! What is known to have happened after a state was saved, from any source. A restore compares it once with that state.
//!
//! **Invariant:** whoever was denied at the loss is denied after the restore, or a listed change says why not.
//! [`crate::audit::lost`] decides that for every table.

pub mod destinations;
mod lines;
mod names;
mod people;
pub mod saved;
mod state;

use crate::command::Disabled;
use crate::decide::Beyond;
use crate::{Id, State};

/// The evidence that has been read so far.
#[derive(Default)]
pub struct Evidence {
    beyond: Beyond,
    people: people::LaterPeople,
    destinations: destinations::LaterDestinations,
}

impl Evidence {
    /// Reads a later state.
    pub fn read_state(&mut self, saved: &State, later: &State) {
        state::read(saved, later, &mut self.beyond, &mut self.people);
        self.destinations.read_state(saved, later);
    }

    /// Reads a line of `selvedge events --json`, or an audit record. Returns false if it is neither.
    ///
    /// **Errors** if the line may hide a revocation.
    pub fn read_line(&mut self, saved: &State, line: &serde_json::Value) -> serde_json::Result<bool> {
        lines::take(line, saved, &mut self.beyond, &mut self.people, &mut self.destinations)
    }

    /// Adds a revocation.
    pub fn revoke(&mut self, subject: crate::command::Subject) {
        self.beyond.revoked.push(subject);
    }

    /// Adds the shut-outs that a broker still held.
    pub fn read_shut_outs(&mut self, shut_outs: Vec<crate::shut_out::ShutOut>) {
        self.beyond.shut_outs.extend(shut_outs);
    }

    /// Adds a change for an administrator to repeat.
    pub fn list(&mut self, position: Id, text: String) {
        self.beyond.lost.insert((position, text));
    }

    /// What a restore of the saved state must replay or list.
    pub fn compare(mut self, saved: &State) -> Beyond {
        self.people.compare(saved, &mut self.beyond);
        self.destinations.compare(saved, &mut self.beyond);
        // Several sources may know the same.
        let mut seen = std::collections::BTreeSet::new();
        self.beyond.revoked.retain(|it| seen.insert(*it));
        let mut seen = std::collections::BTreeSet::new();
        self.beyond.barred.retain(|(Disabled::User(id) | Disabled::Device(id))| seen.insert(*id));
        self.beyond
    }
}
