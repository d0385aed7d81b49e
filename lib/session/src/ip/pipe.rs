//! Like `tokio::io::duplex`, but buffers change hands instead of being copied.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::BytesMut;
use parking_lot::Mutex;
use selvedge_link::copy::Side;
use selvedge_proto::resume::BATCH_BYTES;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// One end of a two-way byte stream.
pub struct Pipe(pub Reader, pub Writer);
/// Dropping it makes writes fail.
pub struct Reader(Arc<Mutex<Direction>>);
/// Dropping it ends the bytes.
pub struct Writer(Arc<Mutex<Direction>>);

#[derive(Default)]
struct Direction {
    buffer: BytesMut,
    is_closed: bool,
    /// The reader if the buffer is empty, and otherwise the writer.
    waiting: Option<Waker>,
}

/// Creates two connected ends.
pub fn pair() -> (Pipe, Pipe) {
    let [forth, back]: [Arc<Mutex<Direction>>; 2] = Default::default();
    (Pipe(Reader(back.clone()), Writer(forth.clone())), Pipe(Reader(forth), Writer(back)))
}

impl Pipe {
    /// Returns true until the other end is dropped, even if both directions are closed.
    pub fn has_peer(&self) -> bool {
        Arc::strong_count(&self.1.0) > 1
    }
}

impl Direction {
    fn wake(&mut self) {
        self.waiting.take().into_iter().for_each(Waker::wake);
    }

    fn close(&mut self) {
        self.is_closed = true;
        self.wake();
    }
}

impl Reader {
    /// Returns nothing at the end. **Cancel safety**: safe.
    pub async fn take(&self, bytes_max: usize) -> BytesMut {
        poll_fn(|cx| self.poll_take(cx, bytes_max)).await
    }

    fn poll_take(&self, cx: &Context<'_>, bytes_max: usize) -> Poll<BytesMut> {
        let mut direction = self.0.lock();
        if direction.buffer.len() > bytes_max {
            return Poll::Ready(direction.buffer.split_to(bytes_max));
        }
        if direction.buffer.is_empty() && !direction.is_closed {
            direction.waiting = Some(cx.waker().clone());
            return Poll::Pending;
        }
        direction.wake();
        Poll::Ready(std::mem::take(&mut direction.buffer))
    }
}

impl Writer {
    /// Returns how many bytes were copied. **Cancel safety**: safe.
    pub async fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        poll_fn(|cx| self.poll_give(cx, || bytes.into())).await
    }

    /// Ends the stream after the bytes already written.
    pub fn close(&self) {
        self.0.lock().close();
    }

    fn poll_give(&self, cx: &Context<'_>, bytes: impl FnOnce() -> BytesMut) -> Poll<io::Result<usize>> {
        let mut direction = self.0.lock();
        if direction.is_closed {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if !direction.buffer.is_empty() {
            direction.waiting = Some(cx.waker().clone());
            return Poll::Pending;
        }
        direction.buffer = bytes();
        direction.wake();
        Poll::Ready(Ok(direction.buffer.len()))
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.0.lock().close();
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.close();
    }
}

impl Side for Pipe {
    fn fill(&mut self, cx: &mut Context<'_>, buffer: &mut BytesMut) -> Option<io::Result<()>> {
        let Poll::Ready(bytes) = self.0.poll_take(cx, usize::MAX) else { return None };
        *buffer = bytes;
        buffer.is_empty().then_some(Ok(()))
    }

    fn poll_drain(&mut self, cx: &mut Context<'_>, buffer: &mut BytesMut) -> Poll<io::Result<usize>> {
        self.1.poll_give(cx, || std::mem::take(buffer))
    }
}

impl AsyncRead for Pipe {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        buffer.put_slice(&ready!(self.0.poll_take(cx, buffer.remaining())));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.1.poll_give(cx, || bytes[..bytes.len().min(BATCH_BYTES)].into())
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.1.close();
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn bytes_outlive_their_writer_and_writes_wait_or_fail() {
        let (one, other) = pair();
        one.1.write(b"hello").await.unwrap();
        assert_eq!(other.0.take(2).await, "he");
        assert!(one.1.write(b"more").now_or_never().is_none());
        assert!(other.has_peer());
        drop(one);
        assert!(!other.has_peer());
        assert_eq!(other.0.take(9).await, "llo");
        assert!(other.0.take(9).await.is_empty() && other.1.write(b"late").await.is_err());
    }
}
