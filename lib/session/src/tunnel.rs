//! An open session, as a stream of bytes.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use selvedge_link::copy::Side;
use selvedge_link::resume::Stream;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// How long [`Tunnel::close`] waits for the application to close its side.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// What an application's machine takes even if the application does not read.
const UNREAD_BYTES_MAX: usize = 32 << 10;

/// The end-to-end byte stream of one session. If dropped before both directions have ended, it resets the session.
pub struct Tunnel {
    /// Its only hop, or a stream that moves from hop to hop.
    bytes: Box<dyn Side + Send + Sync>,
    /// 0 if it is direct.
    session: u128,
    /// Cancelled once this side is closed, and a reset can no longer keep the application from reading everything.
    sent: Option<CancellationToken>,
    /// Set if it is resumable.
    pub(super) aborted: Option<CancellationToken>,
    written_bytes: usize,
    pub(super) attempt_began: Instant,
}

impl Tunnel {
    pub(super) fn new(bytes: impl Side + Send + Sync + 'static, session: u128) -> Self {
        Self {
            bytes: Box::new(bytes),
            session,
            sent: None,
            aborted: None,
            written_bytes: 0,
            attempt_began: Instant::now(),
        }
    }

    pub(super) fn resumable(stream: Stream, session: u128) -> Self {
        let aborted = Some(stream.aborted());
        Self { aborted, ..Self::new(stream, session) }
    }

    /// An ordinary connection in the place of a session, for the targets of `run` that are not private.
    pub fn direct(stream: TcpStream) -> Self {
        // Fails only if the connection is gone, which its first read reports.
        let _ = stream.set_nodelay(true);
        Self::new(stream, 0)
    }

    /// Cancels `sent` when a shutdown has completed, unless the connector may still have bytes for a slow application.
    pub fn telling(self, sent: CancellationToken) -> Self {
        Self { sent: Some(sent), ..self }
    }

    /// Returns true if no broker knows about it.
    pub fn is_direct(&self) -> bool {
        self.session == 0
    }

    /// The session's ID.
    pub fn session(&self) -> u128 {
        self.session
    }

    /// When the successful attempt to open it began, after any refusals and waits.
    pub fn attempt_began(&self) -> Instant {
        self.attempt_began
    }

    /// Ends the session in order: closes this side, then waits a moment for the application to close the other.
    pub async fn close(mut self) {
        let closing = async {
            let (mut reader, mut writer) = tokio::io::split(&mut self);
            let reading = async {
                let mut rest = [0; 512];
                while reader.read(&mut rest).await? > 0 {}
                Ok(())
            };
            tokio::try_join!(writer.shutdown(), reading)
        };
        // Otherwise, dropping it resets the session.
        let _ = timeout(CLOSE_TIMEOUT, closing).await;
    }

    fn count(&mut self, written: io::Result<usize>) -> io::Result<usize> {
        written.inspect(|bytes| self.written_bytes = self.written_bytes.saturating_add(*bytes)).map_err(Broken::wrap)
    }
}

impl Side for Tunnel {
    fn fill(&mut self, cx: &mut Context<'_>, buffer: &mut BytesMut) -> Option<io::Result<()>> {
        self.bytes.fill(cx, buffer).map(|end| end.map_err(Broken::wrap))
    }

    fn batch_bytes(&self) -> usize {
        self.bytes.batch_bytes()
    }

    fn poll_drain(&mut self, cx: &mut Context<'_>, buffer: &mut BytesMut) -> Poll<io::Result<usize>> {
        self.bytes.poll_drain(cx, buffer).map(|written| self.count(written))
    }
}

impl AsyncRead for Tunnel {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.bytes).poll_read(cx, buffer).map_err(Broken::wrap)
    }
}

impl AsyncWrite for Tunnel {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.bytes).poll_write(cx, bytes).map(|written| self.count(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.bytes).poll_flush(cx).map_err(Broken::wrap)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = ready!(Pin::new(&mut self.bytes).poll_shutdown(cx));
        if let Some(sent) = self.sent.as_ref().filter(|_| self.is_direct() || self.written_bytes <= UNREAD_BYTES_MAX) {
            sent.cancel();
        }
        Poll::Ready(result.map_err(Broken::wrap))
    }
}

impl std::fmt::Debug for Tunnel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tunnel").field("session", &self.session).finish_non_exhaustive()
    }
}

/// The session itself failed, not what it is connected to.
#[derive(Debug, thiserror::Error)]
#[error("session interrupted: {0}")]
struct Broken(#[source] io::Error);

impl Broken {
    fn wrap(error: io::Error) -> io::Error {
        io::Error::new(error.kind(), Self(error))
    }
}

/// Returns true if an error comes from a [`Tunnel`].
pub fn is_broken(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Broken>())
}
