//! TCP in this process. Each connection has a stack of its own, so that none can slow down another.

mod congestion;
mod queues;
mod sender;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use selvedge_proto::resume::BATCH_BYTES;
use smoltcp::iface::{Config, Interface, PollIngressSingleResult, SocketHandle, SocketSet};
use smoltcp::socket::tcp::{Socket, SocketBuffer, State};
use smoltcp::time::Instant;
use smoltcp::wire::{HardwareAddress, IPV4_HEADER_LEN, IPV6_HEADER_LEN, IpCidr, TCP_HEADER_LEN, TcpPacket};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuardRef};

use super::Header;
use super::fragments::MTU_MIN;
use super::pipe::Pipe;
use queues::Queues;
use sender::Sender;

/// The capacity that a queue of packets needs to hold the whole window of a remote peer.
pub const QUEUED_MAX: usize = 256;

/// What a program can send before it is processed, and the other way round.
const LOCAL_WINDOW_BYTES: usize = 512 << 10;
/// Allows 40 Mbit/s at a round-trip time of 50 ms.
const REMOTE_WINDOW_BYTES: usize = 256 << 10;
/// Longest sleep of an idle connection.
const IDLE: Duration = Duration::from_secs(60);
/// How long a remote peer has to complete the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval is long because each probe wakes a phone's radio.
const KEEP_ALIVE: Duration = Duration::from_secs(4 * 60);
/// How long a remote peer may leave data and probes unanswered.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// How long the last packet of a connection can be repeated.
const LINGER: Duration = Duration::from_secs(3);
/// Pause before a reset is repeated.
const RESET_INTERVAL: Duration = Duration::from_millis(1_200);

/// Where a stack's packets go.
pub trait Output: Sync {
    /// Sends IP packets in order, and empties the queue. The future may be dropped early.
    fn send(&self, packets: &mut VecDeque<Vec<u8>>) -> impl Future<Output = io::Result<()>> + Send;
}

/// The network between the stack and the program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Path {
    /// This machine's kernel, which needs neither congestion control nor timeouts.
    Local {
        /// Largest IP packet, in bytes.
        mtu: usize,
    },
    /// A network that loses packets, to a peer that may vanish.
    Remote {
        /// Largest IP packet, in bytes.
        mtu: usize,
    },
}

impl Path {
    /// The size of one connection's send and receive buffers together.
    pub const fn memory_bytes(self) -> usize {
        match self {
            Self::Local { .. } => 2 * LOCAL_WINDOW_BYTES,
            Self::Remote { .. } => 2 * REMOTE_WINDOW_BYTES,
        }
    }
}

/// Answers a packet as a machine without open ports does: with a reset.
pub async fn answer(output: &impl Output, packet: Vec<u8>, to: SocketAddr) -> io::Result<()> {
    let mut queues = Queues { mtu: MTU_MIN, received: VecDeque::from([packet]), sent: VecDeque::new() };
    interface(to, &mut queues).poll(Instant::ZERO, &mut queues, &mut SocketSet::new(Vec::new()));
    output.send(&mut queues.sent).await
}

/// A TCP stack with one connection.
pub struct Connection {
    to: SocketAddr,
    is_remote: bool,
    began: tokio::time::Instant,
    interface: Interface,
    sockets: SocketSet<'static>,
    socket: SocketHandle,
    queues: Queues,
    /// Only on a remote path.
    sender: Option<Sender>,
    /// When the sender has more to do, counted from `began`.
    sender_due: Option<Duration>,
}

impl Connection {
    /// Accepts the connection that the packet `first` begins. `to` must be a unicast address.
    pub fn new(to: SocketAddr, first: Vec<u8>, path: Path) -> Self {
        let (Path::Local { mtu } | Path::Remote { mtu }) = path;
        let is_remote = matches!(path, Path::Remote { .. });
        let mut queues = Queues { mtu, received: VecDeque::from([first]), sent: VecDeque::new() };
        let interface = interface(to, &mut queues);
        let buffer = || SocketBuffer::new(vec![0; path.memory_bytes() / 2]);
        let mut socket = Socket::new(buffer(), buffer());
        socket.set_ack_delay(None);
        // Fails only for port 0, to which nobody can connect.
        let _ = socket.listen(to);
        socket.set_nagle_enabled(false);
        socket.set_keep_alive(is_remote.then(|| KEEP_ALIVE.into()));
        let mut sockets = SocketSet::new(Vec::new());
        let socket = sockets.add(socket);
        let began = tokio::time::Instant::now();
        let headers = TCP_HEADER_LEN + if to.is_ipv4() { IPV4_HEADER_LEN } else { IPV6_HEADER_LEN };
        let sender = is_remote.then(|| Sender::new(mtu - headers));
        Self { to, is_remote, began, interface, sockets, socket, queues, sender, sender_due: None }
    }

