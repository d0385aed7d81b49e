//! A closed loop: a fixed number of clients, each with one request in flight.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use selvedge_benches::machine::{Moment, cpu_seconds};
use tokio::task::JoinSet;

/// The number of clients, and the duration.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    pub clients: usize,
    pub warm_up: Duration,
    pub measured: Duration,
}

/// The result of one run.
#[derive(Debug)]
pub struct Sample {
    /// Number of operations answered within the measured time.
    pub operations: usize,
    pub per_second: f64,
    /// In ascending order.
    latencies_us: Vec<u32>,
    /// CPU microseconds per operation, for each observed process.
    pub cpu_us: Vec<f64>,
}

impl Sample {
    pub fn latency_ms(&self, percent: usize) -> f64 {
        let at = (self.latencies_us.len() * percent / 100).min(self.latencies_us.len().saturating_sub(1));
        f64::from(self.latencies_us.get(at).copied().unwrap_or_default()) / 1_000.0
    }
}

/// How long to retry an operation that a server could not answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// Retries until there is an answer: a server that holds an election or waits for its disk costs time, but does not end
/// the run.
pub async fn answered<T, O: Future<Output = anyhow::Result<T>>>(ask: impl Fn() -> O) -> anyhow::Result<T> {
    let begun = Moment::now();
    loop {
        match ask().await {
            Err(_) if begun.elapsed() < ANSWER_TIMEOUT => tokio::time::sleep(RETRY_AFTER).await,
            answer => return answer,
        }
    }
}

/// Runs `operation(client, n)` repeatedly in each client, and reads the CPU time of `pids` at the start and the end of
/// the measured time. One failed operation fails the run.
pub async fn closed_loop<F, O>(load: Load, pids: &[u32], operation: F) -> anyhow::Result<Sample>
where
    F: Fn(usize, u64) -> O + Send + Sync + 'static,
    O: Future<Output = anyhow::Result<()>> + Send,
{
    let operation = Arc::new(operation);
    let (measuring, ended) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
    let mut clients = JoinSet::new();
    for client in 0..load.clients {
        let (operation, measuring, ended) = (operation.clone(), measuring.clone(), ended.clone());
        clients.spawn(async move {
            let mut latencies_us = Vec::new();
            let mut n = 0;
            while !ended.load(Ordering::Relaxed) {
                let asked = Moment::now();
                operation(client, n).await?;
                n += 1;
                // Only answers within the measured time count.
                if measuring.load(Ordering::Relaxed) && !ended.load(Ordering::Relaxed) {
                    latencies_us.push(u32::try_from(asked.elapsed().as_micros()).unwrap_or(u32::MAX));
                }
            }
            Ok::<_, anyhow::Error>(latencies_us)
        });
    }
    let cpu = || pids.iter().map(|pid| cpu_seconds(*pid)).collect::<anyhow::Result<Vec<_>>>();
    let timed = async {
        tokio::time::sleep(load.warm_up).await;
        let (begun, before) = (Moment::now(), cpu()?);
        measuring.store(true, Ordering::Relaxed);
        tokio::time::sleep(load.measured).await;
        ended.store(true, Ordering::Relaxed);
        Ok::<_, anyhow::Error>((begun.elapsed(), before, cpu()?))
    };
    tokio::pin!(timed);
    let mut latencies_us = Vec::new();
    let mut times = None;
    loop {
        tokio::select! {
            timed = &mut timed, if times.is_none() => times = Some(timed?),
            client = clients.join_next() => match client {
                Some(client) => latencies_us.extend(client.context("a client panicked")??),
                None => break,
            },
        }
    }
    let (time, before, after) = times.context("every client ended early")?;
    ensure!(!latencies_us.is_empty(), "no operation was answered");
    latencies_us.sort_unstable();
    let operations = latencies_us.len();
    let cpu_us = after.iter().zip(before).map(|(after, before)| (after - before) * 1e6 / operations as f64).collect();
    Ok(Sample { operations, per_second: operations as f64 / time.as_secs_f64(), latencies_us, cpu_us })
}

/// A pseudo-random number that depends only on `n` (splitmix64).
pub fn spread(n: u64) -> u64 {
    let mut z = n.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
