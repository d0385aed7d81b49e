//! The ends whose control streams are attached to this broker.
//!
//! **Invariant:** one stream per end (per key, for the instances of a workload): a later stream replaces an earlier
//! one, and an older one is refused.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use selvedge_broker_core::routing::COPIED_FOR;
use selvedge_domain::rows::{PhoneAccess, Portal};
use selvedge_domain::{Id, State};
use selvedge_proto::control::{GoAway, LoginGrant, Open, OpenRefused, from_broker::Message};
use selvedge_proto::feature::EXIT;
use selvedge_proto::hello::Ticket;
use selvedge_proto::identity::{Kind, Peer, SpiffeId};
use selvedge_proto::liveness::SILENCE_MAX;
use selvedge_proto::relay::{Machine, MachineBuild};
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio_util::sync::CancellationToken;

use super::outbox::Outbox;
use super::sessions::Session;
use super::tickets::{StreamKey, TICKETS_PER_STREAM_MAX};
use crate::caller::standing::Caller;
use crate::limits::Limits;
use crate::{metrics, told};

/// Maximum number of queued messages per control stream; when the queue is full, the stream is closed.
pub const CONTROL_QUEUE_MAX: usize = 256;
/// The same for gateways, one of which may be told to cut all its sessions at once, and for portals.
pub(crate) const GATEWAY_QUEUE_MAX: usize = 65_536;
/// Maximum number of undecided `Open`s per control stream; further ones are `busy`.
pub const OPENS_IN_FLIGHT_MAX: usize = 256;

/// Places that one end can have in the queue of moves: its connector may hang.
const MOVING_MAX: usize = 8;
/// Maximum number of earlier processes to remember per end.
const EARLIER_MAX: usize = 8;

/// How far the rules of an agent have got.
#[derive(Default)]
pub(crate) struct Delivery {
    /// Counts the rules that were sent.
    pub(crate) number: u64,
    /// The position of the last rules and when they were sent, until the agent confirms them.
    pub(crate) unconfirmed: Option<(Id, Instant)>,
    /// The agent enforces the rules of this position, or the connector has confirmed it for offline access.
    pub(crate) enforced: Option<Id>,
    /// The rules of its site are too large for it, so it gets as much of them as fits.
    pub(crate) is_too_large: bool,
}

pub(crate) type MachineVersion = (StreamKey, Option<Id>, bool, [String; 2], bool);

