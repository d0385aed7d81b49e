//! Remembers resumable sessions that are over, so that a late report or move neither revives one nor records it again.
//!
//! A connector that has not heard of a cut still holds the session. For those, a *tombstone* in the replicated state tells every
//! broker, and this one after a restart.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_domain::Body;
use selvedge_domain::command::CutSessions;
use selvedge_domain::rows::CutSession;
use tokio::time::{sleep, timeout};

use crate::Edge;
use crate::registry::sessions::Session;

/// Recorded sessions that are remembered; the oldest is forgotten first.
const RECENT_MAX: usize = 8_192;
/// Tombstones in one log entry.
const BATCH_MAX: usize = 4_096;
/// How long a closing record waits for its tombstone.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// Pauses between attempts to write tombstones, in seconds.
const RETRIES_S: [u64; 5] = [1, 2, 4, 15, 60];

#[derive(Default)]
pub(crate) struct Closed {
    /// How many [`Cutting`] guards each session and leg has.
    cutting: Mutex<BTreeMap<(u128, u64), usize>>,
    recent: Mutex<(BTreeSet<u128>, VecDeque<u128>)>,
    /// Tombstones for the next log entry.
    unwritten: Mutex<BTreeSet<u128>>,
    writer: tokio::sync::Mutex<()>,
}

impl Closed {
    /// Notes that this broker records a session's end.
    pub(crate) fn add(&self, session: u128) {
        let (sessions, order) = &mut *self.recent.lock();
        if sessions.insert(session) {
            order.push_back(session);
        }
        if order.len() > RECENT_MAX
            && let Some(oldest) = order.pop_front()
        {
            sessions.remove(&oldest);
        }
    }

    /// Returns true while the cut of this leg, or of any, waits for the connector's answer.
    pub(crate) fn is_cutting(&self, session: u128, leg: Option<u64>) -> bool {
        self.cutting.lock().range((session, leg.unwrap_or(0))..=(session, leg.unwrap_or(u64::MAX))).next().is_some()
    }
}

/// Marks a leg as being cut until it is dropped.
pub(crate) struct Cutting(Arc<Edge>, (u128, u64));

impl Cutting {
    pub(crate) fn new(edge: &Arc<Edge>, session: &Session) -> Self {
        let leg = (session.id, session.leg.id);
        *edge.closed.cutting.lock().entry(leg).or_default() += 1;
        Self(edge.clone(), leg)
    }
}

impl Drop for Cutting {
    fn drop(&mut self) {
        let mut cutting = self.0.closed.cutting.lock();
        if let Some(count @ 2..) = cutting.remove(&self.1) {
            cutting.insert(self.1, count - 1);
        }
    }
}

/// Returns true if this broker has recorded a session's end lately, or any has left a tombstone.
pub(crate) fn is_recorded(edge: &Edge, session: u128) -> bool {
    edge.closed.recent.lock().0.contains(&session) || edge.ground.state().row::<CutSession>(&key(session)).is_some()
}

/// Writes a tombstone; in the background, if that takes long.
pub(crate) async fn write_tombstone(edge: &Arc<Edge>, session: u128) {
    edge.closed.add(session);
    edge.closed.unwritten.lock().insert(session);
    if timeout(WRITE_TIMEOUT, selvedge_proto::spawn(write_batch(edge.clone()))).await.is_err() {
        tracing::debug!("recording a session's end before its termination is replicated");
    }
}

async fn write_batch(edge: Arc<Edge>) {
    let _writer = edge.closed.writer.lock().await;
    let next = || edge.closed.unwritten.lock().pop_first().map(|session| key(session).to_vec());
    let batch = CutSessions { sessions: std::iter::from_fn(next).take(BATCH_MAX).collect() };
    if batch.sessions.is_empty() {
        return;
    }
    let mut retries_s = RETRIES_S.into_iter();
    while let Err(error) = edge.ground.propose(Body::CutSessions(batch.clone())).await {
        let Some(pause_s) = retries_s.next() else {
            return tracing::warn!(%error, "cannot replicate session terminations; only this broker enforces them");
        };
        sleep(Duration::from_secs(pause_s)).await;
    }
}

/// The complement of the ID. A row under the ID itself is an administrator's order, whose record may still be due.
fn key(session: u128) -> [u8; 16] {
    (!session).to_be_bytes()
}
