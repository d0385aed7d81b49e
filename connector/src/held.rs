//! A resumable session: keeps the application's socket while hops come and go.
//!
//! **Invariants:** without a hop, nothing reaches the application; a hop is taken only from the caller of the first one, with
//! the same login and the secret of its TLS session.

mod snapshot;

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::OptionFuture;
use parking_lot::Mutex;
use selvedge_link::copy::{Counts, Ended, Limits, lease_over};
use selvedge_link::end::{Fence, Fenced};
use selvedge_link::resume::{Carrier, Gate, Over, Release, Stream};
use selvedge_link::seldom::seldom;
use selvedge_link::{clock, contact, dial, metrics, udp};
use selvedge_proto::control::{CheckSession, Cut, Leg, LegTaken, SessionReport, SessionState};
use selvedge_proto::frame::{SessionCode, Transport};
use selvedge_proto::hello::Ticket;
use selvedge_proto::identity::{SpiffeId, sha256};
use selvedge_proto::os::raw_socket;
use selvedge_types::name::Host;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::debug;

pub(super) use snapshot::Snapshot;

use super::app::App;
use super::custody::Custody;
use super::handshake::Secured;
use super::session::Request;
use super::{Entry, Role, reports, stalls};

/// How long the last frames may take to leave, and the application to take the last bytes of a client that has given up.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// What other tasks know about a resumable session.
pub(super) struct Held {
    pub(super) session: u128,
    pub(super) counts: Counts,
    /// What every leg must have in common with the first.
    same: (SpiffeId, Host, u16, Transport, Vec<u8>),
    /// The ID of the spare that it has begun on.
    spare: Option<u64>,
    begun: OnceLock<Begun>,
    pub(super) custody: Mutex<Custody>,
    pub(super) is_hop_kept: AtomicBool,
    /// When it last lost its hop, on the boot clock.
    paused_ms: AtomicU64,
    timeouts: watch::Sender<Timeouts>,
}

/// What only a session's own task has.
pub(super) struct Live {
    pub(super) app: App,
    pub(super) stream: Stream,
    pub(super) carrier: Carrier,
    pub(super) arrivals: mpsc::Receiver<Arrival>,
}

struct Begun {
    secret_sha256: [u8; 32],
    address: String,
    arrivals: mpsc::Sender<Arrival>,
}

#[derive(Clone, Copy)]
struct Timeouts {
    /// 0 for none.
    idle_ms: u64,
    hold_ms: u64,
}

/// A hop on which the client has proved itself.
pub(super) struct Arrival {
    leg: Leg,
    broker: u64,
    idle_ms: u64,
    hop: Secured,
    hop_id: u64,
    ticket: Ticket,
    fence: Fenced,
    offline: Option<Arc<Fence>>,
}

impl Arrival {
    pub(super) fn new(request: &Request, leg: Leg, hop: Secured, fence: Fenced) -> Self {
        // Until the session has ended on this hop, closing the socket resets it.
        dial::reset_on_close(hop.get_ref().0.tcp());
        let idle_ms = request.idle.unwrap_or_default().as_millis() as u64;
        Self {
            leg,
            broker: request.broker,
            idle_ms,
            hop,
            hop_id: request.hop,
            ticket: request.ticket.clone(),
            fence,
            offline: request.offline.clone(),
        }
    }
}

/// A leg whose hop is on its way, until this is dropped.
pub(super) struct Offer(Arc<Held>, u64);

impl Drop for Offer {
    fn drop(&mut self) {
        self.0.custody.lock().withdraw(self.1);
    }
}

impl Held {
    pub(super) fn new(request: &Request, leg: Leg) -> Arc<Self> {
        let (broker, timeouts) = (request.broker, watch::Sender::new(Timeouts { idle_ms: 0, hold_ms: leg.hold_ms }));
        let same = same(request, &leg);
        let custody = Mutex::new(Custody::new(leg, broker));
        let (session, counts) = (request.session, Counts::default());
        let spare = request.on_spare.then_some(request.hop);
        Arc::new(Self {
            session,
            counts,
            same,
            spare,
            begun: OnceLock::new(),
            custody,
            is_hop_kept: false.into(),
            paused_ms: 0.into(),
            timeouts,
        })
    }

