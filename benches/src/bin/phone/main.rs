//! Measures what phones cost: CPU per GiB and the rate on an uneven line against `wireguard-go` as the server, and a portal's memory per idle phone.
//!
//! Everything happens in a network of its own.

mod idle;
mod uneven;

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Instant;

use anyhow::ensure;
use clap::Parser;
use selvedge_benches::machine::{self, cpu_per_gib, median};
use selvedge_benches::source::{self, Source};
use selvedge_benches::wireguard;
use selvedge_e2e::phone::{self, Phone};
use selvedge_e2e::shop::{Shop, provider_env};
use selvedge_e2e::sites::{self, within};
use selvedge_e2e::{Deployment, install_tool, network, wait, wait_for};
use selvedge_types::phone::MTU;

#[derive(Parser)]
struct Args {
    /// Idle phones
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    phones: u16,
    /// Payload in each direction, in MiB
    #[arg(long, default_value_t = 1_024, value_parser = clap::value_parser!(u64).range(16..=65_536))]
    mib: u64,
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let [rival, wg, node] = ["wireguard-go", "wg", "oidc-provider"].map(install_tool);
    if !network::enter() {
        ensure!(network::is_permitted(), "this benchmark needs root and /dev/net/tun");
        ensure!(
            network::again(&["--phones", &args.phones.to_string(), "--mib", &args.mib.to_string()]).status()?.success(),
            "the benchmark failed"
        );
        return Ok(());
    }
    println!("machine: {}; selvedge {}", machine::description(), env!("CARGO_PKG_VERSION"));
    phone::internet(&rival, &wg);
    let source = Source::start()?;
    let deployment = Deployment::start_with(&selvedge_benches::binary()?, 1, provider_env());
    let (Shop { mut deployment, token, .. }, _) = Shop::on(deployment).with_provider(&node, "");
    deployment.apply_segments(&[("shop", "shop.internal", source.address.port())]);
    deployment.connector("connector", &["shop.internal"]);
    deployment.apply_lines("{kind: PortalGroup, name: phones, hostname: apps.portal.test}");
    phone::start_portal(&mut deployment, "portal", "phones");
    idle::add_users(&deployment, &token, args.phones.into());
    let enable =
        format!("phone enable --group sales --group {} --all-applications --endpoint {}", idle::GROUP, phone::ENDPOINT);
    deployment.ok(&enable.split(' ').collect::<Vec<_>>());

    let mut busy = Phone::new("busy", 20);
    busy.connect(&phone::export(&deployment, "ann@test.example", "busy"));
    busy.sign_in("ann");
    // Before the transfers, whose freed buffers the idle phones would reuse.
    let idle_kib = idle::kib_per_phone(&deployment, args.phones.into())?;
    let named = SocketAddr::from((wait_for("the name", || busy.resolve("shop.internal")), source.address.port()));
    let [cpu_ratio, uneven_ratio] = against_wireguard(&deployment, &busy, named, &rival, args.mib << 20)?;
    println!(
        "RESULT phone cpu_ratio_wireguard={cpu_ratio:.3} uneven_ratio_wireguard={uneven_ratio:.3} idle_kib={idle_kib:.1}"
    );
    Ok(())
}

/// Compares the servers' CPU per GiB, without the clients and the load. Then compares the rates on the worse uneven line.
fn against_wireguard(
    deployment: &Deployment,
    phone: &Phone,
    named: SocketAddr,
    rival: &Path,
    flow_bytes: u64,
) -> anyhow::Result<[f64; 2]> {
    let machines = [("near", "203.0.113.10"), ("far", "203.0.113.11")];
    for (name, address) in machines {
        sites::machine(name, "127.0.0.1", &[("wan", address)], "203.0.113.1");
    }
    let [_client, server] = wireguard::start(rival, machines)?;
    network::sh(&format!("ip -n near link set wg0 mtu {MTU}; ip -n far link set wg1 mtu {MTU}"));
    let tunnelled = within("far", || Source::start_at(wireguard::INSIDE[1]))?.address;
    wait("a flow through wireguard-go", || within("near", || both_ways(tunnelled, 1 << 20)).is_ok());
    wait("a flow through the portal", || phone.within(|| both_ways(named, 1 << 20)).is_ok());
    let measure = |who: &str, pids: &[u32], to: SocketAddr| -> anyhow::Result<f64> {
        let began = Instant::now();
        let cpu = cpu_per_gib(pids, 2 * flow_bytes, || both_ways(to, flow_bytes))?;
        let rate = ((2 * flow_bytes) >> 20) as f64 / began.elapsed().as_secs_f64();
        println!("  {who}: {cpu:.2?} CPU s/GiB, {rate:.0} MiB/s");
        Ok(cpu.iter().sum())
    };
    let pids = [deployment.pid("portal"), deployment.broker_pid(0), deployment.pid("connector")];
    let mut ratios = Vec::new();
    for pair in 1..=selvedge_benches::pairs()? {
        println!("pair {pair}");
        let ours = phone.within(|| measure("portal, broker, connector", &pids, named))?;
        let theirs = within("near", || measure("wireguard-go", &[server.id()], tunnelled))?;
        ratios.push(ours / theirs);
    }
    network::sh(&format!("ip -n far route add {} dev wg1 congctl cubic", wireguard::INSIDE[0]));
    let redirect =
        |device: &str, to: SocketAddr| format!("wg set {device} peer $(wg show {device} peers) endpoint {to}");
    let mut uneven_ratio = f64::MAX;
    for line in uneven::LINES {
        phone.ok(&redirect("busy", line.to(phone::ENDPOINT.parse()?)?));
        let ours = phone.within(|| uneven::download(named))?;
        network::sh(&redirect("wg0", line.to("203.0.113.11:51820".parse()?)?));
        let theirs = within("near", || uneven::download(tunnelled))?;
        println!("{line:?}: portal {ours:.1} Mbit/s, wireguard-go {theirs:.1} Mbit/s");
        uneven_ratio = uneven_ratio.min(ours / theirs);
    }
    Ok([median(&ratios), uneven_ratio])
}

fn both_ways(to: SocketAddr, bytes: u64) -> anyhow::Result<()> {
    source::fetch(TcpStream::connect(to)?, bytes)?;
    source::upload(TcpStream::connect(to)?, bytes)
}
