//! `selvedge tour`: tests and measures every promise of Selvedge, and fails if one is not kept.

mod agent;
mod approval;
mod audit;
mod chaos;
mod console;
mod directory;
mod doubt;
mod everywhere;
mod faults;
mod framing;
mod gateway;
mod invitation;
mod joining;
mod login;
mod narrowing;
mod operator;
mod page;
mod portal;
mod posture;
mod proxy;
mod reach;
mod rehearsal;
mod review;
mod revoke;
mod scale;
mod service;
mod spare_hop;
mod stress;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, bail};
use selvedge_launcher::{Process, Ran};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use framing::Framing;

use super::apps;
use super::clock::Moment;
use super::geography::Region;
use super::home::Home;
use super::link::Link;
use super::provision::{client_arguments, until};
use super::say;
use super::world::{ALLOWED, BILLING, DENIED, LEAVER, World};

/// Longest wait for a response from an application.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);
/// Longest wait until a newly started client carries sessions.
const CLIENT_LIMIT: Duration = Duration::from_secs(30);
/// Longest wait for recovery after a fault.
const RECOVERY_LIMIT: Duration = Duration::from_secs(45);
/// Interval between attempts of a measurement.
const RETRY_EVERY: Duration = Duration::from_millis(20);
/// How long to watch sessions before causing a fault.
const WATCH: Duration = Duration::from_millis(600);
/// Size of the exchange that shows which links a session uses.
const TALK_LINES: usize = 64;
const TALK_LINE_BYTES: usize = 4_000;

/// The steps, in order.
const STEPS: [&str; 39] = [
    "a 64 MiB transfer arrives intact",
    "a denied application looks like one that does not exist",
    "a workload reaches its application in another region, and nothing else",
    "an interactive session works across regions",
    "the leader is killed",
    "the preferred connector is killed",
    "the client's broker is killed",
    "the leader's region is partitioned",
    "a user is disabled through a follower",
    "no audit record is lost during a log receiver outage",
    "the audit logs are verified, and a flipped byte is detected",
    "the directory deletes a group and provisions it again",
    "`selvedge health` reports a connector that is down",
    "an operator closes a user's sessions",
    "the log receiver's records are verified as complete and unmodified",
    "a user signs in with SSO, and signs out",
    "a device that fails a posture check loses its session",
    "a policy change is simulated on recorded sessions, applied and rolled back",
    "an administrator sees in the console who was denied, and why",
    "a suggested policy narrows a broad allow rule without interrupting users",
    "a user requests temporary access, which is approved and then revoked",
    "private DNS names work in every program",
    "a workload without a client reaches its application through a gateway",
    "microsegmentation allows one program and denies its copy on the same host",
    "a user with only a browser opens an application through the portal",
    "a connector reports that it is ready, reloads, drains, and is deleted",
    "a deny rule applies while device posture is unknown, and a policy requires MFA",
    "a follower that is partitioned only from the leader keeps its sessions",
    "a broker with a full audit log redirects its users, and its changes are still recorded",
    "a local user is invited, and signs in with a password and a one-time password",
    "a custom fault scenario is run and checked",
    "a session survives the loss of its broker",
    "a client connects through an HTTP proxy",
    "a user without a terminal sees their applications on the client's page",
    "a CI job without a secret reaches its application with one command",
    "a policy change re-evaluates only the affected sessions",
    "the next connection to an application needs no handshake",
    "an administrator writes a policy in a form",
    "an auditor sees a session in a chart and in a signed review, and the policy's source repository",
];

/// The measurements of the tour.
#[derive(Debug, Default)]
struct Figures {
    failover_ms: Option<f64>,
    reroute_ms: Option<f64>,
    broker_loss_ms: Option<f64>,
    revoke_ms: Option<f64>,
    isolated_stop_ms: Option<f64>,
    audit_missing: Option<usize>,
    audit_dup: Option<usize>,
}

