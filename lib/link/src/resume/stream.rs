//! The half of a session that a program reads and writes.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use selvedge_proto::frame::SessionCode;
use selvedge_proto::resume::{BATCH_BYTES, Read};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::CancellationToken;

use super::{Shared, State};
use crate::copy::Side;

/// The bytes of a session. Shutting it down waits until the other end has read everything. If it is dropped before both
/// directions have ended, the session is reset.
pub struct Stream(Arc<Shared>);

impl Stream {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self(shared)
    }

    /// Begins a new stream with bytes that were sent ahead in [`selvedge_proto::resume::first_frame`].
    pub fn begin_with(&self, first: &[u8]) {
        self.0.state.lock().machine.write(&mut first.into());
    }

    /// A token that is cancelled when the session fails or the peer resets it, even while nobody reads.
    pub fn aborted(&self) -> CancellationToken {
        self.0.state.lock().aborted.clone()
    }

    /// Gives the session up, and tells the other end why.
    pub fn reset(&self, code: SessionCode) {
        let mut state = self.0.state.lock();
        if !state.machine.is_complete() {
            state.machine.reset(code);
        }
        state.wake_carrier();
    }

    /// Returns nothing at the end.
    fn poll_chunk(&self, cx: &Context<'_>, bytes_max: usize) -> Poll<io::Result<BytesMut>> {
        let mut state = self.0.state.lock();
        if !state.machine.is_complete() {
            failure(&state)?;
        }
        let read = match if state.is_open() { state.machine.read(bytes_max) } else { Read::Nothing } {
            Read::Bytes(bytes) => Ok(bytes),
            Read::End => Ok(BytesMut::new()),
            Read::Reset(code) => Err(reset(code)),
            Read::Nothing => {
                state.reader = Some(cx.waker().clone());
                return Poll::Pending;
            }
        };
        state.wake_carrier();
        Poll::Ready(read)
    }

    /// Waits until `attempt` returns something.
    fn poll_writing<T>(&self, cx: &Context<'_>, attempt: impl FnOnce(&mut State) -> Option<T>) -> Poll<io::Result<T>> {
        let mut state = self.0.state.lock();
        if !state.machine.is_delivered() {
            failure(&state)?;
            state.machine.peer_reset().map_or(Ok(()), |code| Err(reset(code)))?;
        }
        let done = attempt(&mut state);
        if done.is_none() {
            state.writer = Some(cx.waker().clone());
        }
        if state.machine.wants_transmit() {
            state.wake_carrier();
        }
        done.map_or(Poll::Pending, |done| Poll::Ready(Ok(done)))
    }
}

fn failure(state: &State) -> io::Result<()> {
    state.failure.clone().map_or(Ok(()), |why| Err(io::Error::new(io::ErrorKind::ConnectionReset, why)))
}

fn reset(code: SessionCode) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionReset, format!("the peer reported `{code}`"))
}

impl Side for Stream {
    fn fill(&mut self, cx: &mut Context<'_>, buffer: &mut BytesMut) -> Option<io::Result<()>> {
        let Poll::Ready(chunk) = self.poll_chunk(cx, usize::MAX) else { return None };
        match chunk {
            Ok(chunk) if !chunk.is_empty() => *buffer = chunk,
            end => return Some(end.map(drop)),
        }
        None
    }

    fn batch_bytes(&self) -> usize {
        self.0.state.lock().machine.window_left().min(BATCH_BYTES)
    }

    fn poll_drain(&mut self, cx: &mut Context<'_>, buffer: &mut BytesMut) -> Poll<io::Result<usize>> {
        self.poll_writing(cx, |state| {
            (state.is_open() && state.machine.room() > 0).then(|| state.machine.write(buffer))
        })
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        buffer.put_slice(&ready!(self.poll_chunk(cx, buffer.remaining()))?);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_writing(cx, |state| {
            let room = state.machine.room();
            (state.is_open() && room > 0).then(|| state.machine.write(&mut bytes[..room.min(bytes.len())].into()))
        })
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_writing(cx, |state| {
            state.machine.close();
            state.machine.is_delivered().then_some(())
        })
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.reset(SessionCode::PeerGone);
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader, duplex};

    use super::*;
    use crate::resume::{Carrier, Gate, Release, pair};

    async fn connect(one: Carrier, other: Carrier) {
        let carry = |carrier: Carrier, hop: tokio::io::DuplexStream| async move {
            let mut hop = BufReader::new(hop);
            carrier.carry(&mut hop).await;
            carrier.finish(&mut hop, Release::Never).await;
        };
        let (near, far) = duplex(1_024);
        tokio::join!(carry(one, near), carry(other, far));
    }

    #[tokio::test]
    async fn a_reset_behind_unread_bytes_aborts_the_stream() {
        let (stalled, one) = pair(Gate::Open);
        let (mut peer, other) = pair(Gate::Open);
        peer.write_all(b"unread").await.unwrap();
        drop(peer);
        connect(one, other).await;
        assert!(stalled.aborted().is_cancelled());
    }

    #[tokio::test]
    async fn an_orderly_end_does_not_abort_the_stream() {
        let (ours, one) = pair(Gate::Open);
        let (peer, other) = pair(Gate::Open);
        let aborted = ours.aborted();
        let close = |stream: Stream| async move {
            let (mut reader, mut writer) = tokio::io::split(stream);
            let mut rest = Vec::new();
            tokio::try_join!(writer.shutdown(), reader.read_to_end(&mut rest)).unwrap();
        };
        tokio::join!(close(ours), close(peer), connect(one, other));
        assert!(!aborted.is_cancelled());
    }
}
