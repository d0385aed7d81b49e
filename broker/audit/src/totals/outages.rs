//! Incidents that are in the cluster's state, and in no audit record.

use std::collections::BTreeMap;

use selvedge_api::activity::Mark;
use selvedge_domain::rows::{Availability, Connector};
use selvedge_domain::state::{Table, TableSnapshot};
use selvedge_domain::{Id, State, words};

/// The connectors that are known to be in trouble.
#[derive(Default)]
pub(super) struct Outages {
    seen: TableSnapshot,
    known: BTreeMap<Id, String>,
}

impl Outages {
    /// Those that have begun since the last call.
    pub(super) fn new_in(&mut self, state: &State) -> Vec<Mark> {
        let seen = std::mem::replace(&mut self.seen, state.snapshot_of(Table::Availability));
        if seen.is_same(&self.seen) {
            return Vec::new();
        }
        let known = std::mem::take(&mut self.known);
        let mut marks = Vec::new();
        for connector in state.rows::<Connector>().filter(|row| !row.revoked) {
            let id = connector.id();
            let Some(latest) = state.rows_under::<Availability>(&id.key()).max_by_key(|it| (it.up, it.since_ms)) else {
                continue;
            };
            let text = match (latest.up, &latest.down[..]) {
                (true, []) => continue,
                (true, targets) => format!("Connector {} could not reach {}", connector.name, words::some_of(targets)),
                (false, _) => format!("Connector {} went offline", connector.name),
            };
            self.known.insert(id, text.clone());
            if known.get(&id) != Some(&text) {
                marks.push(Mark {
                    at_ms: latest.since_ms,
                    incident: true,
                    text,
                    about: vec![format!("connector/{id}")],
                });
            }
        }
        marks
    }
}
