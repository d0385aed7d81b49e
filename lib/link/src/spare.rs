//! A hop between two sessions.

use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::ReadBuf;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

/// Holds a hop until it is taken, the broker closes it, or its time is over.
pub struct IdleHop<T> {
    hop: Arc<Mutex<Option<T>>>,
    _watch: AbortOnDropHandle<()>,
}

impl<T: Send + 'static> IdleHop<T> {
    /// `socket` finds the hop's connection.
    pub fn new(hop: T, socket: fn(&T) -> &TcpStream, life: Duration) -> Self {
        let hop = Arc::new(Mutex::new(Some(hop)));
        let watched = hop.clone();
        let watch = selvedge_proto::spawn(async move {
            let peek = poll_fn(|cx| match &*watched.lock() {
                Some(hop) => socket(hop).poll_peek(cx, &mut ReadBuf::new(&mut [0])),
                None => Poll::Ready(Ok(0)),
            });
            let closed = async {
                // A session's first bytes may overtake its `Dial`.
                if let Ok(1..) = peek.await {
                    pending::<()>().await;
                }
            };
            _ = timeout(life, closed).await;
            watched.lock().take();
        });
        Self { hop, _watch: AbortOnDropHandle::new(watch) }
    }

    /// Takes the hop, if it is still there.
    pub fn take(&self) -> Option<T> {
        self.hop.lock().take()
    }

    /// Returns true if [`IdleHop::take`] would return the hop.
    pub fn is_open(&self) -> bool {
        self.hop.lock().is_some()
    }
}
