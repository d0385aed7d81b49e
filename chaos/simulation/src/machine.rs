//! What runs on a simulated machine: a broker, and the clients that use it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use parking_lot::Mutex;
use rand::RngExt as _;
use selvedge_cluster::{Blocking, Cluster, Error, Fatal, LogLimits, Options, Preset, ProposeError};
use selvedge_domain::command::{InitCluster, PutBroker, PutDirectory, UserFields};
use selvedge_domain::rows::{BrokerRole, Directory, Token};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Actor, Asker, Body, Credential, Id, State};
use selvedge_storage::DataDir;
use selvedge_storage::engine::Engine;
use selvedge_storage::log::Driver;

use super::damage::Condition;
use super::engine::Forgetful;
use super::network::{SimNetwork, TRUST_DOMAIN, address, host};
use super::rules::DivergentRules;
use super::schedule::Script;
use super::testbed::{Noting, Running, Testbed};
use super::{Bug, client};

const CLUSTER_ID: [u8; 16] = [7; 16];
const OWNER: &str = "owner's token";
const DIRECTORY: &str = "directory's token";
/// The shortest lease accepted, so that a short run covers many leases.
pub(super) const LEASE_MS: u64 = 2_700;
/// Longest delay of a log write.
const SYNC_MS_MAX: u64 = 6;
/// Number of registers that clients write and read: users, with their display names as values.
pub(super) const KEYS: usize = 4;
const RETRY: Duration = Duration::from_millis(50);

/// Runs until the machine crashes.
pub(super) async fn run(testbed: Testbed, node: u64) -> turmoil::Result {
    while !testbed.is_used(node) {
        tokio::time::sleep(RETRY).await;
    }
    let boot = testbed.next_boot(node);
    testbed.trace(format_args!("{} starts, boot {boot}", host(node)));
    let cluster = match start(&testbed, node, boot).await {
        Ok(cluster) => cluster,
        Err(error) => {
            match error.downcast_ref() {
                Some(Error::Fatal(misfit @ Fatal::Misfit { .. })) => must_stop(&testbed, node, misfit),
                _ => testbed.violated(format!("{} cannot start: {error}", host(node))),
            }
            return std::future::pending().await;
        }
    };
    let join = join(&testbed, node, &cluster);
    let fatal = cluster.fatal();
    tokio::pin!(join, fatal);
    let stopped = tokio::select! {
        () = &mut join => None,
        stopped = &mut fatal => Some(stopped),
    };
    let stopped = match stopped {
        Some(stopped) => stopped,
        None => {
            client::spawn(&testbed, node, boot, &cluster);
            fatal.await
        }
    };
    must_stop(&testbed, node, &stopped);
    // The harness ends the process.
    std::future::pending().await
}

/// Records why a broker stops, and checks that a fault justifies it.
fn must_stop(testbed: &Testbed, node: u64, stopped: &Fatal) {
    testbed.trace(format_args!("{} must stop: {stopped}", host(node)));
    let wrong = match stopped {
        Fatal::Misfit { .. } | Fatal::StateDiffers { .. } if testbed.is_damaged(node) => {
            *testbed.machine(node).condition.lock() = Condition::Detected;
            testbed.happened("damaged broker stopped");
            false
        }
        Fatal::Deciding if testbed.hangs(node) => {
            testbed.happened("hanging leader stopped");
            false
        }
        Fatal::Misfit { .. }
        | Fatal::StateDiffers { .. }
        | Fatal::StateDamaged { .. }
        | Fatal::Deciding
        | Fatal::Enforcing { .. } => true,
        Fatal::Removed => !testbed.is_removed(node),
        _ => false,
    };
    if wrong {
        testbed.violated(format!("{} must stop: {stopped}", host(node)));
    }
    testbed.must_stop(node, stopped.to_string());
}

