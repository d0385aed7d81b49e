//! A WireGuard server without a list of peers: it asks its backend about each key.
//!
//! One task reads the socket and only sorts datagrams, another verifies handshakes, and each phone has one that decrypts.
//!
//! **Invariant:** the backend hears of a key only from an initiation that was made with its private key.
//! **Invariant:** a key that the backend has not accepted gets no reply, except WireGuard's cookie during a handshake flood.

use std::collections::HashMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use gotatun::noise::TunnResult;
use gotatun::noise::handshake::parse_handshake_anon;
use gotatun::noise::rate_limiter::RateLimiter;
use gotatun::packet::{Packet, WgKind};
use gotatun::x25519::StaticSecret;
use metrics::Counter;
use parking_lot::Mutex;
use selvedge_link::places::{Place, Places, subscriber};
use selvedge_proto::jobs::{self, Job};
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::handshakes::{Handshakes, Initiation};
use super::message::Message;
use super::socket::{RECEIVE_BUFFER_BYTES, Route, Socket};
use super::tunnel::{Interface, Key, Tunnel};
use crate::metric_names::{PORTAL_LIMITS, PORTAL_PHONE_HANDSHAKES};

const PHONES_MAX: usize = 20_000;
/// Checks of keys that have no tunnel yet. Connected phones do not count against these.
const LOOKUPS_MAX: usize = 512;
const LOOKUPS_PER_ADDRESS_MAX: usize = 16;
/// With this many handshakes waiting or being looked up, senders must prove their address with a cookie.
const COOKIE_THRESHOLD: usize = 256;
/// How long a connected phone's handshake waits for the backend. The phone retries after five seconds.
const RECHECK_WAIT: Duration = Duration::from_secs(1);
const TIMER_INTERVAL: Duration = Duration::from_secs(1);
const RECEIVE_RETRY: Duration = Duration::from_millis(50);
/// Far more than [`DECRYPTED_PER_TURN`], so that a flood overflows its own inbox and not the shared socket.
const READ_PER_TURN: usize = 1_024;
const DECRYPTED_PER_TURN: usize = 64;

/// Decides about keys, and takes the phones' packets.
pub(super) trait Backend: Send + Sync + 'static {
    fn check(&self, key: Key, address: IpAddr) -> impl Future<Output = Verdict> + Send;

    /// Called for a tunnel's first packet. The sink is dropped when the tunnel ends.
    fn open(&self, tunnel: Arc<Tunnel>) -> Sink;
}

/// Takes decrypted packets, without waiting.
pub(super) type Sink = Box<dyn FnMut(&[u8]) + Send>;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Verdict {
    Accepted,
    Refused,
    /// No broker could decide.
    Unavailable,
}

pub(super) struct Server<B> {
    backend: B,
    interface: Arc<Interface>,
    tunnels: Mutex<HashMap<Key, Arc<Tunnel>>>,
    handshakes: Mutex<Handshakes>,
    handshake_queued: Notify,
    /// Always asks for a cookie.
    cookie_check: RateLimiter,
    lookups: Places,
    phones: Places,
    dropped_packets: Counter,
    dropped_handshakes: Counter,
}

impl<B: Backend> Server<B> {
    pub(super) fn new(socket: Socket, private_key: StaticSecret, backend: B) -> Arc<Self> {
        let interface = Arc::new(Interface::new(socket, private_key));
        Arc::new(Self {
            backend,
            cookie_check: RateLimiter::new(&interface.public_key, 0),
            interface,
            tunnels: Mutex::default(),
            handshakes: Mutex::default(),
            handshake_queued: Notify::new(),
            lookups: Places::new(PORTAL_LIMITS, "phone_lookups", LOOKUPS_MAX, LOOKUPS_PER_ADDRESS_MAX),
            phones: Places::new(PORTAL_LIMITS, "phones", PHONES_MAX, PHONES_MAX),
            dropped_packets: metrics::counter!(PORTAL_LIMITS.limited, "what" => "phone_inbox"),
            dropped_handshakes: metrics::counter!(PORTAL_LIMITS.limited, "what" => "phone_handshakes"),
        })
    }

    /// Serves until the future is dropped, which closes every tunnel.
    pub(super) async fn run(self: Arc<Self>) -> Infallible {
        let _close = self.interface.closed.clone().drop_guard();
        let _jobs = [
            Job::restarting("phone-packets", self.clone(), Self::read),
            Job::restarting("phone-handshakes", self.clone(), Self::verify_handshakes),
        ]
        .map(|job| AbortOnDropHandle::new(jobs::start(job)));
        loop {
            sleep(TIMER_INTERVAL).await;
            let tunnels: Vec<_> = self.tunnels.lock().values().cloned().collect();
            for tunnel in tunnels {
                tunnel.tick();
                tokio::task::coop::consume_budget().await;
            }
            self.interface.tidy();
            self.cookie_check.try_reset_count();
        }
    }

    async fn read(self: Arc<Self>) {
        let mut buffer = vec![0; RECEIVE_BUFFER_BYTES];
        let mut count = 0;
        loop {
            let each = |route: Route, datagram: &[u8]| {
                count += 1;
                self.dispatch(route, datagram);
            };
            if let Err(error) = self.interface.socket.receive(&mut buffer, each).await {
                debug!(%error, "cannot receive from phones");
                sleep(RECEIVE_RETRY).await;
            }
            if count >= READ_PER_TURN {
                count = 0;
                yield_now().await;
            }
        }
    }

