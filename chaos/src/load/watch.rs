//! Watches the deployment: what brokers and `selvedge health` say, which processes end, and what is on disks and at the receiver.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use reqwest::Method;
use selvedge_domain::Id;
use selvedge_storage::audit::{Reader, Stored, streams};
use serde::Deserialize;
use tokio::time::sleep;

use crate::check::Seen;
use crate::lab::port;
use crate::observed::{AuditRecord, Failure, Finding, Health, Received, Sample};
use crate::run::Run;

const STATUS_INTERVAL: Duration = Duration::from_millis(200);
const HEALTH_INTERVAL: Duration = Duration::from_millis(1_500);
const HEALTH_TIMEOUT: Duration = Duration::from_secs(50);
/// As in the units for systemd.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// A broker's view of itself.
#[derive(Deserialize)]
pub(crate) struct Status {
    node: u64,
    leader: Option<u64>,
    term: u64,
    lease_left_ms: u64,
    pub(crate) position: Id,
    pub(crate) state_hash: String,
}

pub(crate) async fn status(run: &Run, broker: usize) -> Option<Status> {
    let url = format!("http://{}/status", run.lab.network.address(broker, port::OPS));
    run.plain.get(url).send().await.ok()?.json().await.ok()
}

pub(super) async fn broker(run: Arc<Run>, broker: usize) {
    loop {
        if let Some(Status { node, leader, term, lease_left_ms, position, .. }) = status(&run, broker).await {
            let mut observed = run.observed.lock();
            observed.nodes.insert(node, broker);
            observed.statuses.push(Sample {
                at_ms: run.now_ms(),
                broker,
                term,
                position,
                leads: leader == Some(node),
                has_lease: lease_left_ms > 0,
            });
        }
        sleep(STATUS_INTERVAL).await;
    }
}

pub(super) async fn health(run: Arc<Run>) {
    #[derive(Deserialize)]
    struct Report {
        findings: Vec<Finding>,
    }
    loop {
        let begin_ms = run.now_ms();
        let findings = match tokio::time::timeout(HEALTH_TIMEOUT, run.lab.cli.run(["health", "--json"], b"")).await {
            Ok(Ok(ran)) => serde_json::from_slice(&ran.out)
                .map(|report: Report| report.findings)
                .map_err(|_| Failure::Error(ran.err)),
            _ => Err(Failure::Hung),
        };
        run.observed.lock().health.push(Health { begin_ms, end_ms: run.now_ms(), findings });
        sleep(HEALTH_INTERVAL).await;
    }
}

/// Restarts processes that end by themselves.
pub(super) async fn processes(run: Arc<Run>) {
    loop {
        sleep(RESTART_PAUSE).await;
        for (machine, service) in run.lab.services.iter().enumerate() {
            let mut service = service.lock().await;
            let ended =
                service.processes.iter_mut().find_map(|process| (!process.is_running()).then(|| process.last_words()));
            if let Some(said) = ended.filter(|_| service.is_wanted) {
                run.observed.lock().exits.push((
                    run.now_ms(),
                    machine,
                    said.lines().last().unwrap_or_default().to_owned(),
                ));
                // Tried again in the next round.
                let _ = service.start();
            }
        }
    }
}

/// Notes if the machine is too busy for measurements to mean anything.
pub(super) async fn own_delays(run: Arc<Run>) {
    let (mut idle, mut idle_at_ms) = (idle_ticks(), run.now_ms());
    loop {
        let due_ms = run.now_ms() + STATUS_INTERVAL.as_millis() as u64;
        sleep(STATUS_INTERVAL).await;
        let (before, now_ms) = (std::mem::replace(&mut idle, idle_ticks()), run.now_ms());
        // One tick is within rounding.
        if idle.zip(before).is_none_or(|(idle, before)| idle > before + 1) {
            idle_at_ms = now_ms;
        }
        let mut observed = run.observed.lock();
        observed.stall_ms = observed.stall_ms.max(now_ms.saturating_sub(due_ms));
        observed.busy_ms = observed.busy_ms.max(now_ms - idle_at_ms);
    }
}

