//! `selvedge connector|gateway|agent|portal run`

use std::path::Path;
use std::process::ExitCode;
use std::sync::OnceLock;

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use selvedge_link::service::Service;
use tracing::level_filters::LevelFilter;

use crate::args::Global;
use crate::shutdown;

pub(crate) async fn connector(config: &Path, global: &Global) -> anyhow::Result<ExitCode> {
    run("selvedge-connector", selvedge_connector::run, config, global).await
}

pub(crate) async fn gateway(config: &Path, global: &Global) -> anyhow::Result<ExitCode> {
    run("selvedge-gateway", selvedge_gateway::run, config, global).await
}

pub(crate) async fn agent(config: &Path, global: &Global) -> anyhow::Result<ExitCode> {
    run("selvedge-agent", selvedge_agent::run, config, global).await
}

pub(crate) async fn portal(config: &Path, global: &Global) -> anyhow::Result<ExitCode> {
    run("selvedge-portal", selvedge_portal::run, config, global).await
}

pub(crate) async fn run<E: std::error::Error + Send + Sync + 'static>(
    name: &'static str,
    role: impl AsyncFnOnce(Service) -> Result<(), E>,
    config: &Path,
    global: &Global,
) -> anyhow::Result<ExitCode> {
    crate::allocator::avoid_huge_pages();
    let telemetry = global.logs.start(LevelFilter::INFO, name)?;
    let signals = shutdown::for_service()?;
    let result = role(Service { file: config.to_owned(), signals, metrics: record_metrics()? }).await;
    telemetry.stop().await;
    result?;
    Ok(ExitCode::SUCCESS)
}

/// Starts to record this process's metrics, and returns the function that renders them for Prometheus.
fn record_metrics() -> anyhow::Result<fn() -> String> {
    static METRICS: OnceLock<PrometheusHandle> = OnceLock::new();
    let _ = METRICS.set(PrometheusBuilder::new().install_recorder()?);
    Ok(|| METRICS.get().map(PrometheusHandle::render).unwrap_or_default())
}
