//! Measures three brokers that serve a large organisation. The load comes from further processes of this program, which
//! run the product's own client and connector thousands of times, each with a certificate of its own.

mod disk;
mod disturb;
mod measure;
mod own_core;
mod soak;

use std::path::PathBuf;

use clap::Parser;
use selvedge_benches::load::{self, api, crowd, generator, organisation, trouble};
use selvedge_benches::machine;
use selvedge_e2e::Deployment;

use api::Api;
use organisation::Size;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const BROKERS: usize = 3;

/// Measures what clients cost three brokers; the last line is `RESULT scale ...`.
#[derive(Parser)]
struct Args {
    /// Thousands of clients; users, policies, connectors and agents grow with them
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u8).range(1..=10))]
    thousands: u8,
    /// Length of each timed phase, over all of its rounds
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(5..=3_600))]
    seconds: u64,
    /// Do not wait until standby streams to the killed leader are replaced, which takes minutes
    #[arg(long)]
    skip_reattach: bool,
    /// Instead, keep up churn for this many minutes, and fail if memory, descriptors or disk grow
    #[arg(long, value_name = "MINUTES", value_parser = clap::value_parser!(u64).range(3..=10_080))]
    soak: Option<u64>,
    /// The brokers' program; by default, the one that was built with this benchmark
    #[arg(long)]
    bin: Option<PathBuf>,
    #[arg(long, hide = true)]
    generator: bool,
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let size = Size::new(args.thousands.into());
    let Some(runtime) = load::prepare(args.generator, 2 * size.clients as u64)? else { return Ok(()) };
    println!("machine: {}; selvedge {}\n{size:?}", machine::description(), env!("CARGO_PKG_VERSION"));

    let bin = args.bin.clone().map_or_else(selvedge_benches::binary, Ok)?;
    let (mut deployment, pin) =
        Deployment::init(&bin, BROKERS, "wan", args.soak.map_or_else(Vec::new, |_| soak::settings()));
    let token = deployment.start_first();
    deployment.go_on(&pin, &token);
    let api = Api::new(&deployment, token)?;
    let (name, figures) = match args.soak {
        Some(minutes) => ("soak", runtime.block_on(soak::run(&deployment, &api, size, minutes))?),
        None => ("scale", runtime.block_on(measure::all(&mut deployment, &api, size, &args))?),
    };
    let figures: Vec<String> = figures.iter().map(|(key, value)| format!("{key}={value}")).collect();
    println!("RESULT {name} {}", figures.join(" "));
    Ok(())
}
