//! Measures agents: how well suggested policies fit a synthetic data centre, and what enforcing them costs a connection and a
//! host. Everything happens in networks and cgroups of its own.

use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use selvedge_benches::machine::{cpu_seconds, median, rss_bytes};
use selvedge_benches::{datacentre, machine};
use selvedge_e2e::hosts::Hosts;
use selvedge_e2e::{Deployment, network, text, wait};

const SEEDS: u64 = 10;
/// Connections a second, and for how long in each run.
const RATE: u32 = 200;
const SECONDS: u32 = 20;
/// Number of paired runs; medians are compared.
const PAIRS: usize = 3;
const SERVER: &str = "10.0.1.20:8080";
const HOSTS: [&str; 2] = ["app", "web"];

fn main() -> anyhow::Result<()> {
    match std::env::args().nth(1).as_deref() {
        Some("serve") => return serve(),
        Some("connect") => return connect(),
        _ => {}
    }
    let tools = ["nft", "iptables"].map(selvedge_e2e::install_tool);
    if !network::enter() {
        ensure!(network::is_permitted(), "this benchmark needs root");
        ensure!(network::again(&[]).status()?.success(), "the benchmark failed");
        return Ok(());
    }
    println!("machine: {}; selvedge {}", machine::description(), env!("CARGO_PKG_VERSION"));
    let outcomes = (1..=SEEDS).map(datacentre::run).collect::<anyhow::Result<Vec<_>>>()?;
    for (seed, it) in (1..).zip(&outcomes) {
        println!(
            "seed {seed}: {} policies ({} identities, {} permitted pairs) for {} rules by address; refused {} of {} later flows \
             ({:.2} %); {} of {} probes passed",
            it.policies,
            it.software,
            it.pairs,
            it.address_rules,
            it.missed,
            it.flows,
            it.missed_pct(),
            it.probes_passed,
            it.probes
        );
        ensure!(it.probes_passed == 0, "a scan was permitted");
    }
    let of_all = |figure: fn(&datacentre::Outcome) -> f64| median(&outcomes.iter().map(figure).collect::<Vec<_>>());
    let (reduction, missed) =
        (of_all(datacentre::Outcome::rule_reduction_pct), of_all(datacentre::Outcome::missed_pct));
    let (added_us, cpu_pct) = overhead(&tools)?;
    println!(
        "RESULT agent rule_reduction_pct={reduction:.1} missed_pct={missed:.2} connect_added_us={added_us:.0} cpu_pct={cpu_pct:.2}"
    );
    Ok(())
}

/// What two enforcing agents add to a connection between their hosts, and the CPU of the busier one.
fn overhead(tools: &[std::path::PathBuf; 2]) -> anyhow::Result<(f64, f64)> {
    let own = std::env::current_exe()?;
    let mut deployment = Deployment::start(&selvedge_benches::binary()?, 1);
    let hosts = Hosts::new(&deployment, tools);
    let files = format!(
        "{{kind: Site, name: dc}}\n---\n{{kind: Software, name: bench, paths: [{own:?}]}}\n---\n\
         {{kind: Policy, name: bench, allow: {{software: [bench], to: [bench]}}}}"
    );
    ensure!(deployment.apply(&files).status.success(), "cannot apply the policy");
    for (name, number) in HOSTS.into_iter().zip([10, 20]) {
        hosts.add(name, number);
        hosts.enrol(&deployment, name, "");
    }
    deployment.ok(&["agent", "mode", "enforce", "--site", "dc"]);
    deployment.ok(&["agent", "confirm", "--site", "dc"]);
    let mut server = hosts.command("web", "web");
    server.arg(&own).arg("serve");
    deployment.keep("server", server);
    let probe = format!("exec 3<>/dev/tcp/{}", SERVER.replace(':', "/"));
    let median_us = || {
        let (works, output) = hosts.run("app", &format!("{} connect", text(&own)));
        output.trim().parse::<f64>().ok().filter(|_| works).with_context(|| format!("cannot connect: {output}"))
    };
    let (mut added, mut costs) = (Vec::new(), Vec::new());
    for pair in 1..=PAIRS {
        wait("the server", || hosts.run("app", &probe).0);
        let without = median_us()?;
        HOSTS.into_iter().for_each(|name| hosts.start_agent(&mut deployment, name));
        wait("the enforcement", || HOSTS.iter().all(|host| hosts.run(host, &probe).1.contains("connection abort")));
        // Until each agent has heard of the other.
        std::thread::sleep(Duration::from_secs(6));
        let cpu = |deployment: &Deployment| {
            HOSTS.into_iter().map(|name| cpu_seconds(deployment.pid(name))).collect::<anyhow::Result<Vec<_>>>()
        };
        let (before, with, after) = (cpu(&deployment)?, median_us()?, cpu(&deployment)?);
        let [client, server] = [0, 1].map(|at| 100.0 * (after[at] - before[at]) / f64::from(SECONDS));
        println!(
            "pair {pair}: connect {without:.0} us without agents, {with:.0} us with both; CPU {client:.2} % at the client, \
             {server:.2} % at the server; {} MiB",
            rss_bytes(deployment.pid("app"))? >> 20
        );
        added.push(with - without);
        costs.push(client.max(server));
        for name in HOSTS {
            deployment.stop(name);
            hosts.restore(&deployment, name);
        }
    }
    Ok((median(&added), median(&costs)))
}

fn serve() -> anyhow::Result<()> {
    TcpListener::bind(SERVER)?.incoming().for_each(drop);
    Ok(())
}

/// Prints the median time to connect, in microseconds.
fn connect() -> anyhow::Result<()> {
    let (begun, server, mut times) = (Instant::now(), SERVER.parse::<std::net::SocketAddr>()?, Vec::new());
    for number in 0..RATE * SECONDS {
        std::thread::sleep((Duration::from_secs(1) * number / RATE).saturating_sub(begun.elapsed()));
        let asked = Instant::now();
        let _stream = TcpStream::connect(server)?;
        times.push(asked.elapsed().as_secs_f64() * 1e6);
    }
    println!("{}", median(&times));
    Ok(())
}
