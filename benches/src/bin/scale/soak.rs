//! Keeps up churn for a long time, and checks that brokers stop growing.
//!
//! Journals and the history are given short limits, and the Raft log large entries, so that all are full within half an hour.

use std::time::Duration;

use anyhow::ensure;
use rand::distr::{Alphanumeric, SampleString as _};
use reqwest::Method;
use selvedge_benches::machine::{Moment, anonymous_bytes};
use selvedge_e2e::Deployment;
use serde_json::json;

use crate::api::Api;
use crate::crowd::{Application, Process};
use crate::disk::{AUDIT_MIB, HISTORY_MIB, Usage};
use crate::generator::{Order, PATIENCE, Share};
use crate::measure::{Figures, during};
use crate::organisation::{Organisation, Size};
use crate::{BROKERS, disturb};

const OPENS_PER_SECOND: usize = 10;
/// By how much the peak of the last third may exceed the earlier peak.
const GROWTH_PCT_MAX: f64 = 5.0;
/// In a shorter run, the Raft log is still filling up when the last third begins.
const GROWTH_MINUTES_MIN: u64 = 45;
const KEYS: [&str; 3] = ["memory_growth_pct", "descriptors_growth_pct", "disk_growth_pct"];

/// Memory in MiB, descriptors, and disk in MiB, of all brokers together.
type Sample = [u64; 3];

/// The brokers' environment.
pub fn settings() -> Vec<(String, String)> {
    vec![("SELVEDGE_BROKER_AUDIT_MAX_SIZE".to_owned(), format!("{AUDIT_MIB}MiB"))]
}

pub async fn run(deployment: &Deployment, api: &Api, size: Size, minutes: u64) -> anyhow::Result<Figures> {
    api.send(0, Method::PUT, "/api/v1/cluster/settings", json!({ "journal_keep_ms": 60_000 })).await?;
    api.send(0, Method::PUT, "/api/v1/cluster/limits", json!({ "limit": "history_mib", "value": HISTORY_MIB })).await?;
    let application = Application::start().await?;
    let organisation = Organisation::create(deployment, api, size, application.port).await?;
    let share = Share { size, states: organisation.states(), port: application.port, connectors: 0..0, clients: 0..0 };
    let _machines = Process::start(Share { connectors: 0..size.connectors, ..share.clone() }).await?;
    let mut clients = Process::start(Share { clients: 0..size.clients, ..share }).await?;
    let mut samples = Vec::new();
    let mut times = Vec::new();
    let mut is_bounded = true;
    let churn = async {
        let begun = Moment::now();
        for minute in 1..=minutes {
            let mut peak = Sample::default();
            let mut disk_peaks = Usage::default();
            while begun.elapsed().as_secs() < minute * 60 {
                let open =
                    Order::Open { clients: 0..size.clients, count: OPENS_PER_SECOND, within: Duration::from_secs(1) };
                times.extend(clients.ask(&open).await?);
                clients.ask(&Order::Restart { client: rand::random_range(0..size.clients) }).await?;
                // Often, because the log's size is a sawtooth.
                let now = sample(deployment, &mut disk_peaks)?;
                peak = std::array::from_fn(|at| peak[at].max(now[at]));
            }
            let [memory, descriptors, disk] = peak;
            println!("minute {minute}: {memory} MiB of memory, {descriptors} descriptors, {disk} MiB on disk");
            println!("  most MiB at one broker: {disk_peaks}");
            for (part, bound_mib) in disk_peaks.exceeded(size, minute) {
                println!("SHORTFALL: `{part}` has grown beyond {bound_mib} MiB");
                is_bounded = false;
            }
            samples.push(peak);
        }
        Ok(())
    };
    during(disturb::administration(api, &organisation), during(fill_log(&organisation), churn)).await?;

    let failed = times.iter().filter(|ms| **ms >= PATIENCE.as_millis() as f64).count();
    let mut figures = vec![("sessions", times.len() as f64), ("failed_opens", failed as f64)];
    ensure!(failed * 1_000 < times.len(), "too many sessions have failed: {figures:?}");
    ensure!(is_bounded, "a directory has exceeded its bound: {figures:?}");
    if minutes < GROWTH_MINUTES_MIN {
        println!("growth was not measured: that needs {GROWTH_MINUTES_MIN} minutes");
        return Ok(figures);
    }
    let (earlier, last) = samples.split_at(samples.len() * 2 / 3);
    for (at, key) in KEYS.into_iter().enumerate() {
        let peak = |samples: &[Sample]| samples.iter().map(|sample| sample[at] as f64).fold(0.0, f64::max);
        let growth_pct = (1_000.0 * (peak(last) / peak(earlier) - 1.0)).round() / 10.0;
        figures.push((key, growth_pct));
        ensure!(growth_pct <= GROWTH_PCT_MAX, "the brokers keep growing: {figures:?}");
    }
    Ok(figures)
}

/// Writes 400 kB a second. Returns only if that fails.
async fn fill_log(organisation: &Organisation) -> anyhow::Result<()> {
    let mut ticks = tokio::time::interval(Duration::from_millis(125));
    loop {
        ticks.tick().await;
        let text = Alphanumeric.sample_string(&mut rand::rng(), 50_000);
        organisation.patch(0, organisation.size.users - 1, "profileUrl", json!(text)).await?;
    }
}

fn sample(deployment: &Deployment, disk_peaks: &mut Usage) -> anyhow::Result<Sample> {
    let mut sum = Sample::default();
    for broker in 0..BROKERS {
        let pid = deployment.broker_pid(broker);
        sum[0] += anonymous_bytes(pid)? >> 20;
        sum[1] += std::fs::read_dir(format!("/proc/{pid}/fd"))?.count() as u64;
        let usage = Usage::of(&deployment.path(&deployment.brokers[broker].name))?;
        sum[2] += usage.bytes() >> 20;
        disk_peaks.raise_to(usage);
    }
    Ok(sum)
}