/// An attached end.
pub(crate) struct End {
    pub(crate) key: StreamKey,
    pub(crate) peer: Peer,
    /// Its SPIFFE ID as text, which every ping needs.
    pub(crate) presenter: String,
    pub(crate) subject: Id,
    /// The end's own number for this stream.
    pub(crate) number: u64,
    /// Random ID of the end's process.
    instance: Vec<u8>,
    /// The processes whose streams this one and its predecessors replaced.
    earlier: OnceLock<Vec<Vec<u8>>>,
    /// Whose permissions apply; `None` for connectors and for clients without a login.
    pub(crate) caller: Option<Caller>,
    grant: Option<LoginGrant>,
    pub(crate) closed: CancellationToken,
    /// Notified when what the end was told may be out of date.
    pub(crate) stale: Notify,
    /// What administrators are shown about it; never set for clients and workloads.
    pub(crate) machine: OnceLock<Machine>,
    /// The build, platform and update status that it has reported.
    pub(crate) build: Mutex<MachineBuild>,
    /// When it attached.
    pub(crate) since: Instant,
    /// When its last message arrived.
    pub(crate) heard: Mutex<Instant>,
    /// It need not send anything before this time.
    pub(crate) rests_until: Mutex<Instant>,
    /// Notified when its stream must stop resting.
    pub(crate) wake: Notify,
    /// For an agent: how far its rules have got.
    pub(crate) rules: Mutex<Delivery>,
    /// For a connector: when it last said which applications it carries offline for this broker, and those.
    pub(crate) offline: Mutex<Option<(Instant, Vec<Id>)>>,
    pub(crate) in_flight: Arc<Semaphore>,
    pub(crate) moving: Arc<Semaphore>,
    /// One permit for each unused ticket that a client may have. An overloaded broker withholds some.
    pub(crate) ticket_window: Arc<Semaphore>,
    /// Held while the next withheld ticket waits for its return.
    pub(crate) ticket_return: tokio::sync::Mutex<()>,
    pub(crate) spares: super::spares::Spares,
    /// Notified when a connector reports a stalled hop.
    pub(crate) hop_stalled: Notify,
    pub(crate) opens: Buckets,
    pub(crate) moves: Buckets,
    pub(crate) joins: Buckets,
    pub(crate) resolves: Buckets,
    pub(crate) forwards: Buckets,
    pub(crate) pings: Buckets,
    /// Held while its list of applications is waited for, or made.
    pub(crate) listing: tokio::sync::Mutex<()>,
    /// Why a machine says that it cannot do its work; empty if it can.
    pub(crate) trouble: Mutex<String>,
    /// Which of its block lists cannot be read.
    pub(crate) block_lists: Mutex<String>,
    /// It says that it does not connect directly.
    pub(crate) is_behind_proxy: std::sync::atomic::AtomicBool,
    /// It uses no outbound proxy, and has announced no hand-over.
    pub(crate) close_means_exit: std::sync::atomic::AtomicBool,
    /// Set if its connection is known to end at its own kernel. Only that of a gateway or portal can be upgraded.
    pub(crate) direct_socket: OnceLock<std::sync::Weak<socket2::Socket>>,
    /// When the first ping that it has not answered is due.
    pub(crate) ping_due: Mutex<Instant>,
    /// A gateway's sessions that are over, but whose byte counts it has not reported yet.
    pub(crate) totals_due: Mutex<BTreeMap<u128, Arc<Session>>>,
    why: OnceLock<&'static str>,
    out: Outbox,
}

impl End {
    #[allow(clippy::too_many_arguments)] // each used once, in the only place that creates ends
    pub(crate) fn new(
        key: StreamKey,
        peer: Peer,
        subject: Id,
        number: u64,
        instance: Vec<u8>,
        caller: Option<Caller>,
        grant: Option<LoginGrant>,
        closed: CancellationToken,
        out: Outbox,
    ) -> Arc<Self> {
        Arc::new(Self {
            key,
            presenter: peer.id.to_string(),
            peer,
            subject,
            number,
            instance,
            earlier: OnceLock::new(),
            caller,
            grant,
            closed,
            stale: Notify::new(),
            machine: OnceLock::new(),
            build: Mutex::default(),
            since: Instant::now(),
            heard: Mutex::new(Instant::now()),
            rests_until: Mutex::new(Instant::now()),
            wake: Notify::new(),
            rules: Mutex::default(),
            offline: Mutex::default(),
            in_flight: Arc::new(Semaphore::new(OPENS_IN_FLIGHT_MAX)),
            moving: Arc::new(Semaphore::new(MOVING_MAX)),
            ticket_window: Arc::new(Semaphore::new(TICKETS_PER_STREAM_MAX)),
            ticket_return: tokio::sync::Mutex::default(),
            spares: Default::default(),
            hop_stalled: Notify::new(),
            opens: Buckets::default(),
            moves: Buckets::default(),
            joins: Buckets::default(),
            resolves: Buckets::default(),
            listing: tokio::sync::Mutex::default(),
            forwards: Buckets::default(),
            pings: Buckets::default(),
            trouble: Mutex::default(),
            block_lists: Mutex::default(),
            is_behind_proxy: false.into(),
            close_means_exit: false.into(),
            direct_socket: OnceLock::new(),
            ping_due: Instant::now().into(),
            totals_due: Mutex::default(),
            why: OnceLock::new(),
            out,
        })
    }

    /// The accepted login grant, as it was signed.
    pub(crate) fn login_grant(&self) -> Option<LoginGrant> {
        self.grant.clone()
    }

    pub(crate) fn kind(&self) -> Kind {
        self.peer.id.kind()
    }

