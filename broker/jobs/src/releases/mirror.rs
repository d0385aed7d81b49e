//! Keeps the cluster's target releases, and the one that this broker runs, available for download here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_domain::State;
use selvedge_domain::rows::UpdatePlan;
use selvedge_types::Backoff;
use selvedge_update::{Keys, Version};

use super::cache::Cache;
use super::origin::{Error, origins};
use crate::JobsContext;

/// How often the plans are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Pauses between rounds, which grow while the plans stay the same.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(5 * 60);

#[derive(PartialEq)]
struct Wanted {
    targets: BTreeSet<Version>,
    /// The targets of plans that are neither paused nor stopped.
    active: BTreeSet<Version>,
    source: Option<String>,
}

impl Wanted {
    fn of(state: &State) -> Self {
        let active = state.rows::<UpdatePlan>().filter(UpdatePlan::is_active).filter_map(|plan| plan.target_version());
        Self { targets: state.update_targets(), active: active.collect(), source: state.update_source() }
    }
}

/// Copies releases from other brokers and from the source URL. Never returns.
pub async fn mirror_releases(context: Arc<JobsContext>) {
    let mut cache = Cache::new(&context.site);
    loop {
        let wanted = Wanted::of(&context.cluster.state());
        context.release_status.findings.lock().retain(|version, _| wanted.active.contains(version));
        let changed = async {
            while Wanted::of(&context.cluster.state()) == wanted {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            () = changed => {}
            () = keep(&context, &mut cache, &wanted) => {}
        }
    }
}

async fn keep(context: &JobsContext, cache: &mut Cache, wanted: &Wanted) {
    let mut pause = Backoff::new(PAUSE_MIN, PAUSE_MAX);
    loop {
        round(context, cache, wanted).await;
        tokio::time::sleep(pause.fail()).await;
    }
}

async fn round(context: &JobsContext, cache: &mut Cache, wanted: &Wanted) {
    // Newest first, in case not all of them fit.
    let mut versions: Vec<_> = wanted.targets.iter().rev().cloned().collect();
    if !wanted.targets.contains(&Version::current()) {
        versions.push(Version::current());
    }
    if let Err(error) = cache.retain(&versions).await {
        tracing::warn!(%error, "cannot remove old copies of releases");
    }
    let mut findings = BTreeMap::new();
    for version in &versions {
        let source = wanted.source.as_deref().filter(|_| wanted.targets.contains(version));
        match mirror(context, cache, version, source).await {
            Ok(()) => {}
            Err(error) if wanted.active.contains(version) => {
                _ = findings.insert(version.clone(), finding(context, version, &error))
            }
            Err(error) => tracing::debug!(%version, %error, "cannot copy a release"),
        }
    }
    *context.release_status.findings.lock() = findings;
}

async fn mirror(
    context: &JobsContext,
    cache: &mut Cache,
    version: &Version,
    source: Option<&str>,
) -> Result<(), Error> {
    let keys = Keys::installed().map_err(Error::Keys)?;
    let origins = origins(context, version, source).await?;
    cache.fill(&origins, &keys, version).await
}

fn finding(context: &JobsContext, version: &Version, error: &Error) -> Finding {
    let node = context.cluster.node();
    let broker = context.cluster.state().broker(node).map_or_else(|| node.to_string(), |row| row.name);
    let message = format!("broker `{broker}` cannot serve all of release {version}: {error}");
    let next = "fix the cause, or copy the release to that broker's `/srv/selvedge`; it retries within 5 minutes";
    let subject = Subject::Release { broker: &broker, version: &version.to_string() };
    Finding::new(FindingKind::ReleaseUnavailable, subject, message, next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Site;

    #[tokio::test]
    async fn an_unavailable_target_is_reported_only_while_its_plan_is_active() {
        let broker = selvedge_broker_core::testing::SingleBroker::new().await;
        let shared = selvedge_broker_context::testing::context(&broker);
        let providers = Arc::new(selvedge_broker_identity::oidc::Providers::new(true));
        let context = JobsContext::new(
            shared.clone(),
            providers,
            selvedge_broker_scim::ScimContext::new(shared),
            Site::default(),
        );
        let mut cache = Cache::new(&context.site);
        let targets = BTreeSet::from([Version::current()]);
        let mut wanted = Wanted { active: targets.clone(), targets, source: None };
        round(&context, &mut cache, &wanted).await;
        assert!(is_reported(&context).await);

        wanted.active.clear();
        round(&context, &mut cache, &wanted).await;
        assert!(!is_reported(&context).await);
    }

    async fn is_reported(context: &Arc<JobsContext>) -> bool {
        let findings = crate::health::of_this_broker(context.clone()).await.unwrap();
        findings.iter().any(|finding| finding.is(FindingKind::ReleaseUnavailable))
    }
}
