//! Compares the replicated log with etcd: one load generator drives three brokers and three etcd servers, in turn, on
//! this machine. Then the brokers alone are killed, filled, restarted and saved.
//!
//! Both products use gRPC with mutual TLS on client and peer ports, and answer a write once a quorum of three processes
//! has synced it. A command replaces one user's attributes (256 bytes) and is decided by the leader and applied by every broker; a put
//! writes 256 bytes under one key. There are as many keys as users, chosen in the same way.

mod brokers;
mod commits;
mod dial;
mod etcd;
mod failover;
mod grpc;
mod history;
mod load;
mod regions;
mod scale;
mod scim;
mod supervise;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use selvedge_benches::machine;

// The load generator takes CPU time from both sides, so it should need little.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Compares the brokers' replicated log with etcd; the last line is `RESULT cluster ...`.
#[derive(Clone, Debug, Parser)]
struct Args {
    /// Number of users in the scale part; groups, segments and connectors are in proportion. Also the number of events in the history part
    #[arg(long, default_value_t = 1_000_000)]
    scale: usize,
    /// Run only these parts; the RESULT line then has only their keys
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Part>,
    /// Measure only `commit_ratio` in the commits part, as for profiling
    #[arg(long)]
    writes_only: bool,
    /// Number of paired runs; medians are compared
    #[arg(long, env = "BENCH_PAIRS", default_value_t = 5)]
    pairs: usize,
    /// Measured seconds of each run with 256 clients
    #[arg(long, env = "BENCH_SECONDS", default_value_t = 30)]
    seconds: u64,
    /// Seconds of warm-up before they are measured
    #[arg(long, env = "BENCH_WARM_UP", default_value_t = 5)]
    warm_up: u64,
    /// Number of times that the leader is killed, for each preset
    #[arg(long, env = "BENCH_KILLS", default_value_t = 20)]
    kills: usize,
    /// Seed for generating users and groups
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Run the measurements in this process; otherwise, it starts them in another one and cleans up afterwards
    #[arg(long, hide = true)]
    inner: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    Commits,
    Failover,
    History,
    Regions,
    Scale,
}

/// The results of all parts, in the order of the RESULT line, and the expectations that were not met.
#[derive(Default)]
pub struct Findings {
    keys: Vec<(&'static str, String)>,
    shortfalls: Vec<String>,
}

impl Findings {
    fn key(&mut self, name: &'static str, value: f64, digits: usize) {
        self.keys.push((name, format!("{value:.digits$}")));
    }

    /// Runs one part. If it fails, the others are still measured.
    fn part(&mut self, name: &str, run: impl FnOnce(&mut Self) -> anyhow::Result<()>) {
        match catch_unwind(AssertUnwindSafe(|| run(self))) {
            Ok(Ok(())) => {}
            Ok(Err(error)) => self.shortfalls.push(format!("{name} was not measured: {error:#}")),
            Err(_) => self.shortfalls.push(format!("{name} was not measured: it panicked, see above")),
        }
    }

    /// Checks a bound that the benchmark is meant to demonstrate.
    fn must(&mut self, holds: bool, what: impl FnOnce() -> String) {
        if !holds {
            self.shortfalls.push(what());
        }
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    if !args.inner {
        return supervise::run();
    }
    // Without a subscriber, the HTTP/2 library prepares each of its spans for the `log` crate.
    tracing_subscriber::fmt().with_max_level(tracing_subscriber::filter::LevelFilter::OFF).init();
    selvedge_proto::tls::install_provider();
    match measure(&args) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("bench-cluster: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn measure(args: &Args) -> anyhow::Result<ExitCode> {
    let bin = selvedge_benches::binary()?;
    // One thread is enough for the load: all clients send their requests before the connections write them as a batch.
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).disable_lifo_slot().enable_all().build()?;
    println!("machine: {}", machine::description());
    let wanted = |part| args.only.is_empty() || args.only.contains(&part);
    let mut findings = Findings::default();
    if wanted(Part::Commits) {
        let window = |clients, warm_up, seconds| load::Load {
            clients,
            warm_up: Duration::from_secs(warm_up),
            measured: Duration::from_secs(seconds),
        };
        let (warm_up, seconds) = (args.warm_up, args.seconds);
        let plan = commits::Plan {
            pairs: args.pairs,
            writes_only: args.writes_only,
            wide: window(256, warm_up, seconds),
            narrow: window(64, warm_up.div_ceil(2), seconds.div_ceil(3)),
            reads: window(256, warm_up.div_ceil(2), seconds.div_ceil(3)),
        };
        findings.part("commits", |findings| commits::run(&bin, &runtime, &plan, findings));
    }
    if wanted(Part::Failover) {
        for (key, preset) in [("failover_max_ms", "lan"), ("failover_wan_max_ms", "wan")] {
            findings.part(key, |findings| failover::run(&bin, &runtime, preset, args.kills, key, findings));
        }
    }
    if wanted(Part::History) {
        findings.part("history", |findings| history::run(&bin, &runtime, args.scale, findings));
    }
    if wanted(Part::Regions) {
        findings.part("regions", |findings| regions::run(&bin, &runtime, findings));
    }
    if wanted(Part::Scale) {
        findings.part("scale", |findings| scale::run(&bin, &runtime, args.scale, args.seed, findings));
    }
    for shortfall in &findings.shortfalls {
        println!("SHORTFALL {shortfall}");
    }
    let keys: Vec<_> = findings.keys.iter().map(|(name, value)| format!("{name}={value}")).collect();
    println!("RESULT cluster {}", keys.join(" "));
    Ok(if findings.shortfalls.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
