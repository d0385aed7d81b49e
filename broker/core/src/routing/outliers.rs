//! What this broker has learnt from its own failed sessions. It outlasts a connector's stream, and pings do not change it.

use std::collections::BTreeMap;

use selvedge_domain::Id;
use selvedge_domain::segment::Endpoint;
use selvedge_proto::clock::boot_ms;
use selvedge_proto::control::Ejection;
use selvedge_proto::control::ejection::Phase;
use selvedge_types::outlier::{Outlier, Standing};

use super::Routing;
use super::ejections::unix_ms;
use super::paths::target_of;

/// Failures at further targets are ignored: with a wildcard, callers choose the names.
const TARGETS_MAX: usize = 256;
/// How long a connector at which a session has failed is the last candidate for a second choice.
const FAILED_MS: u64 = 60_000;

/// How a connector has failed a session that a peer then carried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Its data connection stayed silent. This concerns every application.
    Hop,
    /// It did not connect in time. Callers choose the target, so this concerns only that.
    TimedOut,
    /// It could not connect to the target.
    Unreachable,
}

impl Fault {
    fn reason(self) -> &'static str {
        match self {
            Self::Hop => "its data connections stall, as when large packets are dropped",
            Self::TimedOut => "connections time out",
            Self::Unreachable => "the name does not resolve, or connections are refused",
        }
    }
}

#[derive(Default)]
pub(super) struct Outliers {
    /// By connector and target, which is empty for all.
    records: BTreeMap<(Id, String), Record>,
    /// The number of data connections whose first byte is overdue.
    late: BTreeMap<Id, usize>,
    failed_ms: BTreeMap<Id, u64>,
}

struct Record {
    outlier: Outlier,
    fault: Fault,
    /// Unix time.
    since_ms: u64,
}

impl Outliers {
    /// The connectors that are ejected, on trial or late.
    pub(super) fn ejections(&self) -> Vec<Ejection> {
        let now_ms = boot_ms();
        let ejected = self.records.iter().filter_map(|((connector, target), record)| {
            let phase = match record.outlier.standing(now_ms) {
                Standing::Healthy => return None,
                Standing::OnTrial => Phase::OnTrial,
                Standing::Ejected => Phase::Ejected,
            };
            Some(Ejection {
                phase: phase.into(),
                target: target.clone(),
                instance: String::new(),
                reason: record.fault.reason().to_owned(),
                since_ms: record.since_ms,
                connector: connector.to_string(),
            })
        });
        let late = self.late.keys().map(|connector| Ejection {
            phase: Phase::Late.into(),
            reason: "a data connection is late".to_owned(),
            connector: connector.to_string(),
            ..Ejection::default()
        });
        ejected.chain(late).collect()
    }

    pub(super) fn has_failed(&self, connector: Id) -> bool {
        self.failed_ms.get(&connector).is_some_and(|at_ms| boot_ms() < at_ms + FAILED_MS)
    }

    fn of(&mut self, connector: Id, target: &str) -> impl Iterator<Item = &mut Outlier> {
        let own = self.records.range_mut((connector, String::new())..).take_while(move |(key, _)| key.0 == connector);
        own.filter(move |(key, _)| key.1.is_empty() || key.1 == target).map(|(_, record)| &mut record.outlier)
    }
}

impl Routing {
    /// Returns true if the next session with an endpoint would test an ejected connector's return.
    pub fn is_on_trial(&self, connector: Id, endpoint: &Endpoint) -> bool {
        let outliers = &mut self.soft.lock().outliers;
        outliers.of(connector, &target_of(endpoint)).any(|it| it.standing(boot_ms()) == Standing::OnTrial)
    }

    /// Notes that such a session begins.
    pub fn note_trial(&self, connector: Id, endpoint: &Endpoint) {
        let mut soft = self.soft.lock();
        for outlier in soft.outliers.of(connector, &target_of(endpoint)) {
            outlier.take_session(boot_ms());
        }
        soft.tables.clear();
    }

    /// Notes that a session has failed at a connector, whoever is to blame.
    pub fn note_failure(&self, connector: Id) {
        let mut soft = self.soft.lock();
        if !soft.outliers.has_failed(connector) {
            let now_ms = boot_ms();
            soft.outliers.failed_ms.retain(|_, at_ms| now_ms < *at_ms + FAILED_MS);
            soft.outliers.failed_ms.insert(connector, now_ms);
            soft.tables.clear();
        }
    }

    /// Counts a fault against a connector.
    pub fn note_fault(&self, connector: Id, endpoint: &Endpoint, fault: Fault) {
        let now_ms = boot_ms();
        let mut soft = self.soft.lock();
        let records = &mut soft.outliers.records;
        records.retain(|_, it| !it.outlier.is_forgotten(now_ms));
        let key = (connector, if fault == Fault::Hop { String::new() } else { target_of(endpoint) });
        let has_room = records.len() < TARGETS_MAX || records.contains_key(&key);
        if fault != Fault::Hop && (key.1.is_empty() || !has_room) {
            return;
        }
        let record = records.entry(key).or_insert(Record { outlier: Outlier::default(), fault, since_ms: 0 });
        if record.outlier.standing(now_ms) == Standing::Healthy {
            record.since_ms = unix_ms();
        }
        record.fault = fault;
        match fault {
            // Meanwhile, sessions on spare hops stall without counting as failures.
            Fault::Hop => record.outlier.eject(now_ms),
            _ => record.outlier.fail(now_ms),
        }
        soft.tables.clear();
    }

    /// Notes that a connector has answered on a session's data connection.
    pub fn note_success(&self, connector: Id, endpoint: &Endpoint) {
        let outliers = &mut self.soft.lock().outliers;
        if !outliers.records.is_empty() {
            outliers.of(connector, &target_of(endpoint)).for_each(Outlier::succeed);
        }
    }

    /// Makes new sessions avoid a connector until the result is dropped, so that few of them wait for the same timeout.
    pub fn note_late(&self, connector: Id) -> impl Drop + '_ {
        let mut soft = self.soft.lock();
        if *soft.outliers.late.entry(connector).and_modify(|count| *count += 1).or_insert(1) == 1 {
            soft.tables.clear();
        }
        Late(self, connector)
    }
}

struct Late<'a>(&'a Routing, Id);

impl Drop for Late<'_> {
    fn drop(&mut self) {
        let mut soft = self.0.soft.lock();
        if *soft.outliers.late.entry(self.1).and_modify(|count| *count -= 1).or_insert(0) == 0 {
            soft.outliers.late.remove(&self.1);
            soft.tables.clear();
        }
    }
}
