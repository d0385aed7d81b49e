//! Reads the rest of a request body after an early response, such as 401 for a wrong token.
//!
//! HTTP/2 resets a stream whose request is not read to the end, and clients such as curl treat that as an error and
//! lose the response. The rest is therefore read and discarded before the response is sent. HTTP/1.1 closes the
//! connection instead.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use parking_lot::Mutex;

use super::router::ADMIN_BODY_BYTES_MAX;

/// Time limit for reading the rest of a body; after that the response is sent anyway.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// A request body that hands its unread part to [`Rest`] when dropped.
pub(super) struct Lent {
    body: Option<Incoming>,
    rest: Rest,
}

/// The unread part of a request body.
#[derive(Clone, Default)]
pub(super) struct Rest(Arc<Mutex<Option<Incoming>>>);

impl Lent {
    pub(super) fn new(body: Incoming) -> (Self, Rest) {
        let rest = Rest::default();
        (Self { body: Some(body), rest: rest.clone() }, rest)
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        *self.rest.0.lock() = self.body.take().filter(|body| !body.is_end_stream());
    }
}

impl Rest {
    /// Returns true if the request was answered before its body was read to the end.
    pub(super) fn is_left(&self) -> bool {
        self.0.lock().is_some()
    }

    /// Reads and discards the unread part, up to the largest body that any route accepts.
    pub(super) async fn drain(self) {
        let Some(mut body) = self.0.lock().take() else { return };
        let mut left = ADMIN_BODY_BYTES_MAX;
        if body.size_hint().lower() > left as u64 {
            return;
        }
        let all = async {
            while let Some(Ok(frame)) = body.frame().await {
                let bytes = frame.data_ref().map_or(0, Bytes::len);
                let Some(rest) = left.checked_sub(bytes) else { return };
                left = rest;
            }
        };
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, all).await;
    }
}

impl Body for Lent {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        match &mut self.body {
            Some(body) => Pin::new(body).poll_frame(cx),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(SizeHint::default, Body::size_hint)
    }
}