    /// Moves bytes between the program and a stream until both have finished. If the connection ends before the program
    /// has closed its side, or times out, this cancels `broken`.
    ///
    /// Cancelling `broken` resets the connection: on a local path when the stream ends, and on a remote path at once, without
    /// sending buffered bytes. A remote connection may then linger for a few seconds, without its buffers and the stream.
    pub async fn drive(
        mut self,
        output: &impl Output,
        mut packets: mpsc::Receiver<Vec<u8>>,
        pipe: Pipe,
        broken: &CancellationToken,
    ) -> io::Result<()> {
        let Some(last) = self.carry(output, &mut packets, pipe, broken).await? else { return Ok(()) };
        let to = self.to;
        drop(self);
        timeout(LINGER, last.repeat(output, packets, to)).await.unwrap_or(Ok(()))
    }

    async fn carry(
        &mut self,
        output: &impl Output,
        packets: &mut mpsc::Receiver<Vec<u8>>,
        pipe: Pipe,
        broken: &CancellationToken,
    ) -> io::Result<Option<LastPacket>> {
        let Pipe(reader, writer) = &pipe;
        let mut unfinished = Some(broken.drop_guard_ref());
        let is_remote = self.is_remote;
        let mut reads = true;
        let mut writes = true;
        loop {
            let is_cut = is_remote && broken.is_cancelled();
            let socket = self.socket();
            // In LAST-ACK, smoltcp ignores window updates and duplicate ACKs.
            let defers_close = is_remote && socket.state() == State::CloseWait && socket.send_queue() > 0;
            if is_cut {
                socket.abort();
                self.queues.sent.clear();
            } else if !reads && !defers_close {
                socket.close();
            }
            let has_input = !self.queues.received.is_empty();
            self.poll();
            let state = self.socket().state();
            // Without input, only an abort or a timeout closes the socket.
            let is_reset = is_remote && state == State::Closed && (is_cut || !has_input);
            let lingers = is_reset || (is_remote && state == State::TimeWait);
            let last = self.queues.sent.back().filter(|_| lingers).cloned().map(|bytes| LastPacket { bytes, is_reset });
            if !self.queues.sent.is_empty() {
                tokio::select! {
                    biased;
                    () = broken.cancelled(), if is_remote && !lingers => continue,
                    sent = output.send(&mut self.queues.sent) => sent?,
                }
            }
            if is_reset {
                broken.cancel();
                return Ok(last);
            }
            let now = self.now();
            let delay = self.interface.poll_delay(now, &self.sockets);
            let delay = delay.map_or(IDLE, |delay| Duration::from_micros(delay.total_micros()));
            let delay = self.sender_due.map_or(delay, |due| delay.min(due.saturating_sub(self.began.elapsed())));
            let room = if reads { self.room() } else { 0 };
            let socket = self.socket();
            if matches!(state, State::CloseWait | State::LastAck | State::Closing | State::TimeWait) {
                unfinished.take().map(DropGuardRef::disarm);
            }
            // It listens again if the program gave up during the handshake.
            if !socket.is_open() || socket.is_listening() {
                if writes && unfinished.is_none() && socket.recv_queue() > 0 {
                    deliver_rest(socket, &pipe, broken).await?;
                }
                return Ok(last);
            }
            if writes && state != State::SynReceived && !socket.may_recv() {
                // The program has sent everything.
                writes = false;
                writer.close();
            }
            let received = if writes { socket.peek(BATCH_BYTES).unwrap_or_default() } else { &[] };
            tokio::select! {
                biased;
                packet = packets.recv() => {
                    let Some(packet) = packet else { return Ok(None) };
                    self.receive(packet);
                    for packet in std::iter::from_fn(|| packets.try_recv().ok()).take(QUEUED_MAX) {
                        self.receive(packet);
                    }
                }
                written = writer.write(received), if !received.is_empty() => match written {
                    Ok(count) => drop(self.socket().recv(|_| (count, ()))),
                    // Nobody reads it any more.
                    Err(_) => self.socket().abort(),
                },
                read = reader.take(room), if room > 0 => match &read[..] {
                    [] if broken.is_cancelled() => self.socket().abort(),
                    [] => reads = false,
                    // There is room for all of it.
                    bytes => drop(self.socket().send_slice(bytes)),
                },
                () = broken.cancelled(), if is_remote => {}
                () = sleep(delay) => {}
            }
        }
    }

