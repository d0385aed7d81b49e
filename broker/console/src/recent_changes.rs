//! The overview's recent changes, in the audit page's sentences.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use selvedge_api::audit::{AuditLine, FoundList};
use selvedge_api::config::{RevisionList, RevisionView};
use selvedge_api::record::AdminChange;
use selvedge_broker_web::ask::Answers;
use selvedge_domain::words;
use serde_json::{Value, json};

use crate::audit::admin_changes;
use crate::frame::{When, link, plain};

/// Lines about revisions, and as many about other changes.
pub(super) const CHANGES_SHOWN: usize = 5;
/// Revisions have no position, so they are matched with audit records by time.
const RECORD_DELAY_MS_MAX: u64 = 1_000;

pub(super) struct RecentChange {
    pub sentence: String,
    /// Other objects of the revision, or earlier changes of the same kind by the same actor.
    pub more: usize,
    pub link: String,
    pub when: When,
    at_ms: u64,
}

/// Revisions, and what administrators and directories did besides, latest first.
pub(super) fn list(revisions: &RevisionList, records: &Answers<FoundList>, now_ms: u64) -> Vec<RecentChange> {
    let mut found = admin_changes(records);
    found.sort_by_key(|(line, _)| Reverse(line.time_ms));
    found.retain(|(_, record)| is_notable(record));
    // A revision without objects is a side effect, and the record of its cause says more.
    let is_repeated = |row: &RevisionView| {
        row.changed.is_empty()
            && found.iter().any(|(line, record)| {
                record.actor_name == row.actor_name && line.time_ms.abs_diff(row.time_ms) < RECORD_DELAY_MS_MAX
            })
    };
    let revisions = Vec::from_iter(revisions.revisions.iter().filter(|row| !is_repeated(row)));
    let mut groups = BTreeMap::<_, RecentChange>::new();
    for (line, record) in found {
        let key = (made_active(&record), record.actor, record.action);
        groups.entry(key).and_modify(|latest| latest.more += 1).or_insert_with(|| of_record(line, now_ms));
    }
    let mut changes = Vec::from_iter(groups.into_values());
    changes.sort_by_key(|change| Reverse(change.at_ms));
    changes.truncate(CHANGES_SHOWN);
    changes.extend(revisions.into_iter().map(|row| of_revision(row, now_ms)));
    changes.sort_by_key(|change| Reverse(change.at_ms));
    changes
}

fn is_notable(record: &AdminChange) -> bool {
    if record.outcome != "done" || record.part > Some(1) {
        return false;
    }
    match record.action.as_str() {
        "user.patch" | "user.replace" => made_active(record).is_some(),
        "enrol" => record.changes.iter().any(|change| change.kind == "broker" && change.change == "created"),
        "user.add" | "user.import" | "user.create" | "user.delete" | "user.sign_out" | "revoke" => true,
        "user.end_date" | "user.expire" | "membership.expire" => true,
        "user.disable" | "user.enable" | "device.disable" | "device.enable" => true,
        "broker.remove" | "broker.drain" | "broker.undrain" | "broker.promote" | "broker.demote" => true,
        "cluster.autopilot" | "cluster.raise_version" => true,
        "connector.delete" | "connector.move" | "gateway.delete" | "agent.delete" | "portal.delete" => true,
        _ => false,
    }
}

fn made_active(record: &AdminChange) -> Option<bool> {
    record.changes.iter().find_map(|change| change.active())
}

fn of_record(line: &AuditLine, now_ms: u64) -> RecentChange {
    RecentChange {
        sentence: words::sentence(&line.record, &line.names),
        more: 0,
        link: link("/console/audit/record", &[("stream", &line.stream), ("seq", &line.seq.to_string())]),
        when: When::new(line.time_ms, now_ms),
        at_ms: line.time_ms,
    }
}

fn of_revision(row: &RevisionView, now_ms: u64) -> RecentChange {
    // The revision's audit record may be older than the search, or on a removed broker.
    let first = Vec::from_iter(row.changed.first());
    let record = json!({
        "kind": "admin.change", "action": "apply", "outcome": "done", "target": "an update of policy references",
        "actor_name": row.actor_name, "reason": row.reason, "changes": first,
    });
    RecentChange {
        sentence: plain(&words::sentence(&record, &Value::Null)),
        more: row.changed.len().saturating_sub(1),
        link: link("/console/policies/change", &[("revision", &row.revision.to_string())]),
        when: When::new(row.time_ms, now_ms),
        at_ms: row.time_ms,
    }
}
