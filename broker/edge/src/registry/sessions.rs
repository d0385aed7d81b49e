//! This broker's sessions, and their indexes.
//!
//! **Invariant:** a session enters its indexes before the state that it is decided on is read, so a change is either in
//! that state or finds the session.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use selvedge_api::sessions::SessionInfo;
use selvedge_broker_audit::Setup;
use selvedge_domain::Id;
use selvedge_domain::name::Host;
use selvedge_domain::policy::Principal;
use selvedge_domain::segment::HIDDEN_HOST;
use selvedge_domain::segment::{Endpoint, transport_name};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::identity::Kind;
use tokio::sync::{Notify, SetOnce};
use tokio_util::sync::CancellationToken;

use super::leg::Leg;
use crate::caller::standing::Caller;
use crate::ground::OfflineGate;
use crate::limits::Limits;
use crate::metrics;
use crate::splice::Counters;

/// A session, from its `Open` on.
pub(crate) struct Session {
    pub(crate) id: u128,
    /// Which of its hops this is, and what its connector says about it.
    pub(crate) leg: Leg,
    pub(crate) caller: Caller,
    /// Set if this leg is admitted without a lease.
    pub(crate) offline: Option<Arc<OfflineGate>>,
    pub(crate) endpoint: Endpoint,
    /// The real address that a program has dialled at its gateway, or through its exit.
    pub(crate) dialled: OnceLock<Endpoint>,
    /// What its connector has resolved the name to.
    pub(crate) resolved: Mutex<Option<Resolved>>,
    /// Set if a policy denies that address.
    pub(crate) denied_address: OnceLock<Box<DeniedAddress>>,
    /// The connector's block list that has refused it.
    pub(crate) blocked_by: OnceLock<String>,
    /// Its destination is neither recorded nor listed.
    pub(crate) is_hidden: AtomicBool,
    /// Set once it has been evaluated in a cluster that issues credentials.
    pub(crate) accounts: Mutex<Option<HeldAccounts>>,
    pub(crate) program: Option<String>,
    /// A copy of what its hop will begin with, until the first connector is dialled.
    pub(crate) client_hello: Mutex<Vec<u8>>,
    /// Counts it against the broker's limit until its connector has answered.
    pub(crate) permit: Mutex<Option<selvedge_broker_core::overload::Permit>>,
    /// The ticket of its connector's hop.
    pub(crate) ticket: Mutex<Option<selvedge_proto::hello::Ticket>>,
    pub(crate) started: Instant,
    pub(crate) started_ms: u64,
    pub(crate) traceparent: String,
    pub(crate) counters: Arc<Counters>,
    /// Once cancelled, nothing more is forwarded.
    pub(crate) cut: CancellationToken,
    /// Resets the hops, which a resumable session outlives. Also cancelled by `cut`.
    pub(crate) let_go: CancellationToken,
    /// Notified when the control stream of one of its ends has had trouble.
    pub(crate) doubt: Arc<Notify>,
    /// Notified when it has ended, and its connector keeps the hop.
    pub(crate) release: Arc<Notify>,
    /// Cancelled when the last byte was forwarded and the session has left the indexes.
    pub(crate) over: CancellationToken,
    /// When the verdict expires, in milliseconds of cluster time.
    pub(crate) good_until_ms: AtomicU64,
    /// Positions of the oldest and the newest state in which the session was allowed.
    judged_at: Mutex<Option<(Id, Id)>>,
    /// Notified when `good_until_ms` may have changed.
    pub(crate) good_until_moved: Notify,
    /// True if the first byte may have been forwarded.
    pub(crate) carried: AtomicBool,
    route: Mutex<Route>,
    code: OnceLock<SessionCode>,
    /// Position of the change for which it was cut.
    pub(crate) cut_by: OnceLock<Id>,
    lacking: OnceLock<(String, String)>,
    reported: OnceLock<SessionCode>,
    /// How long each phase took, once data can flow.
    pub(crate) setup: OnceLock<Setup>,
    /// How the session ended at its connector; [`SessionCode::Unspecified`] if cleanly.
    pub(crate) ended: SetOnce<SessionCode>,
}