async fn start(testbed: &Testbed, node: u64, boot: u64) -> Result<Cluster, Box<dyn std::error::Error>> {
    let machine = testbed.machine(node);
    let (mut log, state): (Arc<dyn Engine>, Arc<dyn Engine>) =
        (Arc::new(machine.log.open()?), Arc::new(machine.state.open()?));
    if testbed.bug() == Bug::LogIsNotSynced {
        log = Arc::new(Forgetful(log));
    }
    let mut rng = super::rng(testbed.seed(), (node << 32) | boot);
    let mut limits = LogLimits::default();
    // A snapshot would repair the damage.
    if Script::of(testbed.seed(), testbed.bug()) != Some(Script::DamagedFollower) {
        limits.snapshot_bytes = rng.random_range(4 << 10..32 << 10);
        limits.keep_entries = rng.random_range(5..60);
    }
    let seed = rng.random();
    let rng = Mutex::new(rng);
    let slowed = testbed.clone();
    let sync = move || {
        let (sync_ms, until_ms) = *slowed.machine(node).slow_syncs.lock();
        let slow_ms = sync_ms.min(until_ms.saturating_sub(slowed.now_ms()));
        Duration::from_millis(slow_ms + rng.lock().random_range(0..=SYNC_MS_MAX))
    };
    let sync = Arc::new(sync);
    let enforced = Arc::new(Mutex::new(Id::default()));
    let options = Options {
        dir: Arc::new(DataDir::open_as(&testbed.dir(node), || node)?),
        cluster_id: CLUSTER_ID,
        preset: Preset::Lan,
        transport: Arc::new(SimNetwork { testbed: testbed.clone(), node }),
        clock: Arc::new(machine.clock.clone()),
        seed: Some(seed),
        rules: Arc::new(DivergentRules::new(testbed, node, boot)),
        is_on_trial: false,
        blocking: Blocking::Inline(Arc::new(move |driver| drop(selvedge_proto::spawn(drive(driver, sync.clone()))))),
        enforcer: Arc::new(Noting {
            testbed: testbed.clone(),
            node,
            enforced: enforced.clone(),
            started: AtomicBool::new(false),
        }),
        seeds: BTreeMap::new(),
        look_at: Vec::new(),
        dial: None,
        services: None,
        log_limits: limits,
        runtime: None,
    };
    let cluster = Cluster::start_on(options, log, state).await?;
    testbed.started(
        node,
        Running {
            boot,
            cluster: cluster.clone(),
            enforced,
            fatal: None,
            compared: 0,
            purged: None,
            kill: Arc::default(),
        },
    );
    let dying = testbed.clone();
    selvedge_proto::spawn(async move { dying.die(node).await });
    Ok(cluster)
}

/// Writes the log, each time after a delay like that of a disk.
async fn drive(driver: Driver, sync: Arc<dyn Fn() -> Duration + Send + Sync>) {
    while driver.wanted().await {
        tokio::time::sleep(sync()).await;
        driver.write_waiting();
    }
    driver.write_waiting();
}

