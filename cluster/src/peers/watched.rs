//! A connection between brokers that fails when it stops making progress, however long its messages take.
//!
//! On a thin link, the answer to a ping waits behind the data that was sent before, so a timeout on pings would end
//! every large transfer. Instead, any byte from the other side counts, and a side that is receiving a long message sends
//! a progress frame a few times a second.
//!
//! **Source** RFC 9113, section 5.5: frames of an unknown type are ignored.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

use crate::peers::links::{PeerLink, Way};
use crate::peers::transport::Stream;

/// A connection fails if nothing arrives for this long after something was sent.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(3);
/// What a connection for transfers gets instead, while the same broker answers on other connections: at first, and at most.
pub(crate) const TRANSFER_SILENCE_MIN: Duration = Duration::from_secs(4);
pub(crate) const TRANSFER_SILENCE_MAX: Duration = Duration::from_secs(30);
/// HTTP/2 needs a timeout for its pings; silence ends a connection much sooner.
pub(crate) const PING_TIMEOUT: Duration = Duration::from_secs(300);
/// Bytes that are read while HTTP/2 waits to write.
const READ_AHEAD_BYTES_MAX: usize = 64 << 10;
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// A progress frame is due once this many bytes have arrived, over this long, without anything to send.
const PROGRESS_BYTES: usize = 8 << 10;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// An empty HTTP/2 frame of an experimental type.
const PROGRESS_FRAME: &[u8] = &[0, 0, 0, 0xf0, 0, 0, 0, 0, 0];

/// Which side of a connection this is.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Side {
    /// The caller decides when to give up; this side only cleans up.
    Accepted,
    /// `patience` is the silence that is tolerated while the broker answers on other connections.
    Dialled { way: Way, patience: Duration },
}

/// The connection below HTTP/2.
pub(crate) struct Watched {
    stream: Box<dyn Stream>,
    link: Arc<PeerLink>,
    side: Side,
    /// The first write since the last read.
    sent_at: Option<Instant>,
    /// The first read since the last write, and the bytes read since.
    received: Option<(Instant, usize)>,
    /// What remains to be written of a progress frame.
    progress: &'static [u8],
    read_ahead: Vec<u8>,
    check: Pin<Box<Sleep>>,
}

impl Watched {
    pub(crate) fn new(stream: Box<dyn Stream>, link: Arc<PeerLink>, side: Side) -> Self {
        let check = Box::pin(tokio::time::sleep(SILENCE_MAX));
        Self { stream, link, side, sent_at: None, received: None, progress: &[], read_ahead: Vec::new(), check }
    }

    fn note_read(&mut self, bytes: usize) {
        let now = Instant::now();
        let dialled = match self.side {
            Side::Accepted => None,
            Side::Dialled { way, .. } => Some(way),
        };
        self.link.note_received(bytes, dialled, now);
        self.sent_at = None;
        let (since, total) = self.received.get_or_insert((now, 0));
        *total += bytes;
        let is_due = *total >= PROGRESS_BYTES && now - *since >= PROGRESS_INTERVAL;
        if is_due && self.progress.is_empty() && !crate::planted::is("transfers-hide-progress") {
            self.link.note_slow_message();
            self.progress = PROGRESS_FRAME;
            self.received = None;
        }
    }

    /// Watches the connection while a write is pending. HTTP/2 may read nothing until it completes.
    fn poll_blocked<T>(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        let mut bytes = [0; 1_024];
        let mut buf = ReadBuf::new(&mut bytes);
        if self.read_ahead.len() < READ_AHEAD_BYTES_MAX
            && Pin::new(&mut self.stream).poll_read(cx, &mut buf)?.is_ready()
            && !buf.filled().is_empty()
        {
            self.note_read(buf.filled().len());
            self.read_ahead.extend_from_slice(buf.filled());
            cx.waker().wake_by_ref();
        }
        self.sent_at.get_or_insert_with(Instant::now);
        self.poll_silence(cx).map(Err)
    }