#[derive(Clone, Default)]
struct Route {
    segment: Option<Id>,
    connector: Option<Id>,
}

/// The accounts that a session may be using on its server.
pub(crate) struct HeldAccounts {
    pub(crate) names: BTreeSet<String>,
    /// Of the state that they are from.
    pub(crate) position: Id,
    /// When the last credential for an account that was lost before the session expires.
    pub(crate) ends_ms: u64,
}

/// The address that a connector has connected to.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Resolved {
    Address(std::net::IpAddr),
    /// Not reported yet, so the session is judged as if it could have any.
    Unknown,
}

/// Why the address of a session's name is denied, for the record.
pub(crate) struct DeniedAddress {
    pub(crate) verdict: selvedge_domain::policy::Verdict,
    pub(crate) detail: String,
    /// Hash of what the verdict is based on.
    pub(crate) inputs: String,
}

impl Session {
    pub(crate) fn new(
        id: u128,
        caller: Caller,
        endpoint: Endpoint,
        program: Option<String>,
        started_ms: u64,
        traceparent: String,
    ) -> Self {
        let cut = CancellationToken::new();
        Self {
            id,
            leg: Leg::first(),
            offline: None,
            let_go: cut.child_token(),
            caller,
            endpoint,
            program,
            client_hello: Mutex::default(),
            permit: Mutex::default(),
            ticket: Mutex::default(),
            started: Instant::now(),
            started_ms,
            traceparent,
            counters: Arc::new(Counters::new()),
            cut,
            doubt: Arc::default(),
            release: Arc::default(),
            over: CancellationToken::new(),
            good_until_ms: AtomicU64::new(u64::MAX),
            judged_at: Mutex::default(),
            good_until_moved: Notify::new(),
            carried: AtomicBool::new(false),
            route: Mutex::default(),
            code: OnceLock::new(),
            dialled: OnceLock::new(),
            resolved: Mutex::default(),
            cut_by: OnceLock::new(),
            lacking: OnceLock::new(),
            denied_address: OnceLock::new(),
            blocked_by: OnceLock::new(),
            is_hidden: AtomicBool::new(false),
            accounts: Mutex::default(),
            reported: OnceLock::new(),
            setup: OnceLock::new(),
            ended: SetOnce::new(),
        }
    }

    /// Makes it a later leg of a session that has begun before `now_ms`.
    pub(crate) fn continued(self, leg: Leg, now_ms: u64) -> Self {
        let age = Duration::from_millis(now_ms.saturating_sub(self.started_ms));
        Self { leg, started: self.started.checked_sub(age).unwrap_or(self.started), ..self }
    }

    /// The host for records and lists.
    pub(crate) fn shown_host(&self) -> String {
        if self.is_hidden.load(Ordering::Relaxed) { HIDDEN_HOST.to_owned() } else { self.endpoint.host.to_string() }
    }

    /// Bytes from the client and from the application.
    pub(crate) fn bytes(&self) -> (u64, u64) {
        self.leg.bytes((self.counters.up_bytes(), self.counters.down_bytes()))
    }

    /// Takes the payload that its connector has counted.
    pub(crate) fn count(&self, payload: (u64, u64)) {
        self.leg.count(payload, (self.counters.up_bytes(), self.counters.down_bytes()));
    }

    fn key(&self) -> Key {
        (self.id, self.leg.id)
    }

