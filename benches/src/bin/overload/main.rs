//! Finds the capacity of a broker whose CPU is capped, then offers it three times as much.
//!
//! The broker needs two others to renew its lease. They are drained, so it leads, and clients cannot avoid it.

mod figures;
mod run;
mod search;
mod trace;
mod users;

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use clap::{Parser, value_parser};
use selvedge_benches::load::api::Api;
use selvedge_benches::{load, machine};
use selvedge_e2e::{CpuCap, Deployment};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const BROKERS: usize = 3;
const OPEN_FILES: u64 = 8_192;
/// Out of reach, so that only admission control refuses greedy users.
const LIMITS: [(&str, &str); 2] =
    [("SELVEDGE_BROKER_LIMITS_OPENS_PER_SECOND", "50000"), ("SELVEDGE_BROKER_LIMITS_SESSIONS_PER_PRINCIPAL", "50000")];

/// Measures a broker at three times its capacity; the last line is `RESULT overload ...`.
#[derive(Parser)]
struct Args {
    /// Take this many sessions per second as the capacity, instead of searching for it
    #[arg(long, value_parser = value_parser!(u32).range(10..=50_000))]
    capacity: Option<u32>,
    /// Length of the overload
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u32).range(5..=600))]
    seconds: u32,
    /// The broker's CPU limit, in per cent of one core
    #[arg(long, default_value_t = 50, value_parser = value_parser!(u32).range(5..=400))]
    cpu_pct: u32,
    /// The period in which the kernel enforces that limit
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u64).range(1..=1_000))]
    period_ms: u64,
    /// Spread the load evenly over all users, instead of having ten greedy ones
    #[arg(long)]
    even: bool,
    /// Print a line for each second
    #[arg(long)]
    trace: bool,
    /// The brokers' program; by default, the one that was built with this benchmark
    #[arg(long)]
    bin: Option<PathBuf>,
    /// Set an environment variable for the brokers
    #[arg(long, value_name = "NAME=VALUE")]
    env: Vec<String>,
    #[arg(long, hide = true)]
    generator: bool,
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    ensure!(CpuCap::is_available(), "this benchmark needs {}", CpuCap::NEEDS);
    let Some(runtime) = load::prepare(args.generator, OPEN_FILES)? else { return Ok(()) };
    let mut env = LIMITS.to_vec();
    for setting in &args.env {
        env.push(setting.split_once('=').context("`--env` takes NAME=VALUE")?);
    }
    let env = env.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let bin = args.bin.clone().map_or_else(selvedge_benches::binary, Ok)?;
    let (mut deployment, pin) = Deployment::init(&bin, BROKERS, "wan", env);
    println!("machine: {}; {}", machine::description(), deployment.ok(&["--version"]).trim());
    println!("the broker has {} % of a core in every {} ms", args.cpu_pct, args.period_ms);
    let token = deployment.start_first();
    deployment.go_on(&pin, &token);
    let api = Api::new(&deployment, token)?;
    let figures = runtime.block_on(run::all(&mut deployment, &api, &args))?;
    let figures: Vec<String> =
        figures.iter().map(|(key, value)| format!("{key}={}", (value * 100.0).round() / 100.0)).collect();
    println!("RESULT overload {}", figures.join(" "));
    Ok(())
}
