//! A process with many ends. It takes one order per line, and answers each with a list.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::future::{join_all, try_join_all};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;
use selvedge_domain::rows::{Inventory, Listener};
use selvedge_link::dial::Via;
use selvedge_link::end::End;
use selvedge_link::service::{Service, Signals};
use selvedge_link::state::Lock;
use selvedge_link::stream::Event;
use selvedge_link::streams::Links;
use selvedge_proto::control::{HostReport, RulesTaken, from_end, host_report};
use selvedge_proto::frame::Transport;
use selvedge_session::{Client, Options, Tunnel};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::offer::{self, Stage};
use super::organisation::Size;
use super::trouble;

/// What has not worked by then has failed, and counts with this time.
pub const PATIENCE: Duration = Duration::from_secs(120);
const FRAME_INTERVAL: Duration = Duration::from_millis(10);
const IN_FLIGHT: usize = 4;
/// Refuses connections.
const NOWHERE: &str = "127.0.0.1:1";

/// The first line: what to run.
#[derive(Clone, Serialize, Deserialize)]
pub struct Share {
    /// The whole organisation.
    pub size: Size,
    /// Holds the ends' state directories.
    pub states: PathBuf,
    /// The application's port.
    pub port: u16,
    /// The process with the first connector also runs the agents.
    pub connectors: Range<usize>,
    /// The numbers of its clients.
    pub clients: Range<usize>,
}

/// Clients are counted from the first of the process.
#[derive(Serialize, Deserialize)]
#[expect(missing_docs, reason = "each order describes its fields")]
pub enum Order {
    /// Opens sessions, and leaves them idle.
    Hold { clients: Range<usize>, each: usize },
    /// Opens sessions at random times. Answers with the milliseconds from each planned start to the first answered byte.
    Open { clients: Range<usize>, count: usize, within: Duration },
    /// Opens sessions of random clients, and answers with an [`offer::Offered`] for each.
    Offer(Vec<Stage>),
    /// Answers how many of the idle sessions no longer work.
    Lost,
    /// Starts sending frames.
    Send { client: usize },
    /// The same on the oldest idle session. Answers when its first frame came back, or nothing if it no longer works.
    SendOnHeld { client: usize },
    /// Fails if the last of those sessions has ended.
    StillSending,
    /// Answers, for each of those sessions, when its last frame came back, in milliseconds since boot.
    LastFrames,
    /// Notes which clients have a stream to a broker.
    Mark { clients: Range<usize>, broker: String },
    /// Answers when each of those had opened a session, in milliseconds since boot: either those that would have used that
    /// broker, or those whose spare it was.
    Recover { spare: bool },
    /// Stops a client, and starts it again.
    Restart { client: usize },
    /// Starts clients again, unable to reach these brokers.
    Confine { clients: Range<usize>, unreachable: Vec<String> },
    /// Answers how many control streams have timed out.
    TimedOut,
}

struct Generator {
    share: Share,
    clients: Vec<Client>,
    held: Vec<Tunnel>,
    senders: Vec<JoinHandle<f64>>,
    /// With whether the broker was only their spare.
    marked: Vec<(usize, bool)>,
}

/// Milliseconds since boot, which all processes agree on.
pub fn now_ms() -> f64 {
    selvedge_proto::clock::since_boot().as_secs_f64() * 1e3
}

/// Serves orders until the input ends.
pub async fn serve() -> anyhow::Result<()> {
    trouble::listen();
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let share: Share = serde_json::from_str(&lines.next_line().await?.context("no share")?)?;
    if !share.connectors.is_empty() {
        start_machines(&share).await?;
    }
    let start = |n| start_client(&share, n, Via::new());
    let clients = stream::iter(share.clients.clone()).map(start).buffered(IN_FLIGHT).try_collect().await?;
    let mut generator = Generator { share, clients, held: Vec::new(), senders: Vec::new(), marked: Vec::new() };
    println!("[]");
    while let Some(line) = lines.next_line().await? {
        println!("{}", generator.obey(serde_json::from_str(&line)?).await?);
    }
    Ok(())
}

