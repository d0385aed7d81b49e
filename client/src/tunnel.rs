//! An open session, as a stream of bytes.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use selvedge_link::copy::Side;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::time::timeout;

/// How long [`Tunnel::close`] waits for the application to close its side.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The end-to-end byte stream of one session. If dropped before both directions have ended, it resets the session.
pub struct Tunnel {
    /// Its only hop, or a stream that moves from hop to hop.
    bytes: Box<dyn Side + Send + Sync>,
    session: u128,
}

impl Tunnel {
    pub(super) fn new(bytes: impl Side + Send + Sync + 'static, session: u128) -> Self {
        Self { bytes: Box::new(bytes), session }
    }

    /// The session's ID.
    pub fn session(&self) -> u128 {
        self.session
    }

    /// Ends the session in order: closes this side, then waits a moment for the application to close the other.
    pub async fn close(mut self) {
        let closing = async {
            let (mut reader, mut writer) = tokio::io::split(&mut self);
            let reading = async {
                let mut rest = [0; 4 * 1024];
                while reader.read(&mut rest).await? > 0 {}
                Ok(())
            };
            tokio::try_join!(writer.shutdown(), reading)
        };
        // Otherwise, dropping it resets the session.
        let _ = timeout(CLOSE_TIMEOUT, closing).await;
    }
}

impl Side for Tunnel {
    fn fill(&mut self, cx: &mut Context<'_>, buffer: &mut BytesMut) -> Option<io::Result<()>> {
        self.bytes.fill(cx, buffer).map(|end| end.map_err(Broken::wrap))
    }

    fn poll_drain(&mut self, cx: &mut Context<'_>, buffer: &mut BytesMut) -> Poll<io::Result<usize>> {
        self.bytes.poll_drain(cx, buffer).map_err(Broken::wrap)
    }
}

impl AsyncRead for Tunnel {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.bytes).poll_read(cx, buffer).map_err(Broken::wrap)
    }
}

impl AsyncWrite for Tunnel {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.bytes).poll_write(cx, bytes).map_err(Broken::wrap)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.bytes).poll_flush(cx).map_err(Broken::wrap)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.bytes).poll_shutdown(cx).map_err(Broken::wrap)
    }
}

impl std::fmt::Debug for Tunnel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tunnel").field("session", &self.session).finish_non_exhaustive()
    }
}

/// The session itself failed, not what it is connected to.
#[derive(Debug, thiserror::Error)]
#[error("session broke off: {0}")]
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
