//! Checks what the data directory has of the cluster: log, state, journal; roles, voters and regions.

use std::collections::{BTreeMap, BTreeSet};

use selvedge_cluster::at_rest::{self, AtRest};
use selvedge_cluster::{LogLimits, Skew};
use selvedge_domain::decide::VERSION;
use selvedge_domain::rows::{self, BrokerRole};
use selvedge_proto::cause::describe;
use selvedge_storage::{audit, inspect};

use super::node::Node;
use super::{Report, bytes, machine};
use crate::config::{Config, Valid};

/// Issuers and roles.
const ROLES: &str = "SE0409";
/// Voters.
const VOTERS: &str = "SE0410";
/// Log and state.
const STORED: &str = "SE0411";
/// A log that has lost its end.
const LOST_END: &str = "SE0118";
/// The length of the freshness lease.
const LEASE: &str = "SE0413";
/// The version of the rules in force.
const RULES: &str = "SE0105";
/// The data of an earlier release.
const CONVERSION: &str = "SE0129";
/// Keys that seal secrets.
const SECRETS: &str = "SE0422";
/// After this time, a new broker should have the keys, and every broker a new key.
const SHARING_MS: u64 = 60_000;
/// Snapshots and the log's length.
const SNAPSHOT: &str = "SE0412";
/// Audit streams.
const AUDIT: &str = "SE0202";
/// Minimum number of brokers that can sign certificates.
const ISSUERS_MIN: usize = 2;
/// In a cluster of up to this size, every broker may have every role.
const SMALL_CLUSTER_MAX: usize = 5;

/// Reads log and state.
pub(super) async fn stored(config: &Valid<Config>, node: &Node, report: &mut Report) -> Option<AtRest> {
    let dir = config.data_dir.clone();
    let begun = inspect::databases(&dir).iter().any(|database| database.exists());
    if !begun {
        report.note(STORED, "log", "this broker has not been started yet: it has no log and no state");
        return None;
    }
    let read = tokio::task::spawn_blocking(move || {
        // In this order, so that the state, which a running broker keeps writing, is never ahead of the log.
        let state = at_rest::look(&dir);
        (inspect::log(&dir), state)
    });
    let Ok((log, state)) = read.await else {
        report.error(
            STORED,
            "log",
            "internal error while reading the Raft log",
            "keep the data directory for a bug report, and join this broker again",
        );
        return None;
    };
    let again = "do not edit the data directory; move it aside and join this broker again, unless it is the only \
        broker left";
    let last = match log {
        Ok(log) => {
            let last = log.bounds.last.map(|id| id.index);
            let number = |index: Option<u64>| index.map_or("none".to_owned(), |index| index.to_string());
            let message = format!(
                "entries {} to {}, committed {}, vote in term {}",
                log.bounds.last_purged.map_or(0, |id| id.index + 1),
                number(last),
                number(log.committed.map(|id| id.index)),
                log.vote.map_or(0, |vote| vote.term),
            );
            match (&log.damaged_end, log.suspect) {
                (Some((index, why)), _) => {
                    let message = format!("{message}; damaged from entry {index} on: {why}");
                    let next = "start the broker: it discards the damaged entries, and does not vote until the leader \
                         has replaced them";
                    report.warn(LOST_END, "log", message, next);
                }
                (None, Some(suspect)) => {
                    let message = format!("{message}; the end of the log, up to entry {suspect}, was lost");
                    report.warn(
                        LOST_END,
                        "log",
                        message,
                        "keep the broker running: it votes again once the leader has replaced the lost entries",
                    );
                }
                (None, None) => report.fine(STORED, "log", message),
            }
            last
        }
        Err(error) => {
            report.error(error.code().unwrap_or(STORED), "log", describe(&error), again);
            None
        }
    };
    let state = match state {
        Ok(state) => state,
        Err(error) => {
            report.error(STORED, "state", describe(&error), again);
            return None;
        }
    };
    let applied = state.applied.map_or("none".to_owned(), |index| index.to_string());
    let message = format!("position {}, applied entry {applied}", state.state.position());
    match (state.applied, last) {
        (Some(applied), Some(last)) if applied > last && node.running.is_none() => {
            let message = format!("{message}, but the log ends at {last}: the log or the state has been replaced");
            report.error(STORED, "state", message, again);
        }
        _ => report.fine(STORED, "state", message),
    }
    // The stored time is behind after any outage, so only the other direction is a finding.
    if let Some(skew @ Skew::Ahead(_)) = Skew::of(state.state.time_ms(), (selvedge_proto::tls::system_time())()) {
        report.error(Skew::CODE, "cluster time", skew.message(&config.name), skew.next());
    }
    snapshots(config, report);
    Some(state)
}

