//! What all control streams of one process share: its identity, its trust anchors and the list of brokers.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use prost::Message as _;
use rustls_pki_types::ServerName;
use selvedge_proto::broker_list::{self, order};
use selvedge_proto::control::{
    Branding, Broker, BrokerList, Brokers, Hello, KnockKeys, LoginStatus, PortalSettings, Position, Posture, Zones,
};
use selvedge_proto::feature;
use selvedge_proto::hello::{ALPN_PRIORITY, KnockKey};
use selvedge_proto::identity::{Anchors, Kind, SpiffeId};
use selvedge_proto::lineage::QUARANTINED;
use selvedge_proto::outbound::{Connected, Failure};
use selvedge_proto::tls::{self, Identity};
use selvedge_types::Backoff;
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::authorities::{self, Progress, Revision};
use crate::clock::SignedClock;
use crate::dial::{self, Via};
use crate::join::Joined;
use crate::state::{Lock, SignedBrokers, Store};
use crate::stream::Error;
use crate::updates::Updates;
use crate::ways::Ways;
use crate::{clock, enrol, lineage, state, trust};

/// Lowest and highest version of the control protocol that this build supports.
pub(crate) const PROTOCOL: (u32, u32) = (1, 1);

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// Between requests of a machine that waits for an administrator.
const QUARANTINE_RETRY: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(60));

/// What a broker has said about this device's posture.
#[derive(Clone)]
pub struct Told {
    /// The broker's node ID.
    pub node: u64,
    /// The facts that the broker wants to hear about this device.
    pub posture: Posture,
    at: Instant,
}

impl Told {
    pub(crate) fn new(node: u64, posture: Posture) -> Self {
        Self { node, posture, at: Instant::now() }
    }

    /// Returns true if the device must confirm what is known, even if nothing has changed.
    pub fn is_due(&self) -> bool {
        self.at.elapsed() >= Duration::from_millis(self.posture.confirm_in_ms)
    }
}

/// A running end.
pub struct End {
    /// The cluster's certificate authorities.
    pub anchors: Arc<Anchors>,
    /// Authorities with a lower serial are compromised. An emergency rotation raises it.
    pub compromised_below: watch::Sender<u64>,
    /// Locked while the authorities change.
    pub(crate) progress: Mutex<Progress>,
    /// The current certificate and its key; a renewal replaces them.
    pub identity: ArcSwap<Identity>,
    /// The ID in the certificate.
    pub spiffe: SpiffeId,
    /// Addresses to dial instead of those that brokers advertise.
    pub via: Via,
    /// How each broker was last reached.
    pub ways: Ways,
    /// Why this machine cannot do its work; empty if it can. Brokers are told.
    pub trouble: Mutex<String>,
    /// Which block lists cannot be read; empty if all can.
    pub block_list_trouble: Mutex<String>,
    /// A connector announces that it is an exit. Set before its streams start.
    pub is_exit: std::sync::atomic::AtomicBool,
    /// The private zones; none until a broker has sent them.
    pub zones: watch::Sender<Option<Zones>>,
    /// Only clients have it: gateways and portals forward nothing until a broker has sent the zones.
    remembered: Option<Arc<crate::remembered::Store>>,
    /// What a portal presents; `None` until a broker has said so.
    pub portal_settings: watch::Sender<Option<PortalSettings>>,
    /// The organisation; empty until a broker has sent it.
    pub branding: watch::Sender<Branding>,
    /// Who is logged in, as brokers see it; `None` until one has said so.
    pub login: watch::Sender<Option<LoginStatus>>,
    /// What the cluster knows about this device; `None` until a broker has said so.
    pub posture: watch::Sender<Option<Told>>,
    /// True once the cluster knows what this device has to report.
    pub reported: watch::Sender<bool>,
    /// The time by which certificates are judged.
    pub clock: SignedClock,
    /// Cancelled if the cluster has removed this ephemeral machine: only a new start can use its next identity.
    pub replaced: CancellationToken,
    /// Counts the sessions that wait for any broker, and so keep all streams from resting. It never opens.
    pub paused: Arc<Fence>,
    /// Notified when a broker does not know this end.
    pub(crate) unknown: Notify,
    /// Notified when a stream stops resting.
    pub(crate) woken: Notify,
    /// Set if it has joined by a rule.
    pub(crate) joined: Option<Joined>,
    pub(crate) updates: Updates,
    store: Store,
    instance: [u8; 16],
    pub(crate) checkpoints: Arc<crate::checkpoint::Store>,
    grants: ArcSwap<Vec<Vec<u8>>>,
    knock: ArcSwap<KnockKey>,
    brokers: ArcSwap<BrokerList>,
    brokers_changed: Notify,
    stream: AtomicU64,
    fences: Mutex<BTreeMap<u64, Arc<Fence>>>,
    _lock: Lock,
}

