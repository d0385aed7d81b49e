//! The judge of `selvedge health`: it must name what has been failing for a while, say why a broker is slow, and blame
//! nothing that works.

use std::time::Duration;

use super::{DISK_STALL_LIMIT_MS, cluster};
use crate::lab::RECEIVER;
use crate::observed::{Finding, Health, Injected, Observed, seconds};
use crate::plan::{Action, Deployment, Kind};

/// How long `health` may take to notice a fault.
const NOTICE_MS: u64 = 15_000;
/// The same for a receiver, which may be a minute behind.
const NOTICE_RECEIVER_MS: u64 = 75_000;
/// A disk with syncs that take this long must be reported.
const SYNC_SLOW: Duration = Duration::from_millis(400);
/// How long a finding may outlast its fault.
const LINGER_MS: u64 = 30_000;
/// A broker that catches up this soon after a report may have had the whole log already.
const APPLY_MS: u64 = 1_000;

pub(super) fn health(deployment: &Deployment, observed: &Observed) -> Vec<String> {
    let mut found = Vec::new();
    for fault in &observed.faults {
        found.extend(missing_causes(deployment, observed, fault));
        for (machine, name, notice_ms) in failing(deployment, fault) {
            let is_named = |findings: &[Finding]| {
                findings.iter().any(|it| {
                    it.names(name) || (it.kind == "broker_cut_off" && machine >= deployment.of_kind(Kind::Broker).len())
                })
            };
            let mut due = reports(observed)
                .filter(|(health, _)| health.begin_ms >= fault.begin_ms + notice_ms && health.end_ms <= fault.end_ms);
            if let Some((health, _)) = due.find(|(_, findings)| !is_named(findings)) {
                found.push(format!(
                    "{} after `{}`, `health` had not reported {name}",
                    seconds(health.begin_ms - fault.begin_ms),
                    fault.action.key()
                ));
            }
        }
    }
    let brokers = deployment.of_kind(Kind::Broker);
    for (health, findings) in reports(observed).filter(|(health, _)| health.end_ms > observed.first_fault_ms()) {
        let recent: Vec<&Injected> = observed
            .faults
            .iter()
            .filter(|it| it.overlap_ms(health.begin_ms.saturating_sub(LINGER_MS), health.end_ms) > 0)
            .collect();
        let is_wrong_cause = |finding: &&Finding| match &*finding.kind {
            // On a saturated machine, links and connectors really are slow.
            "link_slow" | "connector_ejected" if observed.overload().is_some() => false,
            "link_slow" => !recent.iter().any(|fault| fault.action.is_of_links()),
            "connector_ejected" => !observed.faults.iter().any(|fault| {
                fault.action.is_of_links() || fault.hit.iter().any(|it| deployment.name(*it) == finding.subject)
            }),
            "disk_slow" => !recent.iter().any(|fault| {
                !fault.action.is_of_links() && fault.hit.iter().any(|it| deployment.name(*it) == finding.subject)
            }),
            _ => false,
        };
        found.extend(observed.news(findings).filter(is_wrong_cause).map(|finding| {
            format!(
                "at {}, `health` gave a cause that no fault explains: {}",
                seconds(health.begin_ms),
                finding.message
            )
        }));
        // With the network or most brokers in trouble, no broker can tell whose fault it is.
        let hit = |machine: &&usize| recent.iter().any(|fault| fault.hit.contains(machine));
        if recent.iter().any(|fault| fault.action.is_of_links())
            || 2 * brokers.iter().filter(hit).count() >= brokers.len()
        {
            continue;
        }
        for finding in observed
            .news(findings)
            .filter(|it| ["broker_silent", "broker_cut_off", "disk_full", "audit_unwritable"].contains(&&*it.kind))
        {
            if brokers.iter().any(|broker| !hit(&broker) && finding.subject == deployment.name(*broker)) {
                found.push(format!(
                    "at {}, `health` reported a problem on a healthy broker: {}",
                    seconds(health.begin_ms),
                    finding.message
                ));
            }
        }
    }
    found
}

/// Leaves out commands that failed: they say clearly enough that something is wrong.
fn reports(observed: &Observed) -> impl Iterator<Item = (&Health, &Vec<Finding>)> {
    observed.health.iter().filter_map(|health| Some((health, health.findings.as_ref().ok()?)))
}

/// For each broker that a fault slows down, the first report that lacks the finding for that cause.
fn missing_causes(deployment: &Deployment, observed: &Observed, fault: &Injected) -> Vec<String> {
    let (kind, until_ms) = match fault.action {
        Action::SlowDisk(delay) if delay >= SYNC_SLOW => ("disk_slow", fault.end_ms),
        Action::StallDisk => ("disk_slow", fault.end_ms.min(fault.begin_ms + DISK_STALL_LIMIT_MS)),
        Action::Degrade(link) if link.bits_per_s.is_some() || link.mtu.is_some() => ("link_slow", fault.end_ms),
        _ => return Vec::new(),
    };
    let is_due = |health: &Health| {
        let since_ms = health.begin_ms.saturating_sub(NOTICE_MS);
        // Another fault may hide this one.
        let mut others = observed.faults.iter().filter(|it| !std::ptr::eq(*it, fault) && !it.hit.is_empty());
        since_ms >= fault.begin_ms
            && health.end_ms <= until_ms
            && others.all(|other| other.overlap_ms(since_ms, health.end_ms) == 0)
    };
    let lags = cluster::lags_ms(observed);
    let is_slowed = |broker: usize, health: &Health| {
        if !fault.action.is_of_links() {
            return fault.hit.contains(&broker);
        }
        // A link's limits show only while it has log to carry.
        let leader = observed.statuses.iter().rfind(|it| it.leads && it.at_ms <= health.end_ms);
        let after = lags.iter().find(|(it, _)| it.broker == broker && it.at_ms >= health.end_ms + APPLY_MS);
        leader.is_some_and(|leader| leader.broker != broker && fault.affects(leader.broker, broker))
            && after.is_some_and(|(sample, lag_ms)| sample.at_ms - lag_ms + NOTICE_MS <= health.begin_ms)
    };
    let missing = |broker| {
        let name = deployment.name(broker);
        let mut due = reports(observed).filter(|(health, _)| is_due(health) && is_slowed(broker, health));
        let (health, _) = due.find(|(_, findings)| !findings.iter().any(|it| it.kind == kind && it.subject == name))?;
        let after = seconds(health.begin_ms - fault.begin_ms);
        Some(format!("{after} after `{}`, `health` had not reported `{kind}` for {name}", fault.action.key()))
    };
    deployment.of_kind(Kind::Broker).into_iter().filter_map(missing).collect()
}

/// The machines that a fault surely keeps from working, each with its name in findings and the time to notice that.
fn failing<'a>(deployment: &'a Deployment, fault: &'a Injected) -> impl Iterator<Item = (usize, &'a str, u64)> {
    let other_brokers = &deployment.of_kind(Kind::Broker) - &fault.hit;
    let is_certain = match fault.action {
        Action::Kill | Action::Freeze | Action::PowerOff | Action::FillDisk | Action::StallDisk => true,
        Action::Cut(None) => !other_brokers.is_empty() && other_brokers.is_subset(&fault.from),
        _ => false,
    };
    fault.hit.iter().filter(move |_| is_certain).filter_map(|machine| match deployment.machines[*machine].kind {
        Kind::Broker | Kind::Connector => Some((*machine, deployment.name(*machine), NOTICE_MS)),
        Kind::Receiver => Some((*machine, RECEIVER, NOTICE_RECEIVER_MS)),
        Kind::Laptop | Kind::Operator => None,
    })
}