    /// Sets how long a verdict is valid, unless the session has been evaluated against a newer state than the
    /// verdict's.
    pub(crate) fn is_good(&self, until_ms: u64, position: Id) {
        let mut judged_at = self.judged_at.lock();
        let (oldest, newest) = judged_at.get_or_insert((position, position));
        *oldest = position.min(*oldest);
        if position >= *newest {
            *newest = position;
            self.good_until_ms.store(until_ms, Ordering::Relaxed);
        }
        drop(judged_at);
        // Notified even if the value is unchanged: cluster time may have moved closer to it.
        self.good_until_moved.notify_one();
    }

    /// Returns true if every verdict so far is from the state at this position, and has not expired.
    pub(crate) fn has_current_verdict(&self, position: Id, now_ms: u64) -> bool {
        *self.judged_at.lock() == Some((position, position)) && now_ms < self.good_until_ms.load(Ordering::Relaxed)
    }

    /// 32 hexadecimal digits.
    pub(crate) fn name(&self) -> String {
        format!("{:032x}", self.id)
    }

    /// The trace ID of the attempt.
    pub(crate) fn trace(&self) -> String {
        crate::trace::trace_id(&self.traceparent)
    }

    /// Cuts the session; the first reason counts.
    pub(crate) fn cut_for(&self, code: SessionCode) {
        if self.code.set(code).is_ok() {
            metrics::cut(code.as_str());
        }
        self.cut.cancel();
    }

    /// Notes which facts about the device are missing, and what its user can do, before the session is cut for that.
    pub(crate) fn lacks(&self, detail: String, remedy: String) {
        let _ = self.lacking.set((detail, remedy));
    }

    /// The missing facts, for records, and what the user can do, if the session was cut for that.
    pub(crate) fn lacking(&self) -> Option<&(String, String)> {
        self.lacking.get().filter(|_| self.cut_code() == Some(SessionCode::Posture))
    }

    /// Why the session was cut.
    pub(crate) fn cut_code(&self) -> Option<SessionCode> {
        self.code.get().copied()
    }

    /// Records why a hop failed, as reported by an end; the first report counts.
    pub(crate) fn report(&self, code: SessionCode) {
        let _ = self.reported.set(code);
    }

    pub(crate) fn reported(&self) -> Option<SessionCode> {
        self.reported.get().copied()
    }

    /// Records the segment that it belongs to.
    pub(crate) fn set_segment(&self, segment: Id) {
        self.route.lock().segment = Some(segment);
    }

    pub(crate) fn segment(&self) -> Option<Id> {
        self.route.lock().segment
    }

    pub(crate) fn connector(&self) -> Option<Id> {
        self.route.lock().connector
    }
}

impl From<&Session> for SessionInfo {
    fn from(session: &Session) -> Self {
        let (route, (up_bytes, down_bytes)) = (session.route.lock().clone(), session.bytes());
        Self {
            session: session.name(),
            principal: session.caller.principal.to_string(),
            presenter: session.caller.shown_presenter(),
            host: session.shown_host(),
            port: session.endpoint.port,
            transport: transport_name(session.endpoint.transport).to_owned(),
            segment: route.segment.map(|id| id.to_string()),
            connector: route.connector.map(|id| id.to_string()),
            started_ms: session.started_ms,
            up_bytes,
            down_bytes,
            paused: session.leg.is_paused(),
            offline: session.offline.is_some(),
            carried: session.carried.load(Ordering::Relaxed),
            setup: session.setup.get().copied(),
        }
    }
}

/// A session and one of its legs: while it moves, a broker may have two.
type Key = (u128, u64);

#[derive(Default)]
struct Inner {
    by_id: BTreeMap<Key, Arc<Session>>,
    by_principal: BTreeMap<Principal, BTreeSet<Key>>,
    /// A phone's sessions are listed under both the phone and its portal.
    by_presenter: BTreeMap<String, BTreeSet<Key>>,
    by_connector: BTreeMap<Id, BTreeSet<Key>>,
}