impl End {
    /// Opens the state in `dir` for exclusive use by this process.
    pub fn open(dir: &Path, via: Via) -> Result<Arc<Self>, state::Error> {
        state::prepare_dir(dir)?;
        let lock = Lock::take(dir)?;
        let (store, identity) = Store::open(dir)?;
        let malformed = |reason: &str| state::Error::Malformed {
            path: dir.join("state.json").display().to_string(),
            reason: reason.to_owned(),
        };
        let state = store.with(Clone::clone);
        let knock =
            state.knock_keys.first().and_then(|key| decode_knock(key)).ok_or_else(|| malformed("no knock key"))?;
        let brokers = stored_brokers(&state).map_err(|error| malformed(&error.to_string()))?;
        let clock = SignedClock::default();
        clock.hear(brokers.time_ms);
        let grants: Vec<_> = state.grants.iter().filter_map(|grant| STANDARD.decode(grant).ok()).collect();
        let authority = identity.peer().map_err(|error| malformed(&error.to_string()))?.authority;
        let is_client = matches!(state.spiffe.kind(), Kind::Client | Kind::Workload);
        Ok(Arc::new(Self {
            compromised_below: watch::Sender::new(authorities::compromised_below(&state.anchors)),
            progress: Mutex::new(Progress::open(dir, &state.anchors, authority)),
            joined: Joined::load(dir, &state)?,
            updates: Updates::new(state.spiffe.kind(), dir),
            replaced: CancellationToken::new(),
            paused: Arc::default(),
            woken: Notify::new(),
            unknown: Notify::new(),
            anchors: Arc::new(state.anchors),
            identity: ArcSwap::from_pointee(identity),
            spiffe: state.spiffe,
            via,
            ways: Ways::default(),
            trouble: Mutex::default(),
            block_list_trouble: Mutex::default(),
            is_exit: false.into(),
            zones: watch::Sender::new(None),
            remembered: is_client.then(|| crate::remembered::Store::open(dir)),
            portal_settings: watch::Sender::new(None),
            branding: watch::Sender::new(Branding::default()),
            login: watch::Sender::new(None),
            posture: watch::Sender::new(None),
            reported: watch::Sender::new(false),
            clock,
            instance: rand::random(),
            checkpoints: crate::checkpoint::Store::open(dir),
            grants: ArcSwap::from_pointee(grants),
            knock: ArcSwap::from_pointee(knock),
            brokers: ArcSwap::from_pointee(brokers),
            brokers_changed: Notify::new(),
            stream: AtomicU64::new(state.stream),
            fences: Mutex::new(BTreeMap::new()),
            store,
            _lock: lock,
        }))
    }

    /// The newest list of brokers.
    pub fn brokers(&self) -> Arc<BrokerList> {
        self.brokers.load_full()
    }

    /// Reads the private zones: a broker's, or until then those from before this start. `None` without either.
    pub fn read_zones<T>(&self, read: impl FnOnce(&Zones) -> T) -> Option<T> {
        match &*self.zones.borrow() {
            Some(zones) => Some(read(zones)),
            None => self.remembered.as_ref()?.read(read),
        }
    }

    /// Returns a broker as listed by an issuer, the only trusted source of its address. Waits until it is listed.
    pub async fn listed(&self, node: u64) -> Broker {
        loop {
            // Registers before reading the list, so that no change is missed.
            let changed = self.brokers_changed.notified();
            if let Some(broker) = self.brokers().brokers.iter().find(|broker| broker.node == node) {
                return broker.clone();
            }
            changed.await;
        }
    }

