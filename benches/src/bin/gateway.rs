//! Measures a gateway next to HAProxy as a transparent proxy on the same machine: CPU for a bulk transfer, connections per
//! second, many connections at once, and the time until the other gateway of a pair has taken over.
//!
//! Everything happens in networks of its own.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use selvedge_benches::machine::{cpu_seconds, median, rss_bytes};
use selvedge_benches::source::{Echo, Source};
use selvedge_benches::{machine, source};
use selvedge_e2e::network::sh;
use selvedge_e2e::sites::{PUBLIC, on, within};
use selvedge_e2e::{Deployment, http_get, install_tool, network, sites, text, wait};

/// Payload of one flow.
const FLOW_BYTES: u64 = 4 << 30;
/// Workloads that connect at the same time, and for how long.
const CONNECTING: usize = 64;
const CONNECT_FOR: Duration = Duration::from_secs(5);
/// Connections that are held open at once, unless the limit on open files is too low for that.
const HELD: u64 = 10_000;
/// How often a gateway is killed, and how often one is frozen.
const FAILURES: usize = 3;

fn main() -> anyhow::Result<()> {
    let [nft, haproxy] = ["nft", "haproxy"].map(install_tool);
    if !network::enter() {
        ensure!(network::is_permitted(), "this benchmark needs root");
        ensure!(network::again(&[]).status()?.success(), "the benchmark failed");
        return Ok(());
    }
    let files = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: files, maximum: files })?;
    network::provide("nft", text(&nft));
    let (source, echo) = (Source::start()?, Echo::start()?);
    let mut deployment = set_up(source.address.port(), echo.address.port())?;
    let found = |name: &str, port: u16| {
        format!("{}:{port}", on("host", &format!("getent ahostsv4 {name}")).1.split(' ').next().unwrap_or_default())
            .parse::<SocketAddr>()
    };
    wait("the names", || found("bulk.internal", 1).is_ok());
    let (bulk, echo) = (found("bulk.internal", source.address.port())?, found("echo.internal", echo.address.port())?);
    let outside: SocketAddr = format!("{PUBLIC}:{}", source.address.port()).parse()?;
    let rival = start_haproxy(&mut deployment, text(&haproxy), source.address.port())?;
    let version = sh(&format!("{} -v | head -1", text(&haproxy)));
    println!("machine: {}; selvedge {}; {}", machine::description(), env!("CARGO_PKG_VERSION"), version.trim());
    for to in [bulk, outside, rival] {
        wait(&format!("a first flow from {to}"), || within("host", || flow(to, 1 << 20)).is_ok());
    }

    let mut costs = [const { Vec::new() }; 3];
    for pair in 1..=selvedge_benches::pairs()? {
        for (costs, (process, to)) in costs.iter_mut().zip([("g1", bulk), ("g1", outside), ("haproxy", rival)]) {
            let before = cpu_seconds(deployment.pid(process))?;
            within("host", || flow(to, FLOW_BYTES))?;
            costs.push((cpu_seconds(deployment.pid(process))? - before) / (FLOW_BYTES >> 30) as f64);
        }
        let [session, direct, theirs] = costs.each_ref().map(|costs| costs[pair - 1]);
        println!("pair {pair}: CPU s/GiB in a session {session:.3}, to the internet {direct:.3}, haproxy {theirs:.3}");
    }
    let [session, direct, theirs] = costs.each_ref().map(|costs| median(costs));
    println!("to the internet, without encryption: {:.2} of haproxy's CPU", direct / theirs);

    let connects = within("host", || connects_per_s(echo))?;
    wait("the broker to stop shedding load", || {
        http_get(deployment.brokers[0].ops, "/metrics").is_some_and(|page| page.contains("selvedge_overload_level 0"))
    });
    // The gateway needs two files for each.
    let wanted = HELD.min(files.map_or(HELD, |files| files.saturating_sub(200) / 2));
    let (before, mut held) = (rss_bytes(deployment.pid("g1"))?, Vec::new());
    let opened = within("host", || (0..wanted).try_for_each(|_| exchange(echo, None).map(|stream| held.push(stream))));
    // A panic prints the logs.
    assert!(opened.is_ok(), "after {} connections: {opened:?}", held.len());
    held.iter_mut().try_for_each(echoes).context("a connection that was held open")?;
    let each_kib = rss_bytes(deployment.pid("g1"))?.saturating_sub(before) / wanted / 1_024;
    println!("{wanted} connections at once (limit on open files: {files:?}), {each_kib} KiB each");
    drop(held);

    sites::start_gateway(&mut deployment, "g2");
    for (signal, what) in [(Signal::KILL, "killed"), (Signal::STOP, "frozen")] {
        let longest = (0..FAILURES).map(|_| failover(&mut deployment, signal, echo)).max().unwrap_or_default();
        println!("gateway {what}: new connections work after at most {} ms ({FAILURES} samples)", longest.as_millis());
    }
    println!("RESULT gateway cpu_ratio_haproxy={:.3} connects_per_s={connects:.0}", session / theirs);
    Ok(())
}

