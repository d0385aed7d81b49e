//! Decides when a problem has lasted long enough to be reported, and when it is over.
//!
//! Pure, and without timers: durations are numbers of checks, so neither a clock step nor a pause confirms anything.
//! A tracker does not know what was sent, so a new leader can start with an empty one.

use std::collections::{BTreeMap, BTreeSet};

use selvedge_api::health::Finding;
use selvedge_api::record::clipped;

use crate::health::Outage;

/// A problem that returns within this many checks is flapping.
const FLAPPING_CHECKS: u32 = 240;

/// Kind and subject, which identify a problem. Its message may change while it lasts.
pub(super) type Key = (String, String);

/// Problems by their keys.
pub(super) type Alerts = BTreeMap<Key, Alert>;

/// A problem, and who can tell when it is over.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct Alert {
    #[serde(rename = "finding")]
    pub(super) problem: Problem,
    /// The only broker that can observe it; none if any leader can.
    pub(super) observer: Option<u64>,
}

/// A health finding or an outage, as it is stored and sent.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct Problem {
    pub(super) kind: String,
    pub(super) subject: String,
    pub(super) message: String,
    pub(super) since_ms: Option<u64>,
    pub(super) next: String,
}

impl Alert {
    /// Clips the texts that are stored: they may come from a machine or a remote server.
    pub(super) fn new(finding: Finding, observer: Option<u64>) -> Self {
        let Finding { kind, subject, message, since_ms, next } = finding;
        let [kind, subject, message] = [kind.to_string(), subject, message].map(|text| clipped(&text));
        Self { problem: Problem { kind, subject, message, since_ms, next }, observer }
    }

    pub(super) fn of_outage(Outage { object, name }: &Outage) -> Self {
        let kind = object.kind().to_owned();
        let problem =
            Problem { kind, subject: object.id(), message: clipped(name), since_ms: None, next: String::new() };
        Self { problem, observer: None }
    }

    pub(super) fn key(&self) -> Key {
        (self.problem.kind.clone(), self.problem.subject.clone())
    }
}

/// The result of one check.
#[derive(Default)]
pub(super) struct Observation {
    pub(super) found: Vec<Alert>,
    /// Problems that another failure would hide, so that their absence is no recovery.
    pub(super) masked: BTreeSet<Key>,
    /// What is found needs no further checks.
    pub(super) is_confirmed: bool,
}

/// Something that a destination has to be told.
pub(super) struct Change {
    pub(super) alert: Alert,
    pub(super) is_resolved: bool,
}

/// How many checks confirm a change.
#[derive(Clone, Copy)]
pub(super) struct Thresholds {
    /// Checks with the problem. They need not be consecutive, so that a crash loop counts.
    pub(super) raise_checks: u32,
    /// Consecutive checks without it.
    pub(super) resolve_checks: u32,
    /// Each relapse doubles `resolve_checks`, up to this.
    pub(super) resolve_checks_max: u32,
}

/// The recent history of each problem.
pub(super) struct Tracker {
    thresholds: Thresholds,
    checks: u32,
    histories: BTreeMap<Key, History>,
}

#[derive(Default)]
struct History {
    /// As last found; none if it is over, or was only ever masked.
    alert: Option<Alert>,
    found_checks: u32,
    absent_checks: u32,
    recoveries: u32,
    is_over: bool,
}

impl Tracker {
    pub(super) fn new(thresholds: Thresholds) -> Self {
        Self { thresholds, checks: 0, histories: BTreeMap::new() }
    }

    /// Adds a check. `now_ms` dates the problems whose start is unknown.
    pub(super) fn observe(&mut self, Observation { found, masked, is_confirmed }: Observation, now_ms: u64) {
        self.checks = self.checks.saturating_add(1);
        self.histories.values_mut().for_each(|history| history.absent_checks += 1);
        for key in masked {
            self.histories.entry(key).or_default().absent_checks = 0;
        }
        // Several brokers may report the same problem.
        for (key, mut alert) in by_key(found) {
            let history = self.histories.entry(key).or_default();
            let earlier_ms = history.alert.as_ref().and_then(|earlier| earlier.problem.since_ms);
            alert.problem.since_ms = earlier_ms.or(alert.problem.since_ms).or(Some(now_ms));
            history.alert = Some(alert);
            history.found_checks = history.found_checks.saturating_add(1);
            if is_confirmed {
                history.found_checks = history.found_checks.max(self.thresholds.raise_checks);
            }
            history.absent_checks = 0;
            history.is_over = false;
        }
        let Thresholds { raise_checks, resolve_checks, resolve_checks_max } = self.thresholds;
        self.histories.retain(|_, history| {
            let needed = resolve_checks.saturating_mul(2_u32.saturating_pow(history.recoveries));
            if history.absent_checks >= needed.min(resolve_checks_max) {
                history.recoveries += u32::from(history.found_checks >= raise_checks);
                history.alert = None;
                history.found_checks = 0;
                history.is_over = true;
            }
            history.absent_checks < FLAPPING_CHECKS
        });
    }

