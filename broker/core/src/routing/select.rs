//! Selects the path of a session from a ranking that the sessions to one target share.
//!
//! **Invariant:** whatever makes a path unusable discards the rankings at once. Only changes of RTT and load, and the
//! passing of time, wait for [`TABLE_LIFE`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use selvedge_domain::path::{self, Candidate, Choice, Request};
use selvedge_domain::segment::Endpoint;
use selvedge_domain::state::{Table, TableSnapshot};
use selvedge_domain::{Id, State};

use super::paths::target_of;
use super::{Asker, Routing};

const TABLE_LIFE: Duration = Duration::from_millis(500);
/// With more targets, all rankings are discarded.
const TABLES_MAX: usize = 512;
const SOURCES: [Table; 5] = [Table::Segment, Table::Connector, Table::ConnectorGroup, Table::Broker, Table::Region];

/// Rankings by application and target.
#[derive(Default)]
pub(super) struct Tables {
    ranked: BTreeMap<(Id, String), (Instant, Arc<path::Table>)>,
    sources: [TableSnapshot; 5],
    /// Whether this broker was fresh, and whether it was draining.
    own: (bool, bool),
}

impl Tables {
    pub(super) fn clear(&mut self) {
        self.ranked.clear();
    }

    fn follow(&mut self, state: &State, own: (bool, bool)) {
        let sources = SOURCES.map(|table| state.snapshot_of(table));
        let is_current = self.own == own && sources.iter().zip(&self.sources).all(|(new, old)| new.is_same(old));
        if !is_current || self.ranked.len() > TABLES_MAX {
            *self = Self { ranked: BTreeMap::new(), sources, own };
        }
    }
}

/// The path of a session.
pub struct Selection {
    /// Without candidates.
    pub choice: Choice,
    table: Arc<path::Table>,
    request: Request,
}

impl Selection {
    /// Returns true if there is a second choice, and it is not known to be failing.
    pub fn has_healthy_second(&self) -> bool {
        self.choice.second.is_some_and(|pair| !self.table.is_avoided(pair.connector))
    }

    /// All paths to one connector.
    pub fn candidates_to(&self, connector: Id) -> Vec<Candidate> {
        self.table.candidates(&self.request, &self.choice, |_| true, |it| it.id == connector)
    }

    /// All paths, if there are at most `count_max`. Otherwise this broker's two choices, and what it rules out.
    pub fn candidates(&self, count_max: usize) -> Vec<Candidate> {
        let question = self.table.question();
        let is_small = question.brokers.len() * question.connectors.len() <= count_max;
        let is_notable = |it: &path::Connector| {
            let is_choice = self.choice.chosen.iter().chain(&self.choice.second).any(|pair| pair.connector == it.id);
            is_small || is_choice || it.avoided.is_some() || it.unhealthy.is_some()
        };
        let mut all =
            self.table.candidates(&self.request, &self.choice, |it| is_small || it.node == question.at, is_notable);
        all.truncate(count_max);
        all
    }
}

impl Routing {
    /// Chooses the path of a session to `endpoint` in `segment`.
    pub fn select(&self, state: &State, segment: Id, endpoint: &Endpoint, asker: Asker<'_>) -> Selection {
        let key = (segment, target_of(endpoint));
        let own = (self.is_fresh(), self.load.lock().draining);
        let affinity = asker.affinity(segment, endpoint);
        let mut soft = self.soft.lock();
        soft.tables.follow(state, own);
        let table = match soft.tables.ranked.get(&key) {
            Some((at, table)) if at.elapsed() < TABLE_LIFE => table.clone(),
            _ => {
                let table = Arc::new(path::Table::new(self.question(&soft, state, self.node, segment, &key.1)));
                soft.tables.ranked.insert(key, (Instant::now(), table.clone()));
                table
            }
        };
        let request = Request { rtts_ms: self.client_rtts_ms(&soft, asker), affinity, seed: 0 };
        drop(soft);
        let choice = table.select(&request);
        Selection { choice: self.without_overloaded(choice), table, request }
    }

    /// The same without a lease: through this broker, and one of the connectors that accept offline sessions from it.
    pub fn select_offline(
        &self,
        state: &State,
        segment: Id,
        endpoint: &Endpoint,
        asker: Asker<'_>,
        accepting: &[Id],
    ) -> Selection {
        let mut question = self.question(&self.soft.lock(), state, self.node, segment, &target_of(endpoint));
        question.brokers.retain(|it| it.node == self.node);
        question.brokers.iter_mut().for_each(|it| it.fresh = true);
        question.connectors.retain(|it| accepting.contains(&it.id));
        let table = Arc::new(path::Table::new(question));
        let request = Request { rtts_ms: Vec::new(), affinity: asker.affinity(segment, endpoint), seed: 0 };
        Selection { choice: table.select(&request), table, request }
    }
}
