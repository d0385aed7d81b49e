//! A UDP session: many flows in one TLS stream, each with its own socket to the application.
//!
//! **Invariants:** a session sends to one address, which its broker has checked; neither direction waits for the other; nothing
//! passes while the fence is closed.

mod closed_ports;
mod quota;
mod saved;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use futures::StreamExt as _;
use futures::stream::{self, AbortHandle, Abortable, BoxStream, SelectAll};
use selvedge_proto::frame::{DATAGRAM_BYTES_MAX, Datagram, DatagramCodec};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UdpSocket;
use tokio::time::{Instant, sleep_until};
use tokio_util::codec::{Decoder as _, Encoder as _};
use tokio_util::io::poll_read_buf;
use tracing::debug;

pub use closed_ports::ClosedPorts;
pub use quota::{Quota, Reservation};

use crate::clock;
use crate::copy::{Counts, Ended, Limits, lease_over};

/// Flows per session; a new one replaces the one that has been idle longest.
pub const FLOWS_MAX: usize = 256;
/// Idle limit when the broker sets none.
pub const IDLE_DEFAULT: Duration = Duration::from_secs(120);
/// Set in the flow number of an empty reply: that flow has met a closed port.
pub const REFUSED: u32 = 1 << 31;
/// Room for one read from the stream.
const READ_BYTES: usize = 8 << 10;

/// The application's side of a session.
pub struct Flows {
    target: SocketAddr,
    /// The name's other addresses, for the next session if this one's port is closed.
    fallback: Option<(Vec<SocketAddr>, ClosedPorts)>,
    flows: BTreeMap<u32, Flow>,
    /// From the stream: a datagram that waits for its socket, and the bytes after it.
    unsent: Option<Datagram>,
    undecoded: BytesMut,
    /// For the stream: the rest of a frame, and the replies after it.
    unwritten: BytesMut,
    replies: VecDeque<(Datagram, Reservation)>,
    quota: Quota,
    used: Instant,
}

struct Flow {
    socket: Arc<UdpSocket>,
    used: Instant,
    is_answered: bool,
    reader: Option<AbortHandle>,
}

/// What the sockets receive, with the number of each one's flow.
type Readers = SelectAll<Abortable<BoxStream<'static, (u32, io::Result<Bytes>)>>>;

impl Flows {
    /// A session with one address.
    pub fn new(target: SocketAddr) -> Self {
        Self {
            target,
            fallback: None,
            flows: BTreeMap::new(),
            unsent: None,
            undecoded: BytesMut::new(),
            unwritten: BytesMut::new(),
            replies: VecDeque::new(),
            quota: Quota::default(),
            used: Instant::now(),
        }
    }

    /// A session with the first address whose port was not found closed recently; none if no address has a route.
    pub fn choose(addresses: &[SocketAddr], closed: &ClosedPorts) -> Option<Self> {
        let mut routed: Vec<_> = addresses.iter().copied().filter(|address| connect(*address).is_ok()).collect();
        let target = closed.best(&routed)?;
        routed.retain(|address| *address != target);
        Some(Self { fallback: (!routed.is_empty()).then(|| (routed, closed.clone())), ..Self::new(target) })
    }

    /// Moves datagrams until the stream ends or a limit is reached.
    ///
    /// **Cancel safety:** safe; nothing is lost with the future.
    pub async fn pump<S>(&mut self, hop: &mut S, counts: &Counts, limits: Limits<'_>) -> Ended
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let Limits { cut, fence, idle } = limits;
        let idle = idle.unwrap_or(IDLE_DEFAULT);
        let is_open = || fence.is_none_or(|(fence, _)| fence.is_open(clock::boot_ms()));
        let mut readers = Readers::new();
        for (number, flow) in &mut self.flows {
            flow.watch(*number, &mut readers);
        }
        let mut idle_over = pin!(sleep_until(self.used + idle));
        let moving = poll_fn(|cx| {
            // One datagram each way in turn, so that a flood in one direction cannot starve the other.
            while is_open() {
                let steps = [
                    self.poll_request(cx, hop, counts, &mut readers),
                    self.poll_sockets(cx, &mut readers),
                    self.poll_reply(cx, hop, counts).map_err(Ended::Second),
                ];
                if steps.iter().all(Poll::is_pending) {
                    break;
                }
                for step in steps {
                    if let Poll::Ready(Err(ended)) = step {
                        return Poll::Ready(ended);
                    }
                }
            }
            loop {
                ready!(idle_over.as_mut().poll(cx));
                if self.used.elapsed() >= idle {
                    return Poll::Ready(Ended::Idle);
                }
                idle_over.as_mut().reset(self.used + idle);
            }
        });
        let cut = cut.cloned().unwrap_or_default();
        // Waiting for the fence also wakes `moving` when it opens.
        tokio::select! {
            biased;
            () = cut.cancelled() => Ended::Cut,
            () = lease_over(fence) => Ended::LeaseOver,
            ended = moving => ended,
        }
    }

    /// The application's address.
    pub fn target(&self) -> SocketAddr {
        self.target
    }

