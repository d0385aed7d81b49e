//! The TCP connection below a session's TLS.
//!
//! **Invariant:** a hop that waits for bytes holds no buffer.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::OnceLock;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_util::io::poll_read_buf;

/// What a busy hop reads at once. rustls by itself makes several system calls for each record.
const READ_AHEAD_BYTES: usize = selvedge_proto::resume::BATCH_BYTES;

/// A hop's socket. The default is not connected yet, so that TLS can write its hello first.
#[derive(Default)]
pub struct HopSocket {
    stream: Option<TcpStream>,
    ahead: Vec<u8>,
    /// How many bytes of `ahead` have been read or skipped.
    taken: usize,
    /// Bytes that have yet to arrive, but were known in advance.
    to_skip: usize,
    /// The last read has probably left something in the socket.
    is_busy: bool,
    /// Caches [`crate::resume::secret`] for the later sessions of a spare.
    pub(crate) secret: OnceLock<Option<[u8; 32]>>,
}

impl HopSocket {
    /// `first` are the bytes that the peer will send first, if they are known. They can be read at once.
    pub fn new(stream: TcpStream, first: Vec<u8>) -> Self {
        Self { stream: Some(stream), to_skip: first.len(), ahead: first, ..Self::default() }
    }

    /// The connection.
    ///
    /// **Panics** if there is none, which a completed handshake rules out.
    pub fn tcp(&self) -> &TcpStream {
        self.stream.as_ref().expect("a hop is connected before its handshake")
    }
}

impl AsyncRead for HopSocket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let own = self.get_mut();
        while own.taken == own.ahead.len() {
            let mut ahead = std::mem::take(&mut own.ahead);
            own.taken = 0;
            let stream = connected(&mut own.stream)?;
            if !own.is_busy && own.to_skip == 0 {
                ready!(stream.poll_read(cx, buffer))?;
                own.is_busy = buffer.remaining() == 0;
                return Poll::Ready(Ok(()));
            }
            ahead.clear();
            let was_busy = std::mem::take(&mut own.is_busy);
            ahead.reserve(if was_busy { READ_AHEAD_BYTES } else { own.to_skip });
            let count = ready!(poll_read_buf(stream, cx, &mut ahead))?;
            if count == 0 {
                return Poll::Ready(Ok(()));
            }
            own.is_busy = was_busy && count >= buffer.remaining();
            own.taken = count.min(own.to_skip);
            own.to_skip -= own.taken;
            own.ahead = ahead;
        }
        let count = buffer.remaining().min(own.ahead.len() - own.taken);
        buffer.put_slice(&own.ahead[own.taken..][..count]);
        own.taken += count;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for HopSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        connected(&mut self.stream)?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        connected(&mut self.stream)?.poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        connected(&mut self.stream)?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        connected(&mut self.stream)?.poll_shutdown(cx)
    }
}

fn connected(stream: &mut Option<TcpStream>) -> io::Result<Pin<&mut TcpStream>> {
    stream.as_mut().map(Pin::new).ok_or_else(|| io::ErrorKind::NotConnected.into())
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn bytes_known_in_advance_are_read_at_once_and_only_once() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let all: Vec<u8> = (0..3 * READ_AHEAD_BYTES).map(|_| rand::random()).collect();
        for (known, piece) in [(0, 4_096), (1_500, 700), (1_500, 1_500), (1_500, all.len())] {
            let mut peer = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let mut socket = HopSocket::new(listener.accept().await.unwrap().0, all[..known].to_vec());
            let mut read = vec![0; all.len()];
            socket.read_exact(&mut read[..known]).now_or_never().unwrap().unwrap();
            let sending = async {
                for piece in all.chunks(piece) {
                    peer.write_all(piece).await.unwrap();
                    tokio::task::yield_now().await;
                }
            };
            let reading = async {
                for part in read[known..].chunks_mut(4_096) {
                    socket.read_exact(part).await.unwrap();
                }
            };
            tokio::join!(sending, reading);
            assert!(read == all, "{known} known, pieces of {piece}");
            assert!(socket.read_u8().now_or_never().is_none() && socket.ahead.capacity() == 0);
            drop(peer);
            assert_eq!(socket.read(&mut [0]).await.unwrap(), 0);
        }
    }
}
