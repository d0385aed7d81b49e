//! Whether a name that only a wildcard covers exists: it does if a connector can resolve it.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use selvedge_domain::Id;
use selvedge_domain::name::Host;
use selvedge_domain::rows::Transport;
use selvedge_domain::segment::Endpoint;
use selvedge_proto::control::{Query, QueryOutcome, RecordType};

use super::query::ask_connector;
use crate::Edge;

/// How long an answer is reused if the name exists, and if it does not.
const FOUND_FOR: Duration = Duration::from_secs(30);
const MISSING_FOR: Duration = Duration::from_secs(2);
/// Answers that are kept; beyond that, all are forgotten.
const KNOWN_MAX: usize = 65_536;
/// Connector groups that are asked.
const GROUPS_MAX: usize = 8;
/// Connectors of one group that are asked, one after the other, until one answers.
const CONNECTORS_MAX: usize = 2;

/// What the connectors of each group have said about names.
#[derive(Default)]
pub(crate) struct Known(Mutex<HashMap<(Id, String), (bool, Instant)>>);

impl Edge {
    /// Returns false for a name that only wildcards cover and that none of these connector groups can resolve; none if they do not
    /// answer.
    pub async fn exists(&self, host: &Host, groups: &[Id]) -> Option<bool> {
        let Host::Name(name) = host else { return Some(true) };
        let endpoint = Endpoint { host: host.clone(), port: 443, transport: Transport::Tcp };
        let nearest = self.decider.indexes(&self.ground.state()).segments.considered(&endpoint).into_iter().next();
        if nearest.is_none_or(|segment| segment.by == *name) {
            return Some(true);
        }
        let state = self.ground.state();
        self.routing.await_return(&state, groups).await;
        let connectors = |group: &Id| (*group, self.routing.healthy(&state, &[*group], CONNECTORS_MAX));
        let served =
            groups.iter().collect::<BTreeSet<_>>().into_iter().map(connectors).filter(|(_, all)| !all.is_empty());
        let asked: Vec<_> = served.take(GROUPS_MAX).map(|(group, all)| self.ask_group(group, all, name)).collect();
        drop(state);
        let answers = futures::future::join_all(asked).await;
        if answers.contains(&Some(true)) {
            return Some(true);
        }
        (!answers.is_empty() && !answers.contains(&None)).then_some(false)
    }

    async fn ask_group(&self, group: Id, connectors: Vec<Id>, name: &str) -> Option<bool> {
        let key = (group, name.to_owned());
        let is_fresh = |(exists, at): &(bool, Instant)| at.elapsed() < if *exists { FOUND_FOR } else { MISSING_FOR };
        if let Some((exists, _)) = self.existing.0.lock().get(&key).copied().filter(is_fresh) {
            return Some(exists);
        }
        let mut doubted = None;
        for connector in connectors {
            let query = Query { name: name.to_owned(), r#type: RecordType::A.into(), ..Query::default() };
            let Some(answer) = ask_connector(self, connector, query).await else { continue };
            if answer.busy {
                // Its name servers have failed. Those of the next connector may know the name.
                doubted = doubted.or((answer.outcome() == QueryOutcome::NoSuchName).then_some(false));
                continue;
            }
            let exists = answer.outcome() != QueryOutcome::NoSuchName;
            let mut known = self.existing.0.lock();
            if known.len() >= KNOWN_MAX {
                known.clear();
            }
            known.insert(key, (exists, Instant::now()));
            return Some(exists);
        }
        doubted
    }
}
