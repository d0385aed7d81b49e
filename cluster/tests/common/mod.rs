//! Brokers, commands and waits that work alike in virtual and in real time. Each target brings its own `Setup`.

pub mod padded;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use selvedge_cluster::{Cluster, Confirmation, Enforcer, ProposeError};
use selvedge_domain::command::{CreateToken, InitCluster, PutBroker, RemoveBroker};
use selvedge_domain::{Actor, Asker, Body, Credential, Envelope, Id, State};
use tempfile::TempDir;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::brokers::Setup;

pub const TRUST_DOMAIN: &str = "corp.example";
pub const CLUSTER_ID: [u8; 16] = [7; 16];
/// Longer than anything here should ever take.
pub const PATIENCE: Duration = Duration::from_secs(30);
/// A leader that has not transferred leadership by then is asked again.
pub const HAND_OVER: Duration = Duration::from_secs(3);

/// One broker.
pub struct Broker {
    pub cluster: Cluster,
    pub address: String,
    pub node: u64,
    pub dir: TempDir,
}

impl Setup {
    /// The first broker of a new cluster.
    pub async fn first(&self) -> Broker {
        let first = self.start(TempDir::new().unwrap()).await;
        first.cluster.initialize(init(self.cluster_id)).await.unwrap();
        first.register().await;
        first
    }

    /// A cluster of this many voters.
    pub async fn voters(&self, count: usize) -> Vec<Broker> {
        let mut brokers = vec![self.first().await];
        while brokers.len() < count {
            self.add_voter(&mut brokers).await;
        }
        brokers
    }

    /// Adds a voter.
    pub async fn add_voter(&self, brokers: &mut Vec<Broker>) {
        let next = self.start(TempDir::new().unwrap()).await;
        let first = &brokers[0];
        first.enrol(&next).await;
        next.cluster.join(std::slice::from_ref(&first.address), &next.address).await.unwrap();
        next.register().await;
        first.cluster.promote(&first.owner(), next.node).await.unwrap();
        brokers.push(next);
    }
}

/// The first owner's token.
pub const OWNER: &str = "owner";
/// The token of a later epoch's owner.
pub const NEXT_OWNER: &str = "next owner";

pub fn init(cluster_id: [u8; 16]) -> InitCluster {
    InitCluster {
        cluster_id: cluster_id.to_vec(),
        trust_domain: TRUST_DOMAIN.to_owned(),
        anchors: Vec::new(),
        owner_sha256: Credential::new(OWNER).sha256().to_vec(),
        knock_secret: vec![3; 32],
        lease_ms: 3_000,
        hold_ms: 30_000,
        version: selvedge_domain::decide::VERSION,
    }
}

impl Broker {
    /// Records this broker's address in the registry.
    pub async fn register(&self) {
        until("it has the cluster's state", || self.cluster.state().cluster().is_some()).await;
        self.enrol(self).await;
    }

    /// Records another broker in the registry, as enrolment does before it joins.
    pub async fn enrol(&self, other: &Broker) {
        self.cluster.propose(self.owner(), Body::PutBroker(other.description()), None).await.unwrap();
    }

    /// Its entry in the registry.
    pub fn description(&self) -> PutBroker {
        PutBroker {
            node: self.node,
            name: format!("broker-{}", self.node),
            region: "here".to_owned(),
            host: "localhost".to_owned(),
            edge: String::new(),
            web: String::new(),
            peer: self.address.clone(),
            roles: vec![1, 2, 3, 4],
        }
    }

