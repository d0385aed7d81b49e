//! Whole brokers in one process, on clocks that the tests control.

mod jobs;
mod rotation;

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::join_all;
use metrics_exporter_prometheus::PrometheusBuilder;
use selvedge_cluster::{ShiftedClock, Status};
use selvedge_domain::command::{Apply, ApplyPut, CreateEnrolKey, RemoveBroker, SetTime};
use selvedge_domain::rows::{Certificate, EnrolKind, Token};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Actor, Credential, spec};
use selvedge_proto::https;
use selvedge_proto::identity::{Peer, SpiffeId};
use selvedge_storage::audit::Reader;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;

use super::*;
use crate::audit::{AdminChange, Record};
use crate::config::{Config, Sources};
use crate::issuer::{BROKER_LIFETIME_MS, RootKey};
use crate::web::{EnrolSecret, sha256};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// Longer than anything here should take.
const PATIENCE: Duration = Duration::from_secs(60);

/// A broker's machine: its disk, and its process while it runs.
struct Machine {
    name: String,
    peer: SocketAddr,
    web: SocketAddr,
    config: PathBuf,
    /// The data directory, and how often it has been moved.
    data: (PathBuf, usize),
    clock: Arc<ShiftedClock>,
    running: Option<Running>,
    dir: TempDir,
}

struct Running {
    cluster: Cluster,
    stop: CancellationToken,
    ended: JoinHandle<Result<(), Error>>,
}

impl Machine {
    fn new(name: &str, clock: &Arc<ShiftedClock>) -> Self {
        tls::install_provider();
        // Printed when a test fails.
        let _ = tracing_subscriber::fmt().with_env_filter("info,openraft=warn").with_test_writer().try_init();
        let dir = TempDir::new().unwrap();
        selvedge_e2e::use_own_loopback();
        let [edge, web, peer, ops] = selvedge_e2e::free_ports();
        let (config, data) = (dir.path().join("broker.toml"), dir.path().join("data"));
        let toml = format!(
            "data_dir = {:?}\nname = \"{name}\"\nregion = \"here\"\nhost = \"{name}.brokers.test\"\npreset = \"test\"\n\
             edge = {{ bind = \"{edge}\" }}\nweb = {{ bind = \"{web}\" }}\npeer = {{ bind = \"{peer}\" }}\nops = {{ bind = \"{ops}\" }}\n",
            data
        );
        std::fs::write(&config, toml).unwrap();
        Self { name: name.to_owned(), peer, web, config, data: (data, 0), clock: clock.clone(), running: None, dir }
    }

    fn configured(&self) -> Configured {
        let sources = Sources::file(&self.config);
        let loaded = Config::read(&sources).unwrap();
        Configured { sources, loaded, set_log: Box::new(|_| Ok(())) }
    }

