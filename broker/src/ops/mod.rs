//! The `ops` listener: liveness, readiness, metrics, and a reload. HTTP, on loopback.

pub mod doctor;
mod reload;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{ConnectInfo, State};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::{get, post};
use axum::{Json, Router};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use selvedge_cluster::Cluster;
use selvedge_proto::jobs;
use tokio_util::sync::CancellationToken;

use crate::audit::Log;
pub use reload::{Change, Configured, Reload, Reloaded, SetLog};

/// How often samples are aggregated, whether or not anybody reads the metrics: until then every sample is kept.
const UPKEEP_EVERY: Duration = Duration::from_secs(5);
/// Content type of the metrics.
///
/// **Source** Prometheus text exposition format, 0.0.4.
const TEXT_FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8";
/// Upper bounds of the histograms of times.
///
/// **Units** seconds.
const SECONDS: [f64; 16] =
    [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// What the listener needs for its answers.
#[derive(Clone)]
pub struct Ops {
    cluster: Cluster,
    audit: Log,
    metrics: PrometheusHandle,
    reload: Arc<Reload>,
}

impl Ops {
    /// Creates the listener's state for this broker.
    pub fn new(cluster: Cluster, audit: Log, metrics: PrometheusHandle, reload: Arc<Reload>) -> Self {
        Self { cluster, audit, metrics, reload }
    }

    /// Measures the process, and aggregates the samples of histograms.
    pub async fn keep_metrics(self) -> Result<(), tokio::task::JoinError> {
        loop {
            self.metrics.run_upkeep();
            tokio::task::spawn_blocking(crate::metrics::measure).await?;
            jobs::pause(UPKEEP_EVERY).await;
        }
    }

    /// Serves until `stop`.
    pub async fn serve(self, listener: tokio::net::TcpListener, stop: CancellationToken) -> std::io::Result<()> {
        let router = Router::new()
            .route("/livez", get(|| async { "ok\n" }))
            .route("/readyz", get(ready))
            .route("/metrics", get(metrics))
            .route("/status", get(status))
            .route("/reload", post(reload_now))
            .with_state(Arc::new(self))
            .into_make_service_with_connect_info::<SocketAddr>();
        axum::serve(listener, router).with_graceful_shutdown(stop.cancelled_owned()).await
    }
}

/// Installs the process's metrics recorder. Times are histograms, so that those of several brokers can be added up.
///
/// **Errors** if one is already installed.
pub fn install_metrics() -> Result<PrometheusHandle, metrics_exporter_prometheus::BuildError> {
    let times = Matcher::Suffix("_seconds".to_owned());
    let handle = PrometheusBuilder::new().set_buckets_for_metric(times, &SECONDS)?.install_recorder()?;
    crate::metrics::describe();
    Ok(handle)
}

/// Ready: the cluster is initialised, this broker follows or leads, holds a freshness lease, and can write audit records.
async fn ready(State(ops): State<Arc<Ops>>) -> (StatusCode, &'static str) {
    if ops.cluster.state().cluster().is_none() {
        (StatusCode::SERVICE_UNAVAILABLE, "not initialised\n")
    } else if ops.cluster.is_unconverted() {
        (StatusCode::SERVICE_UNAVAILABLE, "the data of an earlier release is not converted yet (SE0129)\n")
    } else if !ops.cluster.lease().open() {
        (StatusCode::SERVICE_UNAVAILABLE, "no freshness lease\n")
    } else if ops.audit.failure().is_some() {
        (StatusCode::SERVICE_UNAVAILABLE, "the audit log cannot be written\n")
    } else {
        (StatusCode::OK, "ready\n")
    }
}

async fn metrics(State(ops): State<Arc<Ops>>) -> impl IntoResponse {
    ops.cluster.jobs().update_metrics();
    ([(header::CONTENT_TYPE, TEXT_FORMAT)], ops.metrics.render())
}

/// This broker's view of the cluster; `selvedge cluster doctor` reads it from a running broker.
async fn status(State(ops): State<Arc<Ops>>) -> Json<selvedge_cluster::Status> {
    Json(ops.cluster.status())
}

/// Reloads the configuration; only for callers on this machine, wherever the listener is bound.
async fn reload_now(
    State(ops): State<Arc<Ops>>,
    ConnectInfo(from): ConnectInfo<SocketAddr>,
) -> Result<Json<Reloaded>, (StatusCode, String)> {
    if !from.ip().to_canonical().is_loopback() {
        return Err((StatusCode::FORBIDDEN, "a reload can be requested only from localhost\n".to_owned()));
    }
    // Reading files blocks.
    let done = tokio::task::spawn_blocking(move || ops.reload.run()).await;
    let done = done.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")))?;
    done.map(Json).map_err(|error| (StatusCode::UNPROCESSABLE_ENTITY, format!("{error}\n")))
}