    /// Waits until the list changes.
    pub(crate) async fn brokers_changed(&self) {
        self.brokers_changed.notified().await;
    }

    /// The fence that limits how long this end may read what a broker forwards.
    pub fn fence(&self, node: u64) -> Arc<Fence> {
        self.fences.lock().entry(node).or_default().clone()
    }

    /// The brokers that carry sessions.
    pub(crate) fn brokers_in_use(&self) -> BTreeSet<u64> {
        self.fences.lock().iter().filter(|(_, fence)| fence.sessions() > 0).map(|(node, _)| *node).collect()
    }

    /// Closes the fence of a broker that was removed: nothing more is read from it.
    pub(crate) fn end_fence(&self, node: u64) {
        if let Some(fence) = self.fences.lock().remove(&node) {
            fence.end();
        }
    }

    /// Discards the leases, positions and time that brokers have reported. A thief may have set them far ahead.
    pub(crate) fn distrust_brokers(&self) {
        std::mem::take(&mut *self.fences.lock()).values().for_each(|fence| fence.end());
        self.brokers.store(Arc::new(addresses_only(&self.brokers())));
        self.clock.hear(0);
        self.portal_settings.send_if_modified(|known| known.as_mut().and_then(|it| it.position.take()).is_some());
    }

    /// The first message of a control stream.
    pub(crate) fn hello(&self) -> Hello {
        let newest = self.stream.load(Ordering::Acquire).max(clock::unix_ms()) + 1;
        let stream = self.stream.fetch_max(newest, Ordering::AcqRel).max(newest);
        let position = self.brokers.load().position;
        Hello {
            protocol_min: PROTOCOL.0,
            protocol_max: PROTOCOL.1,
            build: selvedge_types::version().to_owned(),
            features: feature::OF_EVERY_END
                .into_iter()
                .chain(self.is_exit.load(Ordering::Acquire).then_some(feature::EXIT))
                .map(str::to_owned)
                .collect(),
            instance: self.instance.to_vec(),
            role: self.spiffe.kind().to_string(),
            position,
            stream,
            grants: self.grants.load().to_vec(),
            node: 0,
            name: self.name(),
            platform: std::env::consts::OS.to_owned(),
            uptime_ms: 0,
            local_port: 0,
            checkpoint: self.checkpoints.newest(),
            way: String::new(),
            update: Some(self.updates.status()),
        }
    }

    /// Opens a TLS connection for a control stream; also returns the round-trip time of the handshake.
    pub async fn connect(&self, broker: &Broker) -> Result<Connected<(TlsStream<TcpStream>, Duration)>, Error> {
        let expected = SpiffeId::new(self.anchors.trust_domain(), Kind::Broker, &broker.node.to_string())?;
        let mut alpn = vec![tls::CONTROL_ALPN.to_vec(), self.knock.load().knock()];
        if matches!(self.spiffe.kind(), Kind::Connector | Kind::Gateway | Kind::Web) {
            alpn.push(ALPN_PRIORITY.to_vec());
        }
        let identity = self.identity.load();
        let config = tls::edge_client(&**identity, &self.anchors, alpn, Some(expected), &self.clock.source())?;
        connect_tls(config, broker, &self.via, &self.ways).await
    }

    /// Takes over a signed list that a broker has sent, if it is newer.
    pub(crate) fn take_brokers(self: &Arc<Self>, message: &Brokers) {
        // An emergency rotation must not come between verifying the list and using it.
        let _authorities = self.progress.lock();
        let list = match broker_list::verify(&self.anchors, message, self.clock.now_ms()) {
            Ok(list) => list,
            Err(error) => return warn!(%error, "rejected broker list"),
        };
        let known = self.brokers.load();
        if order(list.position.as_ref(), list.time_ms) <= order(known.position.as_ref(), known.time_ms) {
            return;
        }
        let changed = known.brokers != list.brokers;
        self.clock.hear(list.time_ms);
        self.brokers.store(Arc::new(list));
        if changed {
            self.brokers_changed.notify_waiters();
        }
        // Saved even if the brokers are the same: the next start needs the position and the time.
        let signed = SignedBrokers {
            list: STANDARD.encode(&message.list),
            signature: STANDARD.encode(&message.signature),
            signer: STANDARD.encode(&message.signer),
        };
        // Earlier builds verify the list with these alone.
        let anchors = Anchors::clone(&self.anchors);
        self.save(|state| {
            state.brokers = signed;
            state.anchors = anchors;
        });
    }

