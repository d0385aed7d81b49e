//! Moves bytes both ways between an application's socket and a TLS session, within the caller's task.
//!
//! Invariants: when one direction ends, its end is passed on and the other direction continues; an error on either side
//! ends both, and the caller turns it into a reset; nothing is read while the fence is closed; an idle direction holds
//! no buffer.

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{Buf as _, BytesMut};
use selvedge_proto::frame::SessionCode;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{sleep, timeout};
use tokio_util::io::poll_read_buf;
use tokio_util::sync::CancellationToken;

use crate::clock;
use crate::end::Fence;

/// Size of each direction's buffer while it is in use.
pub const BUFFER_BYTES: usize = 64 * 1024;

/// Bytes moved in each direction.
#[derive(Debug, Default)]
pub struct Counts {
    /// From the first side to the second.
    pub forth: AtomicU64,
    /// From the second side to the first.
    pub back: AtomicU64,
}

/// How copying ended.
#[derive(Debug)]
pub enum Ended {
    /// Both directions ended cleanly.
    Clean,
    /// The first side failed or broke off.
    First(io::Error),
    /// The second side failed or broke off.
    Second(io::Error),
    /// The session was cut.
    Cut,
    /// The allow list no longer permits the destination.
    Disallowed,
    /// The fence stayed closed for longer than the hold.
    LeaseOver,
    /// No bytes moved for too long.
    Idle,
}

impl Ended {
    /// What to report about a session whose first side was the application.
    pub fn code(&self) -> SessionCode {
        match self {
            Self::Clean => SessionCode::Unspecified,
            Self::First(error) if error.kind() == io::ErrorKind::ConnectionRefused => SessionCode::AppRefused,
            Self::First(_) => SessionCode::AppReset,
            Self::Second(_) => SessionCode::PeerGone,
            Self::Cut => SessionCode::Revoked,
            Self::Disallowed => SessionCode::NotAllowed,
            Self::LeaseOver => SessionCode::LeaseOver,
            Self::Idle => SessionCode::Expired,
        }
    }
}

impl fmt::Display for Ended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Clean => f.write_str("clean"),
            Self::First(error) => write!(f, "first side: {error}"),
            Self::Second(error) => write!(f, "second side: {error}"),
            Self::Cut => f.write_str("cut"),
            Self::Disallowed => f.write_str("no longer allowed"),
            Self::LeaseOver => f.write_str("lease expired"),
            Self::Idle => f.write_str("idle"),
        }
    }
}

/// What can end copying early.
#[derive(Default)]
pub struct Limits<'a> {
    /// Ends copying at once.
    pub cut: Option<&'a CancellationToken>,
    /// Pauses copying while the fence is closed, and ends it once it has been closed for this long.
    pub fence: Option<(&'a Fence, Duration)>,
    /// Ends copying after no bytes have moved for this long.
    pub idle: Option<Duration>,
}

/// What [`pump`] copies from and to. A side that keeps bytes in memory anyway can hand over its buffers.
pub trait Side: AsyncRead + AsyncWrite + Unpin {
    /// Puts what is available into an empty buffer. Returns something if the bytes have ended, or reading has failed.
    fn fill(&mut self, cx: &mut Context<'_>, buffer: &mut BytesMut) -> Option<io::Result<()>> {
        if !self.may_be_readable(cx) {
            return None;
        }
        buffer.reserve(BUFFER_BYTES);
        while buffer.len() < buffer.capacity() {
            match poll_read_buf(Pin::new(&mut *self), cx, buffer) {
                Poll::Ready(Ok(1..)) => {}
                Poll::Ready(end) => return Some(end.map(drop)),
                Poll::Pending => break,
            }
        }
        None
    }

    /// Returns false, and arranges a wake-up, if reading would certainly wait. That saves allocating a buffer.
    fn may_be_readable(&self, _: &mut Context<'_>) -> bool {
        true
    }