    fn poll_silence(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        loop {
            ready!(self.check.as_mut().poll(cx));
            let silence = self.sent_at.map(|at| at.elapsed()).unwrap_or_default();
            let patience = self.patience();
            if silence >= patience {
                if matches!(self.side, Side::Dialled { .. }) && patience > SILENCE_MAX {
                    self.link.note_aborted(patience);
                }
                return Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, "the other broker does not respond"));
            }
            self.check.as_mut().reset(Instant::now() + SILENCE_MAX.saturating_sub(silence).max(CHECK_INTERVAL_MIN));
        }
    }

    fn patience(&self) -> Duration {
        match self.side {
            Side::Accepted => TRANSFER_SILENCE_MAX,
            Side::Dialled { way, patience } if self.link.answered_on(way, SILENCE_MAX) => patience,
            Side::Dialled { .. } => SILENCE_MAX,
        }
    }

    fn poll_progress(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.progress.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, self.progress))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.progress = &self.progress[written..],
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for Watched {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if !self.read_ahead.is_empty() {
            let bytes = self.read_ahead.len().min(buf.remaining());
            buf.put_slice(self.read_ahead.drain(..bytes).as_slice());
            return Poll::Ready(Ok(()));
        }
        let before = buf.filled().len();
        if Pin::new(&mut self.stream).poll_read(cx, buf)?.is_pending() {
            return self.poll_silence(cx).map(Err);
        }
        if buf.filled().len() > before {
            self.note_read(buf.filled().len() - before);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Watched {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.progress.len() == PROGRESS_FRAME.len() {
            // These bytes show progress too, and may continue a frame.
            self.progress = &[];
        }
        self.sent_at.get_or_insert_with(Instant::now);
        self.received = None;
        if self.poll_progress(cx)?.is_ready()
            && let Poll::Ready(written) = Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
        {
            return Poll::Ready(written);
        }
        self.poll_blocked(cx)
    }

    /// Otherwise HTTP/2 writes a frame's header and payload separately, and each wakes the other broker.
    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// HTTP/2 flushes after each read, and only between frames.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.poll_progress(cx)?.is_ready() && Pin::new(&mut self.stream).poll_flush(cx)?.is_ready() {
            return Poll::Ready(Ok(()));
        }
        self.poll_blocked(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Seconds until a connection fails on which something was sent and nothing arrives.
    async fn seconds_to_failure(is_answered_elsewhere: bool) -> u64 {
        let link = Arc::<PeerLink>::default();
        let (near, _far) = tokio::io::duplex(64);
        let side = Side::Dialled { way: Way::Direct, patience: Duration::from_secs(8) };
        let mut watched = Watched::new(Box::new(near), link.clone(), side);
        assert!(tokio::time::timeout(10 * SILENCE_MAX, watched.read_u8()).await.is_err(), "no answer is due yet");
        watched.write_u8(1).await.unwrap();
        let begun = Instant::now();
        loop {
            link.note_received(1, is_answered_elsewhere.then_some(Way::Direct), Instant::now());
            if let Ok(read) = tokio::time::timeout(Duration::from_secs(1), watched.read_u8()).await {
                assert_eq!(read.unwrap_err().kind(), io::ErrorKind::TimedOut);
                assert_eq!(link.aborted_after(), is_answered_elsewhere.then_some(Duration::from_secs(8)));
                return begun.elapsed().as_secs();
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_connection_gets_more_time_only_while_the_broker_answers_on_others() {
        assert_eq!(seconds_to_failure(false).await, 3);
        assert_eq!(seconds_to_failure(true).await, 8);
    }

    #[tokio::test(start_paused = true)]
    async fn a_blocked_write_lasts_as_long_as_something_arrives_and_that_can_still_be_read() {
        let (near, mut far) = tokio::io::duplex(64);
        let side = Side::Dialled { way: Way::Direct, patience: SILENCE_MAX };
        let mut watched = Watched::new(Box::new(near), Arc::default(), side);
        let begun = Instant::now();
        let answer = async {
            for byte in 1..=10 {
                tokio::time::sleep(Duration::from_secs(1)).await;
                far.write_u8(byte).await.unwrap();
            }
        };
        let (written, ()) = tokio::join!(watched.write_all(&[0; 100]), answer);
        assert_eq!((written.unwrap_err().kind(), begun.elapsed().as_secs()), (io::ErrorKind::TimedOut, 13));
        assert_eq!(watched.read_u16().await.unwrap(), 0x0102);
    }
}