    /// Takes over the private zones that a broker has sent.
    pub(crate) fn take_zones(&self, zones: Zones) {
        if let Some(remembered) = &self.remembered {
            remembered.keep(&zones);
        }
        self.zones.send_replace(Some(zones));
    }

    /// Takes over a portal's settings, unless another broker has sent newer ones. `authority` certified the sender.
    pub(crate) fn take_portal_settings(&self, mut settings: PortalSettings, authority: u64) {
        let age = |settings: &PortalSettings| settings.position.map(|position| (position.epoch, position.seq));
        self.portal_settings.send_if_modified(|known| {
            if self.is_compromised(authority) {
                return false;
            }
            if let Some(newer) = known.as_mut().filter(|known| age(known) > age(&settings)) {
                return newer.fill_phone_key(&settings);
            }
            if let Some(older) = known.as_ref() {
                settings.fill_phone_key(older);
            }
            *known = Some(settings);
            true
        });
    }

    /// Takes over the knock keys that a broker has sent.
    pub(crate) fn take_knock_keys(self: &Arc<Self>, message: &KnockKeys) {
        let Some(first) = message.keys.first().and_then(|key| KnockKey::from_bytes(key)) else {
            return warn!("rejected malformed knock keys");
        };
        let keys: Vec<_> = message.keys.iter().take(8).map(|key| STANDARD.encode(key)).collect();
        self.knock.store(Arc::new(first));
        if self.store.with(|state| state.knock_keys != keys) {
            self.save(|state| state.knock_keys = keys);
        }
    }

    /// Presents other login grants (base64) from now on.
    pub fn take_grants(self: &Arc<Self>, grants: Vec<String>) {
        self.grants.store(Arc::new(grants.iter().filter_map(|grant| STANDARD.decode(grant).ok()).collect()));
        self.login.send_replace(None);
        self.save(|state| state.grants = grants);
    }

    /// Stores a renewed identity and starts using it, along with the login grant bound to its key, if any.
    pub(crate) fn take_identity(self: &Arc<Self>, identity: Identity, grant: Vec<u8>) -> Result<(), tls::Error> {
        let authority = identity.peer().map_err(|_| tls::Error::Pem("not a machine's certificate"))?.authority;
        if !grant.is_empty() {
            // Presents both grants: whichever key survives a crash has its grant.
            let grants: Vec<_> = std::iter::once(grant).chain(self.grants.load().first().cloned()).collect();
            let texts = grants.iter().map(|grant| STANDARD.encode(grant)).collect();
            self.grants.store(Arc::new(grants));
            self.save(|state| state.grants = texts);
        }
        if self.joined.is_none()
            && let Err(error) = lineage::extend(self.dir(), &self.identity.load(), &identity)
        {
            warn!(%error, "cannot record the renewal; after a restore, this machine may need readmission");
        }
        match identity.save(&state::identity_path(self.store.dir())) {
            // Its certificates last minutes, and its next start needs only the key, which stays the same.
            Err(error) if self.joined.is_some() => warn!(%error, "cannot save the renewed certificate"),
            saved => saved?,
        }
        self.identity.store(Arc::new(identity));
        self.progress.lock().authority = authority;
        info!("certificate renewed");
        Ok(())
    }

    /// Returns true if the certificate has expired or is not valid yet, so that no edge accepts it.
    pub(crate) fn has_expired(&self) -> bool {
        self.identity
            .load()
            .validity_ms()
            .is_ok_and(|(begin_ms, end_ms)| !(begin_ms..end_ms).contains(&self.clock.now_ms()))
    }

    /// The web listeners: the one used for enrolment, then those of all known brokers.
    pub(crate) fn webs(&self) -> Vec<String> {
        let first = self.store.with(|state| state.web.clone());
        let brokers = self.brokers.load();
        let others = brokers.brokers.iter().map(|broker| &broker.web).filter(|web| !web.is_empty() && **web != first);
        std::iter::once(&first).chain(others).cloned().collect()
    }

