//! Writes and reads per second, of brokers and etcd in turn.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::ensure;
use rustix::process::{Pid, Signal, kill_process};
use selvedge_benches::machine::{cpu_seconds, median};
use tokio::runtime::Runtime;

use crate::Findings;
use crate::brokers::{self, BROKERS, Brokers, Client, Users};
use crate::etcd::{self, Etcd};
use crate::load::{Load, Sample, answered, closed_loop, spread};

/// Number of keys in etcd, and of users in the brokers.
const KEYS: usize = 10_000;
/// Keys that are created concurrently.
const SEEDED_AT_ONCE: usize = 100;
/// Time for paused servers to resume, as they may have to elect a leader first.
const AWAKE_AFTER: Duration = Duration::from_secs(3);
/// Minimum for single commands, then the goal for commands on a stream; both relative to etcd's puts.
const COMMIT_RATIO_MIN: f64 = 2.7;
const STREAM_RATIO_GOAL: f64 = 5.0;

pub struct Plan {
    pub pairs: usize,
    /// Skips everything that `commit_ratio` does not need.
    pub writes_only: bool,
    pub wide: Load,
    pub narrow: Load,
    pub reads: Load,
}

/// Results of one kind of run on one side.
#[derive(Default)]
struct Figures {
    per_second: Vec<f64>,
    p99_ms: Vec<f64>,
    /// All servers together, per operation.
    server_cpu_us: Vec<f64>,
}

impl Figures {
    fn add(&mut self, sample: &Sample) {
        self.per_second.push(sample.per_second);
        self.p99_ms.push(sample.latency_ms(99));
        // The first process is the load generator.
        self.server_cpu_us.push(sample.cpu_us.iter().skip(1).sum());
    }
}

pub fn run(bin: &Path, runtime: &Runtime, plan: &Plan, findings: &mut Findings) -> anyhow::Result<()> {
    let ours = Brokers::start(bin, "lan")?;
    let theirs = Etcd::start()?;
    println!(
        "versions: selvedge {} (`{}`); {}",
        env!("CARGO_PKG_VERSION"),
        if cfg!(debug_assertions) { "dev profile" } else { "release profile" },
        theirs.version
    );
    println!(
        "commits: {KEYS} users and {KEYS} keys, values of {} bytes; one connection to each of {BROKERS} endpoints; a broker that does \
         not lead redirects the client to the leader, an etcd server that does not lead forwards the put",
        brokers::VALUE_BYTES
    );
    let (client, users, rival) = runtime.block_on(async {
        let client = Arc::new(ours.client().await?);
        let users = Arc::new(Users::make(&client, KEYS).await?);
        let rival = Arc::new(theirs.client()?);
        rival.ready().await?;
        for keys in Vec::from_iter(0..KEYS).chunks(SEEDED_AT_ONCE) {
            let put = |key| rival.put(key, brokers::name(key).into_bytes(), brokers::value(0).into_bytes());
            futures::future::try_join_all(keys.iter().copied().map(put)).await?;
        }
        Ok::<_, anyhow::Error>((client, users, rival))
    })?;
    let side = Side { client, users, rival, ours: &ours, theirs: &theirs };

    let (mut unary, mut stream, mut puts) = (Figures::default(), Figures::default(), Figures::default());
    let (mut unary_narrow, mut stream_narrow, mut puts_narrow) =
        (Figures::default(), Figures::default(), Figures::default());
    let (mut reads, mut ranges, mut puts_at_leader) = (Figures::default(), Figures::default(), Figures::default());
    for pair in 1..=plan.pairs {
        println!("pair {pair} of {}", plan.pairs);
        unary.add(&runtime.block_on(side.unary(plan.wide))?);
        puts.add(&runtime.block_on(side.puts(plan.wide, false))?);
        if plan.writes_only {
            continue;
        }
        stream.add(&runtime.block_on(side.stream(plan.wide))?);
        unary_narrow.add(&runtime.block_on(side.unary(plan.narrow))?);
        puts_narrow.add(&runtime.block_on(side.puts(plan.narrow, false))?);
        stream_narrow.add(&runtime.block_on(side.stream(plan.narrow))?);
        reads.add(&runtime.block_on(side.reads(plan.reads))?);
        ranges.add(&runtime.block_on(side.ranges(plan.reads))?);
        puts_at_leader.add(&runtime.block_on(side.puts(plan.reads, true))?);
    }
    runtime.block_on(side.same_everywhere())?;
    let hints = side.client.hints.load(Ordering::Relaxed);

    let ratio = |ours: &Figures, theirs: &Figures| median(&ours.per_second) / median(&theirs.per_second);
    let commit_ratio = ratio(&unary, &puts);
    findings.key("commit_ratio", commit_ratio, 2);
    findings.must(commit_ratio >= COMMIT_RATIO_MIN, || {
        format!("commit_ratio is {commit_ratio:.2}, expected at least {COMMIT_RATIO_MIN}")
    });
    if plan.writes_only {
        return Ok(());
    }
    let stream_ratio = ratio(&stream, &puts);
    println!(
        "medians of {}: commands/s {:.0} single, {:.0} on a stream, puts/s {:.0}; p99 {:.1}, {:.1} and {:.1} ms; {hints} redirects to another leader",
        plan.pairs,
        median(&unary.per_second),
        median(&stream.per_second),
        median(&puts.per_second),
        median(&unary.p99_ms),
        median(&stream.p99_ms),
        median(&puts.p99_ms),
    );
    println!(
        "CPU us per operation, all three servers together: {:.0} single, {:.0} on a stream, {:.0} for etcd's puts",
        median(&unary.server_cpu_us),
        median(&stream.server_cpu_us),
        median(&puts.server_cpu_us),
    );
    println!(
        "with {} clients: commands/s {:.0} single, {:.0} on a stream, puts/s {:.0}; ratios {:.2} and {:.2}; p99 {:.1}, {:.1} and {:.1} ms",
        plan.narrow.clients,
        median(&unary_narrow.per_second),
        median(&stream_narrow.per_second),
        median(&puts_narrow.per_second),
        ratio(&unary_narrow, &puts_narrow),
        ratio(&stream_narrow, &puts_narrow),
        median(&unary_narrow.p99_ms),
        median(&stream_narrow.p99_ms),
        median(&puts_narrow.p99_ms),
    );
    println!(
        "puts/s when every client uses etcd's leader: {:.0}; ratio of single commands to these {:.2}",
        median(&puts_at_leader.per_second),
        ratio(&unary, &puts_at_leader)
    );
    println!(
        "linearizable reads/s, a third at each server: {:.0}, etcd {:.0}",
        median(&reads.per_second),
        median(&ranges.per_second)
    );
    findings.key("commit_stream_ratio", stream_ratio, 2);
    findings.key("commit_p99_ratio", median(&unary.p99_ms) / median(&puts.p99_ms), 2);
    findings.key("read_ratio", ratio(&reads, &ranges), 2);
    findings.must(stream_ratio >= STREAM_RATIO_GOAL, || {
        format!("commit_stream_ratio is {stream_ratio:.2}, below the goal of {STREAM_RATIO_GOAL}")
    });
    Ok(())
}

