//! An open session, as a stream of bytes.

use std::io;
use std::os::fd::AsRawFd as _;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_link::contact::{self, Contact};
use selvedge_link::dial;
use selvedge_proto::frame::{FRAME_BYTES_MAX, Frame, SessionCode};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;

/// How long [`Tunnel::close`] waits for the application to close its side.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The end-to-end byte stream of one session. If dropped before both directions have ended, it resets the session.
///
/// The connector's `Started` is read together with the first bytes, so that the first request need not wait for it.
pub struct Tunnel {
    hop: TlsStream<TcpStream>,
    /// Completes when the hop is dead; `None` after that. The mutex only makes the tunnel `Sync`.
    dying: Option<Mutex<Pin<Box<dyn Future<Output = io::Error> + Send>>>>,
    session: u128,
    opening: Opening,
    wrote_end: bool,
    read_end: bool,
}

#[derive(Debug)]
enum Opening {
    /// Holds what has arrived of the connector's first frame.
    Awaited(Vec<u8>),
    Started,
}

impl Tunnel {
    pub(super) fn new(hop: TlsStream<TcpStream>, session: u128, contact: watch::Receiver<Contact>) -> Self {
        let dying = Some(Mutex::new(Box::pin(contact::dead(contact, hop.get_ref().0.as_raw_fd())) as _));
        Self { hop, dying, session, opening: Opening::Awaited(Vec::new()), wrote_end: false, read_end: false }
    }

    /// The session's ID.
    pub fn session(&self) -> u128 {
        self.session
    }

    /// Ends the session in order: closes this side, then waits a moment for the application to close the other.
    pub async fn close(mut self) {
        let closing = async {
            self.shutdown().await?;
            let mut rest = [0; 4 * 1024];
            while self.read(&mut rest).await? > 0 {}
            Ok::<_, io::Error>(())
        };
        // Otherwise, dropping it resets the session.
        let _ = timeout(CLOSE_TIMEOUT, closing).await;
    }

    /// Fails an operation that waits for a dead hop.
    fn unless_dead<T>(&mut self, cx: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if let Poll::Ready(result) = polled {
            return Poll::Ready(result.map_err(Broken::wrap));
        }
        let error = match &mut self.dying {
            Some(dying) => ready!(dying.get_mut().as_mut().poll(cx)),
            None => io::ErrorKind::TimedOut.into(),
        };
        self.dying = None;
        // Wakes a task that waits for the other direction. Fails only if the socket is already gone.
        let _ = rustix::net::shutdown(self.hop.get_ref().0, rustix::net::Shutdown::Both);
        Poll::Ready(Err(Broken::wrap(error)))
    }

    /// Reads exactly the connector's first frame, and nothing after it.
    fn poll_started(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Opening::Awaited(frame) = &mut self.opening else { return Poll::Ready(Ok(())) };
        loop {
            let wanted = match frame.first_chunk::<2>() {
                None => 2,
                Some(prefix) => 2 + usize::from(u16::from_be_bytes(*prefix)),
            };
            if wanted > 2 + FRAME_BYTES_MAX {
                return Poll::Ready(Err(invalid("the connector's first frame is too long")));
            }
            if frame.len() == wanted && wanted > 2 {
                break;
            }
            let mut piece = [0; 256];
            let missing = (wanted - frame.len()).clamp(1, piece.len());
            let mut buffer = ReadBuf::new(&mut piece[..missing]);
            ready!(Pin::new(&mut self.hop).poll_read(cx, &mut buffer))?;
            if buffer.filled().is_empty() {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
            frame.extend_from_slice(buffer.filled());
        }
        let outcome = match Frame::decode(&frame[2..]) {
            Ok(Frame::Started(started)) if started.session == self.session => Ok(()),
            Ok(Frame::Failed { code }) => Err(failed(code)),
            _ => Err(invalid("the connector's first frame is not `Started` for this session")),
        };
        self.opening = Opening::Started;
        Poll::Ready(outcome)
    }
}

impl AsyncRead for Tunnel {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let started = self.poll_started(cx);
        ready!(self.unless_dead(cx, started))?;
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.hop).poll_read(cx, buffer);
        ready!(self.unless_dead(cx, read))?;
        if buffer.filled().len() == before && buffer.remaining() > 0 {
            self.read_end = true;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Tunnel {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.hop).poll_write(cx, bytes);
        self.unless_dead(cx, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.hop).poll_flush(cx);
        self.unless_dead(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let closed = Pin::new(&mut self.hop).poll_shutdown(cx);
        ready!(self.unless_dead(cx, closed))?;
        self.wrote_end = true;
        Poll::Ready(Ok(()))
    }
}

impl std::fmt::Debug for Tunnel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tunnel").field("session", &self.session).finish_non_exhaustive()
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        if !(self.wrote_end && self.read_end) {
            dial::reset_on_close(self.hop.get_ref().0);
        }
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

fn failed(code: SessionCode) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, format!("the connector reported `{code}`"))
}

fn invalid(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
