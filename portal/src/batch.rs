//! Combines the writes of an HTTP/2 connection. hyper flushes after nearly every DATA frame, which costs a TLS record and
//! a system call for each response.
//!
//! **Invariant:** written bytes wait only for the socket and for tasks that are ready to run, never for a timer.
//! **Invariant:** an idle connection holds no buffer.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use parking_lot::Mutex;
use selvedge_proto::seldom::seldom;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::yield_now;
use tokio_util::io::poll_write_buf;

/// One TLS record. The full frames of a download are larger, and are not copied.
const BATCH_BYTES_MAX: usize = 16 << 10;

/// A stream that ignores flushes. Its user must run within [`Flusher::drive`].
pub(super) struct Batched<S>(Arc<Mutex<Buffered<S>>>);

/// Sends what has been written to a [`Batched`].
pub(super) struct Flusher<S>(Arc<Mutex<Buffered<S>>>);

struct Buffered<S> {
    stream: S,
    unsent: BytesMut,
}

pub(super) fn wrap<S>(stream: S) -> (Batched<S>, Flusher<S>) {
    let shared = Arc::new(Mutex::new(Buffered { stream, unsent: BytesMut::new() }));
    (Batched(shared.clone()), Flusher(shared))
}

impl<S: AsyncWrite + Unpin> Flusher<S> {
    /// Runs a connection, and flushes whenever it waits. If `expects_more`, other tasks first get one turn to add to the
    /// batch. The connection sends its last bytes by shutting the stream down.
    pub(super) async fn drive<F: Future>(
        self,
        connection: F,
        expects_more: impl Fn() -> bool,
    ) -> io::Result<F::Output> {
        let mut connection = pin!(connection);
        let mut has_yielded = false;
        let mut turn: Option<Pin<Box<dyn Future<Output = ()> + Send>>> = None;
        poll_fn(|cx| {
            loop {
                if turn.is_none() {
                    if let Poll::Ready(output) = connection.as_mut().poll(cx) {
                        return Poll::Ready(Ok(output));
                    }
                    if has_yielded || self.0.lock().unsent.is_empty() || !expects_more() {
                        break;
                    }
                }
                // Without `seldom`, the next response would end the wait by waking this task.
                ready!(turn.get_or_insert_with(|| Box::pin(seldom(yield_now()))).as_mut().poll(cx));
                turn = None;
                has_yielded = true;
            }
            let mut buffered = self.0.lock();
            ready!(buffered.poll_send(cx))?;
            buffered.unsent = BytesMut::new();
            has_yielded = false;
            ready!(Pin::new(&mut buffered.stream).poll_flush(cx))?;
            Poll::Pending
        })
        .await
    }
}

impl<S: AsyncWrite + Unpin> Buffered<S> {
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            if ready!(poll_write_buf(Pin::new(&mut self.stream), cx, &mut self.unsent))? == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Batched<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Batched<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut buffered = self.0.lock();
        let count: usize = parts.iter().map(|part| part.len()).sum();
        if buffered.unsent.len() + count > BATCH_BYTES_MAX {
            ready!(buffered.poll_send(cx))?;
        }
        if count > BATCH_BYTES_MAX {
            return Pin::new(&mut buffered.stream).poll_write_vectored(cx, parts);
        }
        let room = BATCH_BYTES_MAX - buffered.unsent.len();
        buffered.unsent.reserve(room);
        parts.iter().for_each(|part| buffered.unsent.extend_from_slice(part));
        Poll::Ready(Ok(count))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffered = self.0.lock();
        ready!(buffered.poll_send(cx))?;
        Pin::new(&mut buffered.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    #[tokio::test]
    async fn a_batch_waits_for_one_turn_at_most_and_only_if_more_is_expected() {
        for (expects_more, sent_bytes) in [(false, [1, 2, 3, 4]), (true, [0, 2, 2, 4])] {
            let (mut batched, flusher) = wrap(Vec::<u8>::new());
            let shared = flusher.0.clone();
            let connection = poll_fn(|cx| {
                assert!(Pin::new(&mut batched).poll_write(cx, b"x").is_ready());
                assert!(Pin::new(&mut batched).poll_flush(cx).is_ready());
                Poll::<()>::Pending
            });
            let mut driving = pin!(flusher.drive(connection, || expects_more));
            for expected in sent_bytes {
                assert!(driving.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
                assert_eq!(shared.lock().stream.len(), expected);
                yield_now().await;
            }
            assert_eq!(shared.lock().unsent.capacity(), 0);
        }
    }

    #[tokio::test]
    async fn a_slow_reader_gets_everything_in_order() {
        let all: Vec<u8> = (0..=250).cycle().take(3 * BATCH_BYTES_MAX).collect();
        for piece_bytes in [1_000, BATCH_BYTES_MAX + 1] {
            let (near, mut far) = duplex(700);
            let (mut batched, flusher) = wrap(near);
            let sent = all.clone();
            let connection = async move {
                for piece in sent.chunks(piece_bytes) {
                    batched.write_all(piece).await?;
                }
                let echo = batched.read_u8().await?;
                batched.write_u8(echo).await?;
                batched.shutdown().await
            };
            let driving = tokio::spawn(flusher.drive(connection, || true));
            let mut read = vec![0; all.len()];
            far.read_exact(&mut read).await.unwrap();
            assert!(read == all);
            far.write_u8(7).await.unwrap();
            assert_eq!(far.read_u8().await.unwrap(), 7);
            driving.await.unwrap().unwrap().unwrap();
        }
    }
}
