//! One flow on loopback, through `client connect` and through rathole with TLS or another build.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

use selvedge_benches::machine::{cpu_per_gib, median};
use selvedge_benches::source::{self, Source};
use selvedge_e2e::network::sh;
use selvedge_e2e::{Deployment, free_ports, text, wait};

use crate::set_up;

const FLOW_BYTES: u64 = 4 << 30;
/// Small enough for unoptimised builds.
const BUILD_FLOW_BYTES: u64 = 512 << 20;

/// CPU of client, broker and connector, divided by that of rathole's two processes.
pub fn cpu_ratio(program: &Path) -> anyhow::Result<f64> {
    let source = Source::start()?.address;
    let (mut deployment, own) = start_selvedge(&selvedge_benches::binary()?, source)?;
    let rival = start(&mut deployment, program, source)?;
    wait("a first flow", || [own, rival].iter().all(|to| flow(*to, 1 << 20).is_ok()));

    let our_pids = pids(&deployment);
    let their_pids = ["rathole-server", "rathole-client"].map(|name| deployment.pid(name));
    let mut ratios = Vec::new();
    for pair in 1..=selvedge_benches::pairs()? {
        let ours = cpu_per_gib(&our_pids, FLOW_BYTES, || flow(own, FLOW_BYTES))?;
        let theirs = cpu_per_gib(&their_pids, FLOW_BYTES, || flow(rival, FLOW_BYTES))?;
        println!("pair {pair}, CPU s/GiB: client, broker, connector {ours:.2?}; rathole {theirs:.2?}");
        ratios.push(ours.iter().sum::<f64>() / theirs.iter().sum::<f64>());
    }
    Ok(median(&ratios))
}

/// CPU of client, broker and connector, divided by that of another build.
pub fn cpu_ratio_to_build(other: &Path) -> anyhow::Result<f64> {
    let source = Source::start()?.address;
    let builds = [start_selvedge(&selvedge_benches::binary()?, source)?, start_selvedge(other, source)?];
    wait("a first flow", || builds.iter().all(|(_, to)| flow(*to, 1 << 20).is_ok()));
    let cpu = |(deployment, to): &(Deployment, SocketAddr)| {
        cpu_per_gib(&pids(deployment), BUILD_FLOW_BYTES, || flow(*to, BUILD_FLOW_BYTES))
    };
    let mut ratios = Vec::new();
    for pair in 1..=selvedge_benches::pairs()? {
        let ours = cpu(&builds[0])?;
        let theirs = cpu(&builds[1])?;
        println!("pair {pair}, CPU s/GiB: client, broker, connector {ours:.2?}; the other build {theirs:.2?}");
        ratios.push(ours.iter().sum::<f64>() / theirs.iter().sum::<f64>());
    }
    Ok(median(&ratios))
}

/// Also returns the address of the port forward.
fn start_selvedge(binary: &Path, source: SocketAddr) -> anyhow::Result<(Deployment, SocketAddr)> {
    let (mut deployment, state) = set_up(binary, &[("bulk", "bulk.internal", source.port())])?;
    deployment.connector("connector", &["bulk.internal"]);
    let [own] = free_ports();
    let target = format!("bulk.internal:{}", source.port());
    deployment.spawn("client", &["client", "connect", &target, "--listen", &own.to_string(), "--state", text(&state)]);
    Ok((deployment, own))
}

fn flow(to: SocketAddr, bytes: u64) -> anyhow::Result<()> {
    source::fetch(TcpStream::connect(to)?, bytes)
}

fn pids(deployment: &Deployment) -> [u32; 3] {
    [deployment.pid("client"), deployment.broker_pid(0), deployment.pid("connector")]
}

/// Returns the address that leads to the application.
fn start(deployment: &mut Deployment, program: &Path, application: SocketAddr) -> anyhow::Result<SocketAddr> {
    let [tunnel, exposed] = free_ports();
    let [key, certificate, identity, config] =
        ["key", "crt", "p12", "toml"].map(|kind| deployment.path(&format!("rathole.{kind}")));
    sh(&format!(
        "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout {key:?} -out {certificate:?}
         openssl pkcs12 -export -inkey {key:?} -in {certificate:?} -passout pass:bench -out {identity:?}"
    ));
    let settings = format!(
        "[server]
         bind_addr = '{tunnel}'
         transport = {{ type = 'tls', tls = {{ pkcs12 = {identity:?}, pkcs12_password = 'bench' }} }}
         services.bulk = {{ token = 'bench', bind_addr = '{exposed}' }}
         [client]
         remote_addr = '{tunnel}'
         transport = {{ type = 'tls', tls = {{ trusted_root = {certificate:?}, hostname = 'localhost' }} }}
         services.bulk = {{ token = 'bench', local_addr = '{application}' }}"
    );
    std::fs::write(&config, settings)?;
    for role in ["server", "client"] {
        let mut command = Command::new(program);
        command.arg(format!("--{role}")).arg(&config);
        deployment.keep(&format!("rathole-{role}"), command);
    }
    Ok(exposed)
}
