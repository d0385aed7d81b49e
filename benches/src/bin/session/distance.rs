//! A user and an application that are each a round trip of 50 ms from the broker. Plain TCP and WireGuard take the same lines.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::ensure;
use selvedge_benches::machine::{cpu_seconds, median};
use selvedge_benches::source::{Echo, Source, first_byte_ms};
use selvedge_benches::wireguard;
use selvedge_e2e::network::sh;
use selvedge_e2e::sites::{self, within};
use selvedge_e2e::{Deployment, free_ports, text, wait};

use crate::set_up;
use selvedge_benches::line::{self, Conditions};

const USER: (&str, &str) = ("user", "203.0.113.10");
const APPLICATION: (&str, &str) = ("dc", "203.0.113.11");
/// In each direction of each line.
const DELAY_MS: u32 = 25;
/// Time for a client to attach, and for the last session's hops to be replaced.
const SETTLE: Duration = Duration::from_secs(1);
const FLOW_TIME: Duration = Duration::from_secs(10);

/// Returns the round trips to the first answer in a client's first session and in a later one, and [`loss_ratio`].
pub fn measure(wireguard: &Path) -> anyhow::Result<[f64; 3]> {
    let mut network = Network::start()?;
    let _tunnel = wireguard::start(wireguard, [USER, APPLICATION])?;
    sh(&format!("ip -n {} route add {} dev wg1 congctl cubic", APPLICATION.0, wireguard::INSIDE[0]));
    let [cold, warm] = network.round_trips()?;
    network.downloads(0, true)?;
    Ok([cold, warm, network.downloads(1, true)?])
}

/// The rate of a download with 1 % loss, divided by that of plain TCP with CUBIC.
pub fn loss_ratio() -> anyhow::Result<f64> {
    Network::start()?.downloads(1, false)
}

struct Network {
    conditions: Arc<Conditions>,
    deployment: Deployment,
    /// The client's state directory.
    state: PathBuf,
    echo_port: u16,
    bulk_port: u16,
}

impl Network {
    fn start() -> anyhow::Result<Self> {
        let conditions = Arc::new(Conditions::default());
        // Connections choose their congestion control by the round trip of their handshake.
        conditions.set(DELAY_MS, 0);
        for (name, address) in [USER, APPLICATION] {
            line::machine(name, address, &conditions)?;
        }
        let echo = within(APPLICATION.0, || Echo::start_at(Ipv4Addr::UNSPECIFIED))?.address.port();
        let bulk = within(APPLICATION.0, || Source::start_at(Ipv4Addr::UNSPECIFIED))?.address.port();
        let (mut deployment, state) =
            set_up(&selvedge_benches::binary()?, &[("echo", "app.internal", echo), ("bulk", "app.internal", bulk)])?;
        start_connector(&mut deployment);
        Ok(Self { conditions, deployment, state, echo_port: echo, bulk_port: bulk })
    }

    fn round_trips(&mut self) -> anyhow::Result<[f64; 2]> {
        let echo = self.echo_port;
        let rivals: [Ipv4Addr; 2] = [APPLICATION.1.parse()?, wireguard::INSIDE[1]];

        let mut first_bytes = |delay_ms| {
            self.conditions.set(delay_ms, 0);
            medians(|| {
                let own = start_client(&mut self.deployment, &self.state, echo);
                let first = within(USER.0, || first_byte_ms(own))?;
                sleep(SETTLE);
                let [later, plain, tunnelled] =
                    within(USER.0, || [own, (rivals[0], echo).into(), (rivals[1], echo).into()].map(first_byte_ms));
                self.deployment.kill("client");
                Ok([first, later?, plain?, tunnelled?])
            })
        };
        let (near, far) = (first_bytes(0)?, first_bytes(DELAY_MS)?);
        let [cold, warm, plain, tunnelled] = std::array::from_fn(|at| (far[at] - near[at]) / f64::from(4 * DELAY_MS));
        println!(
            "round trips to the first answer: {cold:.2}, then {warm:.2}; plain TCP {plain:.2}, wireguard-go {tunnelled:.2}"
        );
        Ok([cold, warm])
    }