impl Generator {
    async fn obey(&mut self, order: Order) -> anyhow::Result<Value> {
        match order {
            Order::Hold { clients, each } => {
                let opening = stream::iter(clients.flat_map(|at| vec![at; each])).map(|at| self.insist(at));
                let opened: Vec<Tunnel> = opening.buffered(1).try_collect().await?;
                self.held.extend(opened);
            }
            Order::Open { clients, count, within } => {
                let begun = Instant::now();
                let one = |_| self.time(rand::random_range(clients.clone()), begun + within.mul_f64(rand::random()));
                return Ok(join_all((0..count).map(one)).await.into());
            }
            Order::Offer(stages) => {
                let sessions = offer::run(&stages, || self.open(rand::random_range(0..self.clients.len()))).await?;
                return Ok(serde_json::to_value(sessions)?);
            }
            Order::Lost => {
                let mut lost = 0.0;
                for tunnel in &mut self.held {
                    let answered = timeout(PATIENCE, exchange(tunnel, self.share.clients.start)).await;
                    lost += f64::from(!matches!(answered, Ok(Ok(()))));
                }
                return Ok(json!([lost]));
            }
            Order::StillSending => {
                ensure!(self.senders.last().is_some_and(|it| !it.is_finished()), "a session has ended too early");
            }
            Order::Send { client } => {
                let tunnel = self.insist(client).await?;
                self.senders.push(tokio::spawn(send_frames(tunnel, self.share.clients.start + client)));
            }
            Order::SendOnHeld { client } => {
                let n = self.share.clients.start + client;
                let mut tunnel = self.held.remove(0);
                if matches!(timeout(PATIENCE, exchange(&mut tunnel, n)).await, Ok(Ok(()))) {
                    self.senders.push(tokio::spawn(send_frames(tunnel, n)));
                    return Ok(json!([now_ms()]));
                }
            }
            Order::LastFrames => {
                let ended = timeout(PATIENCE, try_join_all(self.senders.drain(..))).await;
                return Ok(ended.context("a disabled user's session goes on")??.into());
            }
            Order::Mark { clients, broker } => {
                for at in clients {
                    let mut streams = self.clients[at].status().await?.brokers;
                    streams.sort_by_key(|stream| stream.rtt_us);
                    self.marked
                        .extend(streams.iter().position(|stream| stream.name == broker).map(|rank| (at, rank > 0)));
                }
            }
            Order::Restart { client } => self.restart(client, Via::new()).await?,
            Order::Confine { clients, unreachable } => {
                let via: Via = unreachable.into_iter().map(|broker| (broker, NOWHERE.to_owned())).collect();
                for client in clients {
                    self.restart(client, via.clone()).await?;
                }
            }
            Order::TimedOut => return Ok(json!([trouble::timed_out()])),
            Order::Recover { spare } => {
                let recovering =
                    stream::iter(self.marked.iter().filter(|it| it.1 == spare)).map(|(at, _)| self.recover(*at));
                return Ok(recovering.buffer_unordered(IN_FLIGHT).try_collect::<Vec<f64>>().await?.into());
            }
        }
        Ok(json!([]))
    }

    async fn restart(&mut self, at: usize, via: Via) -> anyhow::Result<()> {
        let n = self.share.clients.start + at;
        self.clients.remove(at).stop().await;
        released(&self.share.states.join(format!("device{n}"))).await?;
        self.clients.insert(at, start_client(&self.share, n, via).await?);
        Ok(())
    }

    /// Opens a session, and waits for the application's first answer.
    fn open(&self, at: usize) -> impl Future<Output = anyhow::Result<Tunnel>> + use<> {
        let n = self.share.clients.start + at;
        let client = self.clients[at].clone();
        let host = self.share.size.host(n);
        let port = self.share.port;
        async move {
            let mut tunnel = client.open(&host, port, Transport::Tcp).await?;
            timeout(PATIENCE, exchange(&mut tunnel, n)).await??;
            Ok(tunnel)
        }
    }

    async fn time(&self, at: usize, planned: Instant) -> f64 {
        sleep_until(planned).await;
        let took = match Box::pin(self.open(at)).await {
            Ok(tunnel) => {
                tokio::spawn(tunnel.close());
                planned.elapsed()
            }
            Err(error) => {
                trouble::print(&format!("cannot open a session: {error}"));
                PATIENCE
            }
        };
        took.as_secs_f64() * 1e3
    }