    /// Sends one datagram to the application, or reads more of it.
    fn poll_request<S: AsyncRead + Unpin>(
        &mut self,
        cx: &mut Context<'_>,
        hop: &mut S,
        counts: &Counts,
        readers: &mut Readers,
    ) -> Poll<Result<(), Ended>> {
        if self.unsent.is_none() {
            let decoded = DatagramCodec.decode(&mut self.undecoded);
            self.unsent = decoded.map_err(|error| Ended::Second(io::Error::other(error)))?;
        }
        let Some(Datagram { flow: number, payload }) = self.unsent.clone() else {
            self.undecoded.reserve(READ_BYTES);
            return Poll::Ready(match ready!(poll_read_buf(Pin::new(hop), cx, &mut self.undecoded)) {
                Ok(0) if self.undecoded.is_empty() => Err(Ended::Clean),
                Ok(0) => Err(Ended::Second(io::ErrorKind::UnexpectedEof.into())),
                Ok(_) => Ok(()),
                Err(error) => Err(Ended::Second(error)),
            });
        };
        let flow = self.flow(number, readers).map_err(Ended::First)?;
        let sent = ready!(flow.socket.poll_send(cx, &payload));
        let now = Instant::now();
        flow.used = now;
        self.used = now;
        match sent {
            Ok(bytes) => _ = counts.back.fetch_add(bytes as u64, Ordering::Relaxed),
            // This datagram has not been tried yet, so it stays.
            Err(error) if is_about_earlier_packet(&error) => return Poll::Ready(self.refused(number)),
            Err(error) => debug!(%error, "cannot send a datagram"),
        }
        self.unsent = None;
        Poll::Ready(Ok(()))
    }

    /// Queues one datagram from the application.
    fn poll_sockets(&mut self, cx: &mut Context<'_>, readers: &mut Readers) -> Poll<Result<(), Ended>> {
        let Some((number, received)) = ready!(readers.poll_next_unpin(cx)) else { return Poll::Pending };
        match received {
            Ok(payload) if payload.len() > DATAGRAM_BYTES_MAX => debug!("dropped an oversized datagram"),
            Ok(payload) => {
                self.used = Instant::now();
                if let Some(flow) = self.flows.get_mut(&number) {
                    flow.used = self.used;
                    flow.is_answered = true;
                }
                self.queue(Datagram { flow: number, payload });
            }
            Err(error) if is_about_earlier_packet(&error) => self.refused(number)?,
            // Other ICMP errors, such as a smaller path MTU, also concern only one datagram.
            Err(error) => debug!(%error, "a datagram was not delivered"),
        }
        Poll::Ready(Ok(()))
    }

    /// Writes some of one reply, or flushes if there is none.
    fn poll_reply<S: AsyncWrite + Unpin>(
        &mut self,
        cx: &mut Context<'_>,
        hop: &mut S,
        counts: &Counts,
    ) -> Poll<io::Result<()>> {
        if self.unwritten.is_empty() {
            let Some((reply, _)) = self.replies.pop_front() else {
                ready!(Pin::new(hop).poll_flush(cx))?;
                return Poll::Pending;
            };
            counts.forth.fetch_add(reply.payload.len() as u64, Ordering::Relaxed);
            DatagramCodec.encode(reply, &mut self.unwritten).map_err(io::Error::other)?;
        }
        let written = ready!(Pin::new(hop).poll_write(cx, &self.unwritten))?;
        self.unwritten.advance(written);
        Poll::Ready(if written == 0 { Err(io::ErrorKind::WriteZero.into()) } else { Ok(()) })
    }

    fn flow(&mut self, number: u32, readers: &mut Readers) -> io::Result<&mut Flow> {
        if !self.flows.contains_key(&number) {
            if self.flows.len() >= FLOWS_MAX
                && let Some(quiet) = self.flows.iter().min_by_key(|(_, flow)| flow.used).map(|(number, _)| *number)
                && let Some(reader) = self.flows.remove(&quiet).and_then(|flow| flow.reader)
            {
                reader.abort();
            }
            let mut flow = Flow::new(connect(self.target)?)?;
            flow.watch(number, readers);
            self.flows.insert(number, flow);
        }
        self.flows.get_mut(&number).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Tells the client about a closed port, or ends the session if the next one can try another address.
    fn refused(&mut self, number: u32) -> Result<(), Ended> {
        if let Some((others, closed)) = &self.fallback
            && self.flows.get(&number).is_some_and(|flow| !flow.is_answered)
        {
            closed.note(self.target);
            if closed.is_any_worth_trying(others) {
                return Err(Ended::First(io::ErrorKind::ConnectionRefused.into()));
            }
        }
        self.queue(Datagram { flow: number | REFUSED, payload: Bytes::new() });
        Ok(())
    }

    fn queue(&mut self, reply: Datagram) {
        if let Some(room) = self.quota.reserve(reply.payload.len()) {
            self.replies.push_back((reply, room));
        }
    }
}

impl Flow {
    fn new(socket: std::net::UdpSocket) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let socket = Arc::new(UdpSocket::from_std(socket)?);
        Ok(Self { socket, used: Instant::now(), is_answered: false, reader: None })
    }

    fn watch(&mut self, number: u32, readers: &mut Readers) {
        // The extra byte reveals a datagram that was cut short.
        let state = (self.socket.clone(), vec![0_u8; DATAGRAM_BYTES_MAX + 1]);
        let received = stream::unfold(state, move |(socket, mut buffer)| async move {
            let length = socket.recv(&mut buffer).await;
            let payload = length.map(|length| Bytes::copy_from_slice(&buffer[..length]));
            Some(((number, payload), (socket, buffer)))
        });
        let (received, reader) = stream::abortable(received.boxed());
        readers.push(received);
        self.reader = Some(reader);
    }
}

/// Returns true if a call has failed only because an earlier packet met a closed port. Windows calls that a reset.
pub fn is_about_earlier_packet(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset)
}

fn connect(target: SocketAddr) -> io::Result<std::net::UdpSocket> {
    let any: SocketAddr = if target.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0_u16; 8], 0).into() };
    let socket = std::net::UdpSocket::bind(any)?;
    socket.connect(target)?;
    Ok(socket)
}