    /// Asks the web listeners for the current list of brokers. Keeps asking while an administrator has to act, except on
    /// devices, which are many.
    pub(crate) async fn ask_for_brokers(self: &Arc<Self>) -> Result<(), String> {
        let mut retry = QUARANTINE_RETRY;
        loop {
            let (answer, ()) = tokio::join!(self.ask_web_listeners(), self.show_checkpoint());
            match answer {
                Err(enrol::Error::Refused { code, detail, .. })
                    if code == QUARANTINED && self.spiffe.kind() != Kind::Client =>
                {
                    warn!(reason = detail, "waiting for an administrator");
                }
                answer => return answer.map_err(|error| error.to_string()),
            }
            sleep(retry.fail_with_jitter(rand::random())).await;
        }
    }

    /// A cluster that was rolled back to before a CA rotation gets no control stream from the machines that can prove it.
    async fn show_checkpoint(&self) {
        let checkpoint = self.checkpoints.newest();
        if checkpoint.is_empty() || self.anchors.signing_serial() == 0 {
            return;
        }
        let show = async |web: String| {
            if let Err(error) = selvedge_proto::https::show_checkpoint(&web, &checkpoint).await {
                tracing::debug!(%error, "cannot show the checkpoint");
            }
        };
        futures::future::join_all(self.webs().into_iter().map(show)).await;
    }

    async fn ask_web_listeners(self: &Arc<Self>) -> Result<(), enrol::Error> {
        let mut why = enrol::Error::NoCluster;
        for web in self.webs() {
            let mut answer = enrol::brokers(&web, &self.anchors, &self.identity.load(), self.dir(), &self.clock).await;
            if self.clock.is_ahead() && matches!(answer, Err(enrol::Error::Web(_))) {
                // Cluster time may have been taken back. Whoever answers, only a newer signed list lowers the clock.
                answer =
                    enrol::brokers(&web, &self.anchors, &self.identity.load(), self.dir(), &SignedClock::default())
                        .await;
            }
            match answer {
                Ok((brokers, keys)) => {
                    self.take_brokers(&brokers);
                    self.take_knock_keys(&keys);
                    return Ok(());
                }
                // A refusal explains more than another broker that is down.
                Err(_) if matches!(why, enrol::Error::Refused { status: 403, .. }) => {}
                Err(error) => why = error,
            }
        }
        Err(why)
    }

    /// Returns true if a broker's log is behind the position that an issuer has signed: it may lack revocations.
    pub(crate) fn is_ahead_of(&self, position: Option<&Position>) -> bool {
        order(position, 0) < order(self.brokers.load().position.as_ref(), 0)
    }

    /// Exchanges a certificate that no edge accepts any longer, and gets what else it takes to attach again.
    pub(crate) async fn exchange(self: &Arc<Self>) -> Result<(), enrol::Error> {
        match self.renew_at_web().await {
            // After an emergency rotation or a restore, the cluster may first have to see the chain of renewals.
            Err(enrol::Error::Refused { status: 401 | 403, .. }) => {
                self.ask_web_listeners().await?;
                self.renew_at_web().await
            }
            Err(error) => Err(error),
            Ok(()) => self.ask_web_listeners().await,
        }
    }

    /// Gets a new certificate from a web listener.
    pub(crate) async fn renew_at_web(self: &Arc<Self>) -> Result<(), enrol::Error> {
        let (old, revision) = (self.identity.load_full(), self.stored_revision());
        // A sign-in is bound to the key, and only an edge binds it to another one.
        let key = if self.grants.load().is_empty() { tls::new_key_and_csr()?.0 } else { old.key_pem() };
        let mut why = enrol::Error::NoCluster;
        for web in self.webs() {
            match enrol::renew(&web, &self.anchors, &old, &key, Revision::known(revision), &self.clock).await {
                Ok(identity) => {
                    self.take_identity(identity, Vec::new())?;
                    self.acknowledge(revision);
                    return Ok(());
                }
                Err(_) if matches!(why, enrol::Error::Refused { status: 401 | 403, .. }) => {}
                Err(error) => why = error,
            }
        }
        Err(why)
    }