    fn dispatch(&self, route: Route, datagram: &[u8]) {
        match Message::parse(datagram) {
            Some(Message::Initiation) => self.queue_handshake(route, datagram),
            Some(Message::For(index)) => {
                let Some(tunnel) = self.interface.tunnel(index) else { return };
                if !tunnel.inbox.push(route, datagram) {
                    self.dropped_packets.increment(1);
                }
            }
            None => {}
        }
    }

    fn queue_handshake(&self, route: Route, datagram: &[u8]) {
        let is_flooded = self.handshakes.lock().waiting() + self.lookups.taken() >= COOKIE_THRESHOLD;
        let check = if is_flooded { &self.cookie_check } else { &*self.interface.mac_check };
        match check.verify_packet(route.remote, Packet::from_bytes(datagram.into())) {
            Ok(WgKind::HandshakeInit(packet)) => {
                if self.handshakes.lock().push(Initiation { route, packet }) {
                    self.handshake_queued.notify_one();
                } else {
                    self.dropped_handshakes.increment(1);
                }
            }
            Err(TunnResult::WriteToNetwork(cookie)) => {
                count_handshake("cookie");
                let cookie: Packet = cookie.into();
                self.interface.socket.send_now(route, &cookie);
            }
            _ => count_handshake("invalid"),
        }
    }

    async fn verify_handshakes(self: Arc<Self>) {
        loop {
            let next = self.handshakes.lock().pop();
            match next {
                Some(initiation) => {
                    self.verify(initiation);
                    yield_now().await;
                }
                None => self.handshake_queued.notified().await,
            }
        }
    }

    fn verify(self: &Arc<Self>, initiation: Initiation) {
        let interface = &self.interface;
        // Anybody can name any key here. Only `Tunnel::verify` proves it.
        let Ok(claim) = parse_handshake_anon(&interface.private_key, &interface.public_key, &initiation.packet) else {
            return count_handshake("invalid");
        };
        let key = claim.peer_static_public;
        let known = self.tunnels.lock().get(&key).cloned();
        if let Some(tunnel) = known {
            if !tunnel.verify(initiation) {
                count_handshake("invalid");
            }
            return;
        }
        let Some(lookup) = self.lookups.take(subscriber(initiation.route.address())) else { return };
        let tunnel = Tunnel::new(interface.clone(), key, initiation.route);
        if !tunnel.verify(initiation) {
            return count_handshake("invalid");
        }
        self.tunnels.lock().insert(key, tunnel.clone());
        let entry = Entry { server: self.clone(), tunnel };
        selvedge_proto::spawn(async move {
            entry.tunnel.closed.run_until_cancelled(entry.server.serve(&entry.tunnel, lookup)).await;
            drop(entry);
        });
    }

    async fn serve(&self, tunnel: &Arc<Tunnel>, lookup: Place) {
        tunnel.handshake.notified().await;
        if self.check(tunnel).await != Verdict::Accepted {
            return;
        }
        drop(lookup);
        let Some(_place) = self.phones.take(tunnel.address()) else { return };
        tunnel.respond();
        tokio::select! {
            () = self.recheck(tunnel) => {}
            () = self.deliver(tunnel) => {}
        }
    }

    /// Checks the key at each handshake, and returns once it is refused. Without brokers the tunnel stays, because the
    /// phone needs it for public DNS, and every session needs its own verdict anyway.
    async fn recheck(&self, tunnel: &Arc<Tunnel>) {
        loop {
            tunnel.handshake.notified().await;
            let mut check = std::pin::pin!(self.check(tunnel));
            loop {
                let verdict = timeout(RECHECK_WAIT, &mut check).await.ok();
                if verdict == Some(Verdict::Refused) {
                    return;
                }
                tunnel.respond();
                if verdict.is_some() {
                    break;
                }
            }
        }
    }

    async fn check(&self, tunnel: &Tunnel) -> Verdict {
        // Boxed, so that an idle phone's task does not hold room for it.
        let verdict = Box::pin(self.backend.check(tunnel.key, tunnel.address())).await;
        count_handshake(match verdict {
            Verdict::Accepted => "accepted",
            Verdict::Refused => "refused",
            Verdict::Unavailable => "unavailable",
        });
        verdict
    }

    async fn deliver(&self, tunnel: &Arc<Tunnel>) {
        let mut sink: Option<Sink> = None;
        let mut count = 0;
        loop {
            for datagram in tunnel.inbox.take(DECRYPTED_PER_TURN).await {
                count += 1;
                if let Some(packet) = tunnel.decrypt(datagram) {
                    let sink = sink.get_or_insert_with(|| self.backend.open(tunnel.clone()));
                    sink(packet.as_ref());
                }
            }
            if count >= DECRYPTED_PER_TURN {
                count = 0;
                yield_now().await;
            }
        }
    }
}

/// Closes and forgets a tunnel when its task ends, even by a panic.
struct Entry<B> {
    server: Arc<Server<B>>,
    tunnel: Arc<Tunnel>,
}

impl<B> Drop for Entry<B> {
    fn drop(&mut self) {
        self.server.tunnels.lock().remove(&self.tunnel.key);
        self.tunnel.closed.cancel();
    }
}

fn count_handshake(outcome: &'static str) {
    metrics::counter!(PORTAL_PHONE_HANDSHAKES, "outcome" => outcome).increment(1);
}

#[cfg(test)]
mod tests;
