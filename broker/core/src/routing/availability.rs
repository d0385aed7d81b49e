//! Availability changes that this broker proposes to the log for the connectors attached to it.
//!
//! A connector that attaches is proposed once it has stayed for [`UP_AFTER`]; one that leaves, or a target that stops
//! answering, at once. Only the difference to the rows is proposed, so a lost proposal is made again.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use selvedge_domain::command::AvailabilityChange;
use selvedge_domain::limits::AVAILABILITY_CHANGES_MAX;
use selvedge_domain::rows::{Availability, Connector};
use selvedge_domain::{Id, State};

use super::Routing;

/// A connector or target that is back is proposed once it has stayed for this long.
pub const UP_AFTER: Duration = Duration::from_secs(1);
/// Per connector, a target that stops answering is proposed at once only this often; otherwise once it has stayed down.
const HURRY_INTERVAL: Duration = Duration::from_secs(10);
/// After its start, a broker leaves the rows of its previous boot alone for this long, so that connectors can come
/// back.
pub const SETTLE: Duration = Duration::from_secs(5);

impl Routing {
    /// The changes to propose now; `settled` is true once connectors have had time to come back.
    pub fn transitions(&self, state: &State, settled: bool, now: Instant) -> Vec<AvailabilityChange> {
        let mut soft = self.soft.lock();
        let soft = &mut *soft;
        let row_of = |connector: Id| state.row::<Availability>(&Availability::key_of(connector, self.node));
        let mut changes = Vec::new();
        for (&connector, here) in &mut soft.connectors {
            if state.by_id::<Connector>(connector).is_none() {
                continue;
            }
            let row = row_of(connector);
            if row.as_ref().is_some_and(|row| row.stream > here.stream) {
                continue;
            }
            let was_up = row.as_ref().is_some_and(|row| row.up);
            let was_down: BTreeSet<&String> = row.iter().flat_map(|row| &row.down).collect();
            let newly_down = here.down.iter().any(|target| !was_down.contains(target));
            let same = row.as_ref().is_some_and(|row| row.stream == here.stream)
                && was_up
                && was_down.len() == here.down.len()
                && !newly_down;
            let stayed =
                now.duration_since(here.since) >= UP_AFTER && now.duration_since(here.health_since) >= UP_AFTER;
            // Flapping targets, or a connector that invents them, must not fill the log.
            let may_hurry = here.hurried.is_none_or(|at| now.duration_since(at) >= HURRY_INTERVAL);
            if !same && (stayed || (was_up && newly_down && may_hurry)) {
                here.hurried = if stayed { here.hurried } else { Some(now) };
                let down = here.down.iter().cloned().collect();
                changes.push(AvailabilityChange { connector, stream: here.stream, up: true, down });
            }
        }
        if settled {
            let gone = state
                .rows::<Availability>()
                .filter(|row| row.broker == self.node && row.up)
                .filter(|row| row.connector.is_some_and(|connector| !soft.connectors.contains_key(&connector)));
            changes.extend(gone.map(|row| AvailabilityChange {
                connector: row.connector.unwrap_or_default(),
                stream: row.stream,
                up: false,
                down: Vec::new(),
            }));
        }
        changes.truncate(AVAILABILITY_CHANGES_MAX);
        changes
    }
}