/// Makes this broker a member if it is not one yet. The first broker initialises the cluster and its objects, the other
/// initial ones join one after the other, and later ones join when they are added.
async fn join(testbed: &Testbed, node: u64, cluster: &Cluster) {
    if node == 1 && !testbed.ready(|ready| ready.initialised) {
        let init = InitCluster {
            cluster_id: CLUSTER_ID.to_vec(),
            trust_domain: TRUST_DOMAIN.to_owned(),
            anchors: Vec::new(),
            owner_sha256: Credential::new(OWNER).sha256().to_vec(),
            knock_secret: vec![3; 32],
            lease_ms: LEASE_MS,
            hold_ms: 30_000,
            version: selvedge_domain::decide::VERSION,
        };
        if let Err(error) = cluster.initialize(init).await {
            return testbed.violated(format!("cannot initialise the cluster: {error}"));
        }
        // Only enrolled brokers may join.
        for other in 1..=testbed.first() {
            register(cluster, other, true).await;
        }
        let put = Body::PutDirectory(PutDirectory {
            name: "hr".to_owned(),
            token_sha256: Credential::new(DIRECTORY).sha256().to_vec(),
        });
        until_done(cluster, || owner(&cluster.state()), put).await;
        for key in 0..KEYS {
            let made = until_done(cluster, || directory(&cluster.state()), Body::CreateUser(user(key, ""))).await;
            testbed.ready(|ready| ready.keys.extend(made));
        }
        let leaver = UserFields { user_name: "leaver".to_owned(), ..user(0, "") };
        let leaver = until_done(cluster, || directory(&cluster.state()), Body::CreateUser(leaver)).await;
        testbed.ready(|ready| {
            ready.leaver = leaver.first().copied();
            ready.initialised = true;
            ready.voters = 1;
        });
    }
    if node > testbed.first() {
        if !testbed.has_joined(node) {
            let members = testbed.members();
            let others: Vec<_> = members.keys().filter(|other| **other != node).map(|other| address(*other)).collect();
            let voter = members[&node];
            enter(cluster, node, &others, voter).await;
            testbed.joined(node);
            testbed.happened(if voter { "voter joined" } else { "learner joined" });
        }
        return;
    }
    while testbed.ready(|ready| ready.voters) + 1 < node as usize {
        tokio::time::sleep(RETRY).await;
    }
    if testbed.ready(|ready| ready.voters) + 1 == node as usize {
        enter(cluster, node, &[address(1)], true).await;
        testbed.ready(|ready| ready.voters = node as usize);
    }
}

/// Joins as a learner, then becomes a voter if `voter` is set.
async fn enter(cluster: &Cluster, node: u64, through: &[String], voter: bool) {
    while cluster.join(through, &address(node)).await.is_err() {
        tokio::time::sleep(RETRY).await;
    }
    register(cluster, node, voter).await;
    while voter && cluster.promote(&Asker::BROKER, node).await.is_err() {
        tokio::time::sleep(RETRY).await;
    }
}

async fn register(cluster: &Cluster, node: u64, voter: bool) {
    until_done(cluster, || owner(&cluster.state()), Body::PutBroker(description(node, voter))).await;
}

/// A broker's entry in the registry.
pub(super) fn description(node: u64, voter: bool) -> PutBroker {
    let mut roles = BrokerRole::ALL.to_vec();
    roles.retain(|role| voter || *role != BrokerRole::Voter);
    PutBroker {
        node,
        name: host(node),
        region: "here".to_owned(),
        host: host(node),
        edge: String::new(),
        web: String::new(),
        peer: address(node),
        roles: roles.into_iter().map(|role| role as i32).collect(),
    }
}

async fn until_done(cluster: &Cluster, asker: impl Fn() -> Option<Asker>, body: Body) -> Vec<Id> {
    loop {
        if let Some(asker) = asker() {
            match cluster.propose(asker, body.clone(), None).await {
                Ok(done) => return done.ids,
                Err(ProposeError::Refused(refused)) => panic!("setup was refused: {refused}"),
                Err(_) => {}
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// The administrator, once this broker has the token's row.
pub(super) fn owner(state: &State) -> Option<Asker> {
    let token = state.find::<Token>(IndexKey::name("owner"))?;
    Some(Asker::holder(Actor::token(token.id(), token.generation), Credential::new(OWNER)))
}

/// The directory, once this broker has its row.
pub(super) fn directory(state: &State) -> Option<Asker> {
    let directory = state.find::<Directory>(IndexKey::name("hr"))?;
    Some(Asker::holder(Actor::directory(directory.id(), directory.generation), Credential::new(DIRECTORY)))
}

/// A register and its value, as a user.
pub(super) fn user(key: usize, value: &str) -> UserFields {
    UserFields {
        user_name: format!("key-{key}"),
        external_id: String::new(),
        display_name: value.to_owned(),
        active: true,
        attributes: "{}".to_owned(),
    }
}
