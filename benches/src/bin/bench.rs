//! Compares the broker's data plane with HAProxy (CPU per GiB of one flow), and measures the time to the first response
//! byte.
//!
//! Both carry the same bytes from the same source to the same sink on this machine, in turn, five times each. HAProxy
//! runs in `mode tcp` without splice, as its packages configure it, with one thread per core.
//!
//! A third flow of each round goes to a segment with `hold_s: 0`, which shows what resumption costs client and connector.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::ensure;
use clap::Parser;
use selvedge_benches::machine::{cpu_per_gib, median, p99};
use selvedge_benches::source::{Echo, Source};
use selvedge_benches::{machine, source};
use selvedge_e2e::{Deployment, Process, free_ports, install_tool, text, wait};

/// Payload of one flow.
const FLOW_BYTES: u64 = 8 << 30;
/// Number of samples of the time to the first response byte.
const FIRST_BYTES: usize = 200;
/// Connections opened before the samples, so that control streams, tickets and parked hops are warm.
const WARM_UP: usize = 20;

/// Compares a broker with HAProxy; the last line is `RESULT bench ...`.
#[derive(Parser)]
struct Args {
    /// Measure only the time to the first byte
    #[arg(long)]
    first_byte: bool,
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let bin = selvedge_benches::binary()?;
    let pairs = selvedge_benches::pairs()?;
    let source = Source::start()?;
    let echo = Echo::start()?;
    // First bytes are sampled faster than a user may open sessions.
    let limits = vec![("SELVEDGE_BROKER_LIMITS_OPENS_PER_SECOND".to_owned(), "50000".to_owned())];
    let mut deployment = Deployment::start_with(&bin, 1, limits);
    let token = deployment.directory("bench");
    deployment.user(&token, "bench@test.example");
    deployment.apply_segments(&[
        ("bulk", "bulk.internal", source.address.port()),
        ("echo", "echo.internal", echo.address.port()),
    ]);
    let plain = format!(
        "kind: Segment\nname: plain\nhosts: [plain.internal]\ntcp: [\"{}\"]\nconnector_groups: [here]\nhold_s: 0\n",
        source.address.port()
    );
    ensure!(deployment.apply(&plain).status.success(), "the segment was refused");
    let policy =
        "kind: Policy\nname: everybody\ncedar: |\n  permit(principal, action == Action::\"connect\", resource);\n";
    ensure!(deployment.apply(policy).status.success(), "the policy was refused");
    deployment.connector("connector", &["bulk.internal", "plain.internal", "echo.internal"]);
    let state = deployment.client("client", "bench@test.example");
    let [bulk, plain, first] = free_ports();
    // Only the first process on a state directory has control streams, and so spare hops.
    listen(&mut deployment, "echo", &state, &format!("echo.internal:{}", echo.address.port()), first);
    listen(&mut deployment, "plain", &state, &format!("plain.internal:{}", source.address.port()), plain);
    listen(&mut deployment, "bulk", &state, &format!("bulk.internal:{}", source.address.port()), bulk);
    let rival = Haproxy::start(source.address)?;
    wait("a first flow", || [bulk, plain, rival.address].iter().all(|address| flow(*address, 1 << 20).is_ok()));

    print_machine(&rival.version);
    print!("default congestion control: {}", std::fs::read_to_string("/proc/sys/net/ipv4/tcp_congestion_control")?);
    if args.first_byte {
        println!("RESULT bench {}", first_byte(first, echo.address)?);
        return Ok(());
    }
    let broker = deployment.broker_pid(0);
    let connector = deployment.pid("connector");
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    let (mut resumable_ends, mut plain_ends) = (Vec::new(), Vec::new());
    for pair in 1..=pairs {
        let ([own, client, far], own_s) = measured([broker, deployment.pid("bulk-listener"), connector], bulk)?;
        let ([other], other_s) = measured([rival.process.id()], rival.address)?;
        let ([plain_own, plain_client, plain_far], plain_s) =
            measured([broker, deployment.pid("plain-listener"), connector], plain)?;
        println!("pair {pair}, CPU s/GiB: haproxy {other:.3} ({other_s:.1} s)");
        println!("  resumable: broker {own:.3}, client {client:.3}, connector {far:.3} ({own_s:.1} s)");
        println!(
            "  hold_s 0:  broker {plain_own:.3}, client {plain_client:.3}, connector {plain_far:.3} ({plain_s:.1} s)"
        );
        ours.push(own);
        theirs.push(other);
        resumable_ends.push(client + far);
        plain_ends.push(plain_client + plain_far);
    }
    let resume_ratio = median(&resumable_ends) / median(&plain_ends);
    let ratio = median(&ours) / median(&theirs);
    println!("medians of {pairs}: broker {:.4}, haproxy {:.4} CPU s/GiB", median(&ours), median(&theirs));