    /// This end's state directory.
    pub fn dir(&self) -> &Path {
        self.store.dir()
    }

    /// The name given at enrolment.
    pub fn name(&self) -> String {
        self.store.with(|state| state.name.clone())
    }

    /// How long to hold a session after its broker's lease has expired.
    pub fn hold_ms(&self) -> u64 {
        self.store.with(|state| state.hold_ms)
    }

    fn save(self: &Arc<Self>, change: impl FnOnce(&mut state::State) + Send + 'static) {
        let end = self.clone();
        tokio::task::spawn_blocking(move || {
            let stream = end.stream.load(Ordering::Acquire);
            let saved = end.store.update(|state| {
                change(state);
                state.stream = state.stream.max(stream);
            });
            if let Err(error) = saved {
                warn!(%error, "cannot save the state");
            }
        });
    }
}

/// Opens a TLS connection to a broker's edge; also returns the round-trip time of the handshake.
pub(crate) async fn connect_tls(
    config: rustls::ClientConfig,
    broker: &Broker,
    via: &Via,
    ways: &Ways,
) -> Result<Connected<(TlsStream<TcpStream>, Duration)>, Error> {
    let server = server_name(broker)?;
    let tls = TlsConnector::from(Arc::new(config));
    let handshake = |stream: TcpStream| {
        let (tls, server) = (tls.clone(), server.clone());
        async move {
            dial::prepare(&stream)?;
            let began = Instant::now();
            Ok((timeout(HANDSHAKE_TIMEOUT, tls.connect(server, stream)).await??, began.elapsed()))
        }
    };
    let connected = Box::pin(ways.connect(broker.node, dial::target(via, broker), &handshake)).await;
    connected.map_err(|failure| match failure {
        Failure::Connect(error) => Error::Connect(error),
        Failure::Handshake(error) if error.kind() == io::ErrorKind::TimedOut => Error::Silent,
        Failure::Handshake(error) => Error::Handshake(error),
    })
}

/// Decodes and verifies the stored list of brokers.
pub fn stored_brokers(state: &state::State) -> Result<BrokerList, enrol::Error> {
    let brokers = enrol::decode_brokers(&state.brokers)?;
    match broker_list::verify_saved(&state.anchors, &brokers, clock::unix_ms()) {
        // Its signer is no longer trusted, but its addresses are the way to a new list.
        Err(_) if state.anchors.newest_serial() > 0 => {
            let list = BrokerList::decode(&*brokers.list).map_err(|_| broker_list::Error::Malformed);
            Ok(addresses_only(&list.map_err(trust::Error::from)?))
        }
        list => Ok(list.map_err(trust::Error::from)?),
    }
}

/// A list that any signed one replaces.
fn addresses_only(list: &BrokerList) -> BrokerList {
    BrokerList { position: None, time_ms: 0, brokers: list.brokers.clone() }
}

/// The server name for TLS connections to a broker.
pub fn server_name(broker: &Broker) -> Result<ServerName<'static>, Error> {
    ServerName::try_from(broker.host.clone()).map_err(|_| Error::Host(broker.host.clone()))
}

/// Upper limit for the remaining lease that a `Dial` reports; links ask for the lease every second.
const DIAL_LEASE_MS_MAX: u64 = 3_000;

/// Boot-clock deadline for reading what a broker forwards, and the number of sessions that depend on it.
#[derive(Default)]
pub struct Fence {
    until_ms: AtomicU64,
    /// Its broker was removed.
    ended: AtomicBool,
    sessions: AtomicUsize,
    extended: Notify,
    /// Notified when a session or a request begins to depend on the broker.
    pub(crate) needed: Notify,
}

impl Fence {
    /// Extends the deadline; never shortens it.
    pub fn extend(&self, until_ms: u64) {
        self.until_ms.fetch_max(until_ms, Ordering::AcqRel);
        if self.ended.load(Ordering::Acquire) {
            self.until_ms.store(0, Ordering::Release);
        }
        self.extended.notify_waiters();
    }

    /// Closes the fence for good, whatever the broker reports.
    pub fn end(&self) {
        self.ended.store(true, Ordering::Release);
        self.until_ms.store(0, Ordering::Release);
        self.extended.notify_waiters();
    }

