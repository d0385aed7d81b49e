//! The half of a session that moves its frames over a hop, and notices when the hop falls silent.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::resume::{BATCH_BYTES, Snapshot, Violation, release_frame};
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::{Instant, sleep, timeout};

use super::{BUDGET, BUDGET_BYTES, Gate, Shared, State};
use crate::clock::boot_ms;
use crate::metrics;

/// How long an acknowledgement may wait.
const TICK: Duration = Duration::from_millis(500);
/// A session is at rest after this long without payload.
const REST_MS: u64 = 10_000;
/// Silence after which a session in use asks for a sign of life.
const PING_MS: u64 = 1_500;
/// The same at rest; shorter than load balancers and NATs keep a quiet connection.
const KEEPALIVE_MS: u64 = 20_000;
/// How long the other end has to close a hop after the last frame.
const LINGER: Duration = Duration::from_secs(2);
/// Heads and payloads in one write.
const PARTS_MAX: usize = 16;

/// Whether an end would keep a hop after its session. The client answers the connector, so the connector learns when nothing
/// is in flight in either direction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Release {
    /// The hop is closed.
    Never,
    /// The connector's part.
    Offer,
    /// The client's part.
    Accept,
}

/// How a hop has ended.
#[derive(Debug)]
pub enum Over {
    /// With its session. Call [`Carrier::finish`] next, which sends the last acknowledgement.
    Finished,
    /// The session can go on over another hop.
    Broken(io::Error),
    /// The other end has broken the protocol.
    Violated(Violation),
}

/// Moves a session over hops. If it is dropped, the program's next read or write fails.
pub struct Carrier(Arc<Shared>);

/// What is on its way into a hop.
#[derive(Default)]
struct Outgoing(VecDeque<Bytes>);

impl Carrier {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self(shared)
    }

    /// Changes when the program may read and write.
    pub fn set_gate(&self, gate: Gate) {
        let mut state = self.0.state.lock();
        state.gate = gate;
        state.wake_program();
    }

    /// Ends the session without telling the other end. The program gets nothing more, not even what has arrived.
    pub fn fail(&self, why: &dyn std::fmt::Display) {
        let mut state = self.0.state.lock();
        state.failure.get_or_insert_with(|| why.to_string());
        state.wake_program();
    }

    /// Like [`Carrier::fail`], but tells the other end, if there is a hop.
    pub fn reset(&self, code: SessionCode) {
        let mut state = self.0.state.lock();
        state.failure.get_or_insert_with(|| code.to_string());
        state.wake_program();
        if !state.machine.is_complete() {
            state.machine.reset(code);
        }
        state.wake_carrier();
    }

    /// The state for [`super::restore`]; `None` if either end has given up. Neither half may be used afterwards.
    pub fn snapshot(&self) -> Option<Snapshot> {
        self.0.state.lock().machine.snapshot()
    }

    /// Why the other end has given up.
    pub fn peer_reset(&self) -> Option<SessionCode> {
        self.0.state.lock().machine.peer_reset()
    }

    /// When payload last moved, on the boot clock.
    pub fn used_ms(&self) -> u64 {
        self.0.state.lock().used_ms
    }

    /// When bytes last came from a hop, on the boot clock.
    pub fn heard_ms(&self) -> u64 {
        self.0.state.lock().heard_ms
    }

    /// Carries the session over a hop. Must not be called twice for one hop, nor for two at a time.
    pub async fn carry<H: AsyncBufRead + AsyncWrite + Unpin>(&self, hop: &mut H) -> Over {
        self.0.state.lock().machine.attach();
        let (mut outgoing, mut tick) = (Outgoing::default(), pin!(sleep(TICK)));
        // A new hop alone must not restart the idle timeout.
        let mut progress = self.0.state.lock().machine.progress();
        let moving = poll_fn(|cx| {
            let state = &mut *self.0.state.lock();
            if let Poll::Ready(over) = poll_receive(cx, hop, state) {
                // The other end may close as soon as it has said its last.
                let is_said = state.machine.is_complete() || state.machine.peer_reset().is_some();
                return Poll::Ready(if is_said { Over::Finished } else { over });
            }
            if state.machine.is_complete() && outgoing.0.is_empty() {
                return Poll::Ready(Over::Finished);
            }
            if std::mem::replace(&mut progress, state.machine.progress()) != progress {
                let now_ms = boot_ms();
                if std::mem::replace(&mut state.used_ms, now_ms) + REST_MS <= now_ms {
                    self.0.stirred.notify_one();
                }
            }
            let is_due = state.is_ticking && tick.as_mut().poll(cx).is_ready();
            if is_due || !state.is_ticking {
                state.is_ticking = !is_due || state.machine.tick();
                if state.is_ticking {
                    tick.as_mut().reset(Instant::now() + TICK);
                    // Registers the waker.
                    let _ = tick.as_mut().poll(cx);
                }
                if is_due {
                    ::metrics::gauge!(metrics::WINDOW_BYTES).set(BUDGET_BYTES - BUDGET.left_bytes());
                }
            }
            state.carrier = Some(cx.waker().clone());
            let sent = outgoing.poll_send(cx, hop, state);
            if state.machine.room() > 0 {
                state.writer.take().into_iter().for_each(std::task::Waker::wake);
            }
            match sent {
                Poll::Ready(Err(error)) => Poll::Ready(Over::Broken(error)),
                Poll::Ready(Ok(())) if state.machine.is_over() => Poll::Ready(Over::Finished),
                _ if state.machine.peer_reset().is_some() => Poll::Ready(Over::Finished),
                _ => Poll::Pending,
            }
        });
        moving.await
    }

    /// Returns true if both ends have released the hop for another session. Otherwise closes it in order.
    pub async fn finish<H: AsyncBufRead + AsyncWrite + Unpin>(&self, hop: &mut H, release: Release) -> bool {
        let is_complete = self.0.state.lock().machine.is_complete();
        let finishing = async {
            if is_complete && self.release(hop, release).await.is_some() {
                return Ok(true);
            }
            // Closing a socket with unread bytes would reset it, and the last frame might never arrive.
            hop.shutdown().await?;
            tokio::io::copy_buf(hop, &mut tokio::io::sink()).await.map(|_| false)
        };
        matches!(timeout(LINGER, finishing).await, Ok(Ok(true)))
    }

    async fn release<H: AsyncBufRead + AsyncWrite + Unpin>(&self, hop: &mut H, release: Release) -> Option<()> {
        // The last acknowledgement and the offer share a packet. A complete session has no payload left.
        let due = std::iter::from_fn(|| self.0.state.lock().machine.transmit()).map(|(head, _)| head);
        let last: Vec<u8> = due.chain((release == Release::Offer).then(release_frame)).flatten().collect();
        hop.write_all(&last).await.ok()?;
        hop.flush().await.ok()?;
        if release == Release::Never {
            return None;
        }
        self.released(hop).await?;
        if release == Release::Accept {
            hop.write_all(&release_frame()).await.ok()?;
            hop.flush().await.ok()?;
        }
        Some(())
    }

    /// Waits for the other end's release.
    async fn released(&self, hop: &mut (impl AsyncBufRead + Unpin)) -> Option<()> {
        while !self.0.state.lock().machine.is_released() {
            let bytes = hop.fill_buf().await.ok().filter(|bytes| !bytes.is_empty())?;
            self.0.state.lock().machine.receive(bytes).ok()?;
            let count = bytes.len();
            hop.consume(count);
        }
        Some(())
    }

    /// Keeps the hop alive, and returns once it has not answered within `patience`.
    pub async fn silence(&self, patience: Duration) {
        loop {
            let (now_ms, heard_ms, is_at_rest) = {
                let (state, now_ms) = (self.0.state.lock(), boot_ms());
                (now_ms, state.heard_ms, state.used_ms + REST_MS <= now_ms && !state.machine.awaits_ack())
            };
            match (heard_ms + if is_at_rest { KEEPALIVE_MS } else { PING_MS }).checked_sub(now_ms) {
                Some(left_ms @ 1..) => _ = timeout(Duration::from_millis(left_ms), self.0.stirred.notified()).await,
                _ if self.answers(patience).await => {}
                _ => return,
            }
        }
    }

    /// Asks for a sign of life.
    pub fn ping(&self) {
        let mut state = self.0.state.lock();
        state.machine.ping();
        state.wake_carrier();
    }

    /// Asks for a sign of life, and returns after `patience` whether there was one.
    pub async fn answers(&self, patience: Duration) -> bool {
        let asked_ms = boot_ms();
        self.ping();
        sleep(patience).await;
        self.heard_ms() >= asked_ms
    }
}

