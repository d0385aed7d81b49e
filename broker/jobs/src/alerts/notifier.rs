//! Keeps every notification channel up to date with a tracker, each in its own task.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use selvedge_broker_core::background;
use selvedge_domain::Id;
use selvedge_proto::jobs::{self, Job};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::CHECKS_PER_MINUTE;
use super::digest::digest;
use super::ledger::Ledger;
use super::tracker::{Observation, Thresholds, Tracker};
use crate::{JobsContext, notify};

const THRESHOLDS: Thresholds = Thresholds {
    raise_checks: CHECKS_PER_MINUTE,
    resolve_checks: CHECKS_PER_MINUTE,
    resolve_checks_max: 30 * CHECKS_PER_MINUTE,
};

/// Dropping this ends the tasks once they have finished and recorded their current delivery.
pub(super) struct Notifier {
    tracker: watch::Sender<Tracker>,
    tasks: BTreeMap<Id, JoinHandle<()>>,
    local_dir: Option<PathBuf>,
}

impl Notifier {
    /// The ledgers are files in `local_dir`, or else replicated.
    pub(super) fn new(local_dir: Option<PathBuf>) -> Self {
        Self { tracker: watch::Sender::new(Tracker::new(THRESHOLDS)), tasks: BTreeMap::new(), local_dir }
    }

    /// Adds a check. Never waits for a channel.
    pub(super) fn observe(&mut self, context: &Arc<JobsContext>, observation: Observation) {
        self.tasks.retain(|_, task| !task.is_finished());
        for channel in notify::alert_channels(&context.cluster.state()) {
            self.tasks.entry(channel).or_insert_with(|| {
                let file = self.local_dir.as_ref().map(|dir| dir.join(format!("alerts-{channel}.json")));
                let state = (context.clone(), file, self.tracker.subscribe());
                let start = move |(context, file, tracker)| deliver(context, channel, file, tracker);
                jobs::start(Job::restarting("alert-delivery", state, start).on(background::handle()))
            });
        }
        self.tracker.send_modify(|tracker| tracker.observe(observation, context.cluster.now_ms()));
    }
}

async fn deliver(context: Arc<JobsContext>, channel: Id, file: Option<PathBuf>, mut tracker: watch::Receiver<Tracker>) {
    let mut ledger = match file {
        Some(path) => Ledger::local(path).await,
        None => Ledger::replicated(Some(channel)),
    };
    let mut pause_checks = 0_u32;
    while tracker.changed().await.is_ok() && notify::alert_channels(&context.cluster.state()).contains(&channel) {
        pause_checks = pause_checks.saturating_sub(1);
        let reported = ledger.reported(&context.cluster).await;
        let changes = tracker.borrow().changes(reported);
        if changes.is_empty() || pause_checks > 0 {
            continue;
        }
        let message = digest(&changes, context.anchors.trust_domain(), notify::console_url(&context));
        if notify::send_alert(&context, channel, &message).await {
            ledger.record(&context.cluster, changes).await;
        }
        pause_checks = CHECKS_PER_MINUTE;
    }
}
