//! The problems that one destination has been told about.
//!
//! If they cannot be stored, they stay in memory: a full disk must neither stop alerts nor repeat them.

use std::io;
use std::path::PathBuf;

use selvedge_cluster::{Cluster, ProposeError};
use selvedge_domain::command::RecordAlerts;
use selvedge_domain::rows::OpenAlert;
use selvedge_domain::{Asker, Body, Id, State};
use selvedge_proto::state_file;

use super::tracker::{Alert, Alerts, Change, Problem, apply, by_key};

/// Alerts in one log command.
const BATCH_MAX: usize = 256;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Propose(#[from] Box<ProposeError>),
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
}

pub(super) struct Ledger {
    store: Store,
    alerts: Alerts,
    is_saved: bool,
}

enum Store {
    Cluster(Option<Id>),
    File(PathBuf),
}

impl Ledger {
    /// The ledger of a channel, or else of the audit log, in the cluster's state.
    pub(super) fn replicated(channel: Option<Id>) -> Self {
        Self { store: Store::Cluster(channel), alerts: Alerts::new(), is_saved: true }
    }

    /// A ledger in a file, which needs no quorum.
    pub(super) async fn local(path: PathBuf) -> Self {
        let file = path.clone();
        let read = move || state_file::or_report(state_file::json::<Vec<Alert>>(&file, "alerts may be repeated once"));
        let alerts = by_key(tokio::task::spawn_blocking(read).await.ok().flatten().unwrap_or_default());
        Self { store: Store::File(path), alerts, is_saved: true }
    }

    /// The reported problems, including those of an earlier leader. Retries a failed save.
    pub(super) async fn reported(&mut self, cluster: &Cluster) -> &Alerts {
        if !self.is_saved {
            if let Err(error) = self.save(cluster).await {
                tracing::debug!(%error, "still cannot store which alerts were sent");
            }
        } else if let Store::Cluster(channel) = self.store {
            self.alerts = read_rows(&cluster.state(), channel);
        }
        &self.alerts
    }

    /// Notes that the destination has accepted these changes.
    pub(super) async fn record(&mut self, cluster: &Cluster, changes: Vec<Change>) {
        if changes.is_empty() {
            return;
        }
        apply(&mut self.alerts, changes);
        self.is_saved = false;
        if let Err(error) = self.save(cluster).await {
            tracing::warn!(%error, "cannot store which alerts were sent; a restart or a new leader may repeat them");
        }
    }

    async fn save(&mut self, cluster: &Cluster) -> Result<(), Error> {
        match &self.store {
            Store::Cluster(channel) => write_rows(cluster, *channel, &self.alerts).await?,
            Store::File(path) => {
                let json = serde_json::to_vec(&Vec::from_iter(self.alerts.values()))?;
                tokio::fs::write(path, json).await?;
            }
        }
        self.is_saved = true;
        Ok(())
    }
}

fn read_rows(state: &State, channel: Option<Id>) -> Alerts {
    let alert = |OpenAlert { kind, subject, message, since_ms, observer, .. }| Alert {
        problem: Problem { kind, subject, message, since_ms, next: String::new() },
        observer,
    };
    let prefix = OpenAlert::keys_of(channel);
    by_key(state.rows_under::<OpenAlert>(&prefix).map(alert))
}

async fn write_rows(cluster: &Cluster, channel: Option<Id>, alerts: &Alerts) -> Result<(), Error> {
    let stored = read_rows(&cluster.state(), channel);
    let mut commands = Vec::new();
    for rows in difference(channel, &stored, alerts).chunks(BATCH_MAX) {
        commands.push(RecordAlerts { raised: Vec::new(), resolved: rows.to_vec() });
    }
    for rows in difference(channel, alerts, &stored).chunks(BATCH_MAX) {
        commands.push(RecordAlerts { raised: rows.to_vec(), resolved: Vec::new() });
    }
    for command in commands {
        cluster.propose(Asker::BROKER, Body::RecordAlerts(command), None).await.map_err(Box::new)?;
    }
    Ok(())
}

/// The rows of the `alerts` that are not among `others`.
fn difference(channel: Option<Id>, alerts: &Alerts, others: &Alerts) -> Vec<OpenAlert> {
    let row = |alert: &Alert| {
        let Problem { kind, subject, message, since_ms, .. } = alert.problem.clone();
        OpenAlert { channel, kind, subject, message, since_ms, observer: alert.observer }
    };
    alerts.iter().filter(|(key, _)| !others.contains_key(*key)).map(|(_, alert)| row(alert)).collect()
}