    /// Lets later hops come.
    pub(super) fn begin(&self, secret: &[u8; 32], address: String) -> mpsc::Receiver<Arrival> {
        let (arrivals, arrived) = mpsc::channel(1);
        self.begun.get_or_init(|| Begun { secret_sha256: sha256(secret), address, arrivals });
        arrived
    }

    pub(super) fn has_begun(&self) -> bool {
        self.begun.get().is_some()
    }

    /// Expects a hop for another leg, if that belongs to this session.
    pub(super) fn offer(self: &Arc<Self>, request: &Request, leg: &Leg) -> Option<Offer> {
        self.begun.get().filter(|_| same(request, leg) == self.same)?;
        let is_taken = self.custody.lock().offer(leg.id);
        is_taken.then(|| Offer(self.clone(), leg.id))
    }

    /// Compares hashes, so that the time reveals nothing.
    pub(super) fn has_secret(&self, secret: &[u8; 32]) -> bool {
        self.begun.get().is_some_and(|begun| begun.secret_sha256 == sha256(secret))
    }

    /// Returns once the session has taken the hop, or has ended.
    pub(super) async fn arrive(&self, arrival: Arrival) {
        if let Some(begun) = self.begun.get()
            && begun.arrivals.send(arrival).await.is_ok()
        {
            // There is room again when it was taken.
            drop(begun.arrivals.reserve().await);
        }
    }

    pub(super) fn address(&self) -> String {
        self.begun.get().map(|begun| begun.address.clone()).unwrap_or_default()
    }

    pub(super) fn taken(&self) -> LegTaken {
        let (up_bytes, down_bytes) =
            (self.counts.back.load(Ordering::Relaxed), self.counts.forth.load(Ordering::Relaxed));
        LegTaken { from: self.custody.lock().broker, up_bytes, down_bytes }
    }

    pub(super) fn report(&self, leg: u64, state: SessionState) -> SessionReport {
        let LegTaken { up_bytes, down_bytes, .. } = self.taken();
        let (session, address) = (self.session.to_be_bytes().to_vec(), self.address());
        SessionReport { session, leg, state: state.into(), up_bytes, down_bytes, address, ..SessionReport::default() }
    }

    /// Answers a broker, and takes the timeouts if that is the keeper.
    pub(super) fn check(&self, check: &CheckSession) -> SessionState {
        let custody = self.custody.lock();
        if custody.is_from_keeper(check) {
            self.timeouts.send_replace(Timeouts { idle_ms: check.idle_ms, hold_ms: check.hold_ms });
        }
        custody.check(check)
    }

    /// Returns true if a cut ends the session.
    pub(super) fn takes(&self, cut: &Cut) -> bool {
        self.custody.lock().takes(cut)
    }

    /// Returns true, and notes why it is about to be cut, if it has begun on this spare.
    pub(super) fn gives_up(&self, presenter: &SpiffeId, spare: u64) -> bool {
        let is_meant = self.spare == Some(spare) && self.same.0 == *presenter;
        if is_meant {
            self.custody.lock().cut_for(SessionCode::PeerGone);
        }
        is_meant
    }

    /// Returns when `limit_ms` of the current timeouts has passed since `since_ms`; never if there is no limit.
    async fn passed(&self, limit_ms: impl Fn(Timeouts) -> Option<u64>, since_ms: impl Fn() -> u64) {
        let mut timeouts = self.timeouts.subscribe();
        loop {
            let limit_ms = limit_ms(*timeouts.borrow_and_update()).unwrap_or(u64::MAX);
            match since_ms().saturating_add(limit_ms).saturating_sub(clock::boot_ms()) {
                0 => return,
                left_ms => _ = timeout(Duration::from_millis(left_ms.min(u32::MAX.into())), timeouts.changed()).await,
            }
        }
    }
}