    /// How much a busy direction should read for this side at once.
    fn batch_bytes(&self) -> usize {
        0
    }

    /// Takes bytes from the front of the buffer, and returns how many.
    fn poll_drain(&mut self, cx: &mut Context<'_>, buffer: &mut BytesMut) -> Poll<io::Result<usize>> {
        Pin::new(self).poll_write(cx, buffer).map_ok(|written| {
            buffer.advance(written);
            written
        })
    }
}

impl Side for tokio::net::TcpStream {
    fn may_be_readable(&self, cx: &mut Context<'_>) -> bool {
        self.poll_read_ready(cx).is_ready()
    }
}

impl Side for tokio::io::DuplexStream {}
impl Side for tokio_rustls::server::TlsStream<crate::hop_socket::HopSocket> {}
impl<R: AsyncRead + Unpin, W: AsyncWrite + Unpin> Side for tokio::io::Join<R, W> {}

/// Copies until both directions have ended or a limit is reached.
///
/// **Cancel safety**: dropping the future loses bytes that were read but not yet written.
pub async fn pump(first: &mut impl Side, second: &mut impl Side, counts: &Counts, limits: Limits<'_>) -> Ended {
    pump_with(&mut Default::default(), first, second, counts, limits).await
}

/// Like [`pump`], with the state of both directions, forth and back, outside the future.
///
/// **Cancel safety**: another call with the same `directions` loses nothing.
pub async fn pump_with(
    directions: &mut [Direction; 2],
    first: &mut impl Side,
    second: &mut impl Side,
    counts: &Counts,
    limits: Limits<'_>,
) -> Ended {
    let Limits { cut, fence, idle } = limits;
    let [forth, back] = directions;
    let open = || fence.is_none_or(|(fence, _)| fence.is_open(clock::boot_ms()));
    let moving = poll_fn(|cx| {
        let forth_done = match forth.poll(cx, first, second, &counts.forth, &open) {
            Poll::Ready(Err(Failed::Read(error))) => return Poll::Ready(Ended::First(error)),
            Poll::Ready(Err(Failed::Write(error))) => return Poll::Ready(Ended::Second(error)),
            other => other.is_ready(),
        };
        let back_done = match back.poll(cx, second, first, &counts.back, &open) {
            Poll::Ready(Err(Failed::Read(error))) => return Poll::Ready(Ended::Second(error)),
            Poll::Ready(Err(Failed::Write(error))) => return Poll::Ready(Ended::First(error)),
            other => other.is_ready(),
        };
        if forth_done && back_done { Poll::Ready(Ended::Clean) } else { Poll::Pending }
    });
    // The fence is polled first, so that copying it has paused is polled again when it opens.
    tokio::select! {
        biased;
        () = cut_off(cut) => Ended::Cut,
        () = lease_over(fence) => Ended::LeaseOver,
        () = idle_over(idle, counts) => Ended::Idle,
        ended = moving => ended,
    }
}

async fn cut_off(cut: Option<&CancellationToken>) {
    match cut {
        Some(cut) => cut.cancelled().await,
        None => std::future::pending().await,
    }
}

/// Returns once the fence has been closed for as long as the hold.
pub async fn lease_over(fence: Option<(&Fence, Duration)>) {
    let Some((fence, hold)) = fence else { return std::future::pending().await };
    loop {
        let extended = fence.extended();
        tokio::pin!(extended);
        // Registers before reading the clock, so that no extension is missed.
        let _ = poll_fn(|cx| Poll::Ready(extended.as_mut().poll(cx))).await;
        let now_ms = clock::boot_ms();
        if fence.is_open(now_ms) {
            sleep(Duration::from_millis(fence.until_ms().saturating_sub(now_ms).max(1))).await;
        } else if timeout(hold, extended).await.is_err() && !fence.is_open(clock::boot_ms()) {
            return;
        }
    }
}

