//! Releases: serves them to anybody, with a page and an install script.
//!
//! **Invariant:** only files with the names of a release are served, whatever else is in the folder.

mod notice;
mod offer;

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
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Need;
use selvedge_broker_context::route::Source;
use selvedge_broker_identity::ClientSetup;
use selvedge_broker_identity::login::page::render;
use selvedge_broker_jobs::JobsContext;
use selvedge_broker_jobs::releases::VersionOrder;
use selvedge_broker_jobs::releases::folder::{APT_INDEX, DNF_INDEX, Opened, Package, System};
use selvedge_broker_jobs::releases::origin::CHUNK_BYTES;
use selvedge_proto::places::{Places, prefix};
use selvedge_update::{Keys, Unsupported};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::ReaderStream;
use tracing::warn;

use crate::{Context, Route};
use offer::{Cluster, Page, Repositories};

const SCRIPT: &str = include_str!("install.sh");
/// Downloads at a time, in all and from one address prefix.
const DOWNLOADS_MAX: usize = 64;
const DOWNLOADS_PER_PREFIX_MAX: usize = 16;
/// A download ends if it takes longer than this to accept a chunk.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Time limit for a download.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(15 * 60);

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
        install_url(&self.jobs).await
    }
}

async fn install_url(jobs: &JobsContext) -> Option<String> {
    let cluster = offered_cluster(jobs);
    let packages = offered_packages(jobs).await;
    cluster.script_installs(System::Linux, &packages).then_some(cluster.script_url)
}

/// How a visitor gets the client on the device that they are using.
pub(crate) async fn client_setup(jobs: &JobsContext, headers: &HeaderMap) -> ClientSetup {
    match offer::system_of(user_agent(headers)) {
        None => ClientSetup::Unsupported,
        Some(System::Windows | System::Macos) => ClientSetup::Download,
        Some(System::Linux) => {
            let uses_script = install_url(jobs).await.is_some();
            ClientSetup::Command(offered_cluster(jobs).linux_command(uses_script))
        }
    }
}

async fn offered_packages(jobs: &JobsContext) -> Vec<Package> {
    let builds = jobs.cluster.status().members.into_iter().filter_map(|member| member.build);
    let oldest =
        builds.map(|build| VersionOrder::of(&build)).fold(VersionOrder::of(selvedge_types::version()), Ord::min);
    jobs.site.offered(&oldest).await
}

fn offered_cluster(jobs: &JobsContext) -> Cluster {
    Cluster {
        host: jobs.public_url.trim_start_matches("https://").to_owned(),
        pin: (!jobs.is_trusted()).then(|| jobs.anchors.pin().to_string()),
        script_url: format!("{}/download/install.sh", jobs.public_url),
        serves_phones: selvedge_broker_identity::login::phones::is_enabled(&jobs.cluster.state()),
    }
}

async fn page(State(context): State<Arc<Context>>, headers: HeaderMap) -> Response {
    let packages = offered_packages(&context.jobs).await;
    let repositories = Repositories {
        has_apt: context.jobs.site.open(APT_INDEX).await.is_ok(),
        has_dnf: context.jobs.site.open(DNF_INDEX).await.is_ok(),
    };
    let page = Page::new(user_agent(&headers), &offered_cluster(&context.jobs), &packages, repositories);
    ([(header::VARY, "User-Agent")], render(StatusCode::OK, "Connect this machine", &page)).into_response()
}

fn user_agent(headers: &HeaderMap) -> &str {
    headers.get(header::USER_AGENT).and_then(|value| value.to_str().ok()).unwrap_or("")
}

async fn script(State(context): State<Arc<Context>>) -> Result<Response, Problem> {
    let packages = offered_packages(&context.jobs).await;
    let names: Vec<_> = packages.iter().map(|package| package.name.as_str()).collect();
    let url = context.public_url.replace('\'', "%27");
    let keys = script_keys(spawn_blocking(Keys::installed).await.map_err(|error| Problem::internal(&error))?)?;
    let text = SCRIPT.replace("@KEYS@", &keys).replace("@PACKAGES@", &names.join(" ")).replace("@URL@", &url);
    Ok(([(header::CONTENT_TYPE, "text/plain; charset=utf-8")], text).into_response())
}

/// A script without keys works only on machines that have their own.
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
    let found = context.jobs.site.open(&name).await;
    let Opened { file, bytes } = found.map_err(|_| Problem::not_found("package not found: see `/download`"))?;
    let (sender, chunks) = mpsc::channel(2);
    // A task of its own: a body is not polled while its reader stalls, and would keep the slot.
    selvedge_proto::spawn(tokio::time::timeout(DOWNLOAD_TIMEOUT, async move {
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

#[cfg(test)]
mod tests {
    use std::fs;

    use tempfile::TempDir;

    use super::*;

    #[test]
    fn the_install_script_lacks_keys_only_if_their_file_is_absent() {
        let dir = TempDir::new().unwrap();
        let path = dir.path().join("release.pub");
        let keys = || script_keys(Keys::load(&path)).ok();
        assert_eq!(keys(), Some(String::new()));
        std::os::unix::fs::symlink("target", &path).unwrap();
        assert_eq!(keys(), None);
        fs::write(&path, "damaged").unwrap();
        assert_eq!(keys(), None);
    }
}