    /// Prints the rates, and returns ours divided by that of plain TCP with CUBIC.
    fn downloads(&mut self, loss_pct: u32, has_wireguard: bool) -> anyhow::Result<f64> {
        // Half of it on each line.
        self.conditions.set(DELAY_MS, loss_pct * 5);
        let own = start_client(&mut self.deployment, &self.state, self.bulk_port);
        wait("the connector", || !self.deployment.attachments().is_empty());
        let plain = SocketAddr::new(APPLICATION.1.parse()?, self.bulk_port);
        let download = |source: SocketAddr, default: &str| {
            sh(&format!("ip -n {0} route replace default dev to-{0} congctl {default}", APPLICATION.0));
            within(USER.0, || mib_per_s(source))
        };
        // BBR is not last, so that the connector's next hop starts with CUBIC.
        let broker = self.deployment.broker_pid(0);
        let [ours, cpu_per_gib, bbr, cubic] = medians(|| {
            let before = cpu_seconds(broker)?;
            let ours = download(own, "cubic")?;
            let cpu_per_gib = (cpu_seconds(broker)? - before) / (ours * FLOW_TIME.as_secs_f64() / 1024.0);
            Ok([ours, cpu_per_gib, download(plain, "bbr")?, download(plain, "cubic")?])
        })?;
        println!("MiB/s with {loss_pct} % loss: {ours:.2}; plain TCP {cubic:.2}, with BBR {bbr:.2}");
        println!("broker CPU with {loss_pct} % loss: {cpu_per_gib:.2} s per GiB");
        if has_wireguard {
            let inside = SocketAddr::from((wireguard::INSIDE[1], self.bulk_port));
            let [tunnelled] = medians(|| Ok([download(inside, "cubic")?]))?;
            println!("MiB/s with {loss_pct} % loss: wireguard-go {tunnelled:.2}");
        }
        self.deployment.kill("client");
        Ok(ours / cubic)
    }
}

fn start_connector(deployment: &mut Deployment) {
    sh("sysctl -qw net.ipv4.conf.all.forwarding=1 net.ipv4.conf.all.route_localnet=1; ip address add 203.0.113.1 dev lo
        nft 'table ip brokers { chain edge { type nat hook prerouting priority dstnat; ip daddr 203.0.113.1 dnat to 127.0.0.1; }; }'");
    let settings = "allow = ['127.0.0.1']\nhosts.'app.internal' = '127.0.0.1'";
    sites::enrol(deployment, "connector", "connector", "here", settings);
    deployment.keep("connector", sites::command(deployment, "connector", "connector", APPLICATION.0));
}

/// Returns its local address, to which nothing has connected yet.
fn start_client(deployment: &mut Deployment, state: &Path, port: u16) -> SocketAddr {
    let [own] = free_ports();
    let mut command =
        deployment.command(&["client", "connect", &format!("app.internal:{port}"), "--state", text(state)]);
    command.arg(format!("--listen={own}")).arg(format!("--via=b1=203.0.113.1:{}", deployment.brokers[0].edge.port()));
    deployment.keep("client", sites::inside(USER.0, &command));
    wait("the client", || sites::on(USER.0, "ss -ltn").1.contains(&own.to_string()));
    sleep(SETTLE);
    own
}

/// The rate of a new download, including its slow start.
fn mib_per_s(source: SocketAddr) -> anyhow::Result<f64> {
    let begun = Instant::now();
    let mut stream = TcpStream::connect(source)?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    stream.write_all(&(1_u64 << 40).to_be_bytes())?;
    let mut buffer = vec![0; 256 << 10];
    let mut bytes = 0;
    while begun.elapsed() < FLOW_TIME {
        let read = stream.read(&mut buffer)?;
        ensure!(read > 0, "a download has ended early");
        bytes += read;
    }
    Ok(bytes as f64 / f64::from(1 << 20) / begun.elapsed().as_secs_f64())
}

fn medians<const N: usize>(mut sample: impl FnMut() -> anyhow::Result<[f64; N]>) -> anyhow::Result<[f64; N]> {
    let samples = (0..selvedge_benches::pairs()?).map(|_| sample()).collect::<anyhow::Result<Vec<_>>>()?;
    Ok(std::array::from_fn(|at| median(&samples.iter().map(|sample| sample[at]).collect::<Vec<_>>())))
}