/// One site with a workload and a pair of gateways, of which the first runs.
fn set_up(bulk: u16, echo: u16) -> anyhow::Result<Deployment> {
    let bin = selvedge_benches::binary()?;
    // One workload stands for many.
    let limits = ["OPENS_PER_SECOND", "SESSIONS_PER_PRINCIPAL"];
    let limits = limits.map(|name| (format!("SELVEDGE_BROKER_LIMITS_{name}"), "50000".to_owned()));
    let mut deployment = Deployment::start_with(&bin, 1, limits.into());
    deployment.apply_segments(&[("bulk", "bulk.internal", bulk), ("echo", "echo.internal", echo)]);
    let files = format!(
        "{{kind: Site, name: site}}\n---\n{{kind: Workload, name: load, site: site, addresses: [10.0.1.10]}}\n---\n\
         {{kind: Segment, name: outside, internet: true, networks: [{PUBLIC}], tcp: ['{bulk}']}}\n---\n\
         {{kind: Policy, name: inside, allow: {{workloads: [load]}}}}\n---\n\
         {{kind: Policy, name: outside, allow: {{action: egress, workloads: [load]}}}}\n"
    );
    ensure!(deployment.apply(&files).status.success(), "the configuration was refused");
    sites::internet(&deployment);
    sh(&format!("nft add rule ip brokers edge iifname wan tcp dport {bulk} dnat to 127.0.0.1"));
    sites::host("host", "site", &["10.0.1.10"]);
    for (name, own, other) in [("g1", 2, 3), ("g2", 3, 2)] {
        let more = format!(
            "connections_per_address_max = 20000\n[pair]\npeer = '10.0.1.{other}:8091'\n\
             take_over = ['ip', '-n', 'host', 'route', 'replace', 'default', 'via', '10.0.1.{own}']"
        );
        sites::gateway(&deployment, name, "site", (&format!("10.0.1.{own}"), &format!("203.0.113.1{own}")), &more);
    }
    sites::machine("proxy", "203.0.113.1", &[("site", "10.0.1.4"), ("wan", "203.0.113.14")], "203.0.113.1");
    let connector = "sessions_max = 20000\nallow = ['127.0.0.1']\n[hosts]\n'bulk.internal' = '127.0.0.1'\n'echo.internal' = '127.0.0.1'";
    sites::enrol(&deployment, "connector", "connector", "here", connector);
    // It runs next to the broker, and needs no `via`.
    let config = deployment.path("connector.toml");
    std::fs::write(&config, format!("state = {:?}\n{connector}", deployment.path("connector")))?;
    deployment.spawn("connector", &["connector", "run", "--config", text(&config)]);
    sites::start_gateway(&mut deployment, "g1");
    Ok(deployment)
}

