//! Three brokers, set up as an operator would, and a client of their own gRPC service. The client enrols as a further
//! broker, which joins no quorum and keeps no log, and proposes commands as brokers do.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use rustls::ClientConfig;
use selvedge_domain::command::{Dedupe, RegisterClient, ReplaceUser, UserFields};
use selvedge_domain::limits::DEDUPE_WINDOW;
use selvedge_domain::rows::User;
use selvedge_domain::state::Table;
use selvedge_domain::{Actor, Body, Command, Id};
use selvedge_e2e::Deployment;
use selvedge_proto::identity::Anchors;
use selvedge_proto::peer as wire;
use selvedge_proto::peer::peer_client::PeerClient;
use selvedge_proto::peer::propose_reply::Result as Reply;
use selvedge_proto::tls::{self, Identity, NotBefore};
use tokio::sync::{RwLock, mpsc};
use tonic::Request;

use crate::dial;
use crate::grpc::{Busy, Endpoint};

pub const BROKERS: usize = 3;
/// The directory on whose behalf everything is proposed.
const DIRECTORY: &str = "bench";
/// Time limit for an answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of commands in flight during a bulk load.
pub const OUTSTANDING_MAX: usize = 480;

/// The brokers' processes, and the load generator's identity among them.
pub struct Brokers {
    pub deployment: Deployment,
    identity: Identity,
    anchors: Arc<Anchors>,
    node: u64,
    nodes: Vec<u64>,
    directory: Id,
    token: String,
}

impl Brokers {
    /// Starts three brokers with a preset and enrols the load generator.
    pub fn start(bin: &Path, preset: &str) -> anyhow::Result<Self> {
        let mut deployment = Deployment::start_preset(bin, BROKERS, preset, Vec::new());
        let (node, identity, anchors) = enrol(&mut deployment)?;
        let made = deployment.json(&["directory", "create", DIRECTORY, "--json"]);
        let status = deployment.json(&["cluster", "status", "--json"]);
        let node_of = |name: &str| {
            let rows = status["brokers"].as_array()?;
            rows.iter().find(|row| row["name"] == name)?["node"].as_str()?.parse().ok()
        };
        let nodes = deployment.brokers.iter().map(|broker| node_of(&broker.name).context("no node ID for a broker"));
        Ok(Self {
            nodes: nodes.collect::<anyhow::Result<_>>()?,
            directory: made["id"].as_str().context("no directory ID")?.parse()?,
            token: made["token"].as_str().context("no directory token")?.to_owned(),
            identity,
            anchors: Arc::new(anchors),
            node,
            deployment,
        })
    }

    pub fn pids(&self) -> Vec<u32> {
        (0..BROKERS).map(|broker| self.deployment.broker_pid(broker)).collect()
    }

    /// Connects, and registers with the log. Must be called within a runtime.
    pub async fn client(&self) -> anyhow::Result<Client> {
        let time = tls::system_time();
        let tls = Arc::new(tls::peer_client(&self.identity, &self.anchors, None, NotBefore::judged(), &time)?);
        // Each call names its sender, as every call between brokers does.
        let claim = [
            ("selvedge-cluster", hex(&self.anchors.cluster_id())),
            ("selvedge-epoch", "1".to_owned()),
            ("selvedge-node", self.node.to_string()),
        ];
        let peers: Vec<SocketAddr> = self.deployment.brokers.iter().map(|broker| broker.peer).collect();
        let endpoints = peers.iter().map(|peer| Endpoint::new(*peer, &tls, &claim));
        let mut client = Client {
            endpoints: endpoints.collect::<anyhow::Result<_>>()?,
            peers,
            tls,
            claim: Claim(claim),
            nodes: self.nodes.clone(),
            node: self.node,
            asker: Asker { actor: Actor::directory(self.directory, 1), credential: self.token.clone() },
            leader: AtomicUsize::new(0),
            hints: AtomicU64::new(0),
            session: Arc::default(),
            session_id: Id::default(),
        };
        let boot = u64::from(std::process::id()) << 32 | u64::from(std::time::UNIX_EPOCH.elapsed()?.subsec_nanos());
        let register =
            Command::new(Actor::BROKER, self.node, None, Body::RegisterClient(RegisterClient { boot })).encode().into();
        let done = client.settled(0, register, String::new()).await?;
        client.session_id = *done.ids.first().context("the registration has no ID")?;
        Ok(client)
    }
}

