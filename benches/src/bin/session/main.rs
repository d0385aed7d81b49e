//! Measures what a user feels of a session: round trips and throughput over a long path, and the CPU of all processes.
//!
//! Everything happens in networks of its own.

mod distance;
mod line;
mod rathole;

use std::path::PathBuf;

use anyhow::ensure;
use selvedge_benches::machine;
use selvedge_e2e::{Deployment, install_tool, network, text};

/// Medians are of this many samples or pairs.
const SAMPLES: usize = 5;

fn main() -> anyhow::Result<()> {
    let [nft, rathole, wireguard] = ["nft", "rathole", "wireguard-go"].map(install_tool);
    if !network::enter() {
        ensure!(network::is_permitted(), "this benchmark needs root and /dev/net/tun");
        ensure!(network::again(&[]).status()?.success(), "the benchmark failed");
        return Ok(());
    }
    network::provide("nft", text(&nft));
    println!("machine: {}; selvedge {}", machine::description(), env!("CARGO_PKG_VERSION"));
    let versions = format!("{rathole:?} --version | grep 'Build Version'; {wireguard:?} --version | head -1");
    println!("rathole {}", network::sh(&versions).split_whitespace().collect::<Vec<_>>().join(" "));
    println!("congestion control: {}", network::sh("sysctl -n net.ipv4.tcp_congestion_control").trim());
    let cpu_ratio = rathole::cpu_ratio(&rathole)?;
    let [cold, warm] = distance::measure(&wireguard)?;
    println!(
        "RESULT session first_byte_rtts={warm:.2} first_byte_cold_rtts={cold:.2} cpu_ratio_rathole={cpu_ratio:.3}"
    );
    Ok(())
}

/// A broker, and the state directory of a client that may reach these segments.
fn set_up(segments: &[(&str, &str, u16)]) -> anyhow::Result<(Deployment, PathBuf)> {
    let deployment = Deployment::start(&selvedge_benches::binary()?, 1);
    deployment.user(&deployment.directory("bench"), "bench@test.example");
    deployment.apply_segments(segments);
    deployment.apply_lines("{kind: Policy, name: bench, allow: {users: [bench@test.example]}}");
    let state = deployment.client("client", "bench@test.example");
    Ok((deployment, state))
}
