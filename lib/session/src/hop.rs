//! The client's hop: the end-to-end TLS session through one broker.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use selvedge_link::contact::{self, Contact};
use selvedge_link::dial;
use selvedge_link::hop_socket::HopSocket;
use selvedge_link::seldom::seldom;
use selvedge_proto::frame::{FRAME_BYTES_MAX, Frame, SessionCode};
use selvedge_proto::identity::authority_of;
use selvedge_proto::os::raw_socket;
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

use tokio_rustls::client::TlsStream;

use super::spares::HopName;

/// If dropped before both directions have ended, it is reset.
///
/// The connector's `Started` is read together with the first bytes, so that the first request need not wait for it.
pub(super) struct Hop {
    /// Boxed, because a hop is moved through many futures.
    hop: Box<TlsStream<HopSocket>>,
    /// Completes when the hop is dead; `None` after that. The mutex only makes the hop `Sync`.
    dying: Option<Mutex<Pin<Box<dyn Future<Output = io::Error> + Send>>>>,
    /// The serial of the certificate authority that certified the connector.
    authority: u64,
    pub(super) session: u128,
    /// Set if it may become a spare.
    pub(super) name: Option<HopName>,
    /// Set if it was a spare before this session.
    pub(super) spare_id: Option<u64>,
    opening: Opening,
    start_watch: Option<Arc<AtomicBool>>,
    wrote_end: bool,
    read_end: bool,
}

#[derive(Debug)]
enum Opening {
    /// Holds what has arrived of the connector's first frame.
    Awaited(Vec<u8>),
    Started,
}

impl Hop {
    pub(super) fn new(hop: TlsStream<HopSocket>, session: u128, contact: watch::Receiver<Contact>) -> Self {
        let leaf = hop.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        let new = Self {
            // In doubt the oldest, which every emergency rotation distrusts.
            authority: leaf.and_then(|leaf| authority_of(leaf).ok()).unwrap_or(0),
            hop: Box::new(hop),
            dying: None,
            session,
            name: None,
            spare_id: None,
            start_watch: None,
            opening: Opening::Started,
            wrote_end: false,
            read_end: false,
        };
        new.for_session(session, contact)
    }

    pub(super) fn for_session(mut self, session: u128, contact: watch::Receiver<Contact>) -> Self {
        let (socket, authority) = (raw_socket(self.tcp()), self.authority);
        let dying = async move {
            tokio::select! {
                error = contact::compromised(contact.clone(), authority) => error,
                error = contact::dead(contact, socket) => error,
            }
        };
        self.dying = Some(Mutex::new(Box::pin(seldom(dying))));
        self.session = session;
        self.opening = Opening::Awaited(Vec::new());
        self
    }

    /// Stops following the broker, so that its control stream can rest.
    pub(super) fn between_sessions(mut self) -> Self {
        self.dying = None;
        self
    }

    pub(super) fn tcp(&self) -> &tokio::net::TcpStream {
        self.hop.get_ref().0.tcp()
    }

    /// Proves on a later hop that a session has begun on this one.
    pub(super) fn secret(&self) -> Option<[u8; 32]> {
        selvedge_link::resume::secret(self.hop.get_ref())
    }

    /// Returns a flag that is set once the connector's `Started` has been read.
    pub(super) fn watch_start(&mut self) -> Arc<AtomicBool> {
        let is_started = matches!(self.opening, Opening::Started);
        self.start_watch.insert(Arc::new(AtomicBool::new(is_started))).clone()
    }

    /// Makes reads and writes fail from now on.
    pub(super) fn sever(&self) {
        // Fails only if the socket is already gone.
        let _ = socket2::SockRef::from(self.tcp()).shutdown(std::net::Shutdown::Both);
    }

    /// Waits for the connector's first frame.
    pub(super) async fn started(&mut self) -> io::Result<()> {
        std::future::poll_fn(|cx| {
            let started = self.poll_started(cx);
            self.unless_dead(cx, started)
        })
        .await
    }

    /// Fails an operation that waits for a dead hop.
    fn unless_dead<T>(&mut self, cx: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if let Poll::Ready(result) = polled {
            return Poll::Ready(result);
        }
        let error = match &mut self.dying {
            Some(dying) => ready!(dying.get_mut().as_mut().poll(cx)),
            None => io::ErrorKind::TimedOut.into(),
        };
        self.dying = None;
        // Wakes a task that waits for the other direction.
        self.sever();
        Poll::Ready(Err(error))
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
        if let Some(watch) = self.start_watch.take() {
            watch.store(outcome.is_ok(), Ordering::Relaxed);
        }
        Poll::Ready(outcome)
    }
}

impl AsyncRead for Hop {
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

impl AsyncWrite for Hop {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.hop).poll_write(cx, bytes);
        self.unless_dead(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.hop).poll_write_vectored(cx, parts);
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

impl AsyncBufRead for Hop {
    fn poll_fill_buf(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<&[u8]>> {
        let own = self.get_mut();
        let started = own.poll_started(cx);
        ready!(own.unless_dead(cx, started))?;
        let filled = Pin::new(&mut own.hop).poll_fill_buf(cx).map_ok(<[u8]>::is_empty);
        own.read_end = ready!(own.unless_dead(cx, filled))?;
        if own.read_end { Poll::Ready(Ok(&[])) } else { Pin::new(&mut own.hop).poll_fill_buf(cx) }
    }

    fn consume(mut self: Pin<&mut Self>, count: usize) {
        Pin::new(&mut self.hop).consume(count);
    }
}

impl selvedge_link::copy::Side for Hop {}

impl Drop for Hop {
    fn drop(&mut self) {
        if !(self.wrote_end && self.read_end) {
            dial::reset_on_close(self.hop.get_ref().0.tcp());
        }
    }
}

fn failed(code: SessionCode) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, format!("the connector reported `{code}`"))
}

fn invalid(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