fn same(request: &Request, leg: &Leg) -> (SpiffeId, Host, u16, Transport, Vec<u8>) {
    (request.presenter.clone(), request.host.clone(), request.port, request.transport, leg.binding.clone())
}

/// Runs a session to its end, and returns why it ended: `Unspecified` if cleanly, `None` if the next process continues it.
/// Without a first hop, it begins paused.
pub(super) async fn run(
    role: &Role,
    entry: &Entry,
    held: &Held,
    live: Live,
    first: Option<Arrival>,
) -> Option<SessionCode> {
    let Live { mut app, mut stream, carrier, arrivals } = live;
    let is_udp = matches!(app, App::Udp(_));
    // UDP has an idle timeout even if the segment has none.
    let idle_ms = move |timeouts: Timeouts| match timeouts.idle_ms {
        0 => is_udp.then_some(udp::IDLE_DEFAULT.as_millis() as u64),
        idle_ms => Some(idle_ms),
    };
    let limits = Limits { idle: is_udp.then_some(Duration::from_secs(u32::MAX.into())), ..Limits::default() };
    let attached = CancellationToken::new();
    let finished = CancellationToken::new();
    let mut hops = pin!(seldom(hops(role, held, &carrier, first, arrivals, &attached, &finished)));
    let pump = async {
        // Even bytes that the previous process has buffered wait until a broker has admitted the session again.
        attached.cancelled().await;
        app.pump(role, &mut stream, &held.counts, limits).await
    };
    let code = tokio::select! {
        biased;
        () = entry.cut.cancelled() => {
            // Only a handover interrupts a session without a reason.
            let code = held.custody.lock().cut_code();
            return code.or_else(|| role.successor.pass_session(entry, held, app, &carrier).err());
        }
        code = &mut hops => return Some(code),
        () = seldom(held.passed(idle_ms, || carrier.used_ms())) => SessionCode::Expired,
        ended = pump => {
            if !matches!(ended, Ended::Clean) {
                debug!(%ended, "resetting both sides");
            }
            if matches!(ended, Ended::Second(_)) { caller_gone(&carrier) } else { ended.code() }
        }
    };
    drop(app);
    stream.reset(code);
    if !held.custody.lock().is_paused() {
        let _ = timeout(FLUSH_TIMEOUT, entry.cut.run_until_cancelled(finished.run_until_cancelled(hops))).await;
    }
    Some(code)
}

/// Why the caller has given up. It cannot put any other reason into the record than that it is stopping.
fn caller_gone(carrier: &Carrier) -> SessionCode {
    carrier.peer_reset().filter(|code| *code == SessionCode::Drained).unwrap_or(SessionCode::PeerGone)
}