fn snapshots(config: &Valid<Config>, report: &mut Report) {
    let [log, _] = inspect::databases(&config.data_dir);
    let entries = |dir: std::path::PathBuf| std::fs::read_dir(dir).into_iter().flatten().filter_map(Result::ok);
    let log_bytes: u64 = entries(log).filter_map(|file| Some(file.metadata().ok()?.len())).sum();
    let snapshots = entries(config.data_dir.join("snapshots"));
    let newest = snapshots.filter_map(|entry| machine::age(&entry.path())).min();
    let age = newest.as_ref().map_or("none since the last start".to_owned(), |(_, ago)| format!("{ago} ago"));
    let message = format!("last snapshot: {age}; log size: {}", bytes(log_bytes));
    // Twice what triggers a snapshot, plus what the database itself keeps.
    if log_bytes > 4 * LogLimits::default().snapshot_bytes {
        let next = "check the broker's log for why snapshots fail or the log is not truncated";
        report.warn(SNAPSHOT, "snapshot", message, next);
    } else {
        report.fine(SNAPSHOT, "snapshot", message);
    }
}

/// Checks roles, voters and regions.
pub(super) fn shape(config: &Valid<Config>, node: &Node, stored: Option<&AtRest>, report: &mut Report) {
    let Some(stored) = stored.filter(|stored| stored.state.cluster().is_some()) else { return };
    let brokers: Vec<rows::Broker> = stored.state.rows::<rows::Broker>().filter(|broker| !broker.removed).collect();
    let has = |broker: &rows::Broker, role: BrokerRole| broker.roles.contains(&(role as i32));
    roles(&brokers, &has, node, report);
    voters(&brokers, stored, report);
    lease(config, stored, report);
    rules(stored, report);
    if stored.state.rolled_back_ms().is_some() {
        use selvedge_domain::rolled_back::{CAUSE, CURE};
        report.error("SE0150", "history", CAUSE, CURE);
    }
    secrets(&brokers, stored, node, report);
    let declared: BTreeSet<String> = stored.state.rows::<rows::Region>().map(|region| region.name).collect();
    let used: BTreeSet<&String> = brokers.iter().map(|broker| &broker.region).chain([&config.region]).collect();
    let unknown: Vec<&str> = used.iter().filter(|name| !declared.contains(**name)).map(|name| name.as_str()).collect();
    if unknown.is_empty() {
        report.fine(VOTERS, "regions", format!("{} in use, all with coordinates", used.len()));
    } else {
        let message =
            format!("`{}` has no coordinates: routing cannot take distance into account", unknown.join("`, `"));
        report.warn(VOTERS, "regions", message, "apply a `kind: Region` with latitude and longitude for each");
    }
    if let Some(own) = brokers.iter().find(|broker| broker.node == node.id)
        && (own.region != config.region || own.name != config.name || own.host != config.host)
    {
        let message =
            "`name`, `region` or `host` in the configuration differs from the value registered in the cluster";
        report.note(VOTERS, "regions", format!("{message}; the next start updates them"));
    }
}

