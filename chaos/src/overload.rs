//! Overloads a broker: caps its CPU, and floods it with new sessions.
//!
//! The cap follows what the broker uses already, and the flood grows until it is too much, so the fault is alike for
//! every build and machine.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::{StreamExt as _, stream};
use selvedge_launcher::{CpuCap, cpu_seconds, metric_sum};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use crate::lab::{GREEDY_CLIENTS, port};
use crate::load::sessions;
use crate::plan::Kind;
use crate::run::Run;

/// How long the broker's usual CPU use is measured.
const BASELINE: Duration = Duration::from_secs(2);
/// The cap, as a multiple of that use: open sessions and Raft must still fit.
const HEADROOM: f64 = 1.5;
const CORES_MIN: f64 = 0.05;
const PERIOD: Duration = Duration::from_millis(50);
/// The flood starts with this many sessions per second, and doubles at each step.
const RATE_MIN: u32 = 10;
const RATE_MAX: u32 = 1_280;
const STEP: Duration = Duration::from_secs(1);
const IN_FLIGHT_MAX: usize = 256;
/// A broker is saturated if it runs out of CPU time in this share of a step's periods.
const SATURATED: f64 = 0.9;

/// A saturated broker may still keep up, so the flood then grows by a quarter until the broker reacts. The steps are
/// limited because clients may have moved to another broker instead.
const SLOW_STEPS_MAX: u32 = 6;
const SLOW_STEP: Duration = Duration::from_secs(2);
const SHED: &str = "selvedge_overload_shed_total{work=\"session\"";
const LEVEL: &str = "selvedge_overload_level";

/// Returns the proof that the broker was overloaded.
pub(crate) async fn inject(run: &Run, broker: usize, lasts: Duration) -> anyhow::Result<String> {
    let deployment = &run.lab.deployment;
    let is_far = |laptop: &usize| deployment.machines[*laptop].region != deployment.machines[broker].region;
    let laptop = deployment.of_kind(Kind::Laptop).into_iter().min_by_key(is_far).context("there is no laptop")?;
    run.lab.start_greedy_clients(laptop).await?;
    let pid = run.lab.services[broker].lock().await.processes[0].id().context("the process has exited")?;
    let shed_before = metric(run, broker, SHED).await?;
    let used_s = cpu_seconds(pid)?;
    sleep(BASELINE).await;
    let cores = (HEADROOM * (cpu_seconds(pid)? - used_s) / BASELINE.as_secs_f64()).max(CORES_MIN);
    let cap = CpuCap::new(&run.lab.cgroup_name(broker)?, pid, cores, PERIOD)?;
    let end = Instant::now() + lasts;
    let rate = watch::Sender::new(RATE_MIN);
    let steer = async {
        let mut is_overloaded = false;
        while !is_overloaded {
            ensure!(Instant::now() + STEP <= end, "the broker kept up with the load");
            let throttled = cap.throttled()?;
            sleep(STEP).await;
            is_overloaded = cap.throttled()? - throttled >= STEP.mul_f64(SATURATED)
                || metric(run, broker, SHED).await.is_ok_and(|count| count > shed_before);
            rate.send_modify(|rate| *rate = RATE_MAX.min(2 * *rate));
        }
        for _ in 0..SLOW_STEPS_MAX {
            // Leaves time for the revocation.
            if Instant::now() + 3 * SLOW_STEP > end {
                break;
            }
            sleep(SLOW_STEP).await;
            let keeps_up = metric(run, broker, LEVEL).await.is_ok_and(|level| level < 1.0);
            if !keeps_up {
                break;
            }
            rate.send_modify(|rate| *rate = RATE_MAX.min(*rate + *rate / 4));
        }
        run.revoke_during_fault();
        sleep_until(end).await;
        cap.throttled()
    };
    let throttled = tokio::select! {
        throttled = steer => throttled?,
        () = flood(run, laptop, &rate) => unreachable!("the flood is endless"),
    };
    drop(cap);
    ensure!(!throttled.is_zero(), "the kernel did not throttle the broker");
    let count = metric(run, broker, SHED).await? - shed_before;
    let rate = *rate.borrow();
    Ok(format!(
        "with {cores:.2} cores and up to {rate} new sessions per second, it was throttled during {throttled:.1?}, and \
         shed {count} sessions"
    ))
}

async fn flood(run: &Run, laptop: usize, rate: &watch::Sender<u32>) {
    let ticks = stream::repeat(()).then(|()| sleep(Duration::from_secs(1) / *rate.borrow()));
    let open = |()| {
        let client = rand::random_range(GREEDY_CLIENTS);
        let application = rand::random_range(0..run.lab.deployment.applications.len());
        // Refusals are expected.
        async move { _ = sessions::ask(run, laptop, client, application).await }
    };
    ticks.for_each_concurrent(IN_FLIGHT_MAX, open).await;
}

async fn metric(run: &Run, broker: usize, prefix: &str) -> anyhow::Result<f64> {
    let url = format!("http://{}/metrics", run.lab.network.address(broker, port::OPS));
    let page = run.plain.get(url).timeout(5 * STEP).send().await?.text().await?;
    metric_sum(&page, prefix)
}
