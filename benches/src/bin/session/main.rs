//! Measures what a user feels of a session: round trips and throughput over a long path, and the CPU of all processes.
//!
//! Everything happens in networks of its own.

mod distance;
mod rathole;

use std::path::{Path, PathBuf};

use anyhow::ensure;
use clap::Parser;
use selvedge_benches::machine;
use selvedge_e2e::{Deployment, install_tool, network, text};

/// Measures sessions; the last line is `RESULT session ...`.
#[derive(Parser)]
struct Args {
    /// Measure only downloads with packet loss
    #[arg(long)]
    loss: bool,
    /// Measure only CPU per GiB, against another build of `selvedge`
    #[arg(long, value_name = "BINARY", conflicts_with = "loss")]
    cpu_against: Option<PathBuf>,
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let nft = install_tool("nft");
    let rivals = (!args.loss && args.cpu_against.is_none()).then(|| ["rathole", "wireguard-go"].map(install_tool));
    if !network::enter() {
        ensure!(network::is_permitted(), "this benchmark needs root and /dev/net/tun");
        ensure!(network::again(&[]).args(std::env::args_os().skip(1)).status()?.success(), "the benchmark failed");
        return Ok(());
    }
    network::provide("nft", text(&nft));
    println!("machine: {}; selvedge {}", machine::description(), env!("CARGO_PKG_VERSION"));
    network::sh("ip route replace local 127.0.0.1 dev lo table local congctl cubic");
    println!("default congestion control: cubic; medians of {}", selvedge_benches::pairs()?);
    let Some([rathole, wireguard]) = rivals else {
        let (name, ratio) = match args.cpu_against {
            Some(other) => ("cpu_ratio_build", rathole::cpu_ratio_to_build(&other.canonicalize()?)?),
            None => ("loss_ratio_tcp", distance::loss_ratio()?),
        };
        println!("RESULT session {name}={ratio:.2}");
        return Ok(());
    };
    let versions = format!("{rathole:?} --version | grep 'Build Version'; {wireguard:?} --version | head -1");
    println!("rathole {}", network::sh(&versions).split_whitespace().collect::<Vec<_>>().join(" "));
    let cpu_ratio = rathole::cpu_ratio(&rathole)?;
    let [cold, warm, loss_ratio] = distance::measure(&wireguard)?;
    println!(
        "RESULT session first_byte_rtts={warm:.2} first_byte_cold_rtts={cold:.2} cpu_ratio_rathole={cpu_ratio:.3} \
         loss_ratio_tcp={loss_ratio:.2}"
    );
    Ok(())
}

/// A broker, and the state directory of a client that may reach these segments.
fn set_up(binary: &Path, segments: &[(&str, &str, u16)]) -> anyhow::Result<(Deployment, PathBuf)> {
    let deployment = Deployment::start(binary, 1);
    deployment.user(&deployment.directory("bench"), "bench@test.example");
    deployment.apply_segments(segments);
    deployment.apply_lines("{kind: Policy, name: bench, allow: {users: [bench@test.example]}}");
    let state = deployment.client("client", "bench@test.example");
    Ok((deployment, state))
}
