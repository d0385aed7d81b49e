//! Brokers in one process, each with its own directory, certificate and listener.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    SanType,
};
use rustls_pki_types::PrivateKeyDer;
use selvedge_cluster::{
    Blocking, Clock, Cluster, Enforcer, LogLimits, NothingToEnforce, Options, Preset, SystemClock, Tls, broker_id,
};
use selvedge_proto::identity::{Anchors, Role};
use selvedge_proto::incoming::Incoming;
use selvedge_proto::tls::{self, Identity, NotBefore};
use selvedge_storage::engine::{Engine, rocks::Rocks, segments::Segments};
use selvedge_storage::{DataDir, Error};
use tempfile::TempDir;

pub use crate::common::*;
use crate::links::Links;

/// Signs certificates of brokers.
pub struct Authority {
    pub anchors: Arc<Anchors>,
    issuers: Vec<Issuer<'static, KeyPair>>,
}

impl Authority {
    pub fn new(cluster_id: [u8; 16]) -> Self {
        let mut certificates = Vec::new();
        let mut issuers = Vec::new();
        for role in Role::ALL {
            let mut params = CertificateParams::default();
            params.distinguished_name = DistinguishedName::new();
            params.distinguished_name.push(DnType::CommonName, role.as_str());
            params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
            let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
            certificates.push(params.self_signed(&key).unwrap().der().clone());
            issuers.push(Issuer::new(params, key));
        }
        let anchors = Anchors::new(cluster_id, TRUST_DOMAIN, certificates.try_into().unwrap()).unwrap();
        Self { anchors: Arc::new(anchors), issuers }
    }

    /// Saves it for other processes.
    pub fn save(&self, dir: &Path) {
        std::fs::write(dir.join("anchors"), self.anchors.to_json()).unwrap();
        for (role, issuer) in Role::ALL.iter().zip(&self.issuers) {
            std::fs::write(dir.join(role.as_str()), issuer.key().serialize_pem()).unwrap();
        }
    }

    /// Loads what another process has saved.
    pub fn load(dir: &Path) -> Self {
        let anchors = Anchors::from_json(&std::fs::read_to_string(dir.join("anchors")).unwrap()).unwrap();
        let issuer = |role: &Role| {
            let key = KeyPair::from_pem(&std::fs::read_to_string(dir.join(role.as_str())).unwrap()).unwrap();
            Issuer::from_ca_cert_der(&anchors.certificate(*role), key).unwrap()
        };
        let issuers = Role::ALL.iter().map(issuer).collect();
        Self { anchors: Arc::new(anchors), issuers }
    }

    pub fn broker(&self, node: u64) -> Identity {
        self.certify(Role::Brokers, &broker_id(TRUST_DOMAIN, node).unwrap().to_string())
    }

    /// Issues a certificate from one intermediate, with any ID.
    pub fn certify(&self, role: Role, uri: &str) -> Identity {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.subject_alt_names = vec![SanType::URI(uri.try_into().unwrap())];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate =
            params.signed_by(&key, &self.issuers[Role::ALL.iter().position(|at| *at == role).unwrap()]).unwrap();
        let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        Identity::new(vec![certificate.der().clone()], key).unwrap()
    }
}

pub struct Setup {
    pub authority: Arc<Authority>,
    pub cluster_id: [u8; 16],
    pub log_limits: LogLimits,
    pub enforcer: Arc<dyn Enforcer>,
    /// Brokers dial each other through these links, numbered in the order in which the brokers were first started.
    pub links: Option<Links>,
    /// Clock of the brokers started from now on.
    pub clock: Arc<dyn Clock>,
    pub started: Mutex<Vec<u64>>,
    /// Brokers refuse writes when their disk is nearly full. Only for tests that mount disks of their own.
    pub watches_disk_usage: bool,
}

impl Setup {
    pub fn new() -> Self {
        init_logging();
        Self {
            authority: Arc::new(Authority::new(CLUSTER_ID)),
            cluster_id: CLUSTER_ID,
            log_limits: LogLimits::default(),
            enforcer: Arc::new(NothingToEnforce),
            links: None,
            clock: SystemClock::shared(),
            started: Mutex::default(),
            watches_disk_usage: false,
        }
    }

    pub async fn start(&self, dir: TempDir) -> Broker {
        let listener = listen();
        self.start_at(dir, listener, None).await
    }

    /// Starts on a directory, with a certificate for the directory's node unless `certificate` names another.
    pub async fn start_at(&self, dir: TempDir, listener: TcpListener, certificate: Option<u64>) -> Broker {
        let address = listener.local_addr().unwrap().to_string();
        let options = self.options(dir.path(), listener, certificate).await;
        let node = options.dir.node_id();
        let cluster = self.launch(options).await.unwrap();
        Broker { cluster, address, node, dir }
    }

