//! The state that is rebuilt for an earlier position has the rows, and gives the verdicts, that it had then.

use selvedge_domain::history::{Chain, Undo, state_at};
use selvedge_domain::name::Host;
use selvedge_domain::policy::{self, PolicyIndex, Request};
use selvedge_domain::rows::{Cluster, Transport};
use selvedge_domain::segment::{Endpoint, SegmentIndex};
use selvedge_domain::state::Table;
use selvedge_domain::{Changes, State};

use crate::checks::{HOSTS, callers};

#[derive(Default)]
pub struct History {
    records: Vec<Vec<u8>>,
    /// The state after each step that has added records.
    states: Vec<State>,
}

impl History {
    pub fn note(&mut self, state: &State, changes: &Changes) {
        self.records.extend(changes.history.iter().map(|row| row.bytes.clone()));
        if !changes.history.is_empty() {
            self.states.push(state.clone());
        }
    }

    pub fn violation(&self, present: &State) -> Option<String> {
        let records = || self.records.iter().rev().cloned();
        let mut chain = Chain::new(present, records());
        let mut rebuilt = present.clone();
        let mut later_ms = u64::MAX;
        let (mut then_policies, mut rebuilt_policies) = (PolicyIndex::default(), PolicyIndex::default());
        for then in self.states.iter().rev() {
            let mut undo = Undo::default();
            while let Some(visited) = chain.next_above(then.history().number).unwrap() {
                later_ms = visited.record.time_ms;
                visited.record.steps.iter().rev().for_each(|step| undo.add(&rebuilt, step).unwrap());
            }
            undo.apply(&mut rebuilt);
            let (position, at_ms) = (then.position(), then.time_ms());
            if kept_rows(&rebuilt) != kept_rows(then) {
                return Some(format!("the rows at {position} differ"));
            }
            if at_ms < later_ms && kept_rows(&state_at(present, at_ms, records()).unwrap()) != kept_rows(then) {
                return Some(format!("the rows at the time of {position} differ"));
            }
            if verdicts(&rebuilt.as_of(at_ms), &mut rebuilt_policies) != verdicts(then, &mut then_policies) {
                return Some(format!("a verdict at {position} differs: it reads a table without a history"));
            }
        }
        None
    }
}

fn kept_rows(state: &State) -> (Vec<selvedge_domain::RowChange>, Option<Cluster>) {
    let is_compared = |table: Table| table.class().is_kept() && table != Table::Cluster;
    let rows = state.all_rows().filter(|row| is_compared(Table::from_number(row.table).unwrap()));
    (rows.collect(), state.cluster().map(|it| Cluster { knock_secret: Vec::new(), ..it }))
}

fn verdicts(state: &State, policies: &mut PolicyIndex) -> Vec<String> {
    let segments = SegmentIndex::build(state);
    *policies = policies.rebuild(state);
    let mut verdicts = Vec::new();
    for (id, principal, context, _) in callers(state) {
        for host in HOSTS {
            let endpoint = Endpoint { host: Host::parse(host).unwrap(), port: 443, transport: Transport::Tcp };
            let request = Request { principal, endpoint, context: context.clone() };
            verdicts.push(format!("{id} {host} {}", policy::decide(state, &segments, policies, &request).reason));
        }
    }
    verdicts
}
