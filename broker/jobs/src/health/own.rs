//! Findings that each broker can make only about itself: its disk, its journal, its threads, and its links to others.

use std::time::Duration;

use futures::future::join_all;
use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_broker_audit::retention::{Consequence, Outlook};
use selvedge_domain::rows::{Broker, BrokerRole};
use selvedge_domain::words::{size, span};
use selvedge_proto::relay::FindingsRequest;
use selvedge_proto::relay::admin_client::AdminClient;

use super::of_receiver;
use crate::JobsContext;

const HOUR_S: u64 = 3_600;

/// How long a broker without the role `web` may take to answer.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks the brokers that administrators cannot ask themselves. One that does not answer has a finding for that.
pub(crate) async fn of_brokers_without_web(context: &JobsContext) -> Vec<Finding> {
    let ask = |broker: Broker| async move {
        let mut client = AdminClient::new(context.cluster.channel(broker.node));
        let reply = tokio::time::timeout(ASK_TIMEOUT, client.findings(FindingsRequest {})).await.ok()?.ok()?;
        serde_json::from_slice::<Vec<Finding>>(&reply.into_inner().body).ok()
    };
    let state = context.cluster.state();
    let asked: Vec<_> =
        state.rows::<Broker>().filter(|row| !row.removed && !row.has(BrokerRole::Web)).map(ask).collect();
    join_all(asked).await.into_iter().flatten().flatten().collect()
}

/// Reads the audit journal.
pub(crate) fn findings(context: &JobsContext) -> Vec<Finding> {
    let (state, status) = (context.cluster.state(), context.cluster.status());
    let broker = &*state.broker(status.node).map(|broker| broker.name).unwrap_or_default();
    let examine = |receiver| of_receiver(&state, &context.exporter, &receiver, broker, status.now_ms);
    let mut findings = Vec::from_iter(state.rows().flat_map(examine));
    findings.extend(crate::notify::findings(context, broker));
    findings.extend(super::shut_outs::held(context, &state, broker));
    findings.extend(context.release_status.findings.lock().values().cloned());
    findings.extend(crate::ca::health::root_key_finding(context, broker));
    if let Some(skew) = selvedge_cluster::Skew::of(context.cluster.now_ms(), context.cluster.wall_ms()) {
        findings.push(Finding::new(FindingKind::ClockSkew, Subject::Broker(broker), skew.message(broker), skew.next()));
    }
    if selvedge_cluster::planted::is("health-ignores-disks") {
        return findings;
    }
    if status.no_room {
        let message = format!("the disk of broker `{broker}` is nearly full");
        findings.push(Finding::new(FindingKind::DiskFull, Subject::Broker(broker), message, "see the runbook SE0110"));
    }
    if let Some(gap) = context.audit.failure() {
        let message = format!("broker `{broker}` cannot write audit records and admits no sessions ({})", gap.error);
        let finding =
            Finding::new(FindingKind::AuditUnwritable, Subject::Broker(broker), message, "see the runbook SE0201");
        findings.push(finding.since(Some(gap.since_ms)));
    }
    // A full disk has its own findings.
    if let Some(error) = context.totals.failure().filter(|_| !status.no_room && context.audit.failure().is_none()) {
        let message = format!("broker `{broker}` cannot update its totals for charts and access reviews ({error})");
        let next = "check its disk; if `audit-totals` in its data directory is corrupt, move it away to rebuild it \
             from the audit log";
        findings.push(Finding::new(FindingKind::TotalsFailing, Subject::Broker(broker), message, next));
    }
    // Retention may be deleting a segment just now; the next request sees the rest.
    let outlook = context.audit.outlook(&state).ok().flatten();
    let is_news = |outlook: &Outlook| outlook.consequence != Consequence::FillsDisk || !outlook.within.is_zero();
    findings.extend(outlook.filter(is_news).map(|outlook| filling(outlook, broker)));
    let jobs = context.cluster.jobs().statuses();
    findings.extend(jobs.into_iter().filter_map(|job| super::jobs::finding(job, broker)));
    findings.extend(context.shed.lock().finding(broker));
    if let Some(stuck) = context.workers.stuck_for() {
        let stuck_ms = stuck.as_secs() * 1_000;
        let message = format!("a thread of broker `{broker}` has been busy with one task for {}", span(stuck_ms));
        let next = format!("run `selvedge cluster drain {broker}`, restart it, and report this with its log");
        findings.push(
            Finding::new(FindingKind::BrokerStuck, Subject::Broker(broker), message, next)
                .since(status.now_ms.checked_sub(stuck_ms)),
        );
    }
    let name = |node| state.broker(node).map_or_else(|| node.to_string(), |row| row.name);
    for (to, via) in status.members.iter().filter_map(|member| Some((name(member.node), name(member.via?)))) {
        let message = format!("broker `{broker}` reaches `{to}` only through `{via}`");
        let next = format!("check the network from `{broker}` to the peer listener of `{to}`");
        findings.push(Finding::new(FindingKind::BrokerDetour, Subject::Remote { name: &to, broker }, message, next));
    }
    findings
}

fn filling(Outlook { consequence, within, bytes_per_day }: Outlook, broker: &str) -> Finding {
    let when = match within.as_secs() / HOUR_S {
        0 => "has started, or is about to start, to".to_owned(),
        hours @ 1..48 => format!("will, in about {hours} h,"),
        hours => format!("will, in about {} days,", hours / 24),
    };
    let behind = "fix or delete the lagging receiver (see `selvedge receiver list`), or raise `audit.max_size`";
    let alone = "raise `audit.max_size`, lower `audit.max_age`, or add a log receiver that gets all records";
    let (what, next) = match consequence {
        Consequence::RefusesForReceiver => ("refuse sessions, because a log receiver is behind", behind),
        Consequence::DeletesUndelivered => {
            ("delete audit records that have not been delivered to a log receiver", behind)
        }
        Consequence::RefusesForAge => ("refuse sessions, because its audit log is full", alone),
        Consequence::DeletesEarly => ("delete the only copy of audit records before `audit.max_age`", alone),
        Consequence::FillsDisk => ("fill its disk with audit records", "lower `audit.max_size`, or enlarge the disk"),
    };
    let message = format!("broker `{broker}` {when} {what}; its audit log grows by {} a day", size(bytes_per_day));
    Finding::new(FindingKind::AuditFilling, Subject::Broker(broker), message, next)
}
