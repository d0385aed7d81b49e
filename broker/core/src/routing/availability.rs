//! Availability changes that this broker proposes to the log for the connectors attached to it.
//!
//! A connector that attaches is proposed once it has stayed for [`UP_AFTER`]; one that leaves, or a target that stops
//! answering, at once. Only the difference to the rows is proposed, so a lost proposal is made again.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use selvedge_domain::command::AvailabilityChange;
use selvedge_domain::limits::AVAILABILITY_CHANGES_MAX;
use selvedge_domain::rows::{Availability, Connector};
use selvedge_domain::state::{Table, TableSnapshot};
use selvedge_domain::{Id, State};

use super::{Here, Routing, Soft};

/// A connector or target that is back is proposed once it has stayed for this long.
pub const UP_AFTER: Duration = Duration::from_secs(1);
/// Per connector, a target that stops answering is proposed at once only this often; otherwise once it has stayed down.
const HURRY_INTERVAL: Duration = Duration::from_secs(10);
/// After its start, a broker leaves the rows of its previous boot alone for this long, so that connectors can come
/// back.
pub const SETTLE: Duration = Duration::from_secs(5);

/// The connectors whose rows may differ from what this broker sees. New sessions wait while they are compared.
#[derive(Default)]
pub(super) struct Unrecorded {
    connectors: BTreeSet<Id>,
    /// The rows at the last comparison.
    rows: TableSnapshot,
}

impl Unrecorded {
    pub(super) fn note(&mut self, connector: Id) {
        self.connectors.insert(connector);
    }

    /// Notes the connectors whose rows for this broker were written or deleted.
    fn follow(&mut self, state: &State, node: u64) {
        let before = std::mem::replace(&mut self.rows, state.snapshot_of(Table::Availability));
        let changed = self.rows.rows_not_in::<Availability>(&before).into_iter().chain(before.rows_not_in(&self.rows));
        self.connectors.extend(changed.filter(|row| row.broker == node).filter_map(|row| row.connector));
    }
}

impl Routing {
    /// The changes to propose now; `settled` is true once connectors have had time to come back.
    pub fn transitions(&self, state: &State, settled: bool, now: Instant) -> Vec<AvailabilityChange> {
        let Soft { connectors, unrecorded, .. } = &mut *self.soft.lock();
        unrecorded.follow(state, self.node);
        let mut changes = Vec::new();
        unrecorded.connectors.retain(|&connector| {
            let row = state.row::<Availability>(&Availability::key_of(connector, self.node)).unwrap_or_default();
            let Some(here) = connectors.get_mut(&connector) else {
                if row.up && settled {
                    changes.push(AvailabilityChange { connector, stream: row.stream, up: false, down: Vec::new() });
                }
                return row.up;
            };
            let was_down: BTreeSet<String> = row.down.into_iter().collect();
            if row.stream > here.stream || (row.up && row.stream == here.stream && was_down == here.down) {
                return false;
            }
            let is_urgent = row.up && !here.down.is_subset(&was_down);
            if state.by_id::<Connector>(connector).is_some() && here.take_turn(is_urgent, now) {
                let down = here.down.iter().cloned().collect();
                changes.push(AvailabilityChange { connector, stream: here.stream, up: true, down });
            }
            true
        });
        // Connectors that are here come first.
        changes.sort_by_key(|change| !change.up);
        changes.truncate(AVAILABILITY_CHANGES_MAX);
        changes
    }
}

impl Here {
    /// Returns true if a change may be proposed now.
    fn take_turn(&mut self, is_urgent: bool, now: Instant) -> bool {
        if now.duration_since(self.since.max(self.health_since)) >= UP_AFTER {
            return true;
        }
        // Flapping targets, or a connector that invents them, must not fill the log.
        let hurries = is_urgent && self.hurried.is_none_or(|at| now.duration_since(at) >= HURRY_INTERVAL);
        if hurries {
            self.hurried = Some(now);
        }
        hurries
    }
}

#[cfg(test)]
mod tests {
    use selvedge_domain::RowChange;
    use selvedge_domain::rows::Row;
    use selvedge_domain::state::Meta;
    use selvedge_proto::control::Health;

    use super::*;

    const NODE: u64 = 7;

    fn stored<R: Row>(row: &R) -> RowChange {
        RowChange { table: R::TABLE as u8, key: row.key(), value: Some(row.encode_to_vec().into()) }
    }

    /// A connector, and whether its row says that it is up, if it has one.
    fn state(id: Id, up: Option<bool>) -> State {
        let row = |up| Availability { connector: Some(id), broker: NODE, stream: 1, up, ..Default::default() };
        let mut rows = vec![stored(&Connector { id: Some(id), ..Default::default() })];
        rows.extend(up.map(|up| stored(&row(up))));
        State::load(Meta::default(), rows).unwrap()
    }

    fn proposed(routing: &Routing, state: &State) -> Vec<(bool, usize)> {
        let changes = routing.transitions(state, true, Instant::now() + UP_AFTER);
        changes.iter().map(|change| (change.up, change.down.len())).collect()
    }

    #[test]
    fn a_difference_is_proposed_until_it_is_recorded_whichever_side_has_changed() {
        let (routing, id) = (Routing::new(NODE), Id::new(1, 4));
        let [missing, down, up] = [None, Some(false), Some(true)].map(|up| state(id, up));
        let settle = || {
            assert_eq!(proposed(&routing, &up), []);
            assert!(routing.soft.lock().unrecorded.connectors.is_empty(), "it is not compared again");
        };
        let before = Instant::now();
        routing.attach(id, 1);
        assert!(routing.transitions(&missing, true, before).is_empty(), "it has not stayed yet");
        for rows in [&missing, &down, &missing] {
            assert_eq!([proposed(&routing, rows), proposed(&routing, rows)], [[(true, 0)]; 2]);
            settle();
        }
        routing.health(id, &Health { down: vec!["db.internal:5432".into()], ..Health::default() });
        let at_once = || routing.transitions(&up, true, before).len();
        assert_eq!([at_once(), at_once()], [1, 0], "a dead target is urgent, but only once");
        assert_eq!(proposed(&routing, &up), [(true, 1)]);
        routing.health(id, &Health::default());
        settle();
        routing.detach(id, 1);
        assert_eq!(proposed(&routing, &up), [(false, 0)]);
        assert_eq!(proposed(&routing, &down), []);
    }

    #[test]
    fn a_connector_of_the_previous_boot_is_down_once_it_has_had_time_to_come_back() {
        let (routing, up) = (Routing::new(NODE), state(Id::new(1, 4), Some(true)));
        assert!(routing.transitions(&up, false, Instant::now()).is_empty());
        assert_eq!(proposed(&routing, &up), [(false, 0)]);
    }
}
