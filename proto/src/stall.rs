//! Ends HTTP responses that the client does not read. With HTTP/2's flow control, TCP never notices such a stall.

use std::cell::Cell;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::body::{Body, Frame, SizeHint};
use tokio::time::{Instant, sleep_until};
use tokio_util::task::TaskTracker;

/// A client that accepts no data for this long is gone.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(120);

tokio::task_local! {
    /// Since when this task's response has been waiting for the client; none while it waits for the application.
    static WAITING: Cell<Option<Instant>>;
}

/// Runs the streams of one connection. hyper gives each a task, and resets the stream if that is dropped.
#[derive(Clone, Default)]
pub struct Streams(TaskTracker);

impl Streams {
    /// Returns true if none is running.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Waits until none is running, and the client has had time to read what they left in the connection's buffer.
    pub async fn finished(&self) {
        self.0.close();
        self.0.wait().await;
        tokio::time::sleep(STALL_TIMEOUT).await;
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Streams {
    fn execute(&self, stream: F) {
        // Unboxed, the task would hold several copies of this large future.
        self.0.spawn(unless_stalled(Box::pin(stream)));
    }
}

/// Runs an HTTP/2 stream or an HTTP/1.1 connection, and drops it once a [`Watched`] body of it is no longer read.
pub async fn unless_stalled<F: Future>(serving: F) -> Option<F::Output> {
    let stalled = async {
        while WAITING.with(Cell::get).is_none_or(|since| since.elapsed() < STALL_TIMEOUT) {
            sleep_until(WAITING.with(Cell::get).unwrap_or_else(Instant::now) + STALL_TIMEOUT).await;
        }
        tracing::debug!("ended a response that the client did not read");
    };
    let either = async {
        tokio::select! {
            biased;
            output = serving => Some(output),
            () = stalled => None,
        }
    };
    WAITING.scope(Cell::new(None), either).await
}

/// Tells [`unless_stalled`] that the client has sent its next request.
pub fn request_began() {
    WAITING.with(|since| since.set(None));
}

/// The body of a response within [`unless_stalled`].
pub struct Watched<B>(B);

impl<B> Watched<B> {
    /// Wraps a body that is about to be sent.
    pub fn new(body: B) -> Self {
        WAITING.with(|since| since.set(Some(Instant::now())));
        Self(body)
    }
}

impl<B: Body + Unpin> Body for Watched<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        let frame = Pin::new(&mut self.0).poll_frame(cx);
        WAITING.with(|since| since.set(frame.is_ready().then(Instant::now)));
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use bytes::Bytes;
    use http_body_util::Empty;
    use hyper::service::service_fn;
    use hyper_util::rt::{TokioExecutor, TokioIo};

    use super::*;

    /// Sends this many frames, then waits for ever.
    struct Frames(usize);

    impl Body for Frames {
        type Data = Bytes;
        type Error = Infallible;

        fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
            let Some(left) = self.0.checked_sub(1) else { return Poll::Pending };
            self.0 = left;
            Poll::Ready(Some(Ok(Frame::data(vec![0; 16_384].into()))))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_unread_response_is_reset_and_one_that_waits_for_the_application_is_not() {
        for (frames, is_reset) in [(usize::MAX, true), (1, false)] {
            let (near, far) = tokio::io::duplex(1 << 16);
            let streams = Streams::default();
            let service =
                service_fn(
                    move |_| async move { Ok::<_, Infallible>(hyper::Response::new(Watched::new(Frames(frames)))) },
                );
            tokio::spawn(
                hyper::server::conn::http2::Builder::new(streams.clone()).serve_connection(TokioIo::new(far), service),
            );
            let (mut browser, connection) =
                hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(near)).await.unwrap();
            tokio::spawn(connection);
            let request = hyper::Request::get("https://app.test/").body(Empty::<Bytes>::new()).unwrap();
            let _unread = browser.send_request(request).await.unwrap();
            tokio::time::sleep(STALL_TIMEOUT - Duration::from_secs(1)).await;
            assert!(!streams.is_empty());
            tokio::time::sleep(Duration::from_secs(2)).await;
            assert_eq!(streams.is_empty(), is_reset);
        }
    }
}