/// Carries the session over one hop after the other. Returns if there will be no further one.
async fn hops(
    role: &Role,
    held: &Held,
    carrier: &Carrier,
    mut next: Option<Arrival>,
    mut arrivals: mpsc::Receiver<Arrival>,
    attached: &CancellationToken,
    finished: &CancellationToken,
) -> SessionCode {
    loop {
        if next.is_none() {
            next = Box::pin(pause(role, held, &mut arrivals)).await;
        }
        let Some(Arrival { leg, broker, idle_ms, mut hop, hop_id, ticket, fence, offline }) = next.take() else {
            return SessionCode::HoldOver;
        };
        held.timeouts.send_replace(Timeouts { idle_ms, hold_ms: leg.hold_ms });
        let left = held.custody.lock().arrive(leg, broker);
        if let Some((keeper, before)) = left {
            reports::tell(role, keeper, held.report(before, SessionState::Left));
        }
        carrier.set_gate(Gate::Fenced(offline.clone().unwrap_or_else(|| fence.shared())));
        attached.cancel();
        let socket = raw_socket(hop.get_ref().0.tcp());
        let dead = contact::dead(role.links.contact(broker), socket);
        let carried = async {
            let over = carrier.carry(&mut hop).await;
            let release = if hop_id != 0 && role.spares.has_room() { Release::Offer } else { Release::Never };
            let is_released = matches!(over, Over::Finished) && carrier.finish(&mut hop, release).await;
            (over, is_released)
        };
        let error = tokio::select! {
            biased;
            // A broker with a lease can take the session over.
            Some(()) = OptionFuture::from(offline.as_deref().map(|it| Box::pin(it.closed()))) => std::io::Error::other("offline access has ended"),
            () = lease_over(Some((&fence, role.hold()))), if offline.is_none() => {
                // A broker that is out of reach is not known to have lost its lease.
                if role.links.to(broker).is_some_and(|link| !link.is_in_doubt()) {
                    return SessionCode::LeaseOver;
                }
                std::io::ErrorKind::TimedOut.into()
            }
            Some(arrival) = arrivals.recv() => {
                next = Some(arrival);
                continue;
            }
            (over, is_released) = carried => match over {
                Over::Broken(error) => error,
                Over::Violated(_) => return SessionCode::ProtocolError,
                Over::Finished => {
                    dial::close_in_order(hop.get_ref().0.tcp());
                    if is_released {
                        role.spares.keep(held.same.0.clone(), hop_id, ticket, hop);
                        held.is_hop_kept.store(true, Ordering::Relaxed);
                    } else {
                        drop(hop);
                    }
                    finished.cancel();
                    sleep(FLUSH_TIMEOUT).await;
                    return caller_gone(carrier);
                }
            },
            error = seldom(dead) => error,
            never = stalls::watch_hop(role, broker, socket, &held.counts.forth) => match never {},
        };
        debug!(%error, "session paused");
        carrier.set_gate(Gate::Closed);
        drop((hop, fence));
        held.custody.lock().pause();
        held.paused_ms.store(clock::boot_ms(), Ordering::Relaxed);
    }
}

/// Waits for the next hop; `None` once the hold time is over.
async fn pause(role: &Role, held: &Held, arrivals: &mut mpsc::Receiver<Arrival>) -> Option<Arrival> {
    let _counted = (Paused::count(), role.end.paused.enter());
    tokio::select! {
        Some(arrival) = arrivals.recv() => Some(arrival),
        () = held.passed(|it| Some(it.hold_ms), || held.paused_ms.load(Ordering::Relaxed)) => None,
        never = reports::stay_listed(role, held) => match never {},
    }
}

/// Counts a session as paused until it is dropped.
struct Paused;

impl Paused {
    fn count() -> Self {
        ::metrics::gauge!(metrics::SESSIONS_PAUSED).increment(1);
        Self
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        ::metrics::gauge!(metrics::SESSIONS_PAUSED).decrement(1);
    }
}

#[cfg(test)]
mod tests {
    use selvedge_proto::control::{Broker, Dial};

    use super::*;

    #[test]
    fn only_the_same_caller_with_the_same_login_target_and_secret_can_resume() {
        let leg = Leg { id: 1, binding: vec![1], ..Leg::default() };
        let first = Dial {
            session: vec![1; 16],
            ticket: vec![2; 32],
            broker: Some(Broker::default()),
            host: "crm.internal".into(),
            port: 8080,
            presenter: "spiffe://td/client/1-2".into(),
            ..Dial::default()
        };
        let held = Held::new(&Request::parse(first.clone()).unwrap(), leg.clone());
        let is_offered = |dial: Dial, leg: &Leg| held.offer(&Request::parse(dial).unwrap(), leg).is_some();
        assert!(!is_offered(first.clone(), &leg) && !held.has_secret(&[0; 32]), "it has not begun");
        let _arrivals = held.begin(&[7; 32], String::new());
        assert!(is_offered(first.clone(), &leg) && held.has_secret(&[7; 32]));
        assert!(!held.has_secret(&[8; 32]));
        assert!(!is_offered(first.clone(), &Leg { binding: vec![2], ..leg.clone() }));
        for other in [
            Dial { presenter: "spiffe://td/client/1-3".into(), ..first.clone() },
            Dial { host: "erp.internal".into(), ..first.clone() },
            Dial { port: 8081, ..first.clone() },
            Dial { transport: 1, ..first },
        ] {
            assert!(!is_offered(other, &leg));
        }
    }
}
