//! Sends health findings and their recovery to notification channels, and records changes of availability.
//!
//! The leader checks the cluster, a tracker debounces the results, and each destination is sent the difference between
//! those and its ledger. There is no queue: a destination that was down gets the current state, not the history.
//!
//! **Invariant:** a ledger changes only after its destination has accepted the news. A crash in between repeats a
//! message, and never loses a problem that still exists.
//! **Invariant:** neither a check nor another channel waits for a channel.

mod availability;
mod check;
mod digest;
mod ejections;
mod ledger;
mod notifier;
mod quorum;
mod tracker;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use selvedge_broker_context::ANSWER_TIMEOUT;
use selvedge_domain::state::Table;
use selvedge_proto::jobs;
use tokio::task::JoinError;
use tokio::time::MissedTickBehavior;

use crate::{JobsContext, notify};
pub use availability::{measure_availability, record_availability};
pub use ejections::record_ejections;
use notifier::Notifier;
pub use quorum::{record_autopilot, record_outages};
use tracker::Observation;

const CHECKS_PER_MINUTE: u32 = 4;
const CHECK_INTERVAL: Duration = Duration::from_secs(60 / CHECKS_PER_MINUTE as u64);
const TEST_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Sends alerts and heartbeats whenever there is a notification channel.
///
/// Alerts about a lost quorum are remembered in `node_dir`. With `is_test`, a minute passes in four seconds.
pub async fn watch(context: Arc<JobsContext>, node_dir: PathBuf, is_test: bool) -> Result<(), JoinError> {
    let interval = if is_test { TEST_CHECK_INTERVAL } else { CHECK_INTERVAL };
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut watcher = None;
    let mut outage = context.outage.subscribe();
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            _ = outage.changed() => {}
        }
        jobs::next_round_in(interval);
        if context.cluster.state().count(Table::Channel) == 0 {
            watcher = None;
        } else {
            watcher
                .get_or_insert_with(|| Watcher::new(&node_dir))
                .check(&context, interval.min(ANSWER_TIMEOUT))
                .await?;
        }
    }
}

struct Watcher {
    /// Every broker watches the quorum, because no leader is left to report its loss.
    quorum: Notifier,
    /// Set while this broker leads.
    health: Option<Notifier>,
    checks_until_heartbeat: u32,
}

impl Watcher {
    fn new(node_dir: &Path) -> Self {
        Self { quorum: Notifier::new(Some(node_dir.to_owned())), health: None, checks_until_heartbeat: 0 }
    }

    async fn check(&mut self, context: &Arc<JobsContext>, timeout: Duration) -> Result<(), JoinError> {
        self.checks_until_heartbeat = self.checks_until_heartbeat.saturating_sub(1);
        // Also brings the ledgers up to date, and keeps a deposed leader from sending.
        let is_outage = *context.outage.borrow();
        let has_quorum = !is_outage && context.cluster.linearizable(timeout).await.is_ok();
        let observation = if has_quorum { Observation::default() } else { check::lost_quorum(context) };
        // Users are refused already, so there is nothing left to confirm.
        self.quorum.observe(context, Observation { is_confirmed: is_outage, ..observation });
        if !context.cluster.leads() {
            self.health = None;
        } else if has_quorum {
            self.check_as_leader(context, timeout).await?;
        }
        Ok(())
    }

    async fn check_as_leader(&mut self, context: &Arc<JobsContext>, timeout: Duration) -> Result<(), JoinError> {
        if notify::alert_channels(&context.cluster.state()).is_empty() {
            self.health = None;
        } else {
            let observation = check::cluster(context, timeout).await?;
            self.health.get_or_insert_with(|| Notifier::new(None)).observe(context, observation);
        }
        if self.checks_until_heartbeat == 0 && context.cluster.lease().open() {
            notify::heartbeat(context);
            self.checks_until_heartbeat = CHECKS_PER_MINUTE;
        }
        Ok(())
    }
}
