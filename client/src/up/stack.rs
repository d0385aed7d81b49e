//! TCP in this process. Each connection has a stack of its own, so that none can slow down another.

use std::collections::VecDeque;
use std::net::SocketAddr;

use std::time::Duration;

use selvedge_proto::resume::BATCH_BYTES;
use smoltcp::iface::{Config, Interface, SocketHandle, SocketSet};
use smoltcp::phy::{self, Checksum, DeviceCapabilities, Medium};
use smoltcp::socket::tcp::{Socket, SocketBuffer, State};
use smoltcp::time::Instant;
use smoltcp::wire::{HardwareAddress, IpCidr};
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuardRef};
use tun_rs::AsyncDevice;

use super::MTU;
use super::pipe::Pipe;

/// What a program can send before it is processed, and the other way round.
const WINDOW_BYTES: usize = 512 << 10;
/// Longest sleep of an idle connection.
const IDLE: Duration = Duration::from_secs(60);

/// Answers a packet as a machine without open ports does: with a reset.
pub(super) async fn answer(device: &AsyncDevice, packet: Vec<u8>, to: SocketAddr) -> std::io::Result<()> {
    let mut connection = Connection::new(to, packet);
    connection.sockets = SocketSet::new(Vec::new());
    connection.poll();
    connection.flush(device).await
}

/// A TCP stack with one connection.
pub(super) struct Connection {
    interface: Interface,
    sockets: SocketSet<'static>,
    socket: SocketHandle,
    queues: Queues,
}

impl Connection {
    pub(super) fn new(to: SocketAddr, first: Vec<u8>) -> Self {
        let mut queues = Queues { received: VecDeque::from([first]), sent: VecDeque::new() };
        let mut config = Config::new(HardwareAddress::Ip);
        config.random_seed = rand::random();
        let mut interface = Interface::new(config, &mut queues, Instant::now());
        interface.update_ip_addrs(|addresses| {
            let prefix = if to.is_ipv4() { 32 } else { 128 };
            // There is place for one.
            let _ = addresses.push(IpCidr::new(to.ip().into(), prefix));
        });
        let buffer = || SocketBuffer::new(vec![0; WINDOW_BYTES]);
        let mut socket = Socket::new(buffer(), buffer());
        socket.set_nagle_enabled(false);
        socket.set_ack_delay(None);
        // Fails only for port 0, to which nobody can connect.
        let _ = socket.listen(to);
        let mut sockets = SocketSet::new(Vec::new());
        let socket = sockets.add(socket);
        Self { interface, sockets, socket, queues }
    }

    fn socket(&mut self) -> &mut Socket<'static> {
        self.sockets.get_mut(self.socket)
    }

    fn poll(&mut self) {
        self.interface.poll(Instant::now(), &mut self.queues, &mut self.sockets);
    }

    /// Delivers what the stack has sent.
    async fn flush(&mut self, device: &AsyncDevice) -> std::io::Result<()> {
        while let Some(packet) = self.queues.sent.pop_front() {
            device.send(&packet).await?;
        }
        Ok(())
    }

    /// Moves bytes between the program and a stream until both have finished. If the stream ends after `broken`, the
    /// connection is reset. If the connection ends before the program has closed its side, this cancels `broken`.
    pub(super) async fn drive(
        mut self,
        device: &AsyncDevice,
        mut packets: mpsc::Receiver<Vec<u8>>,
        Pipe(reader, writer): Pipe,
        broken: &CancellationToken,
    ) -> std::io::Result<()> {
        let mut unfinished = Some(broken.drop_guard_ref());
        let (mut reads, mut writes) = (true, true);
        loop {
            self.poll();
            self.flush(device).await?;
            let delay = self.interface.poll_delay(Instant::now(), &self.sockets);
            let delay = delay.map_or(IDLE, |delay| Duration::from_micros(delay.total_micros()));
            let socket = self.socket();
            if matches!(socket.state(), State::CloseWait | State::LastAck | State::Closing | State::TimeWait) {
                unfinished.take().map(DropGuardRef::disarm);
            }
            // It listens again if the program gave up during the handshake.
            if !socket.is_open() || socket.is_listening() {
                if writes && unfinished.is_none() && socket.recv_queue() > 0 {
                    // The program was told that all of this has arrived.
                    let mut rest = vec![0; socket.recv_queue()];
                    if socket.recv_slice(&mut rest) == Ok(rest.len()) {
                        // The application may not read until its answers, which nobody wants any more, are taken.
                        let discard = async {
                            while !reader.take(usize::MAX).await.is_empty() {}
                            std::future::pending().await
                        };
                        tokio::select! {
                            written = writer.write(&rest) => written.map(drop)?,
                            () = discard => {}
                        }
                    } else {
                        broken.cancel();
                    }
                }
                return Ok(());
            }
            let has_begun = socket.state() != State::SynReceived;
            if writes && has_begun && !socket.may_recv() {
                // The program has sent everything.
                writes = false;
                writer.close();
            }
            let room = if reads && socket.may_send() { socket.send_capacity() - socket.send_queue() } else { 0 };
            let received = if writes { socket.peek(BATCH_BYTES).unwrap_or_default() } else { &[] };
            tokio::select! {
                biased;
                packet = packets.recv() => {
                    let Some(packet) = packet else { return Ok(()) };
                    self.queues.received.push_back(packet);
                    while let Ok(packet) = packets.try_recv() {
                        self.queues.received.push_back(packet);
                    }
                }
                written = writer.write(received), if !received.is_empty() => match written {
                    Ok(count) => drop(self.socket().recv(|_| (count, ()))),
                    // Nobody reads it any more.
                    Err(_) => self.socket().abort(),
                },
                read = reader.take(room), if room > 0 => match &read[..] {
                    [] => {
                        reads = false;
                        if broken.is_cancelled() { self.socket().abort() } else { self.socket().close() }
                    }
                    // There is room for all of it.
                    bytes => drop(self.socket().send_slice(bytes)),
                },
                () = tokio::time::sleep(delay) => {}
            }
        }
    }
}