/// What a change affects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Touched {
    /// Every session, because the policy set changed.
    pub(crate) all: bool,
    pub(crate) principals: BTreeSet<Principal>,
    /// SPIFFE IDs of devices and workloads.
    pub(crate) presenters: BTreeSet<String>,
    pub(crate) connectors: BTreeSet<Id>,
}

impl Touched {
    pub(crate) fn is_nothing(&self) -> bool {
        *self == Self::default()
    }
}

/// The sessions of this broker.
#[derive(Default)]
pub(crate) struct Sessions {
    inner: Mutex<Inner>,
}

/// A session in the indexes; dropping this removes it from them and marks it as over.
pub(crate) struct Entered {
    sessions: Arc<Sessions>,
    pub(crate) session: Arc<Session>,
}

impl Drop for Entered {
    fn drop(&mut self) {
        self.sessions.leave(&self.session);
        self.session.over.cancel();
    }
}

impl Sessions {
    /// Adds a session to the indexes; `None` if a limit is reached.
    pub(crate) fn enter(self: &Arc<Self>, session: &Arc<Session>, limits: Limits) -> Option<Entered> {
        self.enter_at(session, limits, None)
    }

    /// The same for a session that may have its connector already.
    pub(crate) fn enter_at(
        self: &Arc<Self>,
        session: &Arc<Session>,
        limits: Limits,
        connector: Option<Id>,
    ) -> Option<Entered> {
        let mut inner = self.inner.lock();
        let of_principal = inner.by_principal.get(&session.caller.principal).map_or(0, BTreeSet::len);
        let is_full =
            inner.by_id.len() >= limits.sessions as usize || of_principal >= limits.sessions_per_principal as usize;
        // One that is counted already may have a second leg.
        let legs: Vec<_> = inner.by_id.range((session.id, 0)..=(session.id, u64::MAX)).map(|(_, it)| it).collect();
        let is_counted = matches!(legs[..], [only] if only.caller.principal == session.caller.principal);
        if is_full && !is_counted || inner.by_id.contains_key(&session.key()) {
            return None;
        }
        inner.by_id.insert(session.key(), session.clone());
        inner.by_principal.entry(session.caller.principal).or_default().insert(session.key());
        inner.by_presenter.entry(session.caller.peer.id.to_string()).or_default().insert(session.key());
        if let Some(phone) = session.caller.phone_spiffe_id() {
            inner.by_presenter.entry(phone).or_default().insert(session.key());
        }
        if let Some(connector) = connector {
            session.route.lock().connector = Some(connector);
            inner.by_connector.entry(connector).or_default().insert(session.key());
        }
        metrics::sessions(inner.by_id.len());
        Some(Entered { sessions: self.clone(), session: session.clone() })
    }

    /// Indexes a session by the connector chosen for it.
    pub(crate) fn set_connector(&self, session: &Session, connector: Id) {
        let mut inner = self.inner.lock();
        if let Some(before) = session.route.lock().connector.replace(connector) {
            forget(&mut inner.by_connector, &before, session.key());
        }
        inner.by_connector.entry(connector).or_default().insert(session.key());
    }

    /// The first leg of a session, which is the only one unless it is resumable.
    pub(crate) fn find(&self, id: u128) -> Option<Arc<Session>> {
        self.find_leg(id, Leg::FIRST)
    }

    pub(crate) fn find_leg(&self, id: u128, leg: u64) -> Option<Arc<Session>> {
        self.inner.lock().by_id.get(&(id, leg)).cloned()
    }

    /// The real address that a caller's newest session with a host has reached.
    pub(crate) fn address_in_use(&self, caller: &Caller, host: &Host) -> Option<std::net::IpAddr> {
        let inner = self.inner.lock();
        let machine = |caller: &Caller| (caller.device, caller.behind.and_then(|behind| behind.address));
        let keys = inner.by_principal.get(&caller.principal)?.iter().take(IN_USE_SEARCHED_MAX);
        let own = keys.filter_map(|key| inner.by_id.get(key)).filter(|it| machine(&it.caller) == machine(caller));
        let reached = own.filter(|it| it.endpoint.host == *host).filter_map(|it| match *it.resolved.lock() {
            Some(Resolved::Address(address)) => Some((it.started_ms, address)),
            _ => None,
        });
        reached.max().map(|(_, address)| address)
    }

