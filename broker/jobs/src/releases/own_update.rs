//! This broker's own update: passes the cluster's offer to the updater, and its status to the leader.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use parking_lot::Mutex;
use selvedge_api::health::Finding;
use selvedge_domain::command::Subject;
use selvedge_proto::control::{UpdatePhase, UpdateStatus};
use selvedge_proto::jobs;
use selvedge_proto::relay::BrokerUpdate;
use selvedge_update::{Chunks, Offer, Role, Source, Stage, Status, Unsupported, Updater, Version, host_id};

use super::folder;
use super::origin::{Origin, origins};
use super::peers::Peer;
use crate::JobsContext;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Updates this broker when its turn comes. Never returns.
pub async fn update_broker(context: Arc<JobsContext>, data_dir: PathBuf) {
    let updater = Updater::new(Role::Broker, &data_dir);
    tokio::join!(follow_cluster(&context, &updater), updater.run(AnyOrigin(context.clone())));
}

/// The status of every broker that answers, by node.
pub async fn broker_updates(context: &JobsContext) -> BTreeMap<u64, BrokerUpdate> {
    let ask = |peer: Peer| async move { Some((peer.node, peer.update().await?)) };
    let others = join_all(Peer::all(&context.cluster).into_iter().map(ask)).await;
    let own = context.release_status.update.lock().clone();
    others.into_iter().flatten().chain(own.map(|own| (context.cluster.node(), own))).collect()
}

async fn follow_cluster(context: &JobsContext, updater: &Updater) {
    let host = host_id();
    let status = updater.status();
    let mut ready_since: Option<Instant> = None;
    loop {
        let has_lease = context.cluster.lease().open();
        let is_working = has_lease && context.audit.failure().is_none();
        updater.set_connected(is_working);
        // Without a lease, this broker may have missed a pause.
        updater.offer(offer(context).filter(|_| has_lease));

        let is_ready = is_working && context.edge.as_ref().is_none_or(|edge| edge.drain_left().is_none());
        ready_since = is_ready.then(|| ready_since.unwrap_or_else(Instant::now));
        *context.release_status.update.lock() = Some(BrokerUpdate {
            build: selvedge_types::version().to_owned(),
            update: Some(report(&status.borrow(), host.as_deref())),
            is_ready,
            ready_ms: ready_since.map_or(0, |since| since.elapsed().as_millis() as u64),
        });
        jobs::pause(POLL_INTERVAL).await;
    }
}

fn offer(context: &JobsContext) -> Option<Offer> {
    let attempt = context.cluster.state().update_offer(Subject::Broker(context.cluster.node()))?;
    Some(Offer { version: attempt.version.parse().ok()?, attempt: attempt.number })
}

fn report(status: &Status, host: Option<&str>) -> UpdateStatus {
    let mut report = UpdateStatus {
        host: host.unwrap_or_default().to_owned(),
        unsupported: status.unsupported.as_ref().map_or_else(String::new, Unsupported::to_string),
        ..UpdateStatus::default()
    };
    if let Some(progress) = &status.progress {
        report.attempt = progress.attempt;
        report.version = progress.version.to_string();
        report.reason = progress.reason.clone();
        report.set_phase(match progress.stage {
            Stage::Downloading => UpdatePhase::Downloading,
            Stage::Installing => UpdatePhase::Installing,
            Stage::Updated => UpdatePhase::Done,
            Stage::Postponed => UpdatePhase::Postponed,
            Stage::Failed => UpdatePhase::Failed,
        });
    }
    report
}

/// Reads from wherever a file is, because the cache may not have it yet and brokers without the role `web` keep none.
struct AnyOrigin(Arc<JobsContext>);

impl Source for AnyOrigin {
    async fn fetch(&self, name: &str, round: usize) -> io::Result<Chunks> {
        let version = folder::version_of(name).ok_or(io::ErrorKind::InvalidInput)?;
        let source = self.0.cluster.state().update_source();
        let mut origins = origins(&self.0, &version, source.as_deref()).await.map_err(io::Error::other)?;
        origins.sort_by_key(|origin| !matches!(origin, Origin::Folder(path) if *path == self.0.site.release_cache));
        // Retries begin with the source URL, because every broker may have the same damaged file.
        let steps = round % origins.len();
        origins.rotate_right(steps);
        let mut failure = io::Error::new(io::ErrorKind::NotFound, "not found on any broker or at a source URL");
        for origin in &origins {
            match origin.open(name).await {
                Ok(chunks) => return Ok(chunks),
                Err(error) if error.is_missing(name) => {}
                Err(error) => failure = io::Error::other(error),
            }
        }
        Err(failure)
    }
}

/// What this broker's background tasks last found.
#[derive(Default)]
pub struct ReleaseStatus {
    /// Targets that it cannot serve.
    pub findings: Mutex<BTreeMap<Version, Finding>>,
    /// Its own update; none while it starts.
    pub update: Mutex<Option<BrokerUpdate>>,
}
