//! The body of a request on its way to an application: it ends only where the browser ended it.

use std::error::Error;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body_util::{Either, Full};
use hyper::Version;
use hyper::body::{Body, Frame, Incoming, SizeHint};

/// What is sent to an application.
pub(super) type Sent = Either<Full<Bytes>, Upload>;

/// A browser's body.
pub(super) struct Upload {
    pub(super) body: Incoming,
    pub(super) version: Version,
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        Poll::Ready(match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
            // hyper takes some resets of a stream for its end.
            None if self.version == Version::HTTP_2 && !self.body.is_end_stream() => {
                Some(Err("it was cancelled".into()))
            }
            frame => frame.map(|frame| frame.map_err(Into::into)),
        })
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
