//! Keeps a segment for each annotated Service.
//!
//! **Invariant:** nothing is sent before every namespace has been listed: a partial list would withdraw the rest.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use k8s_openapi::api::core::v1::Service;
use kube::runtime::reflector::{Store, store::Writer};
use kube::runtime::{WatchStreamExt as _, watcher};
use kube::{Api, ResourceExt as _};
use parking_lot::Mutex;
use selvedge_link::{enrol, join, service};
use selvedge_proto::join::{self as wire, PUBLISH_PATH, PublishRequest, Published};
use selvedge_types::Backoff;
use selvedge_types::limits::PUBLISHED_MAX;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use crate::events::{Events, Outcome};
use crate::{Error, connect, describe, services};

/// Services that ask to be published, by `state`: `published` or `refused`.
const SERVICES: &str = "selvedge_publisher_services";
/// How often an unchanged list is sent again: the rule may have changed, or the cluster been restored.
const RESEND: Duration = Duration::from_secs(30);
/// Shortest time between two lists, so that changes in quick succession share a revision.
const PAUSE: Duration = Duration::from_secs(2);
const RETRY: Backoff = Backoff::new(PAUSE, Duration::from_secs(15));

/// What to watch, and where to publish it.
pub struct Options {
    /// The cluster, the rule and the token.
    pub join: join::Settings,
    /// The namespaces to watch; all if empty.
    pub namespaces: Vec<String>,
    /// Where to serve `/livez`, `/readyz` and `/metrics`.
    pub health: Option<SocketAddr>,
}

/// Why the publisher is not ready.
#[derive(Default)]
struct Troubles {
    /// By the path of what is watched.
    watching: Mutex<BTreeMap<String, String>>,
    publishing: Mutex<Option<String>>,
}

impl service::Role for Troubles {
    const NAME: &str = "publisher";

    /// They are two counts, and the pod has no other port.
    fn shows_metrics_to(&self, _: std::net::IpAddr) -> bool {
        true
    }

    fn trouble(&self) -> Option<String> {
        self.watching.lock().values().next().cloned().or_else(|| self.publishing.lock().clone())
    }

    fn reload(&self, _: &Path) -> Result<Vec<&'static str>, String> {
        Err("the publisher has no configuration file".to_owned())
    }

    fn begin_drain(&self) -> Duration {
        Duration::ZERO
    }

    fn open(&self) -> usize {
        0
    }
}

/// Publishes until the signals end it. What is published stays so.
///
/// **Errors** only for problems found before it starts; after that it retries indefinitely.
pub async fn run(service: service::Service, options: Options) -> Result<(), Error> {
    options.join.server()?;
    let (client, health) = (connect().await?, service::listen(options.health).await?);
    metrics::describe_gauge!(SERVICES, "Services annotated for publishing, by state");
    let apis: Vec<Api<Service>> = match &options.namespaces[..] {
        [] => vec![Api::all(client.clone())],
        some => some.iter().map(|namespace| Api::namespaced(client.clone(), namespace)).collect(),
    };
    let (troubles, changed) = (Arc::<Troubles>::default(), Notify::new());
    *troubles.publishing.lock() = Some("nothing has been published yet".to_owned());
    let writers: Vec<Writer<Service>> = apis.iter().map(|_| Writer::default()).collect();
    let stores: Vec<Store<Service>> = writers.iter().map(Writer::as_reader).collect();
    let watches = apis.into_iter().zip(writers).map(|(api, writer)| watch(api, writer, &changed, &troubles));
    tokio::select! {
        _ = join_all(watches) => {}
        () = keep(&options.join, &stores, &changed, &troubles, Events::new(client)) => {}
        () = service.run(&troubles, health) => {}
    }
    Ok(())
}

/// Lists again after every error, because a watch that is resumed has no event to say that it works.
async fn watch(api: Api<Service>, mut writer: Writer<Service>, changed: &Notify, troubles: &Troubles) {
    let mut retry = RETRY;
    loop {
        let events = watcher(api.clone(), watcher::Config::default()).modify(|it| it.managed_fields_mut().clear());
        let mut events = std::pin::pin!(events);
        while let Some(event) = events.next().await {
            match event {
                Ok(event) => {
                    writer.apply_watcher_event(&event);
                    match event {
                        watcher::Event::Init | watcher::Event::InitApply(_) => continue,
                        watcher::Event::InitDone => _ = troubles.watching.lock().remove(api.resource_url()),
                        _ => retry.reset(),
                    }
                    changed.notify_one();
                }
                Err(watcher::Error::InitialListFailed(error)) => {
                    let error = describe(&error);
                    troubles
                        .watching
                        .lock()
                        .insert(api.resource_url().to_owned(), format!("cannot list Services: {error}"));
                    warn!(%error, "cannot list Services; retrying");
                    break;
                }
                Err(error) => {
                    let error = match &error {
                        watcher::Error::WatchStartFailed(error) | watcher::Error::WatchFailed(error) => describe(error),
                        other => other.to_string(),
                    };
                    warn!(%error, "cannot watch Services; listing them again");
                    break;
                }
            }
        }
        sleep(retry.fail_with_jitter(0.5)).await;
    }
}

