//! Clients of a broker: they write and read registers, follow the journal, and record the answers.

use std::time::Duration;

use futures::StreamExt as _;
use rand::RngExt as _;
use rand::rngs::StdRng;
use selvedge_cluster::{Cluster, Error, Frame, ProposeError};
use selvedge_domain::command::{CreateToken, DeleteUser, RemoveBroker, ReplaceUser};
use selvedge_domain::rows::User;
use selvedge_domain::{Asker, Body, Id, RejectedCode, State};

use super::machine::{KEYS, description, directory, owner, user};
use super::network::{digest, host};
use super::testbed::Testbed;
use super::{Bug, Change, Order};
use selvedge_chaos::check::{Attempt, Precondition, Seen};

const WRITERS: u64 = 2;
const READ_WAIT: Duration = Duration::from_secs(2);
const ENFORCED_WAIT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(30);
/// How often a client sends one write to its broker.
const ATTEMPTS_MAX: usize = 3;

pub(super) fn spawn(testbed: &Testbed, node: u64, boot: u64, cluster: &Cluster) {
    for writer in 0..WRITERS {
        let rng = super::rng(testbed.seed(), (node << 32) | (boot << 8) | (writer + 1));
        selvedge_proto::spawn(Client { testbed: testbed.clone(), node, cluster: cluster.clone(), rng }.work());
    }
    let rng = super::rng(testbed.seed(), (node << 32) | (boot << 8) | 0xff);
    selvedge_proto::spawn(Client { testbed: testbed.clone(), node, cluster: cluster.clone(), rng }.probe());
    selvedge_proto::spawn(follow(testbed.clone(), node, cluster.clone()));
    selvedge_proto::spawn(operate(testbed.clone(), node, cluster.clone()));
}

struct Client {
    testbed: Testbed,
    node: u64,
    cluster: Cluster,
    rng: StdRng,
}

impl Client {
    async fn work(mut self) {
        while !self.testbed.history(|history| history.quiet) {
            tokio::time::sleep(Duration::from_millis(self.rng.random_range(10..120))).await;
            match self.rng.random_range(0..100) {
                0..8 => {
                    if let Some(position) = self.new_write().await {
                        self.enforce(position).await;
                    }
                }
                8..32 => drop(self.new_write().await),
                32..50 => self.conditional_write().await,
                50..58 => self.token().await,
                58..66 => self.orphan().await,
                _ => drop(self.read().await),
            }
        }
    }

    /// After healing, makes one write and one read through this broker.
    async fn probe(mut self) {
        while !self.testbed.history(|history| history.healed) {
            tokio::time::sleep(RETRY).await;
        }
        while self.new_write().await.is_none() || !self.read().await {
            if self.testbed.is_removed(self.node) {
                return;
            }
            tokio::time::sleep(RETRY).await;
        }
        self.testbed.trace(format_args!("{} serves again", host(self.node)));
        self.testbed.history(|history| history.served_again.insert(self.node));
    }

    async fn new_write(&mut self) -> Option<Id> {
        let key = self.rng.random_range(0..KEYS);
        let op = self.testbed.history(|history| history.new_write(key));
        self.write(op).await
    }

    /// Writes a register unless it changes first. The leader refuses the write if another one wins the race.
    async fn conditional_write(&mut self) {
        let key = self.rng.random_range(0..KEYS);
        let state = self.cluster.state();
        let id = self.testbed.ready(|ready| ready.keys.get(key).copied());
        let Some(user) = id.and_then(|id| state.by_id::<User>(id)) else { return };
        let op = self.testbed.history(|history| {
            let op = history.new_write(key);
            history.writes[op].precondition = Some(Precondition { position: state.position(), version: user.version });
            op
        });
        self.write(op).await;
    }

    /// Retries, through this broker, a write whose client has died.
    async fn orphan(&mut self) {
        if let Some(op) = self.testbed.history(|history| history.adopt()) {
            self.write(op).await;
        }
    }