/// Joins like a broker, by the documented command, but never runs.
fn enrol(deployment: &mut Deployment) -> anyhow::Result<(u64, Identity, Anchors)> {
    deployment.add_broker(BROKERS + 1);
    let joined = deployment.join_broker(BROKERS);
    let load = deployment.brokers.remove(BROKERS);
    let data = deployment.path(&load.name);
    let node = joined["node"].as_str().context("no node ID")?.parse()?;
    let identity = Identity::load(&data.join("node/identity.pem"))?;
    let home: serde_json::Value = serde_json::from_slice(&std::fs::read(data.join("node/cluster.json"))?)?;
    Ok((node, identity, serde_json::from_value(home["anchors"].clone())?))
}

/// The metadata that names the sender of a call.
#[derive(Clone)]
struct Claim([(&'static str, String); 3]);

impl tonic::service::Interceptor for Claim {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, tonic::Status> {
        for (name, value) in &self.0 {
            let value = value.parse().map_err(|_| tonic::Status::internal("the claim is not valid metadata"))?;
            request.metadata_mut().insert(*name, value);
        }
        Ok(request)
    }
}

/// Numbers of the pending requests, tracked as in a broker's own session.
#[derive(Default)]
struct Session {
    open: Mutex<(u64, BTreeSet<u64>)>,
}

/// A pending request, until it is dropped.
struct Slot {
    session: Arc<Session>,
    seq: u64,
    acked_below: u64,
}

impl Session {
    /// Waits while another request would make the log forget the outcome of the oldest pending one.
    async fn slot(self: &Arc<Self>) -> Slot {
        loop {
            if let Some(slot) = self.open() {
                return slot;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    fn open(self: &Arc<Self>) -> Option<Slot> {
        let mut open = self.open.lock().expect("the lock is not poisoned");
        if open.1.first().is_some_and(|oldest| open.0 + 1 - oldest >= DEDUPE_WINDOW) {
            return None;
        }
        open.0 += 1;
        let seq = open.0;
        open.1.insert(seq);
        Some(Slot { session: self.clone(), seq, acked_below: open.1.first().copied().unwrap_or(seq) })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.session.open.lock().expect("the lock is not poisoned").1.remove(&self.seq);
    }
}

/// On whose behalf a command is proposed, and their credential.
#[derive(Clone)]
pub struct Asker {
    pub actor: Actor,
    pub credential: String,
}

/// A proposing client: one connection to each broker, one session with the log.
pub struct Client {
    endpoints: Vec<Endpoint>,
    peers: Vec<SocketAddr>,
    tls: Arc<ClientConfig>,
    claim: Claim,
    nodes: Vec<u64>,
    node: u64,
    asker: Asker,
    /// The last known leader.
    leader: AtomicUsize,
    /// How often a broker redirected the client to another leader.
    pub hints: AtomicU64,
    session: Arc<Session>,
    session_id: Id,
}

/// The result of an applied proposal.
#[derive(Debug)]
pub struct Done {
    pub ids: Vec<Id>,
}

/// The answer to one attempt.
pub enum Attempt {
    Done(Done),
    /// Definitely not applied; the leader, if known.
    Elsewhere(Option<usize>),
    /// Definitely not applied: retry later.
    Busy,
    /// May have been applied.
    Unknown,
}

impl Client {
    /// Proposes a command, following redirects to the leader; returns when it has been applied on a quorum.
    pub async fn propose(&self, body: Body) -> anyhow::Result<Done> {
        self.propose_as(&self.asker, body).await
    }

    /// Like [`Client::propose`], on behalf of someone other than the directory.
    pub async fn propose_as(&self, asker: &Asker, body: Body) -> anyhow::Result<Done> {
        let slot = self.session.slot().await;
        let command = self.command(&slot, asker, body);
        self.settled(self.leader.load(Ordering::Relaxed), command, asker.credential.clone()).await
    }

    /// Creates a command for a write that is retried: all attempts carry the same number, so it is applied only once.
    pub async fn repeatable(&self, body: Body) -> Repeatable {
        let slot = self.session.slot().await;
        Repeatable { command: self.command(&slot, &self.asker, body), _slot: slot }
    }

    fn command(&self, slot: &Slot, asker: &Asker, body: Body) -> Bytes {
        let dedupe =
            Dedupe { client: self.session_id, seq: slot.seq, acked_below: slot.acked_below, idempotency: None };
        Command::new(asker.actor.clone(), self.node, Some(dedupe), body).encode().into()
    }

    async fn settled(&self, mut at: usize, command: Bytes, credential: String) -> anyhow::Result<Done> {
        let settle = async {
            loop {
                match self.attempt(at, command.clone(), credential.clone()).await? {
                    Attempt::Done(done) => return Ok(done),
                    Attempt::Elsewhere(Some(leader)) => {
                        self.hints.fetch_add(1, Ordering::Relaxed);
                        self.leader.store(leader, Ordering::Relaxed);
                        at = leader;
                    }
                    Attempt::Elsewhere(None) => {
                        tokio::time::sleep(Duration::from_millis(20)).await;
                        at = (at + 1) % BROKERS;
                    }
                    // The number stays the same, so the command is applied once however often it is sent.
                    Attempt::Busy | Attempt::Unknown => tokio::time::sleep(Duration::from_millis(20)).await,
                }
            }
        };
        tokio::time::timeout(ANSWER_TIMEOUT, settle).await.context("timed out waiting for the answer to a command")?
    }

    /// One attempt at one broker.
    pub async fn attempt(&self, at: usize, command: Bytes, credential: String) -> anyhow::Result<Attempt> {
        let request = wire::ProposeRequest { command, credential };
        match self.endpoints[at].call("/selvedge.peer.v1.Peer/Propose", &request).await {
            Err(error) if error.is::<Busy>() => Ok(Attempt::Busy),
            reply => self.read_reply(reply?),
        }
    }

    /// Like [`Client::attempt`], for a command that is retried.
    pub async fn attempt_again(&self, at: usize, repeatable: &Repeatable) -> anyhow::Result<Attempt> {
        self.attempt(at, repeatable.command.clone(), self.asker.credential.clone()).await
    }

    fn read_reply(&self, reply: wire::ProposeReply) -> anyhow::Result<Attempt> {
        Ok(match reply.result.context("the answer has no result")? {
            Reply::Done(done) => {
                let ids = done.ids.into_iter().map(|id| Id::new(id.epoch, id.seq)).collect();
                Attempt::Done(Done { ids })
            }
            Reply::Refused(refused) => bail!("refused: {}", refused.message),
            Reply::NotLeader(not) => Attempt::Elsewhere(self.nodes.iter().position(|node| *node == not.leader)),
            Reply::Busy(_) => Attempt::Busy,
            Reply::NoRoom(_) => bail!("the disk of a broker is full"),
            Reply::Unknown(_) => Attempt::Unknown,
        })
    }

    /// Makes a linearizable read of a user at one broker.
    pub async fn read(&self, endpoint: usize, user: Id) -> anyhow::Result<User> {
        let request = wire::ReadRequest { table: Table::User as u32, key: user.key().to_vec(), ..Default::default() };
        let reply: wire::ReadReply =
            self.endpoints[endpoint % BROKERS].call("/selvedge.peer.v1.Peer/Read", &request).await?;
        let row = reply.row.context("user not found")?;
        Ok(prost::Message::decode(row.as_slice())?)
    }

    /// Opens a stream of proposals to the leader, with one place for each of `clients`. Proposes `first` beforehand, to
    /// find the leader.
    pub async fn stream(self: &Arc<Self>, clients: usize, first: Body) -> anyhow::Result<Stream> {
        self.propose(first).await?;
        let line = self.line(self.leader.load(Ordering::Relaxed), clients).await?;
        Ok(Stream { client: self.clone(), line: RwLock::new(Arc::new(line)) })
    }

    async fn line(&self, leader: usize, clients: usize) -> anyhow::Result<Line> {
        let (frames, outbound) = mpsc::channel(clients.max(1));
        let outbound = tokio_stream::wrappers::ReceiverStream::new(outbound);
        let mut endpoint =
            PeerClient::with_interceptor(dial::channel(self.peers[leader], &self.tls), self.claim.clone());
        let mut answers = endpoint.propose_stream(outbound).await?.into_inner();
        let places: Arc<Vec<Place>> = Arc::new((0..clients).map(|_| Place::default()).collect());
        let waiting = places.clone();
        tokio::spawn(async move {
            while let Ok(Some(answer)) = answers.message().await {
                let place = usize::try_from(answer.tag).ok().and_then(|tag| waiting.get(tag));
                let waiter = place.and_then(|place| place.lock().expect("the lock is not poisoned").take());
                if let (Some(waiter), Some(reply)) = (waiter, answer.reply) {
                    // The waiting task may have given up.
                    let _ = waiter.send(reply);
                }
            }
            // Tells the tasks that are still waiting that the stream has ended.
            waiting.iter().for_each(|place| drop(place.lock().expect("the lock is not poisoned").take()));
        });
        Ok(Line { leader, frames, places })
    }
}

/// A command that keeps its number when it is retried.
pub struct Repeatable {
    command: Bytes,
    _slot: Slot,
}

type Place = Mutex<Option<tokio::sync::oneshot::Sender<wire::ProposeReply>>>;

/// A stream of proposals to one broker. The answers arrive in any order.
struct Line {
    leader: usize,
    frames: mpsc::Sender<wire::ProposeFrame>,
    places: Arc<Vec<Place>>,
}

impl Line {
    /// Returns `None` if the stream ended before the answer.
    async fn ask(&self, place: usize, request: wire::ProposeRequest) -> Option<wire::ProposeReply> {
        let (answer, answered) = tokio::sync::oneshot::channel();
        *self.places[place].lock().expect("the lock is not poisoned") = Some(answer);
        self.frames.send(wire::ProposeFrame { tag: place as u64, request: Some(request) }).await.ok()?;
        answered.await.ok()
    }
}

/// A stream of proposals that follows the leader.
pub struct Stream {
    client: Arc<Client>,
    line: RwLock<Arc<Line>>,
}

impl Stream {
    /// Proposes a command at one place, which can have only one command in flight.
    pub async fn propose(&self, place: usize, body: Body) -> anyhow::Result<Done> {
        let slot = self.client.session.slot().await;
        let request = wire::ProposeRequest {
            command: self.client.command(&slot, &self.client.asker, body),
            credential: self.client.asker.credential.clone(),
        };
        let settle = async {
            loop {
                let line = self.line.read().await.clone();
                let reply = line.ask(place, request.clone()).await.map(|reply| self.client.read_reply(reply));
                match reply.transpose()? {
                    Some(Attempt::Done(done)) => return Ok(done),
                    Some(Attempt::Busy | Attempt::Unknown) => tokio::time::sleep(Duration::from_millis(20)).await,
                    Some(Attempt::Elsewhere(leader)) => self.follow(&line, leader).await?,
                    None => self.follow(&line, None).await?,
                }
            }
        };
        tokio::time::timeout(ANSWER_TIMEOUT, settle).await.context("timed out waiting for the answer to a command")?
    }

    /// Switches to another broker, once for all waiting tasks.
    async fn follow(&self, from: &Arc<Line>, leader: Option<usize>) -> anyhow::Result<()> {
        let mut line = self.line.write().await;
        if Arc::ptr_eq(&line, from) {
            self.client.hints.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(Duration::from_millis(20)).await;
            let leader = leader.unwrap_or((from.leader + 1) % BROKERS);
            *line = Arc::new(self.client.line(leader, from.places.len()).await?);
        }
        Ok(())
    }
}

/// The users that the measured commands change. They are created once, so that the state does not grow.
pub struct Users {
    pub ids: Vec<Id>,
}

impl Users {
    /// Creates `count` users.
    pub async fn make(client: &Arc<Client>, count: usize) -> anyhow::Result<Self> {
        let mut ids = vec![Id::default(); count];
        let mut flight = tokio::task::JoinSet::new();
        for number in 0..count {
            if flight.len() >= OUTSTANDING_MAX {
                note(&mut ids, flight.join_next().await)?;
            }
            let client = client.clone();
            flight.spawn(async move {
                let done = client.propose(Body::CreateUser(fields(number, 0))).await?;
                Ok((number, done.ids.first().copied().context("the new user has no ID")?))
            });
        }
        while let Some(made) = flight.join_next().await {
            note(&mut ids, Some(made))?;
        }
        ensure!(ids.iter().all(|id| id.seq != 0), "a user was not created");
        Ok(Self { ids })
    }

    /// The command that sets another value of [`VALUE_BYTES`] for a user.
    pub fn change(&self, number: usize, n: u64) -> Body {
        Body::ReplaceUser(ReplaceUser {
            id: self.ids[number],
            version: None,
            keeps_active: false,
            fields: fields(number, n),
        })
    }
}

type Made = Result<anyhow::Result<(usize, Id)>, tokio::task::JoinError>;

fn note(ids: &mut [Id], made: Option<Made>) -> anyhow::Result<()> {
    let (number, id) = made.context("no task is running")?.context("a task panicked")??;
    ids[number] = id;
    Ok(())
}

/// Size of a value, for brokers and etcd alike.
pub const VALUE_BYTES: usize = 256;

/// A value that depends on `n`: a JSON object of exactly [`VALUE_BYTES`].
pub fn value(n: u64) -> String {
    const FILL: [u8; VALUE_BYTES] = [b'x'; VALUE_BYTES];
    let fill = std::str::from_utf8(&FILL).expect("ASCII");
    let mut value = String::with_capacity(VALUE_BYTES);
    write!(value, "{{\"title\":\"{n:020}").expect("writing to a string does not fail");
    value.push_str(&fill[value.len() + 2..]);
    value.push_str("\"}");
    value
}

/// The name of the key or user with this number.
pub fn name(number: usize) -> String {
    format!("user-{number:07}")
}

fn fields(number: usize, n: u64) -> UserFields {
    UserFields {
        user_name: name(number),
        external_id: String::new(),
        display_name: String::new(),
        active: true,
        attributes: value(n),
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
