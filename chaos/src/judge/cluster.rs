//! Judges of what brokers say about themselves: elections, lag, and who leads.

use super::audit::opened_at;
use crate::observed::{Observed, Sample, seconds};
use crate::plan::{Deployment, Kind};

/// The Raft term may rise only this often after the first fault has begun.
pub(super) fn elections(observed: &Observed, count_max: u64) -> Option<String> {
    let term = |until_ms| observed.statuses.iter().filter(|it| it.at_ms < until_ms).map(|it| it.term).max();
    let count = term(u64::MAX)? - term(observed.first_fault_ms())?;
    (count > count_max).then(|| format!("the number of elections was {count}, more than {count_max}"))
}

/// Each sample, with the time for which its broker had lacked a change that another had applied.
pub(super) fn lags_ms(observed: &Observed) -> Vec<(&Sample, u64)> {
    let mut advances: Vec<&Sample> = Vec::new();
    let mut lags = Vec::new();
    for sample in &observed.statuses {
        if advances.last().is_none_or(|last| last.position < sample.position) {
            advances.push(sample);
        }
        let first_missing = advances.get(advances.partition_point(|it| it.position <= sample.position));
        lags.push((sample, first_missing.map_or(0, |it| sample.at_ms - it.at_ms)));
    }
    lags
}

/// Every broker must apply a change within this time of the first one.
pub(super) fn laggards(deployment: &Deployment, observed: &Observed, lag_ms_max: u64) -> Vec<String> {
    let mut lags = lags_ms(observed);
    let first_ms = observed.first_fault_ms();
    lags.retain(|(sample, lag_ms)| sample.at_ms >= first_ms && *lag_ms > lag_ms_max);
    let worst = |broker| {
        let lag_ms = lags.iter().filter(|(sample, _)| sample.broker == broker).map(|(_, lag_ms)| *lag_ms).max()?;
        Some(format!("{} was {} behind, more than {}", deployment.name(broker), seconds(lag_ms), seconds(lag_ms_max)))
    };
    deployment.of_kind(Kind::Broker).into_iter().filter_map(worst).collect()
}

/// From this time into a fault of a broker until its end, that broker must neither lead nor open sessions.
pub(super) fn not_avoided(deployment: &Deployment, observed: &Observed, within_ms: u64) -> Vec<String> {
    let mut found = Vec::new();
    for fault in observed.faults.iter().filter(|fault| !fault.action.is_of_links()) {
        let due = fault.begin_ms + within_ms..fault.end_ms;
        for &broker in &fault.hit {
            let led = observed.statuses.iter().filter(|it| it.broker == broker && it.leads).map(|it| it.at_ms);
            for (what, times) in [("led", led.collect()), ("opened a session", opened_at(observed, broker))] {
                found.extend(times.into_iter().filter(|at_ms| due.contains(at_ms)).max().map(|at_ms| {
                    let after = seconds(at_ms - fault.begin_ms);
                    format!("{after} after `{}`, {} still {what}", fault.action.key(), deployment.name(broker))
                }));
            }
        }
    }
    found
}