    async fn write(&mut self, op: usize) -> Option<Id> {
        for _ in 0..ATTEMPTS_MAX {
            let (key, value) = self.testbed.history(|history| history.invoke(op, self.node));
            let Some(asker) = directory(&self.cluster.state()) else {
                self.testbed.history(|history| history.answer(op, Attempt::Never));
                return None;
            };
            let id = self.testbed.ready(|ready| ready.keys.get(key).copied())?;
            let mut fields = user(key, &value);
            let now_us = self.testbed.now().us();
            // Small writes would pass a limited link unnoticed.
            if self.testbed.bottlenecks(|all| all.is_any(now_us)) && self.rng.random_bool(0.2) {
                fields.attributes = format!("{{\"title\":\"{}\"}}", "x".repeat(self.rng.random_range(1_000..8_000)));
            }
            let version = self.testbed.history(|history| history.writes[op].precondition).map(|seen| seen.version);
            let body = Body::ReplaceUser(ReplaceUser { id, version, keeps_active: false, fields });
            let idempotency = (self.testbed.bug() != Bug::RetriesAreNew).then(|| key_of(&value));
            let answer = self.propose(&value, asker, body, idempotency).await;
            self.testbed.history(|history| history.answer(op, answer));
            match answer {
                Attempt::Done(position) => return Some(position),
                Attempt::Refused(_) => return None,
                Attempt::Maybe | Attempt::Never => tokio::time::sleep(RETRY).await,
            }
        }
        None
    }

    async fn propose(&self, what: &str, asker: Asker, body: Body, idempotency: Option<[u8; 32]>) -> Attempt {
        let name = host(self.node);
        self.testbed.trace(format_args!("{name} asks {what}"));
        let result = self.cluster.propose(asker, body, idempotency).await;
        self.testbed.trace(format_args!("{name} answers {what}: {result:?}"));
        match result {
            Ok(done) => Attempt::Done(done.position),
            Err(ProposeError::Unknown) => Attempt::Maybe,
            Err(ProposeError::Busy { .. } | ProposeError::NoRoom | ProposeError::Unavailable) => Attempt::Never,
            Err(ProposeError::Refused(refused)) if refused.code == RejectedCode::VersionMismatch => {
                self.testbed.happened("write refused");
                Attempt::Refused(self.testbed.applied_anywhere())
            }
            // A removed broker may no longer make proposals.
            Err(ProposeError::Refused(_)) if self.testbed.is_removed(self.node) => Attempt::Never,
            Err(ProposeError::Refused(refused)) => {
                // Each write has a unique value and is permitted, so nothing else may refuse it.
                self.testbed.violated(format!("I2: `{what}` was refused: {refused}"));
                Attempt::Never
            }
        }
    }

    /// Creates a token. Applying the command twice is refused, which a client would notice.
    async fn token(&mut self) {
        let name = self.testbed.history(|history| history.new_token());
        let Some(owner) = owner(&self.cluster.state()) else { return };
        let body = Body::CreateToken(CreateToken {
            name: name.clone(),
            role: 1,
            secret_sha256: key_of(&name).to_vec(),
            life_ms: 0,
            ..Default::default()
        });
        for _ in 0..ATTEMPTS_MAX {
            match self.propose(&name, owner.clone(), body.clone(), Some(key_of(&name))).await {
                Attempt::Done(position) => {
                    self.testbed.history(|history| history.token_made(name, position));
                    return;
                }
                Attempt::Refused(_) => return self.testbed.violated(format!("I2: `{name}` was refused")),
                Attempt::Maybe | Attempt::Never => tokio::time::sleep(RETRY).await,
            }
        }
    }

    async fn enforce(&self, position: Id) {
        let enforced = self.cluster.enforced(position, ENFORCED_WAIT).await;
        self.testbed.trace(format_args!("{} enforced {position}: {enforced:?}", host(self.node)));
        if enforced.complete {
            self.testbed.history(|history| history.enforced_everywhere(position));
        }
    }

    async fn read(&mut self) -> bool {
        let key = self.rng.random_range(0..KEYS);
        let Some(id) = self.testbed.ready(|ready| ready.keys.get(key).copied()) else { return false };
        let invoked = self.testbed.history(|history| history.tick());
        let state = if self.testbed.bug() == Bug::ReadsAskNobody {
            Ok(self.cluster.state())
        } else {
            self.cluster.linearizable(READ_WAIT).await
        };
        match state {
            Ok(state) => {
                let value = value_of(&state, id);
                let position = state.position();
                self.testbed.trace(format_args!("{} reads {key} at {position}: {value}", host(self.node)));
                self.testbed.history(|history| history.read(key, value, position, invoked));
                true
            }
            Err(error) => {
                self.testbed.trace(format_args!("{} cannot read {key}: {error}", host(self.node)));
                false
            }
        }
    }
}

fn value_of(state: &State, id: Id) -> String {
    state.by_id::<User>(id).map(|user| user.display_name).unwrap_or_default()
}

fn key_of(text: &str) -> [u8; 32] {
    selvedge_proto::identity::sha256(text.as_bytes())
}