/// The side that is measured.
#[derive(Clone, Copy)]
enum Turn {
    Ours,
    Theirs,
}

/// Processes that are paused until this value is dropped.
struct Paused(Vec<Pid>);

impl Paused {
    fn stop(pids: Vec<u32>) -> anyhow::Result<Self> {
        let pids = pids.into_iter().filter_map(|pid| Pid::from_raw(i32::try_from(pid).ok()?));
        let paused = Self(pids.collect());
        for pid in &paused.0 {
            kill_process(*pid, Signal::STOP)?;
        }
        Ok(paused)
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        for pid in &self.0 {
            // If a process has ended in the meantime, the next measurement fails.
            let _ = kill_process(*pid, Signal::CONT);
        }
    }
}

/// Both sides, ready to be driven.
struct Side<'a> {
    client: Arc<Client>,
    users: Arc<Users>,
    rival: Arc<etcd::Client>,
    ours: &'a Brokers,
    theirs: &'a Etcd,
}

/// The key that the `n`th request of a client uses.
fn key(client: usize, n: u64) -> usize {
    (spread((client as u64) << 40 | n) % KEYS as u64) as usize
}

impl Side<'_> {
    /// Pauses the other side, and waits until this one accepts writes again.
    async fn turn(&self, of: Turn) -> anyhow::Result<Paused> {
        let paused = Paused::stop(match of {
            Turn::Ours => self.theirs.pids(),
            Turn::Theirs => self.ours.pids(),
        })?;
        tokio::time::sleep(AWAKE_AFTER).await;
        match of {
            Turn::Ours => drop(self.client.propose(self.users.change(0, 0)).await?),
            Turn::Theirs => self.rival.ready().await?,
        }
        Ok(paused)
    }

    async fn unary(&self, load: Load) -> anyhow::Result<Sample> {
        let _alone = self.turn(Turn::Ours).await?;
        let (client, users) = (self.client.clone(), self.users.clone());
        let operation = move |number, n| {
            let (client, users) = (client.clone(), users.clone());
            async move { client.propose(users.change(key(number, n), spread(n))).await.map(drop) }
        };
        self.measured("selvedge single commands", load, self.ours.pids(), operation).await
    }

    async fn stream(&self, load: Load) -> anyhow::Result<Sample> {
        let _alone = self.turn(Turn::Ours).await?;
        let stream = Arc::new(self.client.stream(load.clients, self.users.change(0, 0)).await?);
        let users = self.users.clone();
        let operation = move |number, n| {
            let (stream, users) = (stream.clone(), users.clone());
            async move { stream.propose(number, users.change(key(number, n), spread(n))).await.map(drop) }
        };
        self.measured("selvedge commands on a stream", load, self.ours.pids(), operation).await
    }

    /// Spreads the puts over all servers, or sends all of them to the leader.
    async fn puts(&self, load: Load, to_leader: bool) -> anyhow::Result<Sample> {
        let _alone = self.turn(Turn::Theirs).await?;
        let rival = self.rival.clone();
        let leader = if to_leader { Some(rival.leader().await?) } else { None };
        let operation = move |number, n| {
            let rival = rival.clone();
            async move {
                let (key, value) = (brokers::name(key(number, n)).into_bytes(), brokers::value(spread(n)).into_bytes());
                answered(|| rival.put(leader.unwrap_or(number), key.clone(), value.clone())).await
            }
        };
        let what = if to_leader { "etcd puts to its leader" } else { "etcd puts" };
        self.measured(what, load, self.theirs.pids(), operation).await
    }

    async fn reads(&self, load: Load) -> anyhow::Result<Sample> {
        let _alone = self.turn(Turn::Ours).await?;
        let (client, users) = (self.client.clone(), self.users.clone());
        let operation = move |number, n| {
            let (client, user) = (client.clone(), users.ids[key(number, n)]);
            async move { answered(|| client.read(number, user)).await.map(drop) }
        };
        self.measured("selvedge linearizable reads", load, self.ours.pids(), operation).await
    }

    async fn ranges(&self, load: Load) -> anyhow::Result<Sample> {
        let _alone = self.turn(Turn::Theirs).await?;
        let rival = self.rival.clone();
        let operation = move |number, n| {
            let rival = rival.clone();
            async move {
                let key = brokers::name(key(number, n)).into_bytes();
                answered(|| rival.read(number, key.clone())).await.map(drop)
            }
        };
        self.measured("etcd linearizable ranges", load, self.theirs.pids(), operation).await
    }

    async fn measured<F, O>(&self, what: &str, load: Load, servers: Vec<u32>, operation: F) -> anyhow::Result<Sample>
    where
        F: Fn(usize, u64) -> O + Send + Sync + 'static,
        O: Future<Output = anyhow::Result<()>> + Send,
    {
        let pids: Vec<u32> = [std::process::id()].into_iter().chain(servers).collect();
        let sample = closed_loop(load, &pids, operation).await?;
        let [generator, servers @ ..] = sample.cpu_us.as_slice() else { anyhow::bail!("no processes") };
        let each: Vec<_> = servers.iter().map(|us| format!("{us:.0}")).collect();
        println!(
            "  {what}, {} clients: {:.0}/s ({} in {} s), p50 {:.1} p99 {:.1} max {:.1} ms; CPU us each: servers {} = {:.0}, generator {generator:.0}",
            load.clients,
            sample.per_second,
            sample.operations,
            load.measured.as_secs(),
            sample.latency_ms(50),
            sample.latency_ms(99),
            sample.latency_ms(100),
            each.join(" + "),
            servers.iter().sum::<f64>(),
        );
        Ok(sample)
    }

    /// Checks that all brokers return the same data for every hundredth user.
    async fn same_everywhere(&self) -> anyhow::Result<()> {
        let _alone = self.turn(Turn::Ours).await?;
        for id in self.users.ids.iter().step_by(100) {
            let first = self.client.read(0, *id).await?;
            for broker in 1..BROKERS {
                ensure!(self.client.read(broker, *id).await? == first, "brokers return different data for user `{id}`");
            }
        }
        for pid in self.ours.pids() {
            cpu_seconds(pid)?;
        }
        println!("all brokers return the same data for {} users", self.users.ids.len().div_ceil(100));
        Ok(())
    }
}