struct Tour {
    world: World,
    figures: Figures,
    /// Listener and process of each client, by (seat, host).
    clients: BTreeMap<(String, &'static str), (SocketAddr, Process)>,
}

/// Builds the world and runs the steps in it: those in `only`, or all if that is empty.
pub async fn walk(home: &Home, only: &[usize]) -> anyhow::Result<ExitCode> {
    say(&format!("selvedge {} on {}", selvedge_types::version(), machine()));
    let mut seats =
        vec![("denied".to_owned(), DENIED, Region::Frankfurt), (BILLING.to_owned(), BILLING, Region::Virginia)];
    seats.push((super::laptop::LAPTOP.to_owned(), ALLOWED, Region::Frankfurt));
    for region in Region::ALL {
        seats.push((format!("allowed-{}", region.name()), ALLOWED, region));
        seats.push((format!("leaver-{}", region.name()), LEAVER, region));
    }
    let named: Vec<(&str, &str, Region)> = seats.iter().map(|(name, whose, at)| (name.as_str(), *whose, *at)).collect();
    let begun = Moment::now();
    let world = World::build(home, &named, &|text| say(&format!("      {text}"))).await?;
    say(&format!("      setup took {:.1} s", Moment::now().ms_since(begun) / 1_000.0));
    for (usual, instead) in world.ports.replaced() {
        say(&format!("      port {usual} is in use: using {instead} instead"));
    }
    let mut tour = Tour { world, figures: Figures::default(), clients: BTreeMap::new() };
    let (mut walked, mut failed) = (0, 0);
    for (number, title) in (1..).zip(STEPS) {
        if !only.is_empty() && !only.contains(&number) {
            continue;
        }
        walked += 1;
        match tour.step(number).await {
            Ok(measured) => say(&format!("ok   {number:>2}  {title}: {measured}")),
            Err(error) => {
                failed += 1;
                say(&format!("FAIL {number:>2}  {title}: {error:#}"));
                if let Err(error) = tour.mend().await {
                    say(&format!("          cleanup failed: {error:#}"));
                }
            }
        }
    }
    tour.end().await;
    say(&tour.figures.line(walked, failed));
    Ok(if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

impl Figures {
    fn line(&self, steps: usize, failed: usize) -> String {
        let ms = |value: Option<f64>| value.map_or_else(|| "none".to_owned(), |ms| format!("{ms:.1}"));
        let count = |value: Option<usize>| value.map_or_else(|| "none".to_owned(), |count| count.to_string());
        format!(
            "RESULT tour steps={steps} failed={failed} failover_ms={} reroute_ms={} broker_loss_ms={} revoke_ms={} \
             isolated_stop_ms={} audit_missing={} audit_dup={}",
            ms(self.failover_ms),
            ms(self.reroute_ms),
            ms(self.broker_loss_ms),
            ms(self.revoke_ms),
            ms(self.isolated_stop_ms),
            count(self.audit_missing),
            count(self.audit_dup)
        )
    }
}

impl Tour {
    async fn step(&mut self, number: usize) -> anyhow::Result<String> {
        match number {
            1 => self.bulk().await,
            2 => self.denied().await,
            3 => self.workload().await,
            4 => self.interactive().await,
            5 => self.leader_killed().await,
            6 => self.connector_killed().await,
            7 => self.broker_killed().await,
            8 => self.region_cut_off().await,
            9 => self.leaver_disabled().await,
            10 => self.receiver_away().await,
            11 => self.journals_verified().await,
            12 => self.group_pushed_again().await,
            13 => self.health_reported().await,
            14 => self.session_cut().await,
            15 => self.delivery_proven().await,
            16 => self.signed_in().await,
            17 => self.unprotected().await,
            18 => self.rehearsed().await,
            19 => self.console_shown().await,
            20 => self.narrowed().await,
            21 => self.approved().await,
            22 => self.everywhere().await,
            23 => self.behind_gateway().await,
            24 => self.between_programs().await,
            25 => self.through_portal().await,
            26 => self.retired().await,
            27 => self.doubted().await,
            28 => self.link_broken().await,
            29 => self.journal_filled().await,
            30 => self.invited().await,
            31 => self.chaos_judged().await,
            32 => self.session_survives().await,
            33 => self.through_proxy().await,
            34 => self.on_the_page().await,
            35 => self.job().await,
            36 => self.unconcerned().await,
            37 => self.on_spare_hop().await,
            38 => self.form_filled_in().await,
            39 => self.reviewed().await,
            other => bail!("step {other} does not exist"),
        }
    }

    /// Returns the local address that a seat's client forwards to an application. Starts the client if necessary.
    async fn listener(&mut self, seat: &str, target: (&'static str, u16)) -> anyhow::Result<SocketAddr> {
        let key = (seat.to_owned(), target.0);
        if let Some((address, process)) = self.clients.get_mut(&key)
            && process.is_running()
        {
            return Ok(*address);
        }
        let address = self.world.ports.reserve(0).await?;
        let mut process = self.world.connect(seat, target, address)?;
        process.start()?;
        let carries = until("a session of a new client", CLIENT_LIMIT, async || {
            if !process.is_running() {
                bail!("the client ended: {}", process.last_words());
            }
            answers(address, target).await
        });
        carries.await?;
        self.clients.insert(key, (address, process));
        Ok(address)
    }

    /// Restarts a seat's client, so that it connects to the brokers that are best now.
    async fn fresh_listener(&mut self, seat: &str, target: (&'static str, u16)) -> anyhow::Result<SocketAddr> {
        for ((whose, _), (_, process)) in &mut self.clients {
            if whose == seat {
                process.kill().await?;
            }
        }
        self.listener(seat, target).await
    }

    /// Opens a watched session for a seat.
    async fn framing(&mut self, seat: &str) -> anyhow::Result<Framing> {
        self.framing_at(seat, apps::CHAT).await
    }

    /// Opens a watched session with one of the line servers.
    async fn framing_at(&mut self, seat: &str, target: (&'static str, u16)) -> anyhow::Result<Framing> {
        let listener = self.listener(seat, target).await?;
        Framing::open(listener, &self.world.apps.heard)
            .await
            .with_context(|| format!("cannot open a session for `{seat}`"))
    }

    /// Finds the broker and the connector that currently carry a seat's sessions, by the traffic on the links.
    async fn carriers(&mut self, seat: &str) -> anyhow::Result<(Region, String)> {
        let listener = self.listener(seat, apps::CHAT).await?;
        let before = self.traffic(seat)?;
        tokio::time::timeout(ANSWER_LIMIT, talk(listener)).await.context("no response")??;
        let after = self.traffic(seat)?;
        let grown = |at: usize| after.0[at] - before.0[at];
        let broker = Region::ALL.into_iter().max_by_key(|region| grown(region.index())).context("no broker")?;
        let connector = self
            .world
            .connectors
            .iter()
            .max_by_key(|connector| after.1[&connector.name] - before.1[&connector.name])
            .context("no connector")?;
        Ok((broker, connector.name.clone()))
    }

    /// Returns the bytes carried by a seat's links and by those of each connector.
    fn traffic(&self, seat: &str) -> anyhow::Result<([u64; 3], BTreeMap<String, u64>)> {
        let seat = self.world.seat(seat)?;
        let connectors = self.world.connectors.iter();
        let sum = |links: &[Link; 3]| links.iter().map(Link::bytes).sum();
        Ok((
            [0, 1, 2].map(|at: usize| seat.links[at].bytes()),
            connectors.map(|connector| (connector.name.clone(), sum(&connector.links))).collect(),
        ))
    }

    /// Returns the region of the leader, as reported by `cluster status`.
    async fn leader(&self) -> anyhow::Result<Region> {
        until("a leader", RECOVERY_LIMIT, async || {
            let status = self.world.cli.json(&["cluster", "status", "--json"]).await?;
            let name = status["leader_name"].as_str().context("no leader")?;
            Region::named(name).with_context(|| format!("the leader `{name}` is not one of the three"))
        })
        .await
    }

    /// Runs `client nc` for a seat.
    async fn nc(&self, seat: &str, (host, port): (&str, u16), input: &[u8]) -> anyhow::Result<Ran> {
        let mut arguments = client_arguments(self.world.seat(seat)?, "nc");
        arguments.extend([host.into(), port.to_string().into()]);
        self.world.cli.run(arguments, input).await
    }

    /// Restarts everything that is down and restores all links.
    async fn mend(&mut self) -> anyhow::Result<()> {
        for region in Region::ALL {
            self.world.set_partition(region, false);
        }
        self.world.receiver.resume().await?;
        for connector in &mut self.world.connectors {
            connector.process.start()?;
        }
        for region in Region::ALL {
            self.world.start_broker(region).await?;
        }
        Ok(())
    }

    async fn end(&mut self) {
        for (_, process) in self.clients.values_mut() {
            // Ignored: the process may have ended already.
            let _ = process.kill().await;
        }
        self.world.end().await;
    }
}

/// Performs one complete exchange with an application.
async fn answers(address: SocketAddr, target: (&str, u16)) -> anyhow::Result<()> {
    if target == apps::CRM { fetch(address, "/").await.map(drop) } else { echo(address).await }
}

/// Opens a session to `chat` and checks that it echoes a line in capitals.
async fn echo(address: SocketAddr) -> anyhow::Result<()> {
    let work = async {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let (read, mut write) = socket.into_split();
        let mut lines = BufReader::new(read).lines();
        lines.next_line().await?.context("the session ended before the first byte")?;
        write.write_all(b"hello\n").await?;
        let answer = lines.next_line().await?.context("the session ended before the response")?;
        if answer == "HELLO" { Ok(()) } else { bail!("unexpected response `{answer}`") }
    };
    tokio::time::timeout(ANSWER_LIMIT, work).await.context("no response")?
}

/// Opens a session that transfers far more bytes than anything else at the same time.
async fn talk(address: SocketAddr) -> anyhow::Result<()> {
    let mut socket = TcpStream::connect(address).await?;
    let (read, mut write) = socket.split();
    let mut lines = BufReader::new(read).lines();
    lines.next_line().await?.context("the session ended before the first byte")?;
    let line = format!("{}\n", "x".repeat(TALK_LINE_BYTES));
    for _ in 0..TALK_LINES {
        write.write_all(line.as_bytes()).await?;
    }
    for _ in 0..TALK_LINES {
        lines.next_line().await?.context("the session ended before the response")?;
    }
    Ok(())
}

/// Sends a `GET` request, and returns the head and the body of the response.
async fn fetch(address: SocketAddr, path: &str) -> anyhow::Result<(String, Vec<u8>)> {
    use tokio::io::AsyncReadExt as _;
    let mut socket = TcpStream::connect(address).await?;
    socket.write_all(format!("GET {path} HTTP/1.1\r\nhost: {}\r\n\r\n", apps::CRM.0).as_bytes()).await?;
    let mut bytes = Vec::new();
    socket.read_to_end(&mut bytes).await?;
    let end = bytes.windows(4).position(|window| window == b"\r\n\r\n").context("the response head is incomplete")?;
    let body = bytes.split_off(end + 4);
    let head = String::from_utf8_lossy(&bytes).into_owned();
    if head.starts_with("HTTP/1.1 200") {
        Ok((head, body))
    } else {
        bail!("{}", head.lines().next().unwrap_or_default())
    }
}

/// Returns the milliseconds from `since` to the first successful exchange, retrying until there is one.
async fn first_answer(listener: SocketAddr, since: Moment) -> anyhow::Result<f64> {
    let work = async {
        loop {
            if echo(listener).await.is_ok() {
                return Moment::now().ms_since(since);
            }
            tokio::time::sleep(RETRY_EVERY).await;
        }
    };
    tokio::time::timeout(RECOVERY_LIMIT, work).await.context("no session succeeded after the fault")
}

/// Describes the machine: kernel version and number of processors.
fn machine() -> String {
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    format!("Linux {}, {cores} cores", kernel.trim_end())
}