/// Follows the journal, starting where this broker's follower stopped before a crash.
async fn follow(testbed: Testbed, node: u64, cluster: Cluster) {
    let mut next = testbed.history(|history| history.follower_at(node));
    loop {
        let mut frames = Box::pin(cluster.events(Id::new(0, next)));
        let mut within = false;
        while let Some(frame) = frames.next().await {
            match frame {
                Ok(Frame::Events { position, events, last }) => {
                    for event in &events {
                        let id = event.id.unwrap_or_default();
                        if id.seq != next {
                            testbed.violated(format!("I4: {} was sent {id}, expected {next}", host(node)));
                        }
                        next = id.seq + 1;
                        let content = digest(&prost::Message::encode_to_vec(event));
                        let seen = Seen::of(event, content);
                        testbed.history(|history| history.saw(node, id, seen));
                    }
                    if events.last().and_then(|event| event.id) != Some(position) {
                        testbed
                            .violated(format!("I4: {} was sent a frame that does not end at {position}", host(node)));
                    }
                    within = !last;
                    if last {
                        testbed.history(|history| history.followed(node, next));
                    }
                }
                Ok(Frame::Bookmark { position, .. }) => {
                    if within || position.seq + 1 != next {
                        testbed.violated(format!("I4: {} was sent a bookmark {position} at {next}", host(node)));
                    }
                }
                Err(Error::Compacted { upto } | Error::Elsewhere { upto, .. }) if upto >= next => {
                    // A snapshot has no journal; other brokers' followers have seen the missing events.
                    testbed.trace(format_args!("{} has no journal up to {upto}", host(node)));
                    next = upto + 1;
                    break;
                }
                Err(error) => {
                    testbed.violated(format!("I4: {} ended its stream at {next}: {error}", host(node)));
                    return;
                }
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Carries out the schedule's orders to this broker.
async fn operate(testbed: Testbed, node: u64, cluster: Cluster) {
    loop {
        tokio::time::sleep(RETRY).await;
        match testbed.next_order(node) {
            Some(Order::Transfer { back_after_ms }) => transfer(&testbed, node, &cluster, back_after_ms).await,
            Some(Order::Revoke) => revoke(&testbed, node, &cluster).await,
            None => {}
        }
        if let Some(change) = testbed.next_change(node) {
            let result = administer(&cluster, change).await;
            testbed.trace(format_args!("{} is asked to {change:?}: {result:?}", host(node)));
            if result.is_ok() && matches!(change, Change::Remove { .. }) {
                testbed.happened("voter removed");
            }
            testbed.changed(result.is_ok().then_some(change));
        }
    }
}

/// Hands the leadership over, and asks for it back after some time, if one is given.
async fn transfer(testbed: &Testbed, node: u64, cluster: &Cluster, back_after_ms: Option<u64>) {
    let Some(owner) = owner(&cluster.state()) else { return };
    let result = cluster.transfer_leader(&owner, None).await.map_err(|error| error.to_string());
    testbed.trace(format_args!("{} hands over: {result:?}", host(node)));
    if result.is_err() {
        return;
    }
    testbed.happened("leadership handed over");
    let Some(back_after_ms) = back_after_ms else { return };
    tokio::time::sleep(Duration::from_millis(back_after_ms)).await;
    let has_lost = !cluster.leads();
    let result = cluster.transfer_leader(&owner, Some(node)).await.map_err(|error| error.to_string());
    testbed.trace(format_args!("{} asks to lead again: {result:?}", host(node)));
    if has_lost && result.is_ok() {
        testbed.happened("leadership handed back");
    }
}

/// Deletes a user, and keeps trying until that is enforced everywhere.
async fn revoke(testbed: &Testbed, node: u64, cluster: &Cluster) {
    let id = testbed.ready(|ready| ready.leaver).expect("faults start after the setup");
    let body = Body::DeleteUser(DeleteUser { id, version: None });
    loop {
        if let Some(asker) = directory(&cluster.state())
            && let Ok(done) = cluster.propose(asker, body.clone(), Some(key_of("revocation"))).await
            && cluster.enforced(done.position, ENFORCED_WAIT).await.complete
        {
            testbed.trace(format_args!("{} enforced the revocation at {}", host(node), done.position));
            testbed.history(|history| history.enforced_everywhere(done.position));
            return testbed.set_revoking(false);
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Enrols a machine, which then joins by itself; or removes a broker, which the others then drop by themselves.
async fn administer(cluster: &Cluster, change: Change) -> Result<(), ProposeError> {
    let owner = owner(&cluster.state()).ok_or(ProposeError::Unavailable)?;
    let body = match change {
        Change::Add { node, voter } => Body::PutBroker(description(node, voter)),
        Change::Remove { node } => Body::RemoveBroker(RemoveBroker { node }),
    };
    cluster.propose(owner, body, None).await.map(drop)
}