    let first_byte = first_byte(first, echo.address)?;
    println!("RESULT bench cpu_ratio_haproxy={ratio:.3} resume_cpu_ratio={resume_ratio:.3} {first_byte}");
    Ok(())
}

/// Returns the figures for the time to the first response byte.
fn first_byte(listener: SocketAddr, echo: SocketAddr) -> anyhow::Result<String> {
    let rival = Haproxy::start(echo)?;
    wait("haproxy", || source::first_byte_ms(rival.address).is_ok());
    let pair = |_| anyhow::Ok((source::first_byte_ms(listener)?, source::first_byte_ms(rival.address)?));
    let (ours, theirs): (Vec<f64>, Vec<f64>) = (0..WARM_UP + FIRST_BYTES).map(pair).collect::<Result<_, _>>()?;
    let (first_byte_ms, rival_ms) = (median(&ours[WARM_UP..]), median(&theirs[WARM_UP..]));
    println!(
        "first response byte: median {first_byte_ms:.2} ms, p99 {:.2} ms of {FIRST_BYTES}; haproxy {rival_ms:.2} ms",
        p99(&ours[WARM_UP..])
    );
    Ok(format!("first_byte_ms={first_byte_ms:.2} first_byte_ratio_haproxy={:.2}", first_byte_ms / rival_ms))
}

fn listen(deployment: &mut Deployment, name: &str, state: &Path, target: &str, address: SocketAddr) {
    deployment.spawn(
        &format!("{name}-listener"),
        &["client", "connect", target, "--listen", &address.to_string(), "--state", text(state)],
    );
    wait("the client's listener", || TcpStream::connect(address).is_ok());
}

/// Returns the CPU seconds per GiB that each process spends on one flow, and how long the flow took.
fn measured<const N: usize>(pids: [u32; N], address: SocketAddr) -> anyhow::Result<([f64; N], f64)> {
    let begun = Instant::now();
    let spent = cpu_per_gib(&pids, FLOW_BYTES, || flow(address, FLOW_BYTES))?;
    Ok((spent[..].try_into()?, begun.elapsed().as_secs_f64()))
}

/// Fetches the given number of bytes.
fn flow(address: SocketAddr, bytes: u64) -> anyhow::Result<()> {
    source::fetch(TcpStream::connect(address)?, bytes)
}

fn print_machine(haproxy: &str) {
    println!("machine: {}; selvedge {}; {haproxy}", machine::description(), env!("CARGO_PKG_VERSION"));
}

/// HAProxy in `mode tcp`, unpacked and running on a free port.
struct Haproxy {
    process: Process,
    address: SocketAddr,
    version: String,
    _dir: tempfile::TempDir,
}

impl Haproxy {
    fn start(to: SocketAddr) -> anyhow::Result<Self> {
        let bin = install_tool("haproxy");
        let version = Command::new(&bin).arg("-v").output()?.stdout;
        let version = String::from_utf8_lossy(&version).lines().next().unwrap_or_default().to_owned();
        let [address] = free_ports();
        let threads = std::thread::available_parallelism()?;
        let dir = tempfile::tempdir()?;
        let config = dir.path().join("haproxy.cfg");
        std::fs::write(
            &config,
            format!(
                "global\n  nbthread {threads}\n  maxconn 1000\ndefaults\n  mode tcp\n  timeout connect 5s\n  timeout client 60s\n  timeout server 60s\n\
                 frontend in\n  bind {address}\n  default_backend out\nbackend out\n  server s {to}\n"
            ),
        )?;
        let process = Process::spawn_quiet(Command::new(&bin).args(["-db", "-f"]).arg(&config));
        Ok(Self { process, address, version, _dir: dir })
    }
}
