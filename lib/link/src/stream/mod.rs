//! One control stream to one broker.
//!
//! Invariants: nothing else is sent before both sides have sent `Hello`; a stream whose broker has fallen
//! silent is dropped; requests that are pending when a stream ends are cancelled.

mod attach;
mod error;
mod messages;
mod serve;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use selvedge_proto::control::control_client::ControlClient;
use selvedge_proto::control::{
    Broker, FromBroker, FromEnd, Renew, Renewed, TicketsWanted, UpdateOffer, UpdateStatus, from_end,
};
use selvedge_proto::hello::Ticket;
use selvedge_proto::liveness::REST_MAX;
use selvedge_proto::tls;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::Streaming;
use tonic::transport::Channel;

use crate::authorities::Revision;
use crate::end::{End, Fence};
use crate::roaming::Route;
use crate::{selection, trust};

pub(crate) use attach::open_http2;
pub use error::Error;
pub use messages::{Answer, Event, Resolved};

/// Capacity of a stream's send queue; when it is full, senders wait or get [`Error::Busy`].
const OUTBOX: usize = 512;
/// Maximum number of pending requests per stream.
const PENDING_MAX: usize = 1024;

/// Receives the events of all links.
pub(crate) type Events = mpsc::Sender<(Arc<Link>, Event)>;

/// One attached control stream.
pub struct Link {
    /// The broker at the other end.
    pub broker: Broker,
    /// The serial of the certificate authority that certified that broker.
    pub authority: u64,
    /// The same for the certificate that this end has presented.
    pub(crate) own_authority: u64,
    /// Until when that broker's lease is known to last.
    pub fence: Arc<Fence>,
    /// How the stream leaves this network, in words; empty if directly.
    pub way: String,
    /// This end has closed the stream only to open it again.
    pub is_replaced: AtomicBool,
    /// When it was started, on this machine's boot clock.
    pub started_ms: i64,
    pub(crate) route: Route,
    /// The broker's latest offer.
    pub(crate) update_offer: Mutex<UpdateOffer>,
    /// The last status that the broker was sent.
    pub(crate) reported_update: Mutex<Option<UpdateStatus>>,
    /// The checkpoint in this end's `Hello`.
    shown_checkpoint: Vec<u8>,
    is_in_doubt: AtomicBool,
    is_lease_ending: AtomicBool,
    /// The broker's last ping said that it has no lease.
    pub(crate) lacks_quorum: AtomicBool,
    /// For how long it then still serves applications with `offline_for`.
    pub(crate) offline_ms: AtomicU64,
    outbox: mpsc::Sender<FromEnd>,
    closed: CancellationToken,
    draining: AtomicBool,
    rtt_us: AtomicU64,
    rest_ms: AtomicU32,
    tickets: Mutex<VecDeque<Ticket>>,
    tickets_came: Notify,
    tickets_wanted: usize,
    tickets_asked: AtomicU32,
    next_request: AtomicU64,
    /// `None` once the stream has ended.
    pending: Mutex<Option<BTreeMap<u64, oneshot::Sender<Answer>>>>,
    renewal: Mutex<Option<oneshot::Sender<Renewed>>>,
}

/// The receiving half of an attached stream.
pub struct Inbound {
    messages: Streaming<FromBroker>,
    /// Keeps the connection open.
    _client: ControlClient<Channel>,
}

impl Link {
    /// Sends a message, waiting for room in the queue.
    pub async fn send(&self, message: from_end::Message) -> Result<(), Error> {
        tokio::select! {
            () = self.closed.cancelled() => Err(Error::Closed),
            sent = self.outbox.send(FromEnd { message: Some(message) }) => sent.map_err(|_| Error::Closed),
        }
    }