    /// What is news to a destination that knows of the `reported` problems: new ones, then recoveries, each by key.
    pub(super) fn changes(&self, reported: &Alerts) -> Vec<Change> {
        let raised = self
            .histories
            .iter()
            .filter(|(key, history)| {
                history.found_checks >= self.thresholds.raise_checks && !reported.contains_key(*key)
            })
            .filter_map(|(_, history)| Some(Change { alert: history.alert.clone()?, is_resolved: false }));
        let has_settled = self.checks >= self.thresholds.resolve_checks;
        let resolved = reported
            .iter()
            .filter(|(key, _)| self.histories.get(*key).map_or(has_settled, |history| history.is_over))
            .map(|(_, alert)| Change { alert: alert.clone(), is_resolved: true });
        raised.chain(resolved).collect()
    }
}

pub(super) fn by_key(alerts: impl IntoIterator<Item = Alert>) -> Alerts {
    alerts.into_iter().map(|alert| (alert.key(), alert)).collect()
}

/// Notes that a destination has been told these changes.
pub(super) fn apply(reported: &mut Alerts, changes: Vec<Change>) {
    for Change { alert, is_resolved } in changes {
        match is_resolved {
            true => reported.remove(&alert.key()),
            false => reported.insert(alert.key(), alert),
        };
    }
}

#[cfg(test)]
mod tests {
    use selvedge_api::health::{FindingKind, Subject};

    use super::*;

    const THRESHOLDS: Thresholds = Thresholds { raise_checks: 3, resolve_checks: 2, resolve_checks_max: 8 };

    /// Each character is a check: `x` finds the problem, `X` too while the destination is down, `c` confirms it, `?` masks it, and `.`
    /// does not find it; `|` is a new leader. Returns `!` where the problem is reported, and `+` for its recovery.
    fn sent(checks: &str) -> String {
        let mut tracker = Tracker::new(THRESHOLDS);
        let mut reported = Alerts::new();
        let step = |(check, now_ms): (char, u64)| {
            let message = format!("full for {now_ms} ms");
            let alert = Alert::new(Finding::new(FindingKind::DiskFull, Subject::Broker("b1"), message, ""), None);
            let none = Observation::default();
            match check {
                'x' | 'X' => tracker.observe(Observation { found: vec![alert.clone(), alert], ..none }, now_ms),
                'c' => tracker.observe(Observation { found: vec![alert], is_confirmed: true, ..none }, now_ms),
                '?' => tracker.observe(Observation { masked: [alert.key()].into(), ..none }, now_ms),
                '|' => tracker = Tracker::new(THRESHOLDS),
                _ => tracker.observe(none, now_ms),
            }
            let changes = if check == 'X' { Vec::new() } else { tracker.changes(&reported) };
            let sign = changes.first().map_or('_', |change| if change.is_resolved { '+' } else { '!' });
            apply(&mut reported, changes);
            sign
        };
        checks.chars().zip(0..).map(step).collect()
    }

    #[test]
    fn a_lasting_problem_and_its_recovery_are_reported_once_and_a_brief_one_never() {
        assert_eq!(sent("xxxxx...."), "__!___+__");
        assert_eq!(sent("xx..xx.."), "________");
        assert_eq!(sent("ccc.."), "!___+", "unless it is confirmed");
    }

    #[test]
    fn a_crash_loop_is_one_problem() {
        assert_eq!(sent("x.x.x.x.x.."), "____!_____+");
    }

    #[test]
    fn each_relapse_delays_the_recovery_up_to_a_limit_and_is_forgotten_later() {
        assert_eq!(sent(&"xxx.....".repeat(500)).replace('_', ""), "!+!+!");
        assert_eq!(sent(&"xxx........".repeat(50)).replace('_', ""), "!+".repeat(50));
        assert!(sent(&format!("xxx{}xxx..", ".".repeat(240))).ends_with("!_+"));
    }

    #[test]
    fn a_new_leader_repeats_nothing_and_reports_the_recovery() {
        assert_eq!(sent("xxx|.xxxx|.."), "__!________+");
    }

    #[test]
    fn a_masked_problem_is_neither_raised_nor_resolved() {
        assert_eq!(sent("x????.."), "_______");
        assert_eq!(sent("xxx???|???.."), "__!________+");
    }

    #[test]
    fn a_destination_that_was_down_catches_up_even_under_a_new_leader() {
        assert_eq!(sent("XXXXxx"), "____!_");
        assert_eq!(sent("XXXX|xxx"), "_______!");
    }
}