    fn receive(&mut self, packet: Vec<u8>) {
        let now = self.began.elapsed();
        if self.sender.as_mut().is_none_or(|sender| sender.receive(&packet, now)) {
            self.queues.received.push_back(packet);
        }
    }

    /// How many bytes to take from the stream.
    fn room(&mut self) -> usize {
        let socket = self.socket();
        let free = if socket.may_send() { socket.send_capacity() - socket.send_queue() } else { 0 };
        self.sender.as_ref().map_or(free, |sender| sender.room(free))
    }

    fn poll(&mut self) {
        let now = self.now();
        while self.interface.poll_ingress_single(now, &mut self.queues, &mut self.sockets)
            != PollIngressSingleResult::None
        {}
        self.interface.poll(now, &mut self.queues, &mut self.sockets);
        // smoltcp 0.14 sends window probes without end if the peer acknowledges a FIN while its window stays closed.
        if self.queues.is_full() {
            self.queues.sent.clear();
            self.socket().abort();
            self.interface.poll(now, &mut self.queues, &mut self.sockets);
        }
        if self.is_remote {
            let socket = self.socket();
            let limit = if socket.state() == State::SynReceived { HANDSHAKE_TIMEOUT } else { SILENCE_TIMEOUT };
            socket.set_timeout(Some(limit.into()));
        }
        let is_open = self.socket().is_open();
        if let Some(sender) = &mut self.sender {
            let sent = &mut self.queues.sent;
            *sent = std::mem::take(sent).into_iter().filter_map(|packet| sender.take(packet)).collect();
            self.sender_due = if is_open { sender.send(self.began.elapsed(), sent) } else { None };
        }
    }

    fn socket(&mut self) -> &mut Socket<'static> {
        self.sockets.get_mut(self.socket)
    }

    fn now(&self) -> Instant {
        Instant::ZERO + smoltcp::time::Duration::from(self.began.elapsed())
    }
}

/// The reset or acknowledgement that ended a connection, which the network may have lost.
struct LastPacket {
    bytes: Vec<u8>,
    is_reset: bool,
}

impl LastPacket {
    async fn repeat(
        self,
        output: &impl Output,
        mut packets: mpsc::Receiver<Vec<u8>>,
        to: SocketAddr,
    ) -> io::Result<()> {
        loop {
            match timeout(RESET_INTERVAL, packets.recv()).await {
                Ok(None) => return Ok(()),
                Ok(Some(packet)) if is_syn_or_reset(&packet) => return Ok(()),
                // After lost data, the peer accepts only a reset with the sequence number that it has acknowledged.
                Ok(Some(packet)) if self.is_reset => answer(output, packet, to).await?,
                Err(_) if !self.is_reset => {}
                _ => output.send(&mut VecDeque::from([self.bytes.clone()])).await?,
            }
        }
    }
}

fn is_syn_or_reset(packet: &[u8]) -> bool {
    let segment = Header::parse(packet).and_then(|(_, segment)| TcpPacket::new_checked(segment).ok());
    segment.is_some_and(|segment| segment.syn() || segment.rst())
}

/// Passes on what a closed socket still holds: the program was told that all of it has arrived.
async fn deliver_rest(
    socket: &mut Socket<'static>,
    Pipe(reader, writer): &Pipe,
    broken: &CancellationToken,
) -> io::Result<()> {
    let mut rest = vec![0; socket.recv_queue()];
    if socket.recv_slice(&mut rest) != Ok(rest.len()) {
        broken.cancel();
        return Ok(());
    }
    // The application may not read until its answers, which nobody wants any more, are taken.
    let discard = async {
        while !reader.take(usize::MAX).await.is_empty() {}
        std::future::pending().await
    };
    tokio::select! {
        written = writer.write(&rest) => written.map(drop),
        () = discard => Ok(()),
    }
}

fn interface(address: SocketAddr, queues: &mut Queues) -> Interface {
    let mut config = Config::new(HardwareAddress::Ip);
    config.random_seed = rand::random();
    let mut interface = Interface::new(config, queues, Instant::ZERO);
    interface.update_ip_addrs(|addresses| {
        let prefix = if address.is_ipv4() { 32 } else { 128 };
        // There is place for one.
        let _ = addresses.push(IpCidr::new(address.ip().into(), prefix));
    });
    interface
}