/// Packets between the stack and the device.
struct Queues {
    received: VecDeque<Vec<u8>>,
    sent: VecDeque<Vec<u8>>,
}

struct Received(Vec<u8>);

struct Sent<'a>(&'a mut VecDeque<Vec<u8>>);

impl phy::RxToken for Received {
    fn consume<R, F: FnOnce(&[u8]) -> R>(self, take: F) -> R {
        take(&self.0)
    }
}

impl phy::TxToken for Sent<'_> {
    fn consume<R, F: FnOnce(&mut [u8]) -> R>(self, length: usize, fill: F) -> R {
        let mut packet = vec![0; length];
        let result = fill(&mut packet);
        self.0.push_back(packet);
        result
    }
}

impl phy::Device for Queues {
    type RxToken<'a> = Received;
    type TxToken<'a> = Sent<'a>;

    fn receive(&mut self, _: Instant) -> Option<(Received, Sent<'_>)> {
        let packet = self.received.pop_front()?;
        Some((Received(packet), Sent(&mut self.sent)))
    }

    fn transmit(&mut self, _: Instant) -> Option<Sent<'_>> {
        Some(Sent(&mut self.sent))
    }

    fn capabilities(&self) -> DeviceCapabilities {
        let mut capabilities = DeviceCapabilities::default();
        (capabilities.medium, capabilities.max_transmission_unit) = (Medium::Ip, usize::from(MTU));
        // Packets from the kernel have not been damaged on their way.
        (capabilities.checksum.tcp, capabilities.checksum.ipv4) = (Checksum::Tx, Checksum::Tx);
        capabilities
    }
}

#[cfg(test)]
mod tests {
    use super::super::packet::{Packet, Protocol, datagram};
    use super::*;

    #[test]
    fn fuzz_packets() {
        let tcp = |flags: u8| {
            let ip = b"\x45\0\0\x2c\0\0\x40\0\x40\x06\0\0\x0a\0\0\x01\x0a\0\0\x02";
            [&ip[..], b"\x12\x67\0\x50\0\0\0\x01\0\0\0\0\x60", &[flags], b"\xff\xff\0\0\0\0\x02\x04\x05\xb4"].concat()
        };
        let udp = datagram("[fd00::1]:4711".parse().unwrap(), "[fd00::2]:53".parse().unwrap(), b"hello").unwrap();
        let echo = b"\x45\0\0\x1c\0\0\x40\0\x40\x01\0\0\x0a\0\0\x01\x0a\0\0\x02\x08\0\0\0\0\x01\0\x01";
        let seeds = [selvedge_fuzz::joined(&[tcp(2), tcp(16), tcp(17)]), selvedge_fuzz::joined(&[&udp[..], echo])];
        selvedge_fuzz::run(&seeds, |input| {
            let mut connection: Option<Connection> = None;
            for bytes in selvedge_fuzz::parts(input) {
                let Some(Packet { from, to, protocol }) = Packet::parse(bytes) else { continue };
                if let Protocol::Udp(payload) = protocol {
                    let answer = datagram(to, from, payload).unwrap();
                    assert_eq!(Packet::parse(&answer).map(|it| (it.from, it.to)), Some((to, from)));
                    continue;
                }
                match &mut connection {
                    Some(connection) => connection.queues.received.push_back(bytes.to_vec()),
                    None => connection = Some(Connection::new(to, bytes.to_vec())),
                }
                connection.iter_mut().for_each(Connection::poll);
            }
        });
    }
}
