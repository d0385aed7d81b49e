//! The connections of one caller to one application.

use std::sync::Arc;
use std::time::Duration;

use hyper::client::conn::{http1, http2};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, timeout};

use super::Body;
use super::pages::Problem;
use super::upstream::{OPEN_TIMEOUT, Opened, Purpose, TLS_TIMEOUT, Way};

/// How long a connection is kept after its last request. HTTP/2 streams that are open by then go on.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(30);
/// Idle HTTP/1.1 connections.
const KEPT_MAX: usize = 64;
/// Connections that are opened at a time. A page with many images then reuses them instead of opening more.
const OPENING_MAX: usize = 6;

/// Requests on one HTTP/2 connection. Many servers allow 100, and more would wait without an answer.
pub(super) const STREAMS_MAX: usize = 64;

/// A request's share of an HTTP/2 connection. Those of one connection are clones of each other.
#[derive(Clone, Default)]
pub(super) struct Share(Arc<()>);

pub(super) struct Pool {
    idle: Mutex<Vec<(http1::SendRequest<Body>, Instant)>>,
    returned: Notify,
    opening: Semaphore,
    /// Locked while it is opened, so that concurrent requests wait for the same connection.
    http2: tokio::sync::Mutex<Option<(http2::SendRequest<Body>, Share, Instant)>>,
}

impl Default for Pool {
    fn default() -> Self {
        Self {
            idle: Mutex::default(),
            returned: Notify::new(),
            opening: Semaphore::new(OPENING_MAX),
            http2: tokio::sync::Mutex::default(),
        }
    }
}

impl Pool {
    /// Opens a new HTTP/1.1 connection.
    pub(super) async fn open(&self, way: &Way<'_>, purpose: Purpose) -> Result<Opened, Problem> {
        let _turn = self.opening.acquire().await;
        way.open_http1(purpose).await
    }

    /// Any HTTP/1.1 connection that has not been idle for longer than `idle_max`, and true if it has been used before.
    pub(super) async fn any(
        &self,
        way: &Way<'_>,
        idle_max: Duration,
    ) -> Result<(http1::SendRequest<Body>, bool), Problem> {
        let mut turn = std::pin::pin!(self.opening.acquire());
        loop {
            let returned = self.returned.notified();
            while let Some((sender, since)) = self.idle.lock().pop_if(|(_, since)| since.elapsed() < idle_max) {
                if !sender.is_closed() && !way.client.has_stalled_since(since) {
                    return Ok((sender, true));
                }
            }
            tokio::select! {
                biased;
                () = returned => {}
                _turn = &mut turn => return Ok((way.open_http1(Purpose::ShortRequests).await?.sender, false)),
            }
        }
    }

    /// The HTTP/2 connection, and true if it has been used before.
    pub(super) async fn http2(&self, way: &Way<'_>) -> Result<(http2::SendRequest<Body>, Share, bool), Problem> {
        let mut kept = timeout(OPEN_TIMEOUT + TLS_TIMEOUT, self.http2.lock()).await.map_err(|_| Problem::NoResponse)?;
        kept.take_if(|(.., since)| way.client.has_stalled_since(*since));
        let has_room = |share: &Share| Arc::strong_count(&share.0) <= STREAMS_MAX;
        let (sender, share, is_used) =
            match kept.take().filter(|(sender, share, _)| !sender.is_closed() && has_room(share)) {
                Some((sender, share, _)) => (sender, share, true),
                None => (way.open_http2().await?, Share::default(), false),
            };
        *kept = Some((sender.clone(), share.clone(), Instant::now()));
        Ok((sender, share, is_used))
    }

    /// Gives an HTTP/2 connection no more requests. Those that it has go on.
    pub(super) fn retire(&self, share: &Share) {
        if let Ok(mut kept) = self.http2.try_lock() {
            kept.take_if(|(_, own, _)| Arc::ptr_eq(&own.0, &share.0));
        }
    }

    /// Takes a connection back once its response has been read to the end.
    pub(super) fn keep(self: Arc<Self>, mut sender: http1::SendRequest<Body>) {
        tokio::spawn(async move {
            if sender.ready().await.is_ok() {
                let mut idle = self.idle.lock();
                if idle.len() < KEPT_MAX {
                    idle.push((sender, Instant::now()));
                    self.returned.notify_one();
                }
            }
        });
    }

    /// Drops the connections that have ended or been idle for too long.
    pub(super) fn tidy(&self) {
        self.idle.lock().retain(|(sender, since)| !sender.is_closed() && since.elapsed() < IDLE_MAX);
        if let Ok(mut kept) = self.http2.try_lock() {
            kept.take_if(|(.., since)| since.elapsed() >= IDLE_MAX);
        }
    }
}