    async fn recover(&self, at: usize) -> anyhow::Result<f64> {
        tokio::spawn(self.insist(at).await?.close());
        Ok(now_ms())
    }

    /// Tries to open a session until it works.
    async fn insist(&self, at: usize) -> anyhow::Result<Tunnel> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            match self.open(at).await {
                Err(error) if Instant::now() < deadline => {
                    trouble::print(&format!("cannot open a session: {error}; retrying"))
                }
                outcome => return outcome,
            }
            sleep(Duration::from_millis(200)).await;
        }
    }
}

/// A frame is the number of its client.
async fn exchange(tunnel: &mut Tunnel, n: usize) -> anyhow::Result<()> {
    tunnel.write_u64(n as u64).await?;
    ensure!(tunnel.read_u64().await? == n as u64, "the answer is for another client");
    Ok(())
}

async fn send_frames(mut tunnel: Tunnel, n: usize) -> f64 {
    loop {
        let last_ms = now_ms();
        sleep(FRAME_INTERVAL).await;
        if exchange(&mut tunnel, n).await.is_err() {
            return last_ms;
        }
    }
}

/// Waits for a stopped client's lock, which sessions that are still closing hold.
async fn released(state_dir: &Path) -> anyhow::Result<()> {
    let deadline = Instant::now() + PATIENCE;
    while let Err(error) = Lock::take(state_dir) {
        ensure!(Instant::now() < deadline, error);
        sleep(FRAME_INTERVAL).await;
    }
    Ok(())
}

async fn start_client(share: &Share, n: usize, via: Via) -> anyhow::Result<Client> {
    let state_dir = share.states.join(format!("device{n}"));
    let client = Client::start_bare(Options { state_dir, via })?;
    client.ready(PATIENCE).await?;
    Ok(client)
}

async fn start_machines(share: &Share) -> anyhow::Result<()> {
    for n in share.connectors.clone() {
        let state = share.states.join(format!("connector{n}"));
        let hosts: Vec<String> = share.size.hosts_of(n).map(|host| format!("'{host}' = '127.0.0.1'")).collect();
        // Fewer health checks than by default: they cost the brokers nothing, and this machine a lot.
        let settings =
            format!("state = {state:?}\nallow = ['127.0.0.1']\ncheck_ms = 60000\n[hosts]\n{}", hosts.join("\n"));
        let file = state.with_extension("toml");
        std::fs::write(&file, settings)?;
        let run = selvedge_connector::run(Service { file, signals: Signals::default(), metrics: String::new });
        tokio::spawn(async move { run.await.inspect_err(|error| eprintln!("connector {n}: {error}")) });
        sleep(Duration::from_millis(8)).await;
    }
    for n in (0..share.size.agents).filter(|_| share.connectors.start == 0) {
        start_agent(&share.states.join(format!("agent{n}")), n)?;
        sleep(Duration::from_millis(8)).await;
    }
    Ok(())
}

/// What brokers see of an agent: it reports ten listeners, and confirms its rules.
fn start_agent(state: &Path, n: usize) -> anyhow::Result<()> {
    let (events, mut inbox) = tokio::sync::mpsc::channel(16);
    Links::start(End::open(state, Via::new())?, 0, Some(events), Default::default());
    let listeners = (8_000..8_010).map(|port| Listener { port, ..Listener::default() }).collect();
    let inventory = Inventory { addresses: vec![format!("10.1.0.{}", n + 1)], listeners, ..Inventory::default() };
    let mut content = Some(host_report::Content::Inventory(inventory.encode_to_vec()));
    tokio::spawn(async move {
        while let Some((link, event)) = inbox.recv().await {
            // Errors mean that the stream has ended, and the next one begins anew.
            match event {
                Event::Attached if content.is_some() => {
                    let report =
                        |request| from_end::Message::HostReport(HostReport { request, content: content.take() });
                    if let Ok(answer) = link.ask(report)
                        && matches!(answer.await, Ok(selvedge_link::stream::Answer::Stored(false)))
                    {
                        eprintln!("agent {n}: its listeners were not stored");
                    }
                }
                Event::Rules(rules) if !rules.more => {
                    _ = link.try_send(from_end::Message::RulesTaken(RulesTaken { number: rules.number }));
                }
                _ => {}
            }
        }
    });
    Ok(())
}