    /// Opens the fence by the remaining lease that a `Dial` reports, to cover the time until this end has asked for
    /// itself. The age of a `Dial` is unknown, so it is ignored while there are sessions: with them, this end asks.
    pub fn open_by_dial(&self, now_ms: u64, left_ms: u64) {
        if self.sessions() == 0 {
            self.extend(now_ms.saturating_add(left_ms.min(DIAL_LEASE_MS_MAX)));
        }
    }

    /// Returns true if `now_ms` is before the deadline.
    pub fn is_open(&self, now_ms: u64) -> bool {
        now_ms < self.until_ms.load(Ordering::Acquire)
    }

    /// The deadline.
    pub(crate) fn until_ms(&self) -> u64 {
        self.until_ms.load(Ordering::Acquire)
    }

    /// Returns as soon as the deadline has passed, or the fence was closed.
    pub async fn closed(&self) {
        loop {
            // Registers before reading the deadline, so that no change is missed.
            let changed = self.extended.notified();
            match self.until_ms().saturating_sub(clock::boot_ms()) {
                0 => return,
                left_ms => _ = timeout(Duration::from_millis(left_ms), changed).await,
            }
        }
    }

    /// Waits for the next extension.
    pub(crate) async fn extended(&self) {
        self.extended.notified().await;
    }

    /// Number of sessions through this broker.
    pub(crate) fn sessions(&self) -> usize {
        self.sessions.load(Ordering::Acquire)
    }

    /// Counts a session until the returned guard is dropped.
    pub fn enter(self: &Arc<Self>) -> Fenced {
        self.sessions.fetch_add(1, Ordering::AcqRel);
        self.needed.notify_waiters();
        // For a stream that is not waiting just now.
        self.needed.notify_one();
        Fenced(self.clone())
    }
}

/// Guard for one session counted by a [`Fence`].
pub struct Fenced(Arc<Fence>);

impl Fenced {
    /// The fence, without counting another session.
    pub fn shared(&self) -> Arc<Fence> {
        self.0.clone()
    }
}

impl std::ops::Deref for Fenced {
    type Target = Fence;

    fn deref(&self) -> &Fence {
        &self.0
    }
}

impl Drop for Fenced {
    fn drop(&mut self) {
        self.0.sessions.fetch_sub(1, Ordering::AcqRel);
    }
}