    /// What administrators are shown about it now.
    pub(crate) fn as_machine(&self) -> Option<Machine> {
        let (_, enforced, rules_too_large, [trouble, block_lists], copied) = self.machine_version();
        let rules = enforced.map(told::position);
        Some(Machine { trouble, block_lists, copied, rules, rules_too_large, ..self.machine.get()?.clone() })
    }

    /// Differs whenever [`End::as_machine`] does, and is much cheaper.
    pub(crate) fn machine_version(&self) -> MachineVersion {
        let rules = self.rules.lock();
        // A stream that lasts shows that the other machine is gone.
        let copied = self.is_copied() && self.since.elapsed() < COPIED_FOR;
        (
            self.key,
            rules.enforced,
            rules.is_too_large,
            [&self.trouble, &self.block_lists].map(|it| it.lock().clone()),
            copied,
        )
    }

    /// Returns true if it is a connector whose own file makes it an exit.
    pub(crate) fn is_exit(&self) -> bool {
        self.machine.get().is_some_and(|machine| machine.features.iter().any(|feature| feature == EXIT))
    }

    /// The phone access of its group, if it is a portal that serves phones.
    pub(crate) fn phone_access(&self, state: &State) -> Option<PhoneAccess> {
        let portal = state.by_id::<Portal>(self.subject)?;
        state.phone_access(portal.group).filter(|access| access.enabled)
    }

    pub(crate) fn speaks_for_many(&self) -> bool {
        matches!(self.kind(), Kind::Gateway | Kind::Web)
    }

    /// When it counts as silent, unless a message arrives.
    pub(crate) fn silent_at(&self) -> Instant {
        let heard = *self.heard.lock();
        heard.max(*self.rests_until.lock()) + SILENCE_MAX
    }

    /// Sends a message, or closes the stream if its queue is full. Returns false if the stream is closed.
    pub(crate) fn send(&self, message: Message) -> bool {
        if self.closed.is_cancelled() {
            return false;
        }
        match self.out.try_send(Box::new(message)) {
            Ok(()) => true,
            Err(mpsc::error::TrySendError::Closed(_)) => {
                self.close("gone");
                false
            }
            Err(mpsc::error::TrySendError::Full(_)) => {
                metrics::control_queue_full();
                self.close("queue_full");
                false
            }
        }
    }

    /// Returns true if the queue can take a message of which there may be thousands at once.
    pub(crate) fn has_room(&self) -> bool {
        self.out.has_room()
    }

    /// Waits for such room, or until the stream ends. A full queue would close it, and other sessions need it too.
    pub(crate) async fn wait_for_room(&self) {
        self.closed.run_until_cancelled(self.out.wait_for_room()).await;
    }

    /// Returns true if messages still wait for the connection to take them.
    pub(crate) fn has_queued(&self) -> bool {
        self.out.has_queued()
    }

    pub(crate) fn send_tickets(&self, tickets: Vec<Ticket>) {
        if !tickets.is_empty() {
            let tickets = tickets.iter().map(|ticket| ticket.as_bytes().to_vec()).collect();
            self.send(Message::Tickets(selvedge_proto::control::Tickets { tickets }));
        }
    }

    /// Refuses an `Open` of this end.
    pub(crate) fn refuse(&self, open: &Open, refused: told::Refused) {
        let told::Refused { code, denial, retry_after_ms, remedy, elsewhere, forwarded, overloaded } = refused;
        metrics::open(code.as_str());
        let refused = OpenRefused {
            request: open.request,
            code: code as u32,
            denial,
            retry_after_ms,
            remedy,
            elsewhere,
            overloaded,
            forwarded,
        };
        self.send(Message::OpenRefused(refused));
    }

    /// Closes the stream. Its sessions continue unless they are cut.
    pub(crate) fn close(&self, why: &'static str) {
        if self.why.set(why).is_ok() {
            let goodbye = Message::GoAway(GoAway { reason: why.into() });
            // If the queue is full, the peer still sees the end of the stream.
            let _ = self.out.try_send(Box::new(goodbye));
        }
        self.closed.cancel();
    }

