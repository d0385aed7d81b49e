//! A control connection: the bytes already read, then the socket; and the identity of its peer.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use selvedge_domain::Id;
use selvedge_proto::identity::Peer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::transport::server::Connected;

use crate::caller::standing::Unfit;

/// A socket whose first bytes have already been read.
pub(crate) struct Replayed {
    first: Bytes,
    socket: TcpStream,
}

impl Replayed {
    pub(crate) fn new(first: Bytes, socket: TcpStream) -> Self {
        Self { first, socket }
    }

    pub(crate) fn duplicate(&self) -> io::Result<socket2::Socket> {
        socket2::SockRef::from(&self.socket).try_clone()
    }
}

impl AsyncRead for Replayed {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.first.is_empty() {
            return Pin::new(&mut self.socket).poll_read(cx, buf);
        }
        let len = self.first.len().min(buf.remaining());
        buf.put_slice(&self.first[..len]);
        self.first.advance(len);
        if self.first.is_empty() {
            // Frees them.
            self.first = Bytes::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Replayed {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

/// The peer of a control connection, as identified by its certificate and the state after the handshake.
#[derive(Clone)]
pub(crate) struct Attached {
    pub(crate) peer: Peer,
    /// Its ID, or why it is refused: all that a refused end can do is ask for its control stream and be told.
    pub(crate) subject: Result<Id, Unfit>,
    pub(crate) source: SocketAddr,
    /// The socket is connected to `source`, and not to a load balancer that has named it.
    pub(crate) is_direct: bool,
    /// A duplicate of a gateway's or portal's socket, for its TCP statistics.
    pub(crate) socket: Option<std::sync::Arc<socket2::Socket>>,
    /// Cancel this to close the connection.
    pub(crate) connection: CancellationToken,
    /// Cancelled when the peer asks for its control stream.
    pub(crate) asked: CancellationToken,
}

/// A control connection after its handshake.
pub(crate) struct EdgeStream {
    tls: TlsStream<Replayed>,
    attached: Attached,
    closed: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl EdgeStream {
    pub(crate) fn new(tls: TlsStream<Replayed>, attached: Attached) -> Self {
        let closed = Box::pin(attached.connection.clone().cancelled_owned());
        Self { tls, attached, closed }
    }
}

impl Drop for EdgeStream {
    fn drop(&mut self) {
        self.attached.connection.cancel();
    }
}

impl Connected for EdgeStream {
    type ConnectInfo = Attached;

    fn connect_info(&self) -> Attached {
        self.attached.clone()
    }
}

impl AsyncRead for EdgeStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.closed.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Pin::new(&mut self.tls).poll_read(cx, buf)
    }
}

impl AsyncWrite for EdgeStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tls).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tls).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.tls.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_shutdown(cx)
    }
}
