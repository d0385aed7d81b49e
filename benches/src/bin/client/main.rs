//! Measures what `selvedge client up` costs the programs of a machine: bulk transfer from an application by name, and
//! questions to name servers about everything else. Also kills it at random moments, and compares the machine's
//! configuration after the next start.
//!
//! Everything happens in a network of its own. `--exit` measures only an exit.

mod exit;

use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use selvedge_benches::machine::{cpu_per_gib, median};
use selvedge_benches::source::Source;
use selvedge_benches::{machine, source, wireguard};
use selvedge_e2e::sites::{self, within};
use selvedge_e2e::{Deployment, install_tool, network, text, wait};

/// Payload of one flow.
const FLOW_BYTES: u64 = 2 << 30;
/// Programs that ask name servers at the same time, and for how long.
const ASKING: usize = 16;
const ASK_FOR: Duration = Duration::from_secs(2);
/// How often the client is killed.
const KILLS: usize = 100;
/// Questions that are timed one by one.
const TIMED: usize = 2_000;
const QUESTION: &[u8] = b"\x12\x34\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x03www\x07example\x00\x00\x01\x00\x01";

fn main() -> anyhow::Result<()> {
    let [rival, nginx, nft] = ["wireguard-go", "nginx", "nft"].map(install_tool);
    if !network::enter() {
        ensure!(network::is_permitted(), "this benchmark needs root and /dev/net/tun");
        let status = network::again(&[]).args(std::env::args().skip(1)).status()?;
        ensure!(status.success(), "the benchmark failed");
        return Ok(());
    }
    network::internet();
    let bin = selvedge_benches::binary()?;
    let exit = exit::measure(&bin, &rival, &nginx, &nft)?;
    if std::env::args().any(|argument| argument == "--exit") {
        println!("RESULT client {exit}");
        return Ok(());
    }
    let source = Source::start()?;
    let mut deployment = Deployment::start(&bin, 1);
    let token = deployment.directory("bench");
    deployment.user(&token, "bench@test.example");
    deployment.apply_segments(&[("bulk", "bulk.internal", source.address.port())]);
    let policy = "kind: Policy\nname: everybody\ncedar: permit(principal, action, resource);\n";
    ensure!(deployment.apply(policy).status.success(), "the policy was refused");
    deployment.connector("connector", &["bulk.internal"]);
    let state = deployment.client("client", "bench@test.example");
    println!("machine: {}; selvedge {}", machine::description(), env!("CARGO_PKG_VERSION"));

    let failures = network::kill_repeatedly(&mut deployment, &state, "bulk.internal", KILLS).len();
    deployment.spawn("up", &["client", "up", "--state", text(&state)]);
    let found = || network::addresses("bulk.internal").into_iter().find(IpAddr::is_ipv6);
    wait("the name", || found().is_some());
    let named = SocketAddr::from((found().context("no address")?, source.address.port()));
    wait("a first flow", || flow(named, 1 << 20).is_ok());

    let (mut flows, mut questions) = (Vec::new(), Vec::new());
    for pair in 1..=selvedge_benches::pairs()? {
        let (ours, direct) = (flow(named, FLOW_BYTES)?, flow(source.address, FLOW_BYTES)?);
        let (asked, asked_directly) = (ask("100.127.0.2:53")?, ask("127.0.0.1:53")?);
        println!(
            "pair {pair}: {ours:.2} GiB/s by name, {direct:.2} directly; {asked:.0} answers/s through the client, \
             {asked_directly:.0} directly"
        );
        flows.push(ours / direct);
        questions.push(asked / asked_directly);
    }
    let dns_added_us = question_us("100.127.0.2:53")? - question_us("127.0.0.1:53")?;
    let cpu_ratio = against_wireguard(&deployment, named, &rival)?;
    println!(
        "RESULT client throughput_ratio_direct={:.3} dns_ratio_direct={:.3} restore_failures={failures} \
         dns_added_us={dns_added_us:.0} cpu_ratio_wireguard={cpu_ratio:.3} {exit}",
        median(&flows),
        median(&questions)
    );
    Ok(())
}

/// Compares the CPU of all processes per GiB, including this one, which sends and receives.
fn against_wireguard(deployment: &Deployment, named: SocketAddr, rival: &Path) -> anyhow::Result<f64> {
    let machines = [("near", "203.0.113.10"), ("far", "203.0.113.11")];
    for (name, address) in machines {
        sites::machine(name, "127.0.0.1", &[("wan", address)], "203.0.113.1");
    }
    let [near, far] = wireguard::start(rival, machines)?;
    let tunnelled = within("far", || Source::start_at(wireguard::INSIDE[1]))?.address;
    wait("a first flow", || within("near", || flow(tunnelled, 1 << 20)).is_ok());
    let both_ways = |pids: &[u32], to: SocketAddr| {
        cpu_per_gib(pids, 2 * FLOW_BYTES, || {
            source::fetch(TcpStream::connect(to)?, FLOW_BYTES)?;
            source::upload(TcpStream::connect(to)?, FLOW_BYTES)
        })
    };
    let pids = [std::process::id(), deployment.pid("up"), deployment.broker_pid(0), deployment.pid("connector")];
    let mut ratios = Vec::new();
    for pair in 1..=selvedge_benches::pairs()? {
        let ours = both_ways(&pids, named)?;
        let theirs = within("near", || both_ways(&[std::process::id(), near.id(), far.id()], tunnelled))?;
        println!("pair {pair}, CPU s/GiB: load, client, broker, connector {ours:.2?}; load, wireguard-go {theirs:.2?}");
        ratios.push(ours.iter().sum::<f64>() / theirs.iter().sum::<f64>());
    }
    Ok(median(&ratios))
}

/// The median time of a question about a public name.
fn question_us(server: &str) -> anyhow::Result<f64> {
    let socket = socket_to(server)?;
    let one = |_| {
        let begun = Instant::now();
        socket.send(QUESTION)?;
        socket.recv(&mut [0; 512])?;
        Ok(begun.elapsed().as_secs_f64() * 1e6)
    };
    Ok(median(&(0..TIMED).map(one).collect::<anyhow::Result<Vec<_>>>()?))
}

/// Fetches the given number of bytes, and returns GiB per second.
fn flow(address: SocketAddr, bytes: u64) -> anyhow::Result<f64> {
    let begun = Instant::now();
    source::fetch(TcpStream::connect(address)?, bytes)?;
    Ok(bytes as f64 / f64::from(1 << 30) / begun.elapsed().as_secs_f64())
}

/// Asks a name server about a public name, and returns answers per second.
fn ask(server: &str) -> anyhow::Result<f64> {
    let asking = || -> anyhow::Result<u64> {
        let socket = socket_to(server)?;
        let (begun, mut answers) = (Instant::now(), 0);
        while begun.elapsed() < ASK_FOR {
            socket.send(QUESTION)?;
            socket.recv(&mut [0; 512])?;
            answers += 1;
        }
        Ok(answers)
    };
    let answers = std::thread::scope(|scope| {
        let asking: Vec<_> = (0..ASKING).map(|_| scope.spawn(asking)).collect();
        asking
            .into_iter()
            .map(|one| one.join().map_err(|_| anyhow::anyhow!("a thread panicked"))?)
            .sum::<anyhow::Result<u64>>()
    })?;
    Ok(answers as f64 / ASK_FOR.as_secs_f64())
}

fn socket_to(server: &str) -> std::io::Result<UdpSocket> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.connect(server)?;
    socket.set_read_timeout(Some(Duration::from_secs(5)))?;
    Ok(socket)
}