    /// Returns true if several machines use this end's identity: its process was replaced by another one, but is still
    /// running.
    pub(crate) fn is_copied(&self) -> bool {
        self.earlier.get().is_some_and(|earlier| earlier.contains(&self.instance))
    }

    /// Remembers the process of the stream that this one replaces.
    fn replaces(&self, before: &Self) {
        if before.instance == self.instance {
            return;
        }
        let older = before.earlier.get().into_iter().flatten();
        let earlier = std::iter::once(&before.instance).chain(older).take(EARLIER_MAX).cloned().collect();
        // Set only here, once.
        let _ = self.earlier.set(earlier);
        if self.is_copied() && !before.is_copied() {
            tracing::warn!(
                end = %self.peer.id,
                "several machines use the same identity and keep replacing each other: enrol each machine separately"
            );
        }
    }

    pub(crate) fn why_closed(&self) -> &'static str {
        self.why.get().copied().unwrap_or("gone")
    }

    /// Identifies a stream: a workload has many instances, each with its own key.
    fn slot(&self) -> Slot {
        let instance = (self.kind() == Kind::Workload).then_some(self.peer.spki_sha256);
        (self.presenter.clone(), instance)
    }
}

/// SPIFFE ID and, for workloads, the instance's key.
type Slot = (String, Option<[u8; 32]>);

#[derive(Default)]
pub(crate) struct Ends {
    next_key: AtomicU64,
    attached: RwLock<BTreeMap<Slot, Arc<End>>>,
    /// Ends that reach applications: connectors, and gateways for the internet.
    connectors: RwLock<BTreeMap<Id, Arc<End>>>,
    /// Connectors, gateways, agents and portals.
    machines: RwLock<BTreeMap<Id, Arc<End>>>,
}

/// Why an end could not attach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    /// A later stream of the same end is attached.
    Older,
    /// There are too many control streams.
    Full,
}

