//! The instances that synchronise one directory, and their last run. All times are cluster time.

use std::collections::BTreeMap;

use selvedge_api::sync::{LEASE_MS, SyncReport, SyncRun};
use selvedge_domain::rows::DirectorySync;
use serde::{Deserialize, Serialize};

/// Instances that are remembered; beyond this, those that have ended go first, then the newest.
const INSTANCES_MAX: usize = 16;
/// Extra time for a running first import, which writes every user twice at a limited rate.
const FIRST_IMPORT_MS: u64 = 3_600_000;

/// What a broker has been told, directly or by other brokers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Activity {
    /// When the brokers began to wait for a run.
    pub since_ms: u64,
    pub last: Option<FinishedRun>,
    instances: BTreeMap<String, Instance>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FinishedRun {
    pub instance: String,
    pub host: String,
    pub at_ms: u64,
    pub run: SyncRun,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Instance {
    pub id: String,
    pub host: String,
    since_ms: u64,
    seen_ms: u64,
    run_number: Option<u64>,
    has_ended: bool,
}

impl Activity {
    pub fn new(since_ms: u64) -> Self {
        Self { since_ms, last: None, instances: BTreeMap::new() }
    }

    /// Records a report. Returns true if it has a new run.
    pub fn record(&mut self, report: &SyncReport, now_ms: u64) -> bool {
        self.expire(now_ms);
        let is_holder = self.other_holder(&report.instance, now_ms).is_none();
        let is_known_run = self.last_run_of(report).is_some();
        // Clocks of brokers differ a little, which must not put a newcomer first.
        let since_ms = self.instances.values().map(|other| other.since_ms + 1).fold(now_ms, u64::max);
        let instance = self.instances.entry(report.instance.clone()).or_insert_with(|| Instance {
            id: report.instance.clone(),
            host: report.host.clone(),
            since_ms,
            seen_ms: now_ms,
            run_number: None,
            has_ended: false,
        });
        instance.seen_ms = instance.seen_ms.max(now_ms);
        // A renewal may overtake the release, or the report of a later run.
        instance.has_ended |= report.release;
        let Some(run) = report.last_run.as_ref().filter(|run| Some(run.number) > instance.run_number) else {
            return false;
        };
        instance.run_number = Some(run.number);
        if !is_holder || is_known_run {
            return false;
        }
        let at_ms = self.last.as_ref().map_or(now_ms, |last| now_ms.max(last.at_ms + 1));
        self.last =
            Some(FinishedRun { instance: report.instance.clone(), host: report.host.clone(), at_ms, run: run.clone() });
        true
    }

    /// Adds what another broker knows.
    pub fn merge(&mut self, mut other: Self, now_ms: u64) {
        self.expire(now_ms);
        other.expire(now_ms);
        self.since_ms = self.since_ms.min(other.since_ms);
        self.last = self.last.take().into_iter().chain(other.last).max_by_key(|last| last.at_ms);
        for (id, theirs) in other.instances {
            let ours = self.instances.entry(id).or_insert_with(|| theirs.clone());
            ours.since_ms = ours.since_ms.min(theirs.since_ms);
            ours.seen_ms = ours.seen_ms.max(theirs.seen_ms);
            ours.run_number = ours.run_number.max(theirs.run_number);
            ours.has_ended |= theirs.has_ended;
        }
    }

    /// Forgets silent instances, and times from before cluster time was taken back.
    pub fn expire(&mut self, now_ms: u64) {
        self.since_ms = self.since_ms.min(now_ms);
        self.last = self.last.take().filter(|last| last.at_ms < now_ms + LEASE_MS);
        self.instances.retain(|_, instance| instance.is_recent(now_ms));
        while self.instances.len() > INSTANCES_MAX
            && let Some(id) =
                self.instances.values().max_by_key(|it| (it.has_ended, it.since_ms)).map(|it| it.id.clone())
        {
            self.instances.remove(&id);
        }
    }

    /// The running instances. The first has the lease.
    pub fn running(&self, now_ms: u64) -> Vec<&Instance> {
        let mut running = Vec::from_iter(self.instances.values().filter(|it| !it.has_ended && it.is_recent(now_ms)));
        running.sort_by_key(|instance| instance.since_ms);
        running
    }

    /// The host that has the lease, unless `instance` has it.
    pub fn other_holder(&self, instance: &str, now_ms: u64) -> Option<String> {
        self.running(now_ms).first().filter(|holder| holder.id != instance).map(|holder| holder.host.clone())
    }

    /// The directory's last run, if it is the one in this report.
    pub fn last_run_of(&self, report: &SyncReport) -> Option<&SyncRun> {
        let last = self.last.as_ref()?;
        (last.instance == report.instance && last.run.number == report.last_run.as_ref()?.number).then_some(&last.run)
    }

    /// Returns true if a run is overdue.
    pub fn is_late(&self, row: &DirectorySync, now_ms: u64) -> bool {
        let is_importing = row.scope.is_empty() && !self.running(now_ms).is_empty();
        let extra_ms = if is_importing { FIRST_IMPORT_MS } else { 0 };
        now_ms > self.late_ms(row.interval_s).saturating_add(extra_ms)
    }

    /// When the next run is late: after one missed run, and time for another instance to take over.
    fn late_ms(&self, interval_s: u32) -> u64 {
        let from_ms = self.last.as_ref().map_or(self.since_ms, |last| last.at_ms.saturating_add(last.run.duration_ms));
        from_ms.saturating_add(2_000 * u64::from(interval_s) + LEASE_MS)
    }
}

impl Instance {
    fn is_recent(&self, now_ms: u64) -> bool {
        now_ms.abs_diff(self.seen_ms) < LEASE_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(instance: &str, run: Option<u64>) -> SyncReport {
        let last_run = run.map(|number| SyncRun { number, ..SyncRun::default() });
        SyncReport { instance: instance.into(), host: instance.into(), last_run, ..SyncReport::default() }
    }

    #[test]
    fn the_lease_passes_on_when_its_holder_falls_silent_or_ends() {
        let mut activity = Activity::new(0);
        activity.record(&report("b", None), 0);
        assert!(!activity.record(&report("a", Some(1)), 0));
        assert_eq!(activity.other_holder("a", 0).as_deref(), Some("b"));
        activity.record(&report("a", Some(1)), LEASE_MS - 1);
        activity.record(&report("b", None), LEASE_MS);
        assert_eq!(activity.other_holder("b", LEASE_MS).as_deref(), Some("a"));
        assert!(activity.record(&SyncReport { release: true, ..report("a", Some(2)) }, LEASE_MS));
        assert!(!activity.record(&report("a", Some(1)), LEASE_MS));
        assert_eq!(activity.other_holder("b", LEASE_MS), None);
    }

    #[test]
    fn brokers_agree_on_the_holder_and_on_its_release() {
        let mut here = Activity::new(0);
        let mut there = Activity::new(0);
        here.record(&report("a", Some(1)), 5);
        there.record(&report("b", None), 5);
        here.merge(there.clone(), 6);
        there.merge(here.clone(), 6);
        assert_eq!(here.other_holder("a", 6), None);
        assert_eq!(there.other_holder("b", 6).as_deref(), Some("a"));
        assert!(!there.record(&SyncReport { release: true, ..report("a", Some(1)) }, 7));
        there.merge(here, 8);
        assert_eq!(there.other_holder("b", 8), None);
    }

    #[test]
    fn a_first_import_is_late_only_if_it_stops_or_never_ends() {
        let row = DirectorySync { interval_s: 60, ..DirectorySync::default() };
        let mut activity = Activity::new(0);
        activity.record(&report("a", None), 600_000);
        assert!(!activity.is_late(&row, 600_000));
        assert!(activity.is_late(&DirectorySync { scope: "accepted".into(), ..row.clone() }, 600_000));
        assert!(activity.is_late(&row, 600_000 + LEASE_MS));
        activity.record(&report("a", None), 2 * FIRST_IMPORT_MS);
        assert!(activity.is_late(&row, 2 * FIRST_IMPORT_MS));
    }

    #[test]
    fn neither_renewals_nor_a_rewound_clock_hide_a_late_run() {
        let mut activity = Activity::new(1_000_000);
        for now_ms in [1_000_000, 1_010_000, 2_000_000] {
            activity.record(&report("a", Some(1)), now_ms);
            assert_eq!(activity.late_ms(60), 1_150_000);
        }
        activity.expire(0);
        assert_eq!(activity.late_ms(60), 150_000);
        assert!(activity.running(0).is_empty());
    }
}
