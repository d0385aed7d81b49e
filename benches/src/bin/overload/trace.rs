//! Samples the broker and the load generators once a second.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use selvedge_benches::load::offer::{Offered, Stage, sleep_until_ms};
use selvedge_benches::machine::{cpu_seconds, take_peak_rss_bytes};
use selvedge_e2e::metric_sum;

use crate::figures::Window;

/// Ends before the next sample is due.
const SCRAPE_TIMEOUT: Duration = Duration::from_millis(900);
/// The beginnings of the traced series, each with its abbreviation.
const SERIES: [(&str, &str); 7] = [
    ("selvedge_overload_shed_total", "shed"),
    ("selvedge_overload_", ""),
    ("selvedge_edge_opens_total", "opens"),
    ("selvedge_edge_limited_total", "limited"),
    ("selvedge_edge_spare_hops_used_total", "spares_used"),
    ("selvedge_edge_connections_refused_total", "connections_refused"),
    ("selvedge_edge_control_streams_closed_total", "streams_closed"),
];

/// The processes to sample.
pub struct Sampler {
    pub http: reqwest::Client,
    pub ops: SocketAddr,
    pub broker: u32,
    pub generators: [u32; 4],
}

/// Samples, one second apart.
pub struct Trace(Vec<Sample>);

/// What was used between two samples.
pub struct Usage {
    broker_pct: f64,
    pub generators_pct: [f64; 4],
    pub peak_mib: f64,
}

struct Sample {
    at_ms: f64,
    broker_s: f64,
    generators_s: Vec<f64>,
    /// Since the previous sample.
    peak_bytes: u64,
    /// `None` if the broker did not respond in time.
    metrics: Option<String>,
}

impl Sampler {
    /// Samples from the start of the first stage to the end of the last.
    pub async fn during(&self, stages: &[Stage]) -> anyhow::Result<Trace> {
        let mut samples = Vec::new();
        for second in 0..=stages.iter().map(Stage::seconds).sum::<f64>().round() as u32 {
            let at_ms = stages[0].during_ms.start + 1e3 * f64::from(second);
            sleep_until_ms(at_ms).await;
            samples.push(Sample {
                at_ms,
                broker_s: cpu_seconds(self.broker)?,
                generators_s: self.generators.into_iter().map(cpu_seconds).collect::<Result<_, _>>()?,
                peak_bytes: take_peak_rss_bytes(self.broker)?,
                metrics: self.scrape().await.ok(),
            });
        }
        Ok(Trace(samples))
    }

    async fn scrape(&self) -> reqwest::Result<String> {
        self.http.get(format!("http://{}/metrics", self.ops)).timeout(SCRAPE_TIMEOUT).send().await?.text().await
    }
}

impl Trace {
    /// The stage must be one of those that were sampled.
    pub fn usage(&self, stage: &Stage) -> Usage {
        Usage::over(self.samples(stage))
    }

    /// Increase per second of the counters that begin with `prefix`; not a number without two scrapes in the stage.
    pub fn rate(&self, stage: &Stage, prefix: &str) -> anyhow::Result<f64> {
        let mut pages = self.samples(stage).iter().filter_map(|it| Some((it.at_ms, it.metrics.as_deref()?)));
        let (Some((first_ms, first)), Some((last_ms, last))) = (pages.next(), pages.next_back()) else {
            return Ok(f64::NAN);
        };
        Ok(1e3 * (metric_sum(last, prefix)? - metric_sum(first, prefix)?) / (last_ms - first_ms))
    }

    /// Prints each second: the sessions that were due in it, gauges, and the increases of counters.
    pub fn print(&self, sessions: &[Offered]) {
        let mut counters: BTreeMap<&str, f64> = self.0[0].series().collect();
        for (second, pair) in self.0.windows(2).enumerate() {
            let window = Window::of(sessions, &(pair[0].at_ms..pair[1].at_ms));
            print!("  {second:3} s: {window}; {};", Usage::over(pair));
            for (series, value) in pair[1].series() {
                let before = if series.contains("_total") { counters.insert(series, value) } else { None };
                let shown = value - before.unwrap_or(0.0);
                if let Some(name) = abbreviate(series).filter(|_| shown > 0.0) {
                    print!(" {name}={}", (shown * 1e3).round() / 1e3);
                }
            }
            println!("{}", if pair[1].metrics.is_some() { "" } else { " no metrics" });
        }
    }

    fn samples(&self, stage: &Stage) -> &[Sample] {
        let at = |ms: f64| ((ms - self.0[0].at_ms) / 1e3).round() as usize;
        &self.0[at(stage.during_ms.start)..=at(stage.during_ms.end)]
    }
}

impl Usage {
    fn over(samples: &[Sample]) -> Self {
        let first = &samples[0];
        let last = &samples[samples.len() - 1];
        let pct = |seconds: f64| 1e5 * seconds / (last.at_ms - first.at_ms);
        Self {
            broker_pct: pct(last.broker_s - first.broker_s),
            generators_pct: std::array::from_fn(|at| pct(last.generators_s[at] - first.generators_s[at])),
            peak_mib: samples[1..].iter().map(|it| it.peak_bytes as f64).fold(0.0, f64::max) / f64::from(1 << 20),
        }
    }
}

impl std::fmt::Display for Usage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let load_pct: f64 = self.generators_pct.iter().sum();
        write!(f, "broker {:.0} % CPU, {:.0} MiB; load {load_pct:.0} % CPU", self.broker_pct, self.peak_mib)
    }
}

impl Sample {
    fn series(&self) -> impl Iterator<Item = (&str, f64)> {
        let lines = self.metrics.iter().flat_map(|page| page.lines()).filter_map(|line| line.rsplit_once(' '));
        lines.filter_map(|(series, value)| Some((series, value.parse::<f64>().ok()?)))
    }
}

fn abbreviate(series: &str) -> Option<String> {
    let (short, rest) = SERIES.iter().find_map(|(start, short)| Some((*short, series.strip_prefix(*start)?)))?;
    Some(rest.split('"').nth(1).map_or_else(|| format!("{short}{rest}"), |label| format!("{short}.{label}")))
}