    /// Starts on the directory's own engines.
    pub async fn launch(&self, options: Options) -> Result<Cluster, selvedge_cluster::Error> {
        if self.watches_disk_usage {
            return Cluster::start(options).await;
        }
        let dir = &options.dir;
        let (log, state) =
            tokio::task::block_in_place(|| (Segments::open(&dir.log_path()), Rocks::open_state(&dir.state_path())));
        Cluster::start_on(options, Arc::new(log?), Arc::new(state?)).await
    }

    /// Starts on engines that the caller keeps.
    pub async fn start_on(
        &self,
        dir: TempDir,
        listener: TcpListener,
        log: Arc<dyn Engine>,
        state: Arc<dyn Engine>,
    ) -> Broker {
        let address = listener.local_addr().unwrap().to_string();
        let options = self.options(dir.path(), listener, None).await;
        let node = options.dir.node_id();
        let cluster = Cluster::start_on(options, log, state).await.unwrap();
        Broker { cluster, address, node, dir }
    }

    /// A broker's place in the order in which they were first started.
    pub fn place(&self, node: u64) -> usize {
        let mut started = self.started.lock().unwrap();
        started.iter().position(|known| *known == node).unwrap_or_else(|| {
            started.push(node);
            started.len() - 1
        })
    }

    /// Startup options for a broker on a directory.
    pub async fn options(&self, dir: &Path, listener: TcpListener, certificate: Option<u64>) -> Options {
        let data = open(dir).await;
        let node = data.node_id();
        let identity = self.authority.broker(certificate.unwrap_or(node));
        let (anchors, time) = (&self.authority.anchors, tls::system_time());
        Options {
            dir: data,
            cluster_id: self.cluster_id,
            preset: Preset::Test,
            transport: Tls::shared(
                Incoming::own(listener).unwrap(),
                Arc::new(tls::peer_server(&identity, anchors, NotBefore::judged(), &time).unwrap()),
                Arc::new(tls::peer_client(&identity, anchors, None, NotBefore::judged(), &time).unwrap()),
                anchors.clone(),
            ),
            clock: self.clock.clone(),
            seed: Some(self.place(node) as u64),
            rules: Arc::new(crate::common::padded::Padded),
            is_on_trial: false,
            blocking: Blocking::Threads,
            enforcer: self.enforcer.clone(),
            seeds: BTreeMap::new(),
            look_at: Vec::new(),
            dial: self.links.as_ref().map(|links| links.dial(self.place(node))),
            services: None,
            log_limits: self.log_limits,
            runtime: None,
        }
    }
}

impl Broker {
    /// Stops it at once, and restarts it on its existing data.
    pub async fn restart(self, setup: &Setup) -> Broker {
        let Broker { cluster, address, dir, .. } = self;
        cluster.stop().await;
        drop(cluster);
        let listener = bind(&address).await;
        released(dir.path()).await;
        setup.start_at(dir, listener, None).await
    }
}

/// Waits until a stopped broker has released its stores, which calls in flight may still be using.
pub async fn released(dir: &Path) {
    let begun = Instant::now();
    let path = open(dir).await;
    while matches!(Segments::open(&path.log_path()), Err(Error::Locked { .. }))
        || matches!(Rocks::open_state(&path.state_path()), Err(Error::Locked { .. }))
    {
        assert!(begun.elapsed() < PATIENCE, "the stores are released");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Opens a directory that a stopped broker may still be releasing.
async fn open(path: &Path) -> Arc<DataDir> {
    Arc::new(retry(|| DataDir::open(path)).await)
}

/// Listens at an address that stays free while its broker is stopped: the host is this process's own, and the port is
/// used once and lies below those that the kernel assigns.
pub fn listen() -> TcpListener {
    static NEXT_PORT: AtomicU16 = AtomicU16::new(10_000);
    // A process ID has at most 22 bits.
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    let host = Ipv4Addr::new(127, 128 + high, middle, low);
    loop {
        match TcpListener::bind((host, NEXT_PORT.fetch_add(1, Ordering::Relaxed))) {
            // Another program listens on all addresses.
            Err(error) if error.kind() == ErrorKind::AddrInUse => {}
            bound => return bound.unwrap(),
        }
    }
}

/// Listens again at the address of a stopped broker.
pub async fn bind(address: &str) -> TcpListener {
    retry(|| TcpListener::bind(address)).await
}

/// The seed for the moments of faults; `SELVEDGE_SEED` selects another.
pub fn seed() -> u64 {
    std::env::var("SELVEDGE_SEED").map_or(1, |seed| seed.parse().expect("SELVEDGE_SEED is a number"))
}
