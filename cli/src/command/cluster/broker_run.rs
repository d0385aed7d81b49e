//! `selvedge broker run`

use std::process::ExitCode;

use selvedge_broker::node::Broker;
use selvedge_broker::ops::{self, Configured};
use tokio::signal::unix::{SignalKind, signal};

use super::config::OfBroker;
use crate::args::Global;
use crate::{output, shutdown, telemetry};

pub(crate) async fn run(of: OfBroker, global: &Global) -> anyhow::Result<ExitCode> {
    crate::allocator::avoid_huge_pages();
    let sources = of.sources(global);
    let loaded = of.load(global)?;
    let config = &loaded.config;
    let telemetry = telemetry::start(&telemetry::Options {
        format: global.logs.log_format,
        filter: config.log.clone(),
        otlp: config.otlp_endpoint.clone(),
        service: "selvedge-broker",
    })?;
    let (shutdown, now) = shutdown::on_signals()?;
    // From here on SIGHUP no longer ends the process; it stays pending until the broker can reload.
    let mut hangup = signal(SignalKind::hangup())?;
    let metrics = ops::install_metrics()?;
    let (name, web) = (config.name.clone(), config.web.advertised());
    let configured = Configured { sources, loaded, set_log: Box::new(telemetry.set_log()) };
    let mut started = tokio::select! {
        started = Broker::start(configured, metrics) => started?,
        () = shutdown.cancelled() => return Ok(ExitCode::SUCCESS),
    };
    tracing::info!(node = started.node(), name, "serving");
    started.show_owner_token(|token| {
        output::line(format_args!(
            "New cluster created. Token of its first administrator (shown only once):\n\n  {token}\n\n\
             To save it:  selvedge context create NAME --endpoint https://{web} --pin FINGERPRINT --token -"
        ))
    })?;
    let reload = started.reload();
    selvedge_proto::spawn(async move {
        while hangup.recv().await.is_some() {
            let reload = reload.clone();
            // The reload logs its own result.
            let _ = tokio::task::spawn_blocking(move || reload.run()).await;
        }
    });
    let result = started.run_until(shutdown, now).await;
    telemetry.stop().await;
    result?;
    Ok(ExitCode::SUCCESS)
}