async fn idle_over(idle: Option<Duration>, counts: &Counts) {
    let Some(idle) = idle.filter(|idle| !idle.is_zero()) else { return std::future::pending().await };
    let total = || counts.forth.load(Ordering::Relaxed) + counts.back.load(Ordering::Relaxed);
    let mut seen = (total(), Instant::now());
    loop {
        // Checks four times per limit, so copying ends at most a quarter late.
        sleep(idle / 4).await;
        let now = total();
        if now != seen.0 {
            seen = (now, Instant::now());
        } else if seen.1.elapsed() >= idle {
            return;
        }
    }
}

enum Failed {
    Read(io::Error),
    Write(io::Error),
}

/// A [`Direction`], for another process to continue. Builds of different versions exchange it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Snapshot {
    #[prost(bytes = "vec", tag = "1")]
    buffer: Vec<u8>,
    #[prost(bool, tag = "2")]
    ended: bool,
    #[prost(bool, tag = "3")]
    failed: bool,
    #[prost(bool, tag = "4")]
    done: bool,
}

/// The bytes, the end or the error that one direction has read and not yet passed on.
#[derive(Default)]
pub struct Direction {
    buffer: BytesMut,
    ended: bool,
    failed: Option<io::Error>,
    unflushed: bool,
    is_busy: bool,
    done: bool,
}

impl Direction {
    /// Continues where a snapshot was taken.
    pub fn restore(Snapshot { buffer, ended, failed, done }: Snapshot) -> Self {
        let failed = failed.then(|| io::ErrorKind::ConnectionReset.into());
        Self { buffer: buffer.as_slice().into(), ended, failed, done, ..Self::default() }
    }

    /// Returns true if its source has closed cleanly.
    pub fn has_ended(&self) -> bool {
        self.ended
    }