fn roles(brokers: &[rows::Broker], has: &impl Fn(&rows::Broker, BrokerRole) -> bool, node: &Node, report: &mut Report) {
    let issuers: Vec<&str> =
        brokers.iter().filter(|broker| has(broker, BrokerRole::Issuer)).map(|broker| broker.name.as_str()).collect();
    if issuers.len() < ISSUERS_MIN {
        let message = format!("{} broker(s) can sign certificates ({})", issuers.len(), issuers.join(", "));
        let next =
            "add a second broker with the `issuer` role: without an issuer, enrolment and certificate renewal fail";
        report.warn(ROLES, "issuers", message, next);
    } else {
        report.fine(ROLES, "issuers", issuers.join(", "));
    }
    let own = brokers.iter().find(|broker| broker.node == node.id);
    if own.is_some_and(|own| has(own, BrokerRole::Issuer)) && !node.is_issuer {
        let message = "the cluster lists this broker as an issuer, but it has no usable CA keys";
        report.warn(
            ROLES,
            "issuers",
            message,
            "join this broker again as an issuer, or restore its seal (`seal.file`, `seal.env`)",
        );
    }
    let all = [BrokerRole::Voter, BrokerRole::Issuer, BrokerRole::Web, BrokerRole::Edge];
    let everything = brokers.iter().all(|broker| all.iter().all(|role| has(broker, *role)));
    if everything && brokers.len() <= SMALL_CLUSTER_MAX {
        let message = "every broker has every role: fine for a small cluster, but a compromised edge broker also \
            exposes a voter and the CA keys";
        report.note(ROLES, "roles", message);
    } else {
        let names = |role| brokers.iter().filter(|broker| has(broker, role)).count();
        let [voters, issuers, web, edge] = all.map(names);
        report.fine(ROLES, "roles", format!("{voters} voter, {issuers} issuer, {web} web, {edge} edge"));
    }
}

fn voters(brokers: &[rows::Broker], stored: &AtRest, report: &mut Report) {
    let count = stored.voters.len();
    let learners = stored.learners.len();
    let bears = count.saturating_sub(1) / 2;
    let message = format!("{count} voter(s), {learners} learner(s): tolerates the loss of {bears}");
    match count {
        0 => return report.note(VOTERS, "voters", "this broker does not know the voters yet"),
        1 => report.note(VOTERS, "voters", format!("{message}; for high availability, run three or five voters")),
        even if even % 2 == 0 => {
            let next = "promote or remove one broker: an even number of voters adds a point of failure without \
                adding fault tolerance";
            report.warn(VOTERS, "voters", message, next);
        }
        _ => report.fine(VOTERS, "voters", message),
    }
    let mut regions: BTreeMap<&str, usize> = BTreeMap::new();
    for voter in brokers.iter().filter(|broker| stored.voters.contains(&broker.node)) {
        *regions.entry(&voter.region).or_default() += 1;
    }
    let Some((region, most)) = regions.iter().max_by_key(|(_, voters)| **voters) else { return };
    if count > 1 && regions.len() == 1 {
        report.note(
            VOTERS,
            "voters",
            format!("all voters are in `{region}`: the cluster does not survive the loss of that region"),
        );
    } else if count > 1 && *most > count / 2 {
        let message =
            format!("{most} of {count} voters are in `{region}`: the cluster loses quorum if that region fails");
        report.warn(VOTERS, "voters", message, "spread the voters so that no region has a majority");
    }
}

/// The lease is one setting for the cluster, but how long an election takes is in each broker's file.
fn lease(config: &Valid<Config>, stored: &AtRest, report: &mut Report) {
    let Some(rows::Cluster { lease_ms, hold_ms, .. }) = stored.state.cluster() else { return };
    let least_ms = config.preset.lease_ms_min();
    if lease_ms < least_ms {
        let message =
            format!("{lease_ms} ms is shorter than an election may take: sessions may pause during leader elections");
        let next = format!(
            "run `selvedge cluster settings --lease {least_ms}ms --hold {hold_ms}ms`, or choose a longer lease"
        );
        report.warn(LEASE, "length of the lease", message, next);
    }
}

