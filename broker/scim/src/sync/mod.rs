//! What brokers know about `selvedge directory sync`: who has each directory's lease, and how the last run ended.
//!
//! **Invariant:** this is soft state. A broker keeps the reports that it receives, and asks the others for theirs.
//! Brokers that cannot reach each other may give the lease to two instances, so a sync must be safe without it.

mod activity;
pub mod health;
pub(crate) mod routes;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures::future::join_all;
use parking_lot::Mutex;
use selvedge_api::sync::{SyncReport, SyncStatus};
use selvedge_domain::Id;
use selvedge_domain::rows::{Broker, BrokerRole, Directory};
use selvedge_proto::relay::SyncsRequest;
use selvedge_proto::relay::admin_client::AdminClient;

use crate::ScimContext;
use activity::Activity;

/// How long another broker may take to answer.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// The activity of each synchronisation, by the ID in its row.
pub struct Syncs {
    started: Instant,
    known: Mutex<BTreeMap<Id, Activity>>,
}

impl Default for Syncs {
    fn default() -> Self {
        Self { started: Instant::now(), known: Mutex::default() }
    }
}

impl Syncs {
    /// Records a report. Returns true if it has a new run.
    pub fn record(&self, sync: Id, report: &SyncReport, now_ms: u64) -> bool {
        self.known.lock().entry(sync).or_insert_with(|| Activity::new(now_ms)).record(report, now_ms)
    }

    /// Without any report, this broker has been waiting for a run since it started.
    pub(crate) fn activity(&self, sync: Id, now_ms: u64) -> Activity {
        let known = self.known.lock().get(&sync).cloned();
        known.unwrap_or_else(|| Activity::new(now_ms.saturating_sub(self.started.elapsed().as_secs() * 1_000)))
    }

    /// The answer to another broker.
    pub fn encoded(&self) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec(&*self.known.lock())
    }
}

/// Learns the reports that other brokers have received.
pub async fn gather(context: &ScimContext) {
    if expected(context).is_empty() {
        return;
    }
    let mut asked = Vec::new();
    for broker in context.cluster.state().rows::<Broker>() {
        if !broker.removed && broker.has(BrokerRole::Web) && broker.node != context.cluster.node() {
            asked.push(ask(context, broker.node, SyncsRequest { refresh: false }));
        }
    }
    let answers = join_all(asked).await;
    let mut known = context.syncs.known.lock();
    let now_ms = context.cluster.now_ms();
    for (id, theirs) in answers.into_iter().flatten().flatten() {
        known.entry(id).or_insert_with(|| Activity::new(now_ms)).merge(theirs, now_ms);
    }
    let expected = expected(context);
    known.retain(|id, _| expected.contains(id));
    known.values_mut().for_each(|activity| activity.expire(now_ms));
}

/// Has the other brokers learn a new run, so that it outlasts a restart of this one.
pub(crate) async fn announce(context: &ScimContext) {
    let mut asked = Vec::new();
    for broker in context.cluster.state().rows::<Broker>() {
        if !broker.removed && broker.node != context.cluster.node() {
            asked.push(ask(context, broker.node, SyncsRequest { refresh: true }));
        }
    }
    join_all(asked).await;
}

/// The status as of the last [`gather`]; none if the directory is not synchronised.
pub fn status(context: &ScimContext, directory: &Directory) -> Option<SyncStatus> {
    let row = directory.sync.as_deref()?;
    let now_ms = context.cluster.now_ms();
    let activity = context.syncs.activity(row.id, now_ms);
    let running = activity.running(now_ms);
    let last = activity.last.as_ref();
    Some(SyncStatus {
        directory: directory.name.clone(),
        expected: true,
        source: row.source.clone(),
        interval_s: row.interval_s,
        host: running.first().map(|holder| &holder.host).or(last.map(|last| &last.host)).cloned(),
        running: !running.is_empty(),
        standby: running.iter().skip(1).map(|instance| instance.host.clone()).collect(),
        late: activity.is_late(row, now_ms),
        last_run: last.map(|last| last.run.clone()),
        last_run_ms: last.map(|last| last.at_ms),
        confirmed: row.confirmed.clone(),
    })
}

fn expected(context: &ScimContext) -> BTreeSet<Id> {
    context.cluster.state().rows::<Directory>().filter_map(|row| row.sync).map(|sync| sync.id).collect()
}

/// None if the broker does not answer, which `broker_silent` reports.
async fn ask(context: &ScimContext, node: u64, request: SyncsRequest) -> Option<BTreeMap<Id, Activity>> {
    let mut client = AdminClient::new(context.cluster.channel(node));
    let reply = tokio::time::timeout(ASK_TIMEOUT, client.syncs(request)).await.ok()?.ok()?;
    serde_json::from_slice(&reply.into_inner().body).ok()
}
