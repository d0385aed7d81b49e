//! Ends open connections between brokers once the other end's certificate could be a thief's.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use selvedge_proto::identity::{Anchors, Peer, Standing};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

use crate::peers::transport::{Link, Stream};

/// Makes a link fail once the peer's authority is compromised, unless the log records the peer's key as a member's.
/// A planned rotation ends no link, because relayed sessions would end with it.
pub(crate) fn while_trusted(link: Link, anchors: Arc<Anchors>) -> Link {
    let Link { stream, peer } = link;
    let mut changes = anchors.changes();
    // The anchors may have changed during the handshake.
    changes.mark_changed();
    Link { stream: Box::new(Guarded { stream, peer: peer.clone(), anchors, changes, is_refused: false }), peer }
}

struct Guarded {
    stream: Box<dyn Stream>,
    peer: Peer,
    anchors: Arc<Anchors>,
    changes: watch::Receiver<()>,
    is_refused: bool,
}

impl Guarded {
    fn checked(&mut self) -> io::Result<Pin<&mut Box<dyn Stream>>> {
        if self.changes.has_changed().unwrap_or(true) {
            self.changes.mark_unchanged();
            let is_compromised = self.anchors.standing(self.peer.authority) == Standing::Compromised;
            self.is_refused |= is_compromised && !self.anchors.accepts_broker(&self.peer);
        }
        if self.is_refused {
            return Err(io::Error::other("the peer's certificate is from a compromised certificate authority (CA)"));
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl AsyncRead for Guarded {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.get_mut().checked()?.poll_read(cx, buffer)
    }
}

impl AsyncWrite for Guarded {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().checked()?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().checked()?.poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().checked()?.poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().checked()?.poll_shutdown(cx)
    }
}