impl Drop for Carrier {
    fn drop(&mut self) {
        let is_said = self.0.state.lock().machine.peer_reset().is_some();
        if !is_said {
            self.fail(&"the session has ended");
        }
    }
}

/// Reads all that the hop has. Returns only if it has ended.
fn poll_receive(cx: &mut Context<'_>, hop: &mut (impl AsyncBufRead + Unpin), state: &mut State) -> Poll<Over> {
    let mut has_heard = false;
    let over = loop {
        let count = match Pin::new(&mut *hop).poll_fill_buf(cx) {
            Poll::Pending => break Poll::Pending,
            Poll::Ready(Ok([])) => break Poll::Ready(Over::Broken(io::ErrorKind::UnexpectedEof.into())),
            Poll::Ready(Err(error)) => break Poll::Ready(Over::Broken(error)),
            Poll::Ready(Ok(bytes)) => match state.machine.receive(bytes) {
                Ok(()) => bytes.len(),
                Err(violation) => break Poll::Ready(Over::Violated(violation)),
            },
        };
        Pin::new(&mut *hop).consume(count);
        has_heard = true;
    };
    if has_heard {
        state.heard_ms = boot_ms();
        state.wake_program();
    }
    over
}

impl Outgoing {
    /// Sends and flushes every frame that is due.
    fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        hop: &mut (impl AsyncWrite + Unpin),
        state: &mut State,
    ) -> Poll<io::Result<()>> {
        loop {
            self.load(state);
            if self.0.is_empty() {
                return Pin::new(hop).poll_flush(cx);
            }
            let parts: Vec<IoSlice<'_>> = self.0.iter().map(|part| IoSlice::new(part)).collect();
            let mut written = ready!(Pin::new(&mut *hop).poll_write_vectored(cx, &parts))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            while let Some(part) = self.0.pop_front_if(|part| part.len() <= written) {
                written -= part.len();
            }
            if let Some(part) = self.0.front_mut() {
                part.advance(written);
            }
        }
    }

    /// Takes the next batch of frames, once the last one has left.
    fn load(&mut self, state: &mut State) {
        let mut room = if self.0.is_empty() { BATCH_BYTES } else { 0 };
        while room > 0
            && self.0.len() < PARTS_MAX
            && let Some((head, payload)) = state.machine.transmit()
        {
            room = room.saturating_sub(payload.len());
            self.0.extend([Bytes::copy_from_slice(&head), payload]);
        }
    }
}
