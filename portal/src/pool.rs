//! The connections of one caller to one application.
//!
//! The futures that open connections are boxed: they are large, and would be copied with every request.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Either;
use hyper::client::conn::{http1, http2};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use super::Body;
use super::backlog::Backlog;
use super::idle::Idle;
use super::pages::Problem;
use super::upstream::{Opened, Purpose, Way};

/// How long a connection is kept after its last request. HTTP/2 streams that are open by then go on.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(30);
/// Connections that are opened at a time. A page with many images then reuses them instead of opening more.
const OPENING_MAX: usize = 6;
/// The same for requests that cannot reuse a connection, and so gain nothing by waiting.
const OPENING_SINGLE_USE_MAX: usize = 32;

/// Requests on one HTTP/2 connection. Many servers allow 100, and more would wait without an answer.
pub(super) const STREAMS_MAX: usize = 64;

/// A request's share of an HTTP/2 connection. Those of one connection are clones of each other.
#[derive(Clone, Default)]
pub(super) struct Share(Arc<()>);

pub(super) struct Pool {
    idle: Mutex<Idle<http1::SendRequest<Body>>>,
    returned: Notify,
    backlog: Backlog,
    opening: Semaphore,
    opening_single_use: Semaphore,
    /// Each with the time of its last request. Another is opened only when all are full.
    http2: Mutex<Vec<(http2::SendRequest<Body>, Share, Instant)>>,
    /// Makes concurrent requests wait for the same new connection.
    opening_http2: tokio::sync::Mutex<()>,
}

impl Default for Pool {
    fn default() -> Self {
        Self {
            idle: Mutex::default(),
            returned: Notify::new(),
            backlog: Backlog::default(),
            opening: Semaphore::new(OPENING_MAX),
            opening_single_use: Semaphore::new(OPENING_SINGLE_USE_MAX),
            http2: Mutex::default(),
            opening_http2: tokio::sync::Mutex::default(),
        }
    }
}

impl Pool {
    /// Opens a new HTTP/1.1 connection.
    pub(super) async fn open(&self, way: &Way<'_>, purpose: Purpose) -> Result<Opened, Problem> {
        let turns = if purpose == Purpose::OneRequest { &self.opening_single_use } else { &self.opening };
        let _turn = self.backlog.wait(turns.acquire(), || way.client.is_shed()).await?;
        Box::pin(way.open_http1(purpose)).await
    }

    /// Any HTTP/1.1 connection that has not been idle for longer than `idle_max`, and true if it has been used before.
    pub(super) async fn any(
        &self,
        way: &Way<'_>,
        idle_max: Duration,
    ) -> Result<(http1::SendRequest<Body>, bool), Problem> {
        let idle_or_turn = pin!(async {
            let mut turn = pin!(self.opening.acquire());
            loop {
                let returned = self.returned.notified();
                while let Some((sender, since)) = self.idle.lock().take(idle_max) {
                    if is_usable(way, &sender, since) {
                        return Either::Left(sender);
                    }
                }
                tokio::select! {
                    biased;
                    () = returned => {}
                    turn = &mut turn => return Either::Right(turn),
                }
            }
        });
        let _turn = match self.backlog.wait(idle_or_turn, || way.client.is_shed()).await? {
            Either::Left(sender) => return Ok((sender, true)),
            Either::Right(turn) => turn,
        };
        let opened = Box::pin(way.open_http1(Purpose::ShortRequests)).await?;
        // Otherwise every pause between two POSTs would leave another idle session.
        self.idle.lock().drop_oldest(idle_max);
        Ok((opened.sender, false))
    }

    /// Succeeds if the caller has a session with the application, or can open one.
    pub(super) async fn check_access(&self, way: &Way<'_>) -> Result<(), Problem> {
        if way.application.http2 {
            return self.http2(way).await.map(drop);
        }
        // Taking a connection and returning it would make it look recently used.
        if !self.idle.lock().any(|sender, since| is_usable(way, sender, since)) {
            self.put(self.open(way, Purpose::ShortRequests).await?.sender);
        }
        Ok(())
    }

    /// An HTTP/2 connection with room for a request, and true if it has been used before.
    pub(super) async fn http2(&self, way: &Way<'_>) -> Result<(http2::SendRequest<Body>, Share, bool), Problem> {
        let _turn = self.backlog.wait(self.opening_http2.lock(), || way.client.is_shed()).await?;
        if let Some((sender, share)) = self.share_http2(way) {
            return Ok((sender, share, true));
        }
        let sender = Box::pin(way.open_http2()).await?;
        let share = Share::default();
        self.http2.lock().push((sender.clone(), share.clone(), Instant::now()));
        Ok((sender, share, false))
    }

    /// Gives an HTTP/2 connection no more requests, nor the others to its server. Requests in progress go on.
    pub(super) fn retire(&self, share: &Share) {
        let mut kept = self.http2.lock();
        if kept.iter().any(|(_, own, _)| Arc::ptr_eq(&own.0, &share.0)) {
            kept.clear();
        }
    }

    /// Takes a connection back once its response has been read to the end.
    pub(super) fn keep(self: &Arc<Self>, mut sender: http1::SendRequest<Body>) {
        if sender.is_ready() {
            return self.put(sender);
        }
        let pool = self.clone();
        selvedge_proto::spawn(async move {
            if sender.ready().await.is_ok() {
                pool.put(sender);
            }
        });
    }

    /// Drops the connections that have ended or been idle for too long.
    pub(super) fn tidy(&self) {
        self.idle.lock().retain(|sender, since| !sender.is_closed() && since.elapsed() < IDLE_MAX);
        self.http2.lock().retain(|(.., since)| since.elapsed() < IDLE_MAX);
    }

    fn put(&self, sender: http1::SendRequest<Body>) {
        self.idle.lock().put(sender);
        self.returned.notify_one();
    }

    fn share_http2(&self, way: &Way<'_>) -> Option<(http2::SendRequest<Body>, Share)> {
        let mut kept = self.http2.lock();
        // The others may be about to fail for the same reason, and a request is repeated only once.
        if kept.iter().any(|(sender, _, since)| sender.is_closed() || way.client.has_stalled_since(*since)) {
            kept.clear();
        }
        let (sender, share, since) =
            kept.iter_mut().find(|(_, share, _)| Arc::strong_count(&share.0) <= STREAMS_MAX)?;
        *since = Instant::now();
        Some((sender.clone(), share.clone()))
    }
}

fn is_usable(way: &Way<'_>, sender: &http1::SendRequest<Body>, idle_since: Instant) -> bool {
    !sender.is_closed() && !way.client.has_stalled_since(idle_since)
}