impl Ends {
    pub(crate) fn next_key(&self) -> StreamKey {
        self.next_key.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub(crate) fn attach(&self, end: &Arc<End>, limits: Limits) -> Result<(), Refused> {
        let mut attached = self.attached.write();
        if attached.len() >= limits.control_streams as usize {
            return Err(Refused::Full);
        }
        if attached.get(&end.slot()).is_some_and(|before| before.number >= end.number && !before.closed.is_cancelled())
        {
            return Err(Refused::Older);
        }
        let replaced = attached.insert(end.slot(), end.clone());
        if matches!(end.kind(), Kind::Connector | Kind::Gateway) {
            self.connectors.write().insert(end.subject, end.clone());
        }
        if end.machine.get().is_some() {
            self.machines.write().insert(end.subject, end.clone());
        }
        drop(attached);
        if let Some(before) = replaced {
            end.replaces(&before);
            before.close("replaced");
        }
        metrics::control_streams(end.kind().as_str(), 1.0);
        Ok(())
    }

    pub(crate) fn detach(&self, end: &Arc<End>) {
        let mut attached = self.attached.write();
        if attached.get(&end.slot()).is_some_and(|now| now.key == end.key) {
            attached.remove(&end.slot());
        }
        for mut index in [self.connectors.write(), self.machines.write()] {
            if index.get(&end.subject).is_some_and(|now| now.key == end.key) {
                index.remove(&end.subject);
            }
        }
        metrics::control_streams(end.kind().as_str(), -1.0);
    }

    pub(crate) fn connector(&self, id: Id) -> Option<Arc<End>> {
        self.connectors.read().get(&id).cloned()
    }

    /// The streams of one identity: a workload can have several.
    pub(crate) fn of(&self, id: &SpiffeId) -> Vec<Arc<End>> {
        let id = id.to_string();
        let slots = (id.clone(), None)..=(id, Some([u8::MAX; 32]));
        self.attached.read().range(slots).map(|(_, end)| end.clone()).collect()
    }

    /// The current control stream of an end, which may have replaced this one.
    pub(crate) fn current(&self, end: &End) -> Option<Arc<End>> {
        self.attached.read().get(&end.slot()).cloned()
    }

    /// The stream with which the same process has replaced this one.
    pub(crate) fn successor(&self, end: &End) -> Option<Arc<End>> {
        self.current(end).filter(|next| next.instance == end.instance && !next.closed.is_cancelled())
    }

    /// The streams of connectors, gateways, agents and portals.
    pub(crate) fn of_machines(&self) -> Vec<Arc<End>> {
        self.machines.read().values().cloned().collect()
    }

    /// The next `count` machines in the order of their SPIFFE IDs.
    pub(crate) fn page(&self, after: &str, with_clients: bool, count: usize) -> Vec<Arc<End>> {
        if with_clients {
            let start: Slot = (after.to_owned(), Some([u8::MAX; 32]));
            let attached = self.attached.read();
            let later = attached.range((Bound::Excluded(start), Bound::Unbounded)).map(|(_, end)| end);
            return later.take(count).cloned().collect();
        }
        let mut servers = self.of_machines();
        servers.retain(|end| end.presenter.as_str() > after);
        servers.sort_unstable_by(|a, b| a.presenter.cmp(&b.presenter));
        servers.truncate(count);
        servers
    }

    pub(crate) fn len(&self) -> usize {
        self.attached.read().len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.attached.read().is_empty()
    }

    /// Returns false instead of waiting for the lock.
    pub(crate) fn is_surely_empty(&self) -> bool {
        self.attached.try_read().is_some_and(|attached| attached.is_empty())
    }

    pub(crate) fn any(&self, is_it: impl Fn(&End) -> bool) -> bool {
        self.attached.read().values().any(|end| is_it(end))
    }

    pub(crate) fn all(&self) -> Vec<Arc<End>> {
        self.attached.read().values().cloned().collect()
    }
}

/// A rate limit for each of those whom an end speaks for.
#[derive(Default)]
pub(crate) struct Buckets(Mutex<BTreeMap<Id, Bucket>>);

impl Buckets {
    /// Takes a token, or says how long to wait for one.
    pub(crate) fn take(&self, account: Id, now: Instant, per_second: u32) -> Result<(), Duration> {
        let mut buckets = self.0.lock();
        let bucket = buckets.entry(account).or_insert_with(Bucket::full);
        if bucket.take(now, per_second) { Ok(()) } else { Err(bucket.wait(per_second)) }
    }
}

/// A token bucket whose refill rate may change.
pub(crate) struct Bucket {
    left: f64,
    at: Instant,
}

impl Bucket {
    fn full() -> Self {
        Self { left: f64::INFINITY, at: Instant::now() }
    }

    /// Takes a token; false if none is left.
    pub(crate) fn take(&mut self, now: Instant, per_second: u32) -> bool {
        let (passed, per_second) = (now.saturating_duration_since(self.at), f64::from(per_second));
        self.at = now;
        self.left = (self.left + passed.as_secs_f64() * per_second).min(per_second);
        let enough = self.left >= 1.0;
        if enough {
            self.left -= 1.0;
        }
        enough
    }