    /// The state for [`Direction::restore`].
    pub fn snapshot(&self) -> Snapshot {
        Snapshot { buffer: self.buffer.to_vec(), ended: self.ended, failed: self.failed.is_some(), done: self.done }
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        reader: &mut impl Side,
        writer: &mut impl Side,
        count: &AtomicU64,
        open: &impl Fn() -> bool,
    ) -> Poll<Result<(), Failed>> {
        if self.done {
            return Poll::Ready(Ok(()));
        }
        loop {
            while !self.buffer.is_empty() {
                match ready!(writer.poll_drain(cx, &mut self.buffer)) {
                    Ok(0) => return Poll::Ready(Err(Failed::Write(io::ErrorKind::WriteZero.into()))),
                    Ok(written) => {
                        self.unflushed = true;
                        count.fetch_add(written as u64, Ordering::Relaxed);
                    }
                    Err(error) => return Poll::Ready(Err(Failed::Write(error))),
                }
            }
            if let Some(error) = self.failed.take() {
                return Poll::Ready(Err(Failed::Read(error)));
            }
            if self.ended {
                ready!(Pin::new(&mut *writer).poll_shutdown(cx)).map_err(Failed::Write)?;
                self.done = true;
                self.buffer = BytesMut::new();
                return Poll::Ready(Ok(()));
            }
            if self.is_busy {
                self.buffer.reserve(writer.batch_bytes());
            }
            if open()
                && let Some(end) = reader.fill(cx, &mut self.buffer)
            {
                (self.ended, self.failed) = (end.is_ok(), end.err());
            }
            if !self.buffer.is_empty() {
                self.is_busy = self.buffer.len() >= BUFFER_BYTES / 2;
            }
            if self.buffer.is_empty() && !self.ended && self.failed.is_none() {
                if self.unflushed {
                    ready!(Pin::new(&mut *writer).poll_flush(cx)).map_err(Failed::Write)?;
                    self.unflushed = false;
                }
                self.buffer = BytesMut::new();
                return Poll::Pending;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    #[tokio::test]
    async fn one_direction_ends_and_the_other_continues() {
        let (mut near, mut a) = duplex(1024);
        let (mut far, mut b) = duplex(1024);
        let counts = Arc::new(Counts::default());
        let counted = counts.clone();
        let pumping = tokio::spawn(async move { pump(&mut a, &mut b, &counted, Limits::default()).await });
        near.write_all(b"question").await.unwrap();
        near.shutdown().await.unwrap();
        let mut question = String::new();
        far.read_to_string(&mut question).await.unwrap();
        assert_eq!(question, "question");
        let answer = vec![7; 300_000];
        let writing = async {
            far.write_all(&answer).await.unwrap();
            far.shutdown().await.unwrap();
        };
        let mut read = Vec::new();
        let (_, outcome) = tokio::join!(writing, near.read_to_end(&mut read));
        outcome.unwrap();
        assert!(read == answer);
        assert!(matches!(pumping.await.unwrap(), Ended::Clean));
        assert_eq!(counts.forth.load(Ordering::Relaxed), 8);
        assert_eq!(counts.back.load(Ordering::Relaxed), 300_000);
    }

    #[tokio::test]
    async fn buffered_bytes_and_a_half_close_survive_a_snapshot() {
        let (mut near, mut a) = duplex(1024);
        let (mut far, mut b) = duplex(3);
        near.write_all(b"question").await.unwrap();
        near.shutdown().await.unwrap();
        let counts = Counts::default();
        let mut directions = <[Direction; 2]>::default();
        let stalled = pump_with(&mut directions, &mut a, &mut b, &counts, Limits::default());
        assert!(futures::FutureExt::now_or_never(stalled).is_none());
        assert_eq!(counts.forth.load(Ordering::Relaxed), 3);

        let mut directions = directions.map(|it| Direction::restore(it.snapshot()));
        far.shutdown().await.unwrap();
        let mut question = String::new();
        let pumping = pump_with(&mut directions, &mut a, &mut b, &counts, Limits::default());
        assert!(matches!(tokio::join!(pumping, far.read_to_string(&mut question)), (Ended::Clean, Ok(_))));
        assert_eq!(question, "question");
    }

    #[tokio::test]
    async fn nothing_passes_a_closed_fence_until_it_opens() {
        let (mut near, mut a) = duplex(1024);
        let (mut far, mut b) = duplex(1024);
        let fence = Arc::new(Fence::default());
        let gate = fence.clone();
        let pumping = tokio::spawn(async move {
            let limits = Limits { fence: Some((&gate, Duration::from_secs(60))), ..Limits::default() };
            pump(&mut a, &mut b, &Counts::default(), limits).await
        });
        near.write_all(b"late").await.unwrap();
        let mut read = [0; 4];
        assert!(timeout(Duration::from_millis(50), far.read_exact(&mut read)).await.is_err());
        fence.extend(clock::boot_ms() + 60_000);
        far.read_exact(&mut read).await.unwrap();
        assert_eq!(&read, b"late");
        pumping.abort();
    }

    #[tokio::test]
    async fn a_fence_that_stays_closed_ends_the_session_after_the_hold() {
        let (_near, mut a) = duplex(1024);
        let (_far, mut b) = duplex(1024);
        let fence = Fence::default();
        let limits = Limits { fence: Some((&fence, Duration::from_millis(20))), ..Limits::default() };
        let ended = pump(&mut a, &mut b, &Counts::default(), limits).await;
        assert!(matches!(ended, Ended::LeaseOver));
    }

    #[tokio::test]
    async fn a_cut_ends_copying_at_once_and_idleness_ends_it_after_the_limit() {
        let (_near, mut a) = duplex(1024);
        let (_far, mut b) = duplex(1024);
        let cut = CancellationToken::new();
        cut.cancel();
        let limits = Limits { cut: Some(&cut), ..Limits::default() };
        assert!(matches!(pump(&mut a, &mut b, &Counts::default(), limits).await, Ended::Cut));
        let limits = Limits { idle: Some(Duration::from_millis(20)), ..Limits::default() };
        assert!(matches!(pump(&mut a, &mut b, &Counts::default(), limits).await, Ended::Idle));
    }
}