/// Starts HAProxy with TPROXY and the workload's own address as source. Returns the address that leads through it.
fn start_haproxy(deployment: &mut Deployment, program: &str, port: u16) -> anyhow::Result<SocketAddr> {
    let config = deployment.path("haproxy.cfg");
    let threads = std::thread::available_parallelism()?;
    let lines = format!(
        "global\n  nbthread {threads}\n  maxconn 1000\ndefaults\n  mode tcp\n  timeout connect 5s\n  timeout client 60s\n  timeout server 60s\n\
         listen in\n  bind 127.0.0.1:1080 transparent\n  source 0.0.0.0 usesrc clientip\n  server s 0.0.0.0\n"
    );
    std::fs::write(&config, lines)?;
    sh("ip address add 198.51.100.20 dev lo; ip route add 10.0.1.0/24 via 203.0.113.14
        ip -n host route add 198.51.100.20 via 10.0.1.4
        ip -n proxy route add local default dev lo table 100; ip -n proxy rule add fwmark 1 table 100
        ip netns exec proxy nft 'table ip proxy { chain capture { type filter hook prerouting priority mangle
            socket transparent 1 meta mark set 1 accept
            iifname eth0 meta l4proto tcp tproxy to 127.0.0.1:1080 meta mark set 1; }; }'");
    let mut command = Command::new("ip");
    command.args(["netns", "exec", "proxy", program, "-db", "-f"]).arg(config);
    deployment.keep("haproxy", command);
    Ok(([198, 51, 100, 20], port).into())
}

/// Fetches the given number of bytes.
fn flow(address: SocketAddr, bytes: u64) -> anyhow::Result<()> {
    source::fetch(TcpStream::connect_timeout(&address, Duration::from_secs(2))?, bytes)
}

/// Opens a connection, and checks that the application answers on it.
fn exchange(address: SocketAddr, within: Option<Duration>) -> std::io::Result<TcpStream> {
    let within = within.unwrap_or(Duration::from_secs(30));
    let mut stream = TcpStream::connect_timeout(&address, within)?;
    stream.set_read_timeout(Some(within))?;
    echoes(&mut stream).map(|()| stream)
}

fn echoes(stream: &mut TcpStream) -> std::io::Result<()> {
    stream.write_all(b"x")?;
    stream.read_exact(&mut [0])
}

fn connects_per_s(address: SocketAddr) -> anyhow::Result<f64> {
    let begun = Instant::now();
    let connect = || {
        let attempts = std::iter::from_fn(|| (begun.elapsed() < CONNECT_FOR).then(|| exchange(address, None).is_ok()));
        attempts.fold((0, 0), |(done, failed), is_done| (done + u32::from(is_done), failed + u32::from(!is_done)))
    };
    let counts: Vec<(u32, u32)> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..CONNECTING).map(|_| scope.spawn(connect)).collect();
        threads.into_iter().map(|thread| thread.join().ok()).collect::<Option<_>>()
    })
    .context("a thread panicked")?;
    let (done, failed) = counts.into_iter().fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
    println!("{CONNECTING} at a time: {done} connections answered, {failed} failed");
    Ok(f64::from(done) / begun.elapsed().as_secs_f64())
}

/// The time from a signal to the first gateway until a connection works through the second.
fn failover(deployment: &mut Deployment, signal: Signal, echo: SocketAddr) -> Duration {
    let works = || within("host", || exchange(echo, Some(Duration::from_millis(100)))).is_ok();
    // The second gateway has to see that the first is back.
    std::thread::sleep(Duration::from_secs(1));
    sh("ip -n host route replace default via 10.0.1.2");
    wait("the first gateway", works);
    let begun = Instant::now();
    deployment.signal("g1", signal);
    wait("the second gateway", || sh("ip -n host route show default").contains("10.0.1.3") && works());
    let took = begun.elapsed();
    deployment.kill("g1");
    sites::start_gateway(deployment, "g1");
    took
}