    /// Time until the next token.
    pub(crate) fn wait(&self, per_second: u32) -> Duration {
        Duration::from_secs_f64(((1.0 - self.left) / f64::from(per_second)).max(0.001))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn end_of(
        kind: Kind,
        seq: u64,
        number: u64,
        key: StreamKey,
    ) -> (Arc<End>, mpsc::Receiver<Box<Message>>) {
        let subject = Id::new(1, seq);
        let peer = Peer {
            id: selvedge_proto::identity::SpiffeId::new("demo.test", kind, &subject.to_string()).unwrap(),
            serial: "01".into(),
            spki_sha256: [key as u8; 32],
            authority: 0,
            issued_ms: 0,
            not_after_ms: u64::MAX,
        };
        let (out, sent) = mpsc::channel(CONTROL_QUEUE_MAX);
        let out = Outbox::new(out);
        (End::new(key, peer, subject, number, vec![key as u8], None, None, CancellationToken::new(), out), sent)
    }

    #[test]
    fn an_identity_counts_as_copied_once_a_replaced_process_comes_back() {
        let ends = Ends::default();
        let attach = |number, process| {
            let (end, _sent) = end_of(Kind::Connector, 5, number, process);
            assert_eq!(ends.attach(&end, Limits::default()), Ok(()));
            end.machine.set(Machine::default()).unwrap();
            end.as_machine().unwrap().copied
        };
        assert!(!attach(1, 1) && !attach(2, 1), "a process reconnects");
        assert!(!attach(3, 2), "it was restarted");
        assert!(attach(4, 1), "it is still running");
        assert!(attach(5, 2));
        assert!(!attach(6, 2), "only one is left");
    }

    #[test]
    fn a_later_stream_replaces_an_earlier_one_and_an_older_one_is_refused() {
        let ends = Ends::default();
        let (first, _a) = end_of(Kind::Connector, 5, 10, 1);
        let (older, _b) = end_of(Kind::Connector, 5, 9, 2);
        let (later, _c) = end_of(Kind::Connector, 5, 11, 3);
        let limits = Limits { control_streams: 1, ..Limits::default() };
        assert_eq!(ends.attach(&first, Limits::default()), Ok(()));
        assert_eq!(ends.attach(&older, Limits::default()), Err(Refused::Older));
        assert_eq!(ends.attach(&later, limits), Err(Refused::Full), "the limit is reached");
        assert_eq!(ends.attach(&later, Limits::default()), Ok(()));
        assert!(first.closed.is_cancelled() && !later.closed.is_cancelled());
        ends.detach(&first);
        assert_eq!(ends.connector(Id::new(1, 5)).map(|end| end.key), Some(3), "the later stream stays");
    }

    #[test]
    fn instances_of_a_workload_attach_side_by_side() {
        let ends = Ends::default();
        let (one, _a) = end_of(Kind::Workload, 5, 10, 1);
        let (other, _b) = end_of(Kind::Workload, 5, 3, 2);
        let attach = |end| ends.attach(end, Limits::default());
        assert_eq!((attach(&one), attach(&other)), (Ok(()), Ok(())));
        assert_eq!(ends.all().len(), 2);
    }

    #[test]
    fn pages_list_each_machine_once() {
        let ends = Ends::default();
        for (seq, kind) in (8..).zip([Kind::Web, Kind::Client, Kind::Workload, Kind::Connector, Kind::Agent]) {
            let (end, _sent) = end_of(kind, seq, 1, seq);
            if !matches!(kind, Kind::Client | Kind::Workload) {
                end.machine.set(Machine::default()).unwrap();
            }
            ends.attach(&end, Limits::default()).unwrap();
        }
        let listed = |with_clients| {
            let next = |after: &str| ends.page(after, with_clients, 1).pop();
            let all = std::iter::successors(next(""), |last| next(&last.presenter));
            all.map(|end| end.subject.seq).collect::<Vec<_>>()
        };
        assert_eq!(listed(true), [12, 9, 11, 8, 10]);
        assert_eq!(listed(false), [12, 11, 8]);
    }

    #[test]
    fn a_full_queue_closes_the_stream() {
        let (end, _kept) = end_of(Kind::Client, 5, 1, 1);
        for nonce in 0..CONTROL_QUEUE_MAX as u64 {
            assert!(end.send(Message::Ping(selvedge_proto::control::Ping { nonce, ..Default::default() })));
        }
        assert!(!end.send(Message::Ping(selvedge_proto::control::Ping::default())));
        assert!(end.closed.is_cancelled());
        assert_eq!(end.why_closed(), "queue_full");
    }

    #[test]
    fn a_bucket_refills_with_time() {
        let mut bucket = Bucket::full();
        let now = Instant::now();
        assert!(bucket.take(now, 2) && bucket.take(now, 2) && !bucket.take(now, 2));
        let later = now + Duration::from_millis(600);
        assert!(bucket.take(later, 2) && !bucket.take(later, 2));
        assert!(bucket.take(later + Duration::from_millis(100), 100), "a new rate applies from the next token on");
    }
}
