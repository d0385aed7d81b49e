//! The bytes of a connection to an application.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use selvedge_session::Tunnel;
use selvedge_session::tunnel::is_broken;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;

/// Time limit for ending TLS.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A session, with TLS inside if the application expects that.
pub(super) enum Stream {
    Plain(Box<Tunnel>),
    Secured(Box<TlsStream<Tunnel>>),
}

impl Stream {
    /// Ends the session in order.
    pub(super) async fn close(self) {
        match self {
            Self::Plain(tunnel) => tunnel.close().await,
            Self::Secured(mut secured) => {
                if let Ok(Ok(())) = timeout(CLOSE_TIMEOUT, secured.shutdown()).await {
                    secured.into_inner().0.close().await;
                }
            }
        }
    }

    fn writer(self: Pin<&mut Self>) -> Pin<&mut (dyn AsyncWrite + Unpin)> {
        match self.get_mut() {
            Self::Plain(tunnel) => Pin::new(&mut **tunnel),
            Self::Secured(secured) => Pin::new(&mut **secured),
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(tunnel) => Pin::new(tunnel).poll_read(cx, buffer),
            // Many servers end a response by closing the connection without ending TLS. A session that was cut is no end.
            Self::Secured(secured) => Pin::new(secured).poll_read(cx, buffer).map(|read| match read {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof && !is_broken(&error) => Ok(()),
                read => read,
            }),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.writer().poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_shutdown(cx)
    }
}

/// Ends a session in order for hyper's HTTP/2, which does not give its stream back.
pub(super) struct ClosedOnDrop(Option<Stream>);

impl ClosedOnDrop {
    pub(super) fn new(stream: Stream) -> Self {
        Self(Some(stream))
    }

    fn stream(self: Pin<&mut Self>) -> Pin<&mut Stream> {
        Pin::new(self.get_mut().0.as_mut().expect("only `drop` takes the stream"))
    }
}

impl Drop for ClosedOnDrop {
    fn drop(&mut self) {
        if let (Some(stream), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn(stream.close());
        }
    }
}

impl AsyncRead for ClosedOnDrop {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_read(cx, buffer)
    }
}

impl AsyncWrite for ClosedOnDrop {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.stream().poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(cx)
    }
}
