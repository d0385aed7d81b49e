//! Releases: serves them to anybody with a page and an install script, copies them between brokers, and updates this one.
//!
//! **Invariant:** only files with the names of a release are served, whatever else is in the folder.

mod cache;
mod folder;
mod mirror;
mod notice;
mod offer;
mod origin;
mod own_update;
mod peers;
mod source_url;
#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::get;
use futures::StreamExt as _;
use parking_lot::Mutex;
use selvedge_api::health::Finding;
use selvedge_proto::places::{Places, prefix};
use selvedge_proto::relay::BrokerUpdate;
use selvedge_update::{Keys, Unsupported};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::ReaderStream;
use tracing::warn;

use crate::auth::Need;
use crate::listener::Source;
use crate::login::page::render;
use crate::router::Route;
use crate::{Context, Problem};
pub(crate) use folder::VersionOrder;
use folder::{APT_INDEX, DNF_INDEX, Opened, Package, System};
pub use mirror::mirror_releases;
use offer::{Cluster, Page, Repositories};
pub(crate) use origin::check_release;
pub(crate) use own_update::broker_updates;
pub use own_update::update_broker;
pub(crate) use peers::{held_releases, read_chunk, releases};

const SCRIPT: &str = include_str!("install.sh");
/// Downloads at a time, in all and from one address prefix.
const DOWNLOADS_MAX: usize = 64;
const DOWNLOADS_PER_PREFIX_MAX: usize = 16;
const CHUNK_BYTES: usize = 64 * 1_024;
/// A download ends if it takes longer than this to accept a chunk.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Time limit for a download.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// How to get the client on a device.
pub(crate) enum ClientSetup {
    /// Phones and tablets have no client.
    Unsupported,
    Download,
    Command(String),
}

/// What this broker's background tasks last found.
#[derive(Default)]
pub(crate) struct ReleaseStatus {
    /// Targets that it cannot serve.
    pub findings: Mutex<Vec<Finding>>,
    /// Its own update; none while it starts.
    pub update: Mutex<Option<BrokerUpdate>>,
}

pub(crate) struct Slots {
    all: Arc<Semaphore>,
    by_prefix: Places<IpAddr>,
}

impl Default for Slots {
    fn default() -> Self {
        Self { all: Arc::new(Semaphore::new(DOWNLOADS_MAX)), by_prefix: Places::default() }
    }
}

pub(crate) fn routes() -> Vec<Route> {
    let route = |path: &str, handlers| Route { path: path.to_owned(), need: Need::Nothing, read: None, handlers };
    vec![
        route("/", get(async || Redirect::to("/download"))),
        route("/download", get(page)),
        route("/download/", get(async || Redirect::to("/download"))),
        route("/download/install.sh", get(script)),
        route("/download/{*name}", get(file)),
    ]
}

impl Context {
    /// URL of the install script, if there are packages for Linux and `curl` can be expected to trust it.
    pub async fn install_url(&self) -> Option<String> {
        let cluster = self.offered_cluster();
        let packages = self.offered_packages().await;
        cluster.script_installs(System::Linux, &packages).then_some(cluster.script_url)
    }

    /// How a visitor gets the client on the device that they are using.
    pub(crate) async fn client_setup(&self, headers: &HeaderMap) -> ClientSetup {
        match offer::system_of(user_agent(headers)) {
            None => ClientSetup::Unsupported,
            Some(System::Windows | System::Macos) => ClientSetup::Download,
            Some(System::Linux) => {
                let uses_script = self.install_url().await.is_some();
                ClientSetup::Command(self.offered_cluster().linux_command(uses_script))
            }
        }
    }

    async fn offered_packages(&self) -> Vec<Package> {
        let builds = self.cluster.status().members.into_iter().filter_map(|member| member.build);
        let oldest =
            builds.map(|build| VersionOrder::of(&build)).fold(VersionOrder::of(selvedge_types::version()), Ord::min);
        self.site.offered(&oldest).await
    }

    fn offered_cluster(&self) -> Cluster {
        Cluster {
            host: self.login.public_url.trim_start_matches("https://").to_owned(),
            pin: (!self.is_trusted()).then(|| self.anchors.pin().to_string()),
            script_url: format!("{}/download/install.sh", self.login.public_url),
            serves_phones: crate::login::phones::is_enabled(&self.cluster.state()),
        }
    }
}

async fn page(State(context): State<Arc<Context>>, headers: HeaderMap) -> Response {
    let packages = context.offered_packages().await;
    let repositories = Repositories {
        has_apt: context.site.open(APT_INDEX).await.is_ok(),
        has_dnf: context.site.open(DNF_INDEX).await.is_ok(),
    };
    let page = Page::new(user_agent(&headers), &context.offered_cluster(), &packages, repositories);
    ([(header::VARY, "User-Agent")], render(StatusCode::OK, "Connect this machine", &page)).into_response()
}

fn user_agent(headers: &HeaderMap) -> &str {
    headers.get(header::USER_AGENT).and_then(|value| value.to_str().ok()).unwrap_or("")
}

async fn script(State(context): State<Arc<Context>>) -> Result<Response, Problem> {
    let packages = context.offered_packages().await;
    let names: Vec<_> = packages.iter().map(|package| package.name.as_str()).collect();
    let url = context.login.public_url.replace('\'', "%27");
    let keys = script_keys(spawn_blocking(Keys::installed).await.map_err(|error| Problem::internal(&error))?)?;
    let text = SCRIPT.replace("@KEYS@", &keys).replace("@PACKAGES@", &names.join(" ")).replace("@URL@", &url);
    Ok(([(header::CONTENT_TYPE, "text/plain; charset=utf-8")], text).into_response())
}

/// A script without keys skips the signature, so a damaged `release.pub` must not count as an absent one.
fn script_keys(installed: Result<Keys, selvedge_update::Error>) -> Result<String, Problem> {
    match installed {
        Ok(keys) => Ok(keys.to_base64()),
        Err(selvedge_update::Error::Unsupported(Unsupported::NoKey)) => Ok(String::new()),
        Err(error) => {
            warn!(%error, "cannot serve the install script");
            Err(Problem::unavailable("no_key", "this broker's `release.pub` is damaged or unreadable: see its log"))
        }
    }
}

async fn file(
    State(context): State<Arc<Context>>,
    Extension(Source(source)): Extension<Source>,
    Path(name): Path<String>,
) -> Result<Response, Problem> {
    let slots = &context.downloads;
    let slot = slots.all.clone().try_acquire_owned().ok();
    let slot = slot.zip(slots.by_prefix.take(prefix(source.ip()), DOWNLOADS_PER_PREFIX_MAX));
    let slot = slot.ok_or_else(|| Problem::too_many(5))?;
    let found = context.site.open(&name).await;
    let Opened { file, bytes } = found.map_err(|_| Problem::not_found("package not found: see `/download`"))?;
    let (sender, chunks) = mpsc::channel(2);
    // A task of its own: a body is not polled while its reader stalls, and would keep the slot.
    tokio::spawn(tokio::time::timeout(DOWNLOAD_TIMEOUT, async move {
        let mut file = ReaderStream::with_capacity(file, CHUNK_BYTES);
        while let Some(chunk) = file.next().await {
            if sender.send_timeout(chunk, STALL_TIMEOUT).await.is_err() {
                break;
            }
        }
        drop(slot);
    }));
    let headers =
        [(header::CONTENT_TYPE, "application/octet-stream".to_owned()), (header::CONTENT_LENGTH, bytes.to_string())];
    Ok((headers, Body::from_stream(ReceiverStream::new(chunks))).into_response())
}
