//! For tests: a real cluster of one broker in a temporary directory, with its issuer and its audit journal,
//! and the parts of it that tests without a cluster need.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;

use selvedge_cluster::{Blocking, Cluster, LogLimits, NothingToEnforce, Options, Preset, ShiftedClock, Tls};
use selvedge_domain::command::{CertificateIssued, InitCluster, PutBroker, Subject};
use selvedge_domain::rows::BrokerRole;
use selvedge_domain::testing::{self, CLUSTER_ID};
use selvedge_domain::{Asker, Body, sha256};
use selvedge_proto::identity::{Anchors, Kind};
use selvedge_proto::incoming::Incoming;
use selvedge_proto::tls::{self, Identity, NotBefore};
use selvedge_storage::DataDir;
use selvedge_storage::audit::{Journal, StreamId};
use tempfile::TempDir;

use crate::issuer::{Issued, Issuer, Seal};
use crate::secrets::Secrets;

pub use selvedge_domain::testing::TRUST_DOMAIN as DOMAIN;

/// The token of the cluster's first owner.
pub const OWNER: &str = "svt_the-first-owner-of-this-house";

pub struct SingleBroker {
    pub cluster: Cluster,
    pub clock: Arc<ShiftedClock>,
    pub issuer: Arc<Issuer>,
    pub anchors: Arc<Anchors>,
    pub secrets: Arc<Secrets>,
    pub journal: Arc<Journal>,
    /// The broker's own certificate and key.
    pub identity: Identity,
    issued: Issued,
    _dir: TempDir,
}

impl SingleBroker {
    /// A broker that forms a cluster of its own.
    pub async fn new() -> Self {
        let broker = Self::without_cluster().await;
        broker.initialize().await;
        broker
    }

    pub async fn without_cluster() -> Self {
        tls::install_provider();
        let dir = TempDir::new().unwrap();
        let data = Arc::new(DataDir::open(&dir.path().join("data")).unwrap());
        let now_ms = (tls::system_time())();
        let issuer = issuer_in(dir.path(), now_ms);
        let anchors = issuer.shared_anchors();
        let (identity, issued) = member(&issuer, Kind::Broker, &data.node_id().to_string(), now_ms);
        let journal = journal(dir.path(), &data);
        let time = tls::system_time();
        let clock = Arc::new(ShiftedClock::default());
        let cluster = Cluster::start(Options {
            dir: data,
            cluster_id: CLUSTER_ID,
            preset: Preset::Test,
            transport: Tls::shared(
                Incoming::own(TcpListener::bind("127.0.0.1:0").unwrap()).unwrap(),
                Arc::new(tls::peer_server(&identity, &anchors, NotBefore::judged(), &time).unwrap()),
                Arc::new(tls::peer_client(&identity, &anchors, None, NotBefore::judged(), &time).unwrap()),
                anchors.clone(),
            ),
            clock: clock.clone(),
            seed: None,
            rules: selvedge_cluster::OwnRules::shared(),
            is_on_trial: false,
            blocking: Blocking::Threads,
            enforcer: Arc::new(NothingToEnforce),
            seeds: BTreeMap::new(),
            look_at: Vec::new(),
            dial: None,
            services: None,
            log_limits: LogLimits::default(),
            runtime: None,
        })
        .await
        .unwrap();
        let secrets = Arc::new(Secrets::new(cluster.node(), None));
        Self { cluster, clock, issuer: Arc::new(issuer), anchors, secrets, journal, identity, issued, _dir: dir }
    }

    async fn initialize(&self) {
        let Self { cluster, issued, .. } = self;
        cluster.initialize(init(&self.anchors)).await.unwrap();
        let roles = [BrokerRole::Voter, BrokerRole::Issuer, BrokerRole::Web].map(|role| role as i32).into();
        let broker = PutBroker { roles, ..broker_fields(cluster.node()) };
        cluster.propose(Asker::BOOTSTRAP, Body::PutBroker(broker), None).await.unwrap();
        let certificate = certificate(issued, Subject::Broker(cluster.node()));
        cluster.propose(Asker::BOOTSTRAP, Body::CertificateIssued(certificate), None).await.unwrap();
    }
}

/// Creates the issuer of a new cluster.
pub fn issuer_in(dir: &Path, now_ms: u64) -> Issuer {
    let seal = Seal::File(dir.join("seal.key"));
    Issuer::create(&dir.join("issuer"), &seal, DOMAIN, CLUSTER_ID, now_ms).unwrap().0
}

/// Issues a certificate for a new key.
pub fn member(issuer: &Issuer, kind: Kind, id: &str, now_ms: u64) -> (Identity, Issued) {
    let (key, csr) = tls::new_key_and_csr().unwrap();
    let issued = issuer.issue(kind, id, &csr, now_ms).unwrap();
    (Identity::from_pem(&format!("{}{}", issued.chain_pem, *key)).unwrap(), issued)
}

/// The first command of a cluster with these anchors, whose owner has the token [`OWNER`].
pub fn init(anchors: &Anchors) -> InitCluster {
    InitCluster {
        anchors: anchors.to_json().into_bytes(),
        owner_sha256: sha256(&[OWNER.as_bytes()]).to_vec(),
        ..testing::init()
    }
}

/// The broker `b1`, with every role.
pub fn broker_fields(node: u64) -> PutBroker {
    PutBroker { name: "b1".to_owned(), host: "b1.demo.test".to_owned(), ..testing::broker_fields(node) }
}

/// The command that records an issued certificate.
pub fn certificate(issued: &Issued, of: Subject) -> CertificateIssued {
    CertificateIssued {
        serial: issued.serial.clone(),
        subject: issued.id.to_string(),
        key_sha256: issued.spki_sha256.to_vec(),
        not_after_ms: issued.not_after_ms,
        of: Some(of),
        authority: issued.authority,
        knows: issued.knows,
        replaces: String::new(),
    }
}

fn journal(dir: &Path, data: &DataDir) -> Arc<Journal> {
    let stream = StreamId { broker: data.node_id(), boot: data.boot() };
    Arc::new(Journal::open(&dir.join("audit"), stream, selvedge_storage::audit::Options::default()).unwrap())
}
