//! Brings what this broker has seen of directories into the log. Requests fail most when there is no quorum, so until then it is
//! kept in a file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_domain::command::RecordProvisioning;
use selvedge_domain::rows::{Directory, FailedRequest, Provisioning};
use selvedge_domain::{Asker, Body, Id, State};
use selvedge_proto::{jobs, private_file, state_file};

use crate::ScimContext;

const FILE: &str = "scim-failures.json";
const CURE: &str = "search the audit log for SCIM requests that failed during the last outage";
const INTERVAL: Duration = Duration::from_millis(500);

/// What the log does not have yet.
#[derive(Default)]
pub(crate) struct Unreported {
    /// By directory.
    reports: Mutex<BTreeMap<Id, Provisioning>>,
    /// The file and its content, once it has been read. Locked while it is written.
    saved: tokio::sync::Mutex<Option<(PathBuf, Vec<Provisioning>)>>,
}

impl Unreported {
    pub(super) fn succeeded(&self, directory: Id, at_ms: u64) {
        self.change(directory, |report| report.contact_ms = at_ms);
    }

    /// Returns true if the same request had not just failed already.
    pub(super) fn failed(&self, directory: Id, failure: FailedRequest) -> bool {
        self.change(directory, |report| report.add(failure))
    }

    /// A directory's stored row, with what this broker knows besides, and only the open failures.
    pub(super) fn current(&self, state: &State, directory: Id) -> Provisioning {
        let own = self.reports.lock().get(&directory).cloned().unwrap_or_default();
        let mut row = Provisioning::of(state, directory);
        row.merge(state, &own);
        row
    }

    /// Writes the failures to the file, unless it has them.
    pub(super) async fn save(&self) {
        let mut file = self.saved.lock().await;
        let Some((path, saved)) = &mut *file else { return };
        let reports =
            Vec::from_iter(self.reports.lock().values().filter(|report| !report.failures.is_empty()).cloned());
        if reports != *saved {
            match write(path, &reports).await {
                Ok(()) => *saved = reports,
                Err(error) => tracing::debug!(%error, "cannot save failed SCIM requests; retrying"),
            }
        }
    }

    fn change<T>(&self, directory: Id, change: impl FnOnce(&mut Provisioning) -> T) -> T {
        let empty = || Provisioning { id: Some(directory), ..Provisioning::default() };
        change(self.reports.lock().entry(directory).or_insert_with(empty))
    }

    /// Forgets the failures up to a time.
    fn forget(&self, directory: Id, upto_ms: u64) {
        self.change(directory, |own| {
            own.failures.retain(|failure| failure.at_ms > upto_ms);
            own.last_failure.take_if(|failure| failure.at_ms <= upto_ms);
            if own.overflowed_ms <= upto_ms {
                own.overflowed_ms = 0;
            }
        });
    }

    /// Forgets what the log has taken.
    fn reported(&self, sent: &Provisioning) {
        self.change(sent.id(), |own| {
            own.failures.retain(|failure| !sent.failures.contains(failure));
            own.last_failure.take_if(|failure| sent.last_failure.as_ref() == Some(failure));
            if own.overflowed_ms == sent.overflowed_ms {
                own.overflowed_ms = 0;
            }
        });
    }

    /// The reports that would change a finding, or soon prevent one.
    fn due(&self, state: &State) -> Vec<Provisioning> {
        let is_due = |own: &Provisioning| {
            let Some(directory) = state.by_id::<Directory>(own.id()) else { return false };
            let stored = Provisioning::of(state, own.id());
            let limit_ms = u64::from(directory.silence_limit_s) * 1_000;
            own.last_failure.is_some()
                || !own.failures.is_empty()
                || (limit_ms != 0 && own.contact_ms > stored.last_contact_ms(state) + limit_ms / 20)
                || self.current(state, own.id()).failures.len() != stored.failures.len()
        };
        let mut all = self.reports.lock();
        all.retain(|id, _| state.by_id::<Directory>(*id).is_some() || *id > state.position());
        let reports = Vec::from_iter(all.values().cloned());
        drop(all);
        reports.into_iter().filter(is_due).collect()
    }
}

impl ScimContext {
    /// After an administrator has dismissed a directory's failures: drops those that this broker was yet to report.
    pub fn dismissed(&self, directory: Id, upto_ms: u64) {
        self.unreported.forget(directory, upto_ms);
    }
}

/// Reports to the log, and keeps the directories' metrics up to date.
pub async fn report(context: Arc<ScimContext>, node_dir: PathBuf) {
    let saved = load(&node_dir);
    for report in &saved {
        context.unreported.change(report.id(), |own| {
            own.overflowed_ms = own.overflowed_ms.max(report.overflowed_ms);
            for failure in &report.failures {
                own.add(failure.clone());
            }
        });
    }
    *context.unreported.saved.lock().await = Some((node_dir.join(FILE), saved));
    let mut gauges = super::status::Gauges::new();
    loop {
        let state = context.cluster.state();
        gauges.update(&context, &state);
        context.unreported.save().await;
        for report in context.unreported.due(&state) {
            if !context.cluster.lease().open() {
                break;
            }
            let record = Body::RecordProvisioning(RecordProvisioning { reports: vec![report.clone()] });
            match context.cluster.propose(Asker::BROKER, record, None).await {
                Ok(_) => context.unreported.reported(&report),
                Err(error) => tracing::debug!(%error, "cannot record failed SCIM requests; retrying"),
            }
        }
        jobs::pause(INTERVAL).await;
    }
}

/// Gives a restored broker the failures that earlier brokers were yet to report. Takes their directories `node`.
pub fn inherit(earlier: &[PathBuf], node_dir: &Path) -> std::io::Result<()> {
    let reports = Vec::from_iter(earlier.iter().flat_map(|dir| load(dir)));
    private_file::replace(&node_dir.join(FILE), &serde_json::to_vec(&reports)?)
}

fn load(node_dir: &Path) -> Vec<Provisioning> {
    state_file::or_report(state_file::json(&node_dir.join(FILE), CURE)).unwrap_or_default()
}

async fn write(path: &Path, reports: &[Provisioning]) -> std::io::Result<()> {
    let (path, bytes) = (path.to_owned(), serde_json::to_vec(reports)?);
    tokio::task::spawn_blocking(move || private_file::replace(&path, &bytes)).await?
}