    /// The connector through which a principal has a session with a host.
    pub(crate) fn connector_in_use(&self, principal: Principal, host: &Host) -> Option<Id> {
        let inner = self.inner.lock();
        let own =
            inner.by_principal.get(&principal)?.iter().take(IN_USE_SEARCHED_MAX).filter_map(|key| inner.by_id.get(key));
        own.filter(|it| it.endpoint.host == *host && it.carried.load(Ordering::Relaxed)).find_map(|it| it.connector())
    }

    pub(crate) fn all(&self) -> Vec<Arc<Session>> {
        self.inner.lock().by_id.values().cloned().collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.inner.lock().by_id.len()
    }

    /// Returns false instead of waiting for the lock.
    pub(crate) fn is_surely_empty(&self) -> bool {
        self.inner.try_lock().is_some_and(|inner| inner.by_id.is_empty())
    }

    /// The sessions that a change affects, each once.
    pub(crate) fn touched(&self, by: &Touched) -> Vec<Arc<Session>> {
        let inner = self.inner.lock();
        if by.all {
            return inner.by_id.values().cloned().collect();
        }
        let mut ids = BTreeSet::new();
        ids.extend(by.principals.iter().filter_map(|key| inner.by_principal.get(key)).flatten());
        ids.extend(by.presenters.iter().filter_map(|key| inner.by_presenter.get(key)).flatten());
        ids.extend(by.connectors.iter().filter_map(|key| inner.by_connector.get(key)).flatten());
        ids.iter().filter_map(|id| inner.by_id.get(id)).cloned().collect()
    }

    /// The sessions that a connector serves, or that any other end has opened.
    pub(crate) fn of_end(&self, end: &super::ends::End) -> Vec<Arc<Session>> {
        let inner = self.inner.lock();
        let ids = match end.kind() {
            Kind::Connector => inner.by_connector.get(&end.subject),
            _ => inner.by_presenter.get(&end.presenter),
        };
        ids.into_iter().flatten().filter_map(|id| inner.by_id.get(id)).cloned().collect()
    }

    fn leave(&self, session: &Session) {
        let mut inner = self.inner.lock();
        inner.by_id.remove(&session.key());
        forget(&mut inner.by_principal, &session.caller.principal, session.key());
        forget(&mut inner.by_presenter, &session.caller.peer.id.to_string(), session.key());
        if let Some(phone) = session.caller.phone_spiffe_id() {
            forget(&mut inner.by_presenter, &phone, session.key());
        }
        let route = session.route.lock().clone();
        if let Some(connector) = route.connector {
            forget(&mut inner.by_connector, &connector, session.key());
        }
        metrics::sessions(inner.by_id.len());
    }
}

fn forget<K: Ord>(index: &mut BTreeMap<K, BTreeSet<Key>>, key: &K, id: Key) {
    if let Some(ids) = index.get_mut(key) {
        ids.remove(&id);
        if ids.is_empty() {
            index.remove(key);
        }
    }
}

/// Time until a session must be checked again: its earliest deadline.
///
/// **Units**: milliseconds; `idle_ms` and `absolute_ms` are 0 for no timeout.
pub(crate) fn next_look(
    age: Duration,
    quiet: Duration,
    idle_ms: u64,
    absolute_ms: u64,
    verdict_left_ms: u64,
) -> Duration {
    let left = |limit_ms: u64, passed: Duration| match limit_ms {
        0 => Duration::MAX,
        limit_ms => Duration::from_millis(limit_ms).saturating_sub(passed),
    };
    let verdict = Duration::from_millis(verdict_left_ms);
    left(idle_ms, quiet).min(left(absolute_ms, age)).min(verdict).clamp(LOOK_MIN, LOOK_MAX)
}