    /// Permanently removes a broker, as an administrator does; retries if the leader has not heard from the others
    /// recently.
    pub async fn remove(&self, node: u64) {
        let begun = Instant::now();
        while let Err(error) = self.cluster.propose(self.owner(), Body::RemoveBroker(RemoveBroker { node }), None).await
        {
            assert!(begun.elapsed() < PATIENCE, "{error}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        self.cluster.remove(&self.owner(), node).await.unwrap();
    }

    /// Creates a token as the first owner.
    pub async fn create_token(&self, name: &str) -> Result<Id, ProposeError> {
        let done = self.cluster.propose(self.owner(), token(name), None).await?;
        Ok(done.ids[0])
    }

    pub fn owner(&self) -> Asker {
        owner_of(&self.cluster.state()).expect("the cluster is initialised")
    }

    pub fn has_token(&self, name: &str) -> bool {
        has_token(&self.cluster.state(), name)
    }
}

pub fn token(name: &str) -> Body {
    let secret_sha256 = Credential::new(name).sha256();
    Body::CreateToken(CreateToken {
        name: name.to_owned(),
        role: 1,
        secret_sha256: secret_sha256.to_vec(),
        life_ms: 0,
        ..Default::default()
    })
}

/// The owner, if there is one yet.
pub fn owner_of(state: &State) -> Option<Asker> {
    let owner = state.rows::<selvedge_domain::rows::Token>().find(|token| token.role == 3 && !token.revoked)?;
    let secret = if owner.id().epoch == 1 { OWNER } else { NEXT_OWNER };
    Some(Asker::holder(Actor::token(owner.id(), owner.generation), Credential::new(secret)))
}

pub fn has_token(state: &State, name: &str) -> bool {
    state.find::<selvedge_domain::rows::Token>(selvedge_domain::state::IndexKey::name(name)).is_some()
}

/// Waits for a condition.
pub async fn until(what: &str, condition: impl Fn() -> bool) {
    assert!(within(PATIENCE, condition).await, "timed out waiting until {what}");
}

/// Returns true if a condition becomes true in time.
pub async fn within(time: Duration, condition: impl Fn() -> bool) -> bool {
    let begun = Instant::now();
    while !condition() {
        if begun.elapsed() > time {
            return false;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    true
}

/// Returns the broker that all agree is the leader.
pub async fn leader_of(brokers: &[Broker]) -> usize {
    let agreed = || {
        let leaders: BTreeSet<_> = brokers.iter().map(|broker| broker.cluster.status().leader).collect();
        let leader = leaders.first().copied().flatten().filter(|_| leaders.len() == 1)?;
        brokers.iter().position(|broker| broker.node == leader)
    };
    loop {
        until("all agree on a leader", || agreed().is_some()).await;
        if let Some(leader) = agreed() {
            return leader;
        }
    }
}

/// Transfers leadership; under load it takes several attempts at times.
pub async fn lead(asker: &Broker, next: &Broker) {
    let begun = Instant::now();
    while !next.cluster.leads() {
        assert!(begun.elapsed() < PATIENCE, "it does not lead");
        drop(asker.cluster.transfer_leader(&asker.owner(), Some(next.node)).await);
        within(HAND_OVER, || next.cluster.leads()).await;
    }
}

/// Repeats an attempt until it succeeds, while a stopped broker releases what it held.
pub async fn retry<T, E: std::fmt::Display>(attempt: impl Fn() -> Result<T, E>) -> T {
    let begun = Instant::now();
    loop {
        match attempt() {
            Ok(done) => return done,
            Err(error) => assert!(begun.elapsed() < PATIENCE, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Prints the brokers' logs as `RUST_LOG` selects them.
pub fn init_logging() {
    let filter = tracing_subscriber::EnvFilter::from_default_env();
    // Only the first call in a process succeeds.
    let _ = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init();
}

/// Records the events that it is given.
#[derive(Default)]
pub struct Counting {
    pub seen: Mutex<Vec<Envelope>>,
    /// Blocks the enforcing thread while it is locked.
    pub gate: Mutex<()>,
    /// Whatever a change closes is confirmed when this is cancelled; without it nothing is closed.
    pub confirmed: Mutex<Option<CancellationToken>>,
}

impl Enforcer for Counting {
    fn enforce(&self, _state: &Arc<State>, events: &mut dyn Iterator<Item = &Envelope>) -> Confirmation {
        let _open = self.gate.lock().unwrap();
        let confirmed = self.confirmed.lock().unwrap().clone();
        self.seen.lock().unwrap().extend(events.cloned());
        Some(Box::pin(confirmed?.cancelled_owned()))
    }

    fn replaced(&self, _state: &Arc<State>) -> Confirmation {
        None
    }
}