/// An upgraded cluster keeps its version until an owner finalises the upgrade.
fn rules(stored: &AtRest, report: &mut Report) {
    let version = stored.state.version();
    if stored.state.needs_conversion() {
        let message =
            format!("a release before 0.6.0 wrote this data (cluster version {version}), and it is not converted yet");
        report.warn(
            CONVERSION,
            "rules",
            message,
            "stop all brokers, install this release on each, then start them".to_owned(),
        );
    } else if version < VERSION {
        let message = format!("the cluster version is {version}, and this build supports {VERSION}");
        let next = "once every broker runs this build, finalise the upgrade with `selvedge cluster finalise`; \
            this cannot be undone";
        report.note(RULES, "rules", format!("{message}; {next}"));
    } else {
        report.fine(RULES, "rules", format!("the cluster version is {version}"));
    }
}

/// Checks the keys that seal secrets: a broker that lacks one cannot use them.
fn secrets(brokers: &[rows::Broker], stored: &AtRest, node: &Node, report: &mut Report) {
    let state = &stored.state;
    if let Err(message) = &node.sealing_key
        && brokers.iter().any(|broker| broker.node == node.id)
    {
        let next = "restore this broker's seal, or replace the broker; if it is the only one, restore a backup";
        return report.error(SECRETS, "secret keys", message, next);
    }
    let keys: Vec<rows::SecretKey> = state.rows().collect();
    if keys.is_empty() {
        return report.note(SECRETS, "secret keys", "none yet: a broker with the `web` role creates them");
    }
    let now_ms = state.time_ms();
    let (mut lacking, mut is_late) = (BTreeSet::new(), false);
    for key in &keys {
        for broker in key.lacking(state) {
            is_late |= now_ms > key.made_ms.max(broker.joined_ms) + SHARING_MS;
            lacking.insert(broker.name);
        }
    }
    if lacking.is_empty() {
        return report.fine(SECRETS, "secret keys", format!("{} keys; no broker is missing a key", keys.len()));
    }
    let names = lacking.into_iter().collect::<Vec<_>>().join("`, `");
    let message = format!("cluster keys are missing on `{names}`");
    if is_late {
        let next = "start a broker that has the keys: it shares them with the other running brokers within seconds";
        report.warn(SECRETS, "secret keys", message, next);
    } else {
        report.note(
            SECRETS,
            "secret keys",
            format!("{message}: the keys are being distributed, which takes a few seconds"),
        );
    }
}

/// Verifies every byte of the audit journal.
pub(super) async fn journal(config: &Valid<Config>, report: &mut Report) {
    let root = inspect::audit(&config.data_dir);
    if !root.exists() {
        return report.note(AUDIT, "audit journal", "none yet");
    }
    if let Some(gap) = crate::audit::open_gap(&root) {
        report.error("SE0201", "audit journal", format!("cannot be written: {}", gap.error), "see the runbook");
    }
    let Ok(verified) = tokio::task::spawn_blocking(move || audit::verify(&root)).await else {
        return report.error(
            AUDIT,
            "audit journal",
            "internal error while reading the audit log",
            "keep the directory for a bug report",
        );
    };
    match verified {
        Ok(verified) => {
            for broken in &verified.broken {
                report.error(AUDIT, "audit journal", broken.to_string(), "do not modify the files; see the runbook");
            }
            if verified.broken.is_empty() {
                let (records, streams) = (verified.records(), verified.streams.len());
                report.fine(AUDIT, "audit journal", format!("{records} records in {streams} streams are intact"));
            }
        }
        Err(error) => {
            report.error(
                error.code().unwrap_or(AUDIT),
                "audit journal",
                describe(&error),
                "check that the audit directory is readable",
            );
        }
    }
}