    /// Starts the broker; returns the owner's token if this start created the cluster.
    async fn start(&mut self) -> Option<String> {
        let started = async {
            loop {
                let metrics = PrometheusBuilder::new().build_recorder().handle();
                match Broker::start_with_clock(self.configured(), metrics, self.clock.clone()).await {
                    Ok(broker) => return broker,
                    // The tasks of the stopped broker may still hold its listeners.
                    Err(error) => println!("{} cannot start yet: {error}", self.name),
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        let mut broker = tokio::time::timeout(PATIENCE, started).await.expect("the broker starts");
        let mut token = None;
        let show = |shown: &str| {
            token = Some(shown.to_owned());
            Ok::<_, Error>(())
        };
        broker.show_owner_token(show).unwrap();
        let (cluster, stop) = (broker.cluster.clone(), CancellationToken::new());
        let ended = tokio::spawn(broker.run_until(stop.clone(), CancellationToken::new()));
        self.running = Some(Running { cluster, stop, ended });
        token
    }

    async fn stop(&mut self) {
        let Running { cluster, stop, ended } = self.running.take().expect("the broker is running");
        stop.cancel();
        ended.await.unwrap().unwrap();
        drop(cluster);
        // A process releases its directory when it exits; here the lock stays with whatever part of the broker is still
        // held. So the disk is moved to another machine.
        let (old, moved) = self.data.clone();
        let new = self.dir.path().join(format!("data-{}", moved + 1));
        copy(&old, &new);
        std::fs::remove_file(new.join("original")).unwrap();
        let toml = std::fs::read_to_string(&self.config).unwrap();
        std::fs::write(&self.config, toml.replace(&format!("{old:?}"), &format!("{new:?}"))).unwrap();
        self.data = (new, moved + 1);
    }

    fn cluster(&self) -> &Cluster {
        &self.running.as_ref().expect("the broker is running").cluster
    }

    fn status(&self) -> Status {
        self.cluster().status()
    }

    fn identity(&self) -> Identity {
        Identity::load(&home::identity_path(&self.configured().loaded.config)).unwrap()
    }

    /// The changes in its audit journal, of all boots.
    fn changes(&self) -> Vec<AdminChange> {
        let root = self.data.0.join("audit");
        let mut streams = selvedge_storage::audit::streams(&root).unwrap();
        streams.sort();
        let mut changes = Vec::new();
        for stream in streams {
            let mut reader = Reader::open(&root, stream, 1).unwrap();
            // A record that is being written cannot be read yet.
            while let Ok(Some(stored)) = reader.read_next() {
                if let Ok(Record::AdminChange(change)) = serde_json::from_slice(stored.body()) {
                    changes.push(change);
                }
            }
        }
        changes
    }

    /// The identity that the peer listener presents to a broker.
    async fn shown(&self, caller: &Identity) -> Peer {
        let anchors = Arc::new(Home::load(&self.configured().loaded.config).unwrap().anchors);
        let clock = self.clock.clone();
        let time: TimeSource = Arc::new(move || clock.wall_ms());
        let dial = tls::peer_client(caller, &anchors, None, NotBefore::judged(), &time).unwrap();
        let stream = tokio::net::TcpStream::connect(self.peer).await.unwrap();
        let name = self.peer.ip().into();
        let stream = TlsConnector::from(Arc::new(dial)).connect(name, stream).await.unwrap();
        tls::peer_of(stream.get_ref().1).unwrap()
    }
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    std::fs::set_permissions(to, std::fs::metadata(from).unwrap().permissions()).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let (path, beside) = (entry.path(), to.join(entry.file_name()));
        if entry.file_type().unwrap().is_dir() {
            copy(&path, &beside);
        } else if path.is_file() {
            std::fs::copy(&path, &beside).unwrap();
        }
    }
}

/// A cluster of brokers that share a clock.
struct Brokers {
    clock: Arc<ShiftedClock>,
    owner: String,
    root: RootKey,
    pin: selvedge_proto::identity::Pin,
    machines: Vec<Machine>,
}

impl Brokers {
    async fn new() -> Self {
        let clock = Arc::new(ShiftedClock::default());
        let mut first = Machine::new("b1", &clock);
        let created = init(&first.configured().loaded.config, &InitOptions::new("demo.test")).unwrap();
        let root_path = first.dir.path().join("root.key");
        std::fs::write(&root_path, created.root_key.reveal()).unwrap();
        let root = RootKey::read(&root_path).unwrap();
        let pin = Home::load(&first.configured().loaded.config).unwrap().anchors.pin();
        let owner = first.start().await.expect("the first start creates the cluster");
        Self { clock, owner, root, pin, machines: vec![first] }
    }

    async fn of(count: usize) -> Self {
        let mut brokers = Self::new().await;
        while brokers.machines.len() < count {
            brokers.join("").await;
        }
        brokers
    }

    /// Adds a broker, with the roles that its join token grants.
    async fn join(&mut self, roles: &str) -> usize {
        let mut machine = Machine::new(&format!("b{}", self.machines.len() + 1), &self.clock);
        let secret = EnrolSecret::generate(&self.pin).unwrap();
        let secret = secret.reveal();
        let key = CreateEnrolKey {
            kind: EnrolKind::Broker as i32,
            name: machine.name.clone(),
            target: roles.to_owned(),
            secret_sha256: sha256(secret).to_vec(),
            uses_max: 1,
            life_ms: 3_600_000,
            ephemeral: false,
        };
        let cluster = self.machines[0].cluster();
        cluster.propose(self.as_owner(), Body::CreateEnrolKey(key), None).await.unwrap();
        let request = join_request(&machine.configured().loaded.config).unwrap();
        let body = json!({
            "secret": secret, "kind": "broker", "name": machine.name, "csr": STANDARD.encode(&request.csr),
            "node": request.node.to_string(),
        });
        let clock = self.clock.clone();
        let time: TimeSource = Arc::new(move || clock.wall_ms());
        let web = self.machines[0].web.to_string();
        let answer = https::post(&web, self.pin, &time, "/enrol/v1", &body.to_string()).await.unwrap();
        assert_eq!(answer.0, 201, "{}", String::from_utf8_lossy(&answer.1));
        let answer: Value = serde_json::from_slice(&answer.1).unwrap();
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let seed = |peer: &Value| Seed { node: text(&peer["node"]).parse().unwrap(), peer: text(&peer["peer"]) };
        let reply = JoinReply {
            chain_pem: answer["chain"].as_array().unwrap().iter().map(text).collect(),
            anchors: serde_json::from_value(answer["anchors"].clone()).unwrap(),
            issuer_sealed: answer["issuer_sealed"].as_str().map(|sealed| STANDARD.decode(sealed).unwrap()),
            seeds: answer["peers"].as_array().unwrap().iter().map(seed).collect(),
            roles: BrokerRole::parse_list(
                &answer["roles"].as_array().unwrap().iter().map(text).collect::<Vec<_>>().join(","),
            )
            .unwrap(),
        };
        if let Some(history) = answer.get("authorities").filter(|history| !history.is_null()) {
            reply.anchors.set(&serde_json::from_value(history.clone()).unwrap()).unwrap();
        }
        join_complete(&machine.configured().loaded.config, &request, &reply, secret).unwrap();
        machine.start().await;
        self.machines.push(machine);
        self.machines.len() - 1
    }

    fn as_owner(&self) -> Asker {
        let owner = self.running().next().unwrap().cluster().state().find::<Token>(IndexKey::name("owner")).unwrap();
        Asker::holder(Actor::token(owner.id(), owner.generation), Credential::new(self.owner.as_str()))
    }

    /// Removes a broker for good, as the API does.
    async fn remove(&self, at: usize, node: u64) {
        let cluster = self.machines[at].cluster();
        cluster.propose(self.as_owner(), Body::RemoveBroker(RemoveBroker { node }), None).await.unwrap();
        cluster.remove(&self.as_owner(), node).await.unwrap();
    }

    /// Lets days pass; when it returns, no running broker's certificate is due for renewal.
    async fn pass(&self, days: u64) {
        for _ in 0..days {
            self.clock.advance(DAY_MS);
            let now_ms = self.clock.wall_ms();
            let all_fresh = || self.running().all(|machine| machine.identity().renewal_due_ms().unwrap() > now_ms);
            let behind = || self.running().map(Machine::cluster).find(|cluster| cluster.now_ms() + HOUR_MS < now_ms);
            let begun = Instant::now();
            while !all_fresh() || behind().is_some() {
                assert!(begun.elapsed() < PATIENCE, "a certificate was not renewed, or cluster time stays behind");
                tokio::time::sleep(Duration::from_millis(20)).await;
                // Cluster time does not follow a step of hours that came while an entry was in flight: an owner sets
                // it.
                if let Some(cluster) = behind() {
                    let set = Body::SetTime(SetTime { time_ms: now_ms });
                    // Cluster time may have caught up meanwhile, or there is no leader yet.
                    let _ = cluster.propose(self.as_owner(), set, None).await;
                }
            }
        }
    }

    fn running(&self) -> impl Iterator<Item = &Machine> {
        self.machines.iter().filter(|machine| machine.running.is_some())
    }
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    let begun = Instant::now();
    while !condition() {
        assert!(begun.elapsed() < PATIENCE, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn knows(machine: &Machine, certificate: &Identity) -> bool {
    let serial = certificate.peer().unwrap().serial;
    machine.cluster().state().row::<Certificate>(serial.as_bytes()).is_some()
}

#[test]
fn a_cluster_cannot_be_created_with_a_lease_shorter_than_an_election() {
    let machine = Machine::new("b1", &Arc::default());
    let toml = std::fs::read_to_string(&machine.config).unwrap();
    std::fs::write(&machine.config, toml.replace("\"test\"", "\"wan\"")).unwrap();
    let (config, mut options) = (machine.configured().loaded.config, InitOptions::new("demo.test"));
    options.lease_ms = 5_000;
    let refused = init(&config, &options).err().expect("the lease is too short");
    assert!(matches!(refused, Error::Lease { min_ms: 5_100 }), "{refused}");
    assert!(!config.data_dir.exists(), "nothing was created");
}

#[test]
fn creating_a_cluster_can_be_retried_after_an_interruption() {
    let machine = Machine::new("b1", &Arc::default());
    let (config, options) = (machine.configured().loaded.config, InitOptions::new("demo.test"));
    // This directory is in the way of the certificate file.
    let in_the_way = home::identity_path(&config).join("x");
    std::fs::create_dir_all(&in_the_way).unwrap();
    assert!(init(&config, &options).is_err());
    std::fs::remove_dir_all(home::identity_path(&config)).unwrap();
    init(&config, &options).unwrap();
    let again = init(&config, &options).err().expect("it is already a member").to_string();
    assert!(again.contains("SE0117") && again.contains("selvedge broker"), "{again}");

    // An issuer that was put there on purpose is never mistaken for the remains of an attempt.
    let machine = Machine::new("b2", &Arc::default());
    let other = machine.configured().loaded.config;
    std::fs::create_dir_all(&other.data_dir).unwrap();
    std::fs::rename(config.issuer_dir(), other.issuer_dir()).unwrap();
    for _ in 0..2 {
        assert!(matches!(init(&other, &options), Err(Error::Issuer(crate::issuer::Error::Exists(_)))));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_renews_its_certificate_and_presents_the_new_one_without_a_restart() {
    let mut brokers = Brokers::new().await;
    let first = brokers.machines[0].identity();
    until("the log has the certificate that was issued before the cluster existed", || {
        knows(&brokers.machines[0], &first)
    })
    .await;
    brokers.clock.advance(BROKER_LIFETIME_MS / 3 - DAY_MS);
    let next = brokers.join("").await;
    let broker = &brokers.machines[0];
    assert_eq!(broker.identity().peer().unwrap(), first.peer().unwrap(), "not renewed before a third of its lifetime");
    brokers.clock.advance(DAY_MS);
    until("it has a new certificate", || broker.identity().peer().unwrap() != first.peer().unwrap()).await;
    let (new, before) = (broker.identity(), first.peer().unwrap());
    let now = new.peer().unwrap();
    assert_eq!(now.id, before.id);
    assert_ne!(now.spki_sha256, before.spki_sha256, "with a new key");
    assert!(now.not_after_ms > before.not_after_ms);
    assert!(knows(broker, &new), "recorded in the log first");
    let other = brokers.machines[next].identity();
    // The certificate is on disk a moment before it is presented.
    let begun = Instant::now();
    while broker.shown(&other).await != now {
        assert!(begun.elapsed() < PATIENCE, "the listener does not present the new certificate");
    }
    // Its calls use the new certificate too: the other broker accepts nothing else once the old one has expired.
    brokers.pass(25).await;
    brokers.machines[next].cluster().linearizable(PATIENCE).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_a_killed_broker_did_not_record_is_recorded_exactly_once_after_the_next_start() {
    let mut brokers = Brokers::new().await;
    let zone = |name: &str| {
        let object = spec::Object::Zone(spec::Zone { name: name.to_owned(), pass: false, search: false });
        let puts = vec![ApplyPut::new(object, None)];
        Body::Apply(Apply { puts, ..Apply::default() })
    };
    let mut made = Vec::new();
    for name in ["one", "two"] {
        // As the API does, except for the record that it writes next.
        let done = brokers.machines[0].cluster().propose(brokers.as_owner(), zone(name), None).await.unwrap();
        made.push(done.position);
        brokers.machines[0].stop().await;
        brokers.machines[0].start().await;
        let recorded = || brokers.machines[0].changes().iter().any(|change| change.position == Some(done.position));
        until("the change is recorded", recorded).await;
    }
    let changes = brokers.machines[0].changes();
    let positions: Vec<_> = changes.iter().filter_map(|change| change.position).collect();
    assert_eq!(positions, made);
    let owner = brokers.machines[0].cluster().state().find::<Token>(IndexKey::name("owner")).unwrap().id();
    let told = |change: &AdminChange| (change.actor.clone(), change.actor_name.clone(), change.action.clone());
    let expected = (format!("token/{owner}"), "owner".to_owned(), "cluster.put zone.put".to_owned());
    assert!(changes.iter().all(|change| told(change) == expected), "{changes:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_was_down_for_longer_than_its_certificate_lasts_rejoins_by_itself() {
    let mut brokers = Brokers::of(3).await;
    let sleeper = brokers.machines[2].identity();
    brokers.machines[2].stop().await;
    brokers.pass(BROKER_LIFETIME_MS / DAY_MS + 5).await;
    assert!(sleeper.validity_ms().unwrap().1 < brokers.clock.wall_ms(), "its certificate has expired");
    brokers.machines[2].start().await;
    let back = &brokers.machines[2];
    back.cluster().linearizable(PATIENCE).await.unwrap();
    let new = back.identity();
    assert_ne!(new.peer().unwrap().serial, sleeper.peer().unwrap().serial);
    until("the log has the certificate", || knows(&brokers.machines[0], &new)).await;
    let id: SpiffeId = new.peer().unwrap().id;
    assert_eq!(id, sleeper.peer().unwrap().id);
}

#[tokio::test(flavor = "multi_thread")]
async fn voters_whose_certificates_have_all_expired_form_a_cluster_again() {
    let mut brokers = Brokers::new().await;
    // The only issuer is not a majority, and the others get certificates only from it.
    for _ in 0..2 {
        brokers.join("voter").await;
    }
    let voters = || brokers.machines[0].status().members.iter().filter(|member| member.voter).count();
    until("all brokers vote", || voters() == 3).await;
    for machine in &mut brokers.machines {
        machine.stop().await;
    }
    brokers.clock.advance(BROKER_LIFETIME_MS + 5 * DAY_MS);
    join_all(brokers.machines.iter_mut().map(Machine::start)).await;
    let first = &brokers.machines[0];
    first.cluster().linearizable(PATIENCE).await.unwrap();
    let all_known = || brokers.machines.iter().all(|machine| knows(first, &machine.identity()));
    until("the log has every certificate", all_known).await;
    let renewals = first.changes().into_iter().filter(|change| change.action == "renew");
    let unlogged = renewals.filter(|change| change.outcome == "done" && change.position.is_none()).count();
    assert!(unlogged >= 1, "a majority needed a renewal that the log could not record");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_missed_a_replacement_and_a_week_of_renewals_rejoins_by_itself() {
    let mut brokers = Brokers::of(3).await;
    let node = |brokers: &Brokers, at: usize| brokers.machines[at].cluster().node();
    let removed = node(&brokers, 1);
    brokers.machines[2].stop().await;
    // A fourth broker replaces the second, which stops when it learns of its removal.
    let next = brokers.join("").await;
    brokers.remove(0, removed).await;
    let gone = brokers.machines[1].running.take().expect("the broker is running");
    let ended = tokio::time::timeout(PATIENCE, gone.ended).await.expect("the removed broker stops by itself").unwrap();
    assert!(matches!(ended, Err(Error::Fatal(selvedge_cluster::Fatal::Removed))), "{ended:?}");
    let moved = brokers.machines[0].cluster().transfer_leader(&brokers.as_owner(), Some(node(&brokers, next))).await;
    moved.unwrap();
    brokers.pass(11).await;
    brokers.machines[2].start().await;
    let back = &brokers.machines[2];
    back.cluster().linearizable(PATIENCE).await.unwrap();
    let members: Vec<u64> = back.status().members.iter().map(|member| member.node).collect();
    assert_eq!(members.len(), 3);
    assert!(!members.contains(&removed));
    assert!(back.status().members.iter().all(|member| member.voter));
    // Its vote counts: without the newest broker, the two old ones are the majority.
    brokers.machines[next].stop().await;
    brokers.machines[2].cluster().linearizable(PATIENCE).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_without_the_issuer_role_has_no_issuer_keys_and_is_certified_by_an_issuer() {
    let mut brokers = Brokers::new().await;
    // Without a vote, so that the other broker can continue alone while this one is down.
    let at = brokers.join("edge").await;
    let other = &brokers.machines[at];
    assert!(!other.configured().loaded.config.issuer_dir().exists(), "it was given no keys");
    assert!(TcpListener::bind(other.web).is_ok(), "it has no web listener");
    let first = other.identity();
    brokers.pass(BROKER_LIFETIME_MS / DAY_MS / 3 + 1).await;
    let other = &brokers.machines[at];
    let new = other.identity();
    assert_ne!(new.peer().unwrap().spki_sha256, first.peer().unwrap().spki_sha256);
    assert!(knows(&brokers.machines[0], &new));
    // Also after it was down for longer than its certificate lasts.
    brokers.machines[at].stop().await;
    brokers.pass(BROKER_LIFETIME_MS / DAY_MS + 5).await;
    brokers.machines[at].start().await;
    brokers.machines[at].cluster().linearizable(PATIENCE).await.unwrap();
}
