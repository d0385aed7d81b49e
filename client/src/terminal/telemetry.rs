//! Logs and traces.
//!
//! Logs go to standard error, as text or JSON. If an endpoint is set, traces go to an OpenTelemetry collector over OTLP
//! (gRPC). The trace context of a session travels as W3C `traceparent` inside Selvedge's own messages.

use anyhow::{Context as _, bail};
use clap::ValueEnum;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_otlp::{SpanExporter, WithExportConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{Sampler, SdkTracerProvider};
use tracing::Level;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::{FilterExt as _, Targets, filter_fn};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer as _, Registry, reload};

use super::log_line::LogLine;

/// The crates of everything that dials out.
const END_CRATES: [&str; 7] = [
    "selvedge_link",
    "selvedge_connector",
    "selvedge_session",
    "selvedge_client",
    "selvedge_gateway",
    "selvedge_portal",
    "selvedge_agent",
];

/// Format of log lines.
#[derive(Clone, Copy, Debug, Default, ValueEnum)]
pub enum Format {
    /// Plain text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// The options for logs and traces that every command has.
#[derive(Debug, clap::Args)]
pub struct Flags {
    /// Format of log lines on standard error: `text` or `json`
    #[arg(
        long,
        global = true,
        env = "SELVEDGE_LOG_FORMAT",
        value_enum,
        value_name = "FORMAT",
        default_value_t,
        hide_possible_values = true
    )]
    pub log_format: Format,
    /// Log level or filter, e.g. `info` or `selvedge_broker=debug`
    #[arg(long, global = true, env = "SELVEDGE_LOG", value_name = "FILTER")]
    pub log: Option<String>,
    /// Send traces to this OpenTelemetry collector: OTLP over gRPC at http://HOST:PORT
    #[arg(long, global = true, env = "SELVEDGE_OTLP_ENDPOINT", value_name = "URL")]
    pub otlp_endpoint: Option<String>,
}

impl Flags {
    /// Sets up logs and traces for a process that has no configuration file for them; `level` applies without `--log`.
    pub fn start(&self, level: LevelFilter, service: &'static str) -> anyhow::Result<Telemetry> {
        let filter = self.log.clone().unwrap_or_else(|| level.to_string());
        start(&Options { format: self.log_format, filter, otlp: self.otlp_endpoint.clone(), service })
    }
}

/// Telemetry settings of a process.
pub struct Options {
    /// Format of log lines.
    pub format: Format,
    /// Log filter, in the syntax of `--log`.
    pub filter: String,
    /// OTLP endpoint.
    pub otlp: Option<String>,
    /// `service.name`.
    pub service: &'static str,
}

/// The telemetry of a running process. Call [`Telemetry::stop`] at the end to send traces that are still queued.
pub struct Telemetry {
    provider: Option<SdkTracerProvider>,
    filter: reload::Handle<EnvFilter, Registry>,
}

/// Sets up logs, and traces if there is an endpoint. Must be called inside the async runtime.
pub fn start(options: &Options) -> anyhow::Result<Telemetry> {
    let filter = filter(&options.filter)?;
    let (filter, handle) = reload::Layer::new(filter);
    let format = options.format;
    let lines =
        tracing_subscriber::fmt::layer().with_writer(move || LogLine::new(format, std::io::stderr())).with_ansi(false);
    let lines = match options.format {
        Format::Text => lines.with_filter(filter).boxed(),
        Format::Json => lines.json().with_filter(filter).boxed(),
    };
    let provider = options.otlp.as_deref().map(|endpoint| provider(endpoint, options.service)).transpose()?;
    let traces = provider.as_ref().map(|provider| {
        // Only Selvedge's own spans, because those of libraries would outnumber them.
        let own = Targets::new()
            .with_target("selvedge_broker", LevelFilter::DEBUG)
            .with_targets(END_CRATES.map(|target| (target, LevelFilter::DEBUG)))
            .with_target("selvedge_cluster", LevelFilter::INFO)
            // Names and destinations are logged only below INFO, and must stay on this machine.
            .and(filter_fn(|metadata| metadata.is_span() || *metadata.level() <= Level::INFO));
        tracing_opentelemetry::layer().with_tracer(provider.tracer("selvedge")).with_filter(own)
    });
    tracing_subscriber::registry().with(lines).with(traces).try_init().context("logging is already set up")?;
    Ok(Telemetry { provider, filter: handle })
}

/// Parses a filter in the syntax of `--log`. A plain level shows only warnings of the Raft library, whose other lines
/// are useful only for debugging Raft.
fn filter(text: &str) -> anyhow::Result<EnvFilter> {
    selvedge_types::log_filter::check(text).map_err(anyhow::Error::msg)?;
    let text = match text.parse::<LevelFilter>() {
        Ok(level) => format!("{level},openraft={}", level.min(LevelFilter::WARN)),
        Err(_) => text.to_owned(),
    };
    EnvFilter::try_new(&text).with_context(|| format!("`{text}` is not a valid log filter"))
}

fn provider(endpoint: &str, service: &'static str) -> anyhow::Result<SdkTracerProvider> {
    if !endpoint.starts_with("http://") {
        bail!("OTLP endpoint `{endpoint}` must start with `http://`: use a collector on this machine or in its pod");
    }
    let exporter = SpanExporter::builder().with_tonic().with_endpoint(endpoint).build();
    let exporter = exporter.with_context(|| format!("invalid OTLP endpoint `{endpoint}`"))?;
    let resource = Resource::builder().with_service_name(service).build();
    // Record every attempt, even if the peer that started the trace records nothing, as is the case for most clients.
    // Sampling is left to the collector.
    let builder = SdkTracerProvider::builder().with_sampler(Sampler::AlwaysOn);
    Ok(builder.with_batch_exporter(exporter).with_resource(resource).build())
}

impl Telemetry {
    /// Returns a function that changes the log filter while the process runs.
    pub fn set_log(&self) -> impl Fn(&str) -> Result<(), String> + Send + Sync + use<> {
        let handle = self.filter.clone();
        move |text| {
            let filter = filter(text).map_err(|error| error.to_string())?;
            handle.reload(filter).map_err(|error| error.to_string())
        }
    }

    /// Sends queued traces, which takes a few seconds at most.
    pub async fn stop(self) {
        if let Some(provider) = self.provider {
            let stopped = tokio::task::spawn_blocking(move || provider.shutdown()).await;
            if let Ok(Err(error)) = stopped {
                tracing::warn!(%error, "some traces could not be sent");
            }
        }
    }
}
