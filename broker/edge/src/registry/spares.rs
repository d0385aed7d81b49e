//! Pairs of hops whose TLS session stands, and that wait for their caller's next session.
//!
//! **Invariant:** nothing is forwarded on a spare, and the ID of its next session is chosen only after forwarding has stopped.

use std::collections::VecDeque;
use std::mem::MaybeUninit;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use selvedge_domain::Id;
use selvedge_proto::control::{self, from_broker::Message as Out};
use selvedge_proto::hello::Ticket;
use selvedge_proto::liveness::SPARE_LIFE;
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

use super::ends::End;
use super::sessions::Session;
use crate::caller::standing::CallerKey;
use crate::{Edge, metrics, random_u128};

/// Spares of a client or workload. A further one replaces the oldest.
const PER_CLIENT_MAX: usize = 8;
/// The same for a gateway or portal.
const PER_GATEWAY_MAX: usize = 256;
const LIFE: Duration = SPARE_LIFE.saturating_add(Duration::from_secs(5));
/// After this long, both ends have to prove their keys again.
const TLS_AGE_MAX: Duration = Duration::from_secs(600);

pub(crate) struct Spare {
    pub(crate) id: u64,
    /// Names it to the connector. The ID would not do: a caller could give the same one to a hop that is still forwarded.
    pub(crate) ticket: Ticket,
    /// The ID of the next session.
    pub(crate) session: u128,
    /// Of the client, and of the connector.
    pub(crate) hops: [TcpStream; 2],
    /// When TLS began.
    pub(crate) joined: Instant,
    connector: Id,
    caller: CallerKey,
}

impl Spare {
    /// Returns true if it has the session's caller and connector, and neither has closed it.
    pub(crate) fn suits(&self, session: &Session) -> bool {
        let is_open = |hop: &TcpStream| match SockRef::from(hop).peek(&mut [MaybeUninit::uninit()]) {
            Ok(count) => count > 0,
            Err(error) => error.kind() == std::io::ErrorKind::WouldBlock,
        };
        session.connector() == Some(self.connector)
            && session.caller.key() == self.caller
            && self.hops.iter().all(is_open)
    }
}

/// The spares of one control stream, the oldest first, each with the task that ends it.
#[derive(Default)]
pub(crate) struct Spares(Mutex<VecDeque<(Box<Spare>, AbortOnDropHandle<()>)>>);

impl Spares {
    pub(crate) fn take(&self, id: u64) -> Option<Box<Spare>> {
        self.remove(|spare| spare.id == id)
    }

    fn remove(&self, is_meant: impl Fn(&Spare) -> bool) -> Option<Box<Spare>> {
        let mut spares = self.0.lock();
        let at = spares.iter().rposition(|(spare, _)| is_meant(spare))?;
        spares.remove(at).map(|(spare, _)| spare)
    }
}

/// Counts a spare among those of the broker, until it is dropped.
struct Counted(Arc<AtomicU32>);

impl Counted {
    fn new(count: &Arc<AtomicU32>) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        metrics::spares(1.0);
        Self(count.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
        metrics::spares(-1.0);
    }
}

impl Edge {
    pub(crate) fn has_room_for_spare(&self) -> bool {
        self.spare_count.load(Ordering::Relaxed) < self.limits().spare_hops
    }

    /// Keeps hops for the next session with the caller and connector of `like`, and tells the end. Or closes them.
    pub(crate) fn keep_spare(
        &self,
        end: &Arc<End>,
        like: &Session,
        (id, ticket): (u64, Ticket),
        hops: [TcpStream; 2],
        joined: Instant,
    ) {
        let connector = like.connector().and_then(|connector| self.ends.connector(connector));
        let Some((connector, session)) = connector.zip(random_u128()) else { return };
        if like.cut.is_cancelled() || joined.elapsed() > TLS_AGE_MAX || !end.has_room() || !self.has_room_for_spare() {
            return;
        }
        let spare =
            Spare { id, ticket, session, hops, joined, connector: connector.subject, caller: like.caller.key() };
        let (owner, counted) = (end.clone(), Counted::new(&self.spare_count));
        let expiry = async move {
            tokio::select! {
                () = tokio::time::sleep(LIFE) => {}
                () = owner.closed.cancelled() => {}
                () = connector.closed.cancelled() => {}
                // A session on a new hop tests the path with its handshake, and can still go to another connector.
                () = connector.hop_stalled.notified() => {}
            }
            drop((owner.spares.remove(|spare| spare.session == session), counted));
        };
        let mut spares = end.spares.0.lock();
        if spares.len() >= if end.speaks_for_many() { PER_GATEWAY_MAX } else { PER_CLIENT_MAX } {
            spares.pop_front();
        }
        spares.push_back((spare.into(), AbortOnDropHandle::new(selvedge_proto::spawn(expiry))));
        drop(spares);
        end.send(Out::Spare(control::Spare {
            hop: id,
            session: session.to_be_bytes().to_vec(),
            time_ms: self.ground.now_ms(),
            hold_ms: like.leg.hold_ms.load(Ordering::Relaxed),
        }));
    }
}