/// **Source** proc_stat(5): `idle` and `iowait` of all processors.
fn idle_ticks() -> Option<u64> {
    std::fs::read_to_string("/proc/stat")
        .ok()?
        .split_whitespace()
        .skip(4)
        .take(2)
        .map(|it| it.parse::<u64>().ok())
        .sum()
}

/// Notes which records a broker's journal has, as far as it can be read.
pub(crate) fn journal(run: &Run, broker: usize) {
    let root = run.lab.disks[broker].data().join("audit");
    let all = streams(&root).unwrap_or_default();
    // Streams from a backup have another node ID than the one written last, and are not delivered.
    let segments = all.iter().flat_map(|stream| Stored::of(&root, *stream).unwrap_or_default());
    let own = segments.max_by_key(|segment| segment.modified).map(|segment| segment.stream.broker);
    for stream in all.into_iter().filter(|stream| Some(stream.broker) == own) {
        let Ok(mut reader) = Reader::open(&root, stream, 1) else { continue };
        let records = std::iter::from_fn(|| reader.read_next().ok().flatten());
        // Inputs go only to receivers that ask for them.
        let due = records.filter(|record| {
            serde_json::from_slice(record.body()).is_ok_and(|it: AuditRecord| it.kind != "decision.inputs")
        });
        let due: Vec<u64> = due.map(|record| record.seq).collect();
        run.observed.lock().journals.entry(stream.to_string()).or_default().extend(due);
    }
}

pub(crate) async fn receiver(run: &Run) -> anyhow::Result<()> {
    let text = std::fs::read_to_string(run.lab.receiver.lock().await.file())?;
    let records = text.lines().filter_map(|line| serde_json::from_str::<Received>(&line[line.find('{')?..]).ok());
    run.observed.lock().received = records.filter(|line| line.record.kind != "seal").collect();
    Ok(())
}

/// Adds a broker's events to the history.
pub(crate) async fn events(run: &Run, broker: usize) -> anyhow::Result<()> {
    let request = run.directory.owner.request(Method::GET, run.lab.web(broker), "/api/v1/events");
    let text =
        request.timeout(HEALTH_TIMEOUT).send().await?.error_for_status()?.text().await.context("cannot read events")?;
    note_events(run, broker, &text);
    Ok(())
}

/// Adds a broker's events to the history until the broker dies, which must happen within `limit`.
pub(crate) async fn follow_events(run: &Run, broker: usize, limit: Duration) -> anyhow::Result<()> {
    let request = run.directory.owner.request(Method::GET, run.lab.web(broker), "/api/v1/events?follow=true");
    let mut answer = request.timeout(limit).send().await?.error_for_status()?;
    let mut received = Vec::new();
    while let Ok(Some(chunk)) = answer.chunk().await {
        received.extend(chunk);
    }
    note_events(run, broker, &String::from_utf8_lossy(&received));
    Ok(())
}

fn note_events(run: &Run, broker: usize, text: &str) {
    #[derive(Deserialize)]
    struct Line {
        id: Id,
        event: String,
        row: serde_json::Value,
    }
    for Line { id, event, row } in text.lines().filter_map(|line| serde_json::from_str(line).ok()) {
        let key = row["user_name"].as_str().and_then(|name| name.strip_prefix("key-")?.parse().ok());
        let written = key.zip(row["display_name"].as_str().filter(|value| !value.is_empty()).map(str::to_owned));
        let content = std::hash::BuildHasher::hash_one(
            &std::hash::BuildHasherDefault::<std::hash::DefaultHasher>::new(),
            (event, &row["id"], &written),
        );
        run.observed.lock().history.saw(broker as u64 + 1, id, Seen { content, written, token: None });
    }
}

pub(crate) async fn panics(run: &Run) {
    for (machine, service) in run.lab.services.iter().enumerate() {
        for process in &service.lock().await.processes {
            let log = std::fs::read_to_string(process.log()).unwrap_or_default();
            run.observed
                .lock()
                .panics
                .extend(log.lines().find(|line| line.contains("panicked at")).map(|line| (machine, line.to_owned())));
        }
    }
}