async fn keep(
    settings: &join::Settings,
    stores: &[Store<Service>],
    changed: &Notify,
    troubles: &Troubles,
    mut events: Events,
) {
    // An error means that a watch has ended, and with it this task.
    join_all(stores.iter().map(Store::wait_until_ready)).await;
    let mut sent: Option<Sent> = None;
    let mut retry = RETRY;
    loop {
        let mut all: Vec<Arc<Service>> = stores.iter().flat_map(Store::state).collect();
        // Beyond the limit, the oldest stay published.
        all.sort_by_cached_key(|service| (service.creation_timestamp().map(|at| at.0), service.uid()));
        all.dedup_by_key(|service| service.uid());
        let asking = asking(&all);
        let list: Vec<wire::Service> = asking.iter().filter_map(|(_, wanted)| wanted.clone().ok()).collect();
        let mut failure = None;
        // A pod that is cut off from the API server may have been replaced, and must not repeat its old list.
        let is_current = troubles.watching.lock().is_empty();
        if sent.as_ref().is_none_or(|sent| sent.list != list || (is_current && sent.at.elapsed() >= RESEND)) {
            match send(settings, list.clone()).await {
                Ok(answer) => {
                    if sent.as_ref().is_none_or(|sent| sent.list != list) {
                        info!(services = list.len() - answer.refused.len(), domain = answer.domain, "published");
                    }
                    sent = Some(Sent { list, answer, at: Instant::now() });
                }
                Err(error) => {
                    warn!(%error, "cannot publish; retrying");
                    failure = Some(error);
                }
            }
            *troubles.publishing.lock() = failure.as_ref().map(|error| format!("cannot publish: {error}"));
        }
        let outcome = |wanted: Wanted| outcome(&wanted?, sent.as_ref(), failure.as_ref());
        let outcomes: Vec<_> = asking.into_iter().map(|(service, wanted)| (service, outcome(wanted))).collect();
        let published = outcomes.iter().filter(|(_, outcome)| outcome.is_ok()).count();
        metrics::gauge!(SERVICES, "state" => "published").set(published as f64);
        metrics::gauge!(SERVICES, "state" => "refused").set((outcomes.len() - published) as f64);
        let has_told_all = events.tell(outcomes).await;
        if failure.is_some() {
            sleep(retry.fail_with_jitter(0.5)).await;
            continue;
        }
        retry.reset();
        sleep(PAUSE).await;
        if has_told_all {
            // Either ends the wait.
            let _ = timeout(RESEND, changed.notified()).await;
        }
    }
}

/// What to publish for a Service, or why that is refused.
type Wanted = Result<wire::Service, String>;

/// The last list that the cluster has accepted.
struct Sent {
    list: Vec<wire::Service>,
    answer: Published,
    at: Instant,
}

fn asking(all: &[Arc<Service>]) -> Vec<(&Service, Wanted)> {
    let mut asking: Vec<_> = all.iter().filter_map(|service| Some((&**service, services::wanted(service)?))).collect();
    for (_, wanted) in asking.iter_mut().filter(|(_, wanted)| wanted.is_ok()).skip(PUBLISHED_MAX) {
        *wanted = Err(format!("a join rule can publish at most {PUBLISHED_MAX} Services"));
    }
    asking
}

async fn send(settings: &join::Settings, services: Vec<wire::Service>) -> Result<Published, enrol::Error> {
    let request = PublishRequest { credential: settings.credential().await?, services };
    settings.server()?.ask(PUBLISH_PATH, &serde_json::json!(request)).await
}

fn outcome(service: &wire::Service, sent: Option<&Sent>, failure: Option<&enrol::Error>) -> Outcome {
    // What was published stays so while brokers cannot be reached, but not if they refuse the publisher.
    let is_refused = matches!(failure, Some(enrol::Error::Refused { status: 403, .. }));
    let Some(Sent { answer, .. }) = sent.filter(|sent| sent.list.contains(service) && !is_refused) else {
        return Err(failure.map_or_else(String::new, |error| format!("cannot publish: {error}")));
    };
    if let Some(why) = answer.refused.get(&service.name) {
        return Err(why.clone());
    }
    let tcp = service.tcp.iter().map(|port| format!("{port}/tcp"));
    let ports: Vec<String> = tcp.chain(service.udp.iter().map(|port| format!("{port}/udp"))).collect();
    Ok(format!("published as {}.{} on {}", service.name, answer.domain, ports.join(", ")))
}