    /// Sends a message if there is room in the queue.
    pub fn try_send(&self, message: from_end::Message) -> Result<(), Error> {
        if self.closed.is_cancelled() {
            return Err(Error::Closed);
        }
        self.outbox.try_send(FromEnd { message: Some(message) }).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => Error::Busy,
            mpsc::error::TrySendError::Closed(_) => Error::Closed,
        })
    }

    /// Sends a request. `question` builds it from the number under which it will be answered.
    pub fn ask(&self, question: impl FnOnce(u64) -> from_end::Message) -> Result<oneshot::Receiver<Answer>, Error> {
        let request = self.next_request.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = oneshot::channel();
        {
            let mut pending = self.pending.lock();
            let pending = pending.as_mut().ok_or(Error::Closed)?;
            if pending.len() >= PENDING_MAX {
                pending.retain(|_, waiting| !waiting.is_closed());
            }
            if pending.len() >= PENDING_MAX {
                return Err(Error::Busy);
            }
            pending.insert(request, sender);
        }
        self.fence.needed.notify_one();
        self.try_send(question(request)).inspect_err(|_| {
            if let Some(pending) = self.pending.lock().as_mut() {
                pending.remove(&request);
            }
        })?;
        Ok(receiver)
    }

    /// Takes the oldest unused ticket, waiting for one if necessary.
    pub async fn ticket(&self) -> Result<Ticket, Error> {
        loop {
            let came = self.tickets_came.notified();
            if let Some(ticket) = self.take_ticket() {
                return Ok(ticket);
            }
            self.fence.needed.notify_one();
            tokio::select! {
                () = self.closed.cancelled() => return Err(Error::Closed),
                () = came => {}
            }
        }
    }

    /// Takes the oldest unused ticket, if any.
    pub fn take_ticket(&self) -> Option<Ticket> {
        let ticket = self.tickets.lock().pop_front();
        self.ask_for_tickets();
        ticket
    }

    /// Asks for more tickets when no more than half of those wanted are left.
    pub fn ask_for_tickets(&self) {
        let have = self.tickets.lock().len();
        if self.tickets_wanted == 0 || have * 2 > self.tickets_wanted {
            return;
        }
        let count = u32::try_from(self.tickets_wanted - have).unwrap_or(1);
        if self.tickets_asked.compare_exchange(0, count, Ordering::AcqRel, Ordering::Acquire).is_ok()
            && self.try_send(from_end::Message::TicketsWanted(TicketsWanted { count })).is_err()
        {
            self.tickets_asked.store(0, Ordering::Release);
        }
    }

    /// Requests a certificate for a new key and starts using it.
    pub(crate) async fn renew(&self, end: &Arc<End>, within: Duration) -> Result<(), Error> {
        let revision = end.stored_revision();
        let (key_pem, csr) = tls::new_key_and_csr_knowing(Revision::known(revision))?;
        let (sender, receiver) = oneshot::channel();
        *self.renewal.lock() = Some(sender);
        self.send(from_end::Message::Renew(Renew { csr })).await?;
        let renewed = timeout(within, receiver).await.map_err(|_| Error::Silent)?.map_err(|_| Error::Closed)?;
        if renewed.chain.is_empty() {
            return Err(Error::Renewal(renewed.error));
        }
        let chain: Vec<_> = renewed.chain.into_iter().map(CertificateDer::from).collect();
        trust::verify_own(&end.anchors, &chain, &end.spiffe, end.clock.now_ms())
            .map_err(|error| Error::Renewal(error.to_string()))?;
        let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).map_err(|_| tls::Error::Pem("no private key"))?;
        end.take_identity(tls::Identity::new(chain, key)?, renewed.grant)?;
        end.acknowledge(revision);
        Ok(())
    }

    /// Ends the stream.
    pub fn close(&self) {
        self.closed.cancel();
    }

    /// A token that is cancelled when the stream ends.
    pub fn closing(&self) -> CancellationToken {
        self.closed.child_token()
    }

    /// Opens no new sessions here: the broker is draining.
    pub fn leave(&self) {
        self.draining.store(true, Ordering::Release);
    }

    /// Returns true if new sessions may use this stream.
    pub fn is_usable(&self) -> bool {
        !self.closed.is_cancelled() && !self.draining.load(Ordering::Acquire)
    }

    /// Returns true if its broker is silent, but not given up yet.
    pub fn is_in_doubt(&self) -> bool {
        self.is_in_doubt.load(Ordering::Relaxed) && !self.closed.is_cancelled()
    }

    /// Returns true if the broker has said that it drains.
    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }

    /// Returns true if the broker was about to lose its lease when a session last had it asked.
    pub fn is_lease_ending(&self) -> bool {
        self.is_lease_ending.load(Ordering::Relaxed) && self.fence.sessions() > 0
    }

    /// Returns true if somebody waits for an answer on this stream.
    pub(crate) fn has_pending(&self) -> bool {
        self.pending.lock().iter().flat_map(BTreeMap::values).any(|waiting| !waiting.is_closed())
    }

    /// How long the broker lets this stream rest, which says how many others it has; zero if those are few.
    pub fn rest(&self) -> Duration {
        Duration::from_millis(self.rest_ms.load(Ordering::Relaxed).into()).min(REST_MAX)
    }

    /// Returns true if it may rest, and nobody waits for news from its broker.
    pub(crate) fn is_resting(&self) -> bool {
        !self.rest().is_zero() && !self.is_lease_ending() && !self.has_pending()
    }

    /// The smoothed round-trip time.
    pub fn rtt_us(&self) -> u64 {
        self.rtt_us.load(Ordering::Relaxed)
    }

    /// What broker selection needs to know about this stream.
    pub fn view(&self) -> selection::Stream {
        selection::Stream {
            node: self.broker.node,
            rtt: Duration::from_micros(self.rtt_us()),
            rest: self.rest(),
            started_ms: self.started_ms,
            is_closed: self.closed.is_cancelled(),
            is_draining: self.is_draining(),
            is_in_doubt: self.is_in_doubt(),
            is_lease_ending: self.is_lease_ending(),
            has_pending: self.has_pending(),
        }
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX).max(1)
}
