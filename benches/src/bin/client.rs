//! Measures what `selvedge client up` costs the programs of a machine: bulk transfer from an application by name, and
//! questions to name servers about everything else. Also kills it at random moments, and compares the machine's
//! configuration after the next start.
//!
//! Everything happens in a network of its own.

use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use selvedge_benches::machine::median;
use selvedge_benches::source::Source;
use selvedge_benches::{machine, source};
use selvedge_e2e::{Deployment, network, text, wait};

/// Payload of one flow.
const FLOW_BYTES: u64 = 2 << 30;
/// Number of paired runs; medians are compared.
const PAIRS: usize = 5;
/// Programs that ask name servers at the same time, and for how long.
const ASKING: usize = 16;
const ASK_FOR: Duration = Duration::from_secs(2);
/// How often the client is killed.
const KILLS: usize = 100;

fn main() -> anyhow::Result<()> {
    if !network::enter() {
        ensure!(network::is_permitted(), "this benchmark needs root and /dev/net/tun");
        let status = network::again(&[]).status()?;
        ensure!(status.success(), "the benchmark failed");
        return Ok(());
    }
    network::internet();
    let bin = selvedge_benches::binary()?;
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
    for pair in 1..=PAIRS {
        let (ours, direct) = (flow(named, FLOW_BYTES)?, flow(source.address, FLOW_BYTES)?);
        let (asked, asked_directly) = (ask("100.127.0.2:53")?, ask("127.0.0.1:53")?);
        println!(
            "pair {pair}: {ours:.2} GiB/s by name, {direct:.2} directly; {asked:.0} answers/s through the client, \
             {asked_directly:.0} directly"
        );
        flows.push(ours / direct);
        questions.push(asked / asked_directly);
    }
    println!(
        "RESULT client throughput_ratio_direct={:.3} dns_ratio_direct={:.3} restore_failures={failures}",
        median(&flows),
        median(&questions)
    );
    Ok(())
}

/// Fetches the given number of bytes, and returns GiB per second.
fn flow(address: SocketAddr, bytes: u64) -> anyhow::Result<f64> {
    let begun = Instant::now();
    source::fetch(TcpStream::connect(address)?, bytes)?;
    Ok(bytes as f64 / f64::from(1 << 30) / begun.elapsed().as_secs_f64())
}

/// Asks a name server about a public name, and returns answers per second.
fn ask(server: &str) -> anyhow::Result<f64> {
    let question = b"\x12\x34\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x03www\x07example\x00\x00\x01\x00\x01";
    let asking = || -> anyhow::Result<u64> {
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        socket.connect(server)?;
        socket.set_read_timeout(Some(Duration::from_secs(5)))?;
        let (begun, mut answers) = (Instant::now(), 0);
        while begun.elapsed() < ASK_FOR {
            socket.send(question)?;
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