/// Beyond this many sessions of a principal, hashing alone keeps them at a connector.
const IN_USE_SEARCHED_MAX: usize = 256;
const LOOK_MIN: Duration = Duration::from_millis(10);
/// Bounded because cluster time may step, which brings the end of a verdict closer.
const LOOK_MAX: Duration = Duration::from_secs(60);

#[cfg(test)]
pub(crate) mod tests {
    use selvedge_domain::rows::Transport;
    use selvedge_proto::identity::{Kind, Peer, SpiffeId};

    use super::*;

    pub(crate) fn session_of(id: u128, user: u64, device: u64) -> Arc<Session> {
        let device = Id::new(1, device);
        let caller = Caller {
            behind: None,
            forwarded: None,
            exit: None,
            visiting: None,
            peer: Peer {
                id: SpiffeId::new("demo.test", Kind::Client, &device.to_string()).unwrap(),
                serial: "01".into(),
                spki_sha256: [0; 32],
                authority: 0,
                issued_ms: 0,
                not_after_ms: u64::MAX,
            },
            principal: Principal::User(Id::new(1, user)),
            device: Some(device),
            login: None,
            source: "127.0.0.1".parse().unwrap(),
            country: None,
            platform: None,
        };
        let endpoint = Endpoint { host: Host::parse("crm.internal").unwrap(), port: 80, transport: Transport::Tcp };
        Arc::new(Session::new(id, caller, endpoint, None, 0, String::new()))
    }

    #[test]
    fn a_change_affects_only_the_sessions_of_what_it_names() {
        let sessions = Arc::new(Sessions::default());
        let (a, b, c) = (session_of(1, 10, 20), session_of(2, 10, 21), session_of(3, 11, 22));
        let entered: Vec<Entered> = [&a, &b, &c].map(|s| sessions.enter(s, Limits::default()).unwrap()).into();
        sessions.set_connector(&a, Id::new(1, 40));
        sessions.set_connector(&c, Id::new(1, 41));
        let ids = |touched: Touched| sessions.touched(&touched).iter().map(|s| s.id).collect::<Vec<_>>();
        assert_eq!(ids(Touched::default()), [] as [u128; 0]);
        assert_eq!(ids(Touched { principals: [Principal::User(Id::new(1, 10))].into(), ..Default::default() }), [1, 2]);
        assert_eq!(ids(Touched { presenters: [b.caller.peer.id.to_string()].into(), ..Default::default() }), [2]);
        assert_eq!(ids(Touched { connectors: [Id::new(1, 41)].into(), ..Default::default() }), [3]);
        assert_eq!(ids(Touched { all: true, ..Default::default() }), [1, 2, 3]);
        sessions.set_connector(&a, Id::new(1, 41));
        assert_eq!(ids(Touched { connectors: [Id::new(1, 40)].into(), ..Default::default() }), [] as [u128; 0]);
        drop(entered);
        assert!(a.over.is_cancelled());
        assert_eq!(ids(Touched { all: true, ..Default::default() }), [] as [u128; 0]);
        assert!(sessions.inner.lock().by_principal.is_empty() && sessions.inner.lock().by_connector.is_empty());
    }

    #[test]
    fn the_next_check_is_at_the_earliest_deadline() {
        let ms = Duration::from_millis;
        assert_eq!(next_look(ms(0), ms(0), 0, 0, u64::MAX), LOOK_MAX);
        assert_eq!(next_look(ms(900), ms(100), 500, 5_000, u64::MAX), ms(400));
        assert_eq!(next_look(ms(4_800), ms(0), 500, 5_000, u64::MAX), ms(200));
        assert_eq!(next_look(ms(0), ms(0), 500, 0, 50), ms(50));
    }
}