pub(crate) fn decode_knock(text: &str) -> Option<KnockKey> {
    KnockKey::from_bytes(&STANDARD.decode(text).ok()?)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::testing::Cluster;

    const DAY_MS: u64 = 24 * 60 * 60 * 1000;

    fn list(epoch: u32, seq: u64) -> BrokerList {
        let broker = Broker { node: 1, host: "localhost".to_owned(), ..Broker::default() };
        BrokerList { position: Some(Position { epoch, seq }), time_ms: clock::unix_ms(), brokers: vec![broker] }
    }

    #[tokio::test]
    async fn a_broker_cannot_lock_an_end_out_with_an_epoch_that_no_issuer_has_signed() {
        let (cluster, stranger) = (Cluster::new(), Cluster::new());
        let dir = tempfile::tempdir().unwrap();
        let end = cluster.connector(dir.path(), &list(1, 5), clock::unix_ms() + DAY_MS);
        let honest = Position { epoch: 1, seq: 6 };

        let last = list(u32::MAX, u64::MAX);
        let unsigned = Brokers { list: last.encode_to_vec(), ..Brokers::default() };
        let mut changed = cluster.signed(&list(2, 7));
        changed.list = last.encode_to_vec();
        for brokers in [unsigned, changed, stranger.signed(&last)] {
            end.take_brokers(&brokers);
            assert!(!end.is_ahead_of(Some(&honest)));
        }

        end.take_brokers(&cluster.signed(&list(2, 7)));
        assert!(end.is_ahead_of(Some(&honest)), "an issuer has signed this list");
    }

    #[tokio::test]
    async fn a_broker_is_refused_until_it_has_caught_up_with_the_signed_list() {
        let cluster = Cluster::new();
        let dir = tempfile::tempdir().unwrap();
        let end = cluster.connector(dir.path(), &list(2, 50), clock::unix_ms() + DAY_MS);
        let behind = |epoch, seq| end.is_ahead_of(Some(&Position { epoch, seq }));
        assert!(behind(1, 900) && behind(2, 49) && end.is_ahead_of(None));
        assert!(!behind(2, 50) && !behind(3, 1));
    }

    #[tokio::test]
    async fn a_certificate_that_has_expired_by_the_signed_time_is_refused_whatever_the_wall_clock_says() {
        tls::install_provider();
        let (cluster, now_ms) = (Cluster::new(), clock::unix_ms());
        let anchors = Arc::new(cluster.anchors.clone());
        let broker = cluster.identity(Kind::Broker, "1", now_ms + DAY_MS);
        let alpn = vec![tls::CONTROL_ALPN.to_vec()];
        let config = tls::edge_server(&broker, &anchors, alpn, &tls::system_time()).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut known = list(1, 5);
        known.brokers[0].edge = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let acceptor = TlsAcceptor::from(Arc::new(config));
            while let Ok((stream, _)) = listener.accept().await {
                // The client may reject the certificate; both sides then drop the connection.
                let _ = acceptor.accept(stream).await;
            }
        });

        let dir = tempfile::tempdir().unwrap();
        let end = cluster.connector(dir.path(), &known, now_ms + 2 * DAY_MS);
        end.connect(&known.brokers[0]).await.expect("the certificate is valid by either clock");
        known.time_ms = now_ms + 3 * DAY_MS;
        end.take_brokers(&cluster.signed(&known));
        assert!(end.has_expired(), "the end's own certificate has expired, too");
        let refused = end.connect(&known.brokers[0]).await.map(drop);
        assert!(matches!(refused, Err(Error::Handshake(_))), "{refused:?}");

        end.take_brokers(&cluster.signed(&list(1, 4)));
        assert!(end.has_expired(), "an older list does not lower the clock");
        end.take_brokers(&cluster.signed(&list(1, 6)));
        end.connect(&known.brokers[0]).await.expect("cluster time was taken back");
    }

    #[tokio::test]
    async fn a_brokers_address_comes_only_from_a_signed_list_which_is_awaited_for_a_new_broker() {
        let cluster = Cluster::new();
        let dir = tempfile::tempdir().unwrap();
        let end = cluster.connector(dir.path(), &list(1, 5), clock::unix_ms() + DAY_MS);
        assert_eq!(end.listed(1).await.host, "localhost");
        let waiting = tokio::spawn({
            let end = end.clone();
            async move { end.listed(2).await }
        });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        let mut next = list(1, 6);
        next.brokers.push(Broker { node: 2, host: "new".to_owned(), ..Broker::default() });
        end.take_brokers(&cluster.signed(&next));
        assert_eq!(waiting.await.unwrap().host, "new");
    }

    #[test]
    fn a_fence_is_only_ever_extended_and_counts_its_sessions() {
        let fence = Arc::new(Fence::default());
        assert!(!fence.is_open(0));
        fence.extend(100);
        fence.extend(50);
        assert!(fence.is_open(99));
        assert!(!fence.is_open(100));
        let one = fence.enter();
        let two = fence.enter();
        assert_eq!(fence.sessions(), 2);
        drop((one, two));
        assert_eq!(fence.sessions(), 0);
        fence.end();
        fence.extend(200);
        assert!(!fence.is_open(99), "its broker was removed");
    }

    #[test]
    fn a_dial_opens_a_fence_only_until_this_end_asks_for_the_lease() {
        let fence = Arc::new(Fence::default());
        fence.open_by_dial(1_000, 60_000);
        assert!(fence.is_open(1_000) && !fence.is_open(1_000 + DIAL_LEASE_MS_MAX), "whatever the dial reports");
        fence.open_by_dial(1_000 + DIAL_LEASE_MS_MAX, 500);
        assert!(!fence.is_open(1_500 + DIAL_LEASE_MS_MAX));
        let one = fence.enter();
        fence.open_by_dial(10_000, 60_000);
        assert!(!fence.is_open(10_000), "with a session open, this end asks");
        drop(one);
    }
}
