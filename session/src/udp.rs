//! Carries UDP packets in a session: all senders share it, and each local address is a flow of its own.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{SinkExt as _, StreamExt as _};
use parking_lot::Mutex;
use selvedge_proto::frame::{DATAGRAM_BYTES_MAX, Datagram, DatagramCodec};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::codec::{FramedRead, FramedWrite};
use tracing::debug;

/// Local addresses served by one front end; a new one replaces the one that has been idle longest.
pub const FLOWS_MAX: usize = 256;
/// Packets that wait in an [`Inbox`].
const QUEUED_MAX: usize = 64;
/// An [`Inbox`] without packets ends its session after this time.
const IDLE: Duration = Duration::from_secs(120);

/// Where packets of programs come from and go to.
pub trait Datagrams: Sync {
    /// Returns the length and the sender of the next packet.
    fn receive(&self, buffer: &mut [u8]) -> impl Future<Output = io::Result<(usize, SocketAddr)>> + Send;

    /// Delivers a packet.
    fn send(&self, payload: &[u8], to: SocketAddr) -> impl Future<Output = io::Result<()>> + Send;
}

/// Packets of programs that wait for their session.
pub struct Inbox(tokio::sync::Mutex<mpsc::Receiver<(SocketAddr, Vec<u8>)>>);

/// Fills an [`Inbox`].
pub struct Post(mpsc::Sender<(SocketAddr, Vec<u8>)>);

/// Creates a bounded queue for the packets of one session.
pub fn inbox() -> (Post, Inbox) {
    let (sender, receiver) = mpsc::channel(QUEUED_MAX);
    (Post(sender), Inbox(receiver.into()))
}

impl Inbox {
    /// Like [`Datagrams::receive`]; fails if programs have sent nothing for a long time.
    pub async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        let mut packets = self.0.lock().await;
        let (from, payload) = timeout(IDLE, packets.recv()).await?.ok_or(io::ErrorKind::UnexpectedEof)?;
        let length = payload.len().min(buffer.len());
        buffer[..length].copy_from_slice(&payload[..length]);
        Ok((length, from))
    }
}

impl Post {
    /// Drops the packet if too many are waiting, as a network would.
    pub fn deliver(&self, from: SocketAddr, payload: &[u8]) {
        let _ = self.0.try_send((from, payload.to_vec()));
    }

    /// Returns true if the session has ended.
    pub fn is_closed(&self) -> bool {
        self.0.is_closed()
    }
}

impl Datagrams for UdpSocket {
    async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        loop {
            match self.recv_from(buffer).await {
                Err(error) if selvedge_link::udp::is_about_earlier_packet(&error) => {}
                received => return received,
            }
        }
    }

    async fn send(&self, payload: &[u8], to: SocketAddr) -> io::Result<()> {
        self.send_to(payload, to).await.map(drop)
    }
}

/// Moves packets until the session ends. Both directions run at once: each end reads while it writes, so neither blocks
/// forever.
pub async fn carry<S: AsyncRead + AsyncWrite>(socket: &impl Datagrams, tunnel: S) -> io::Result<()> {
    let (reader, writer) = tokio::io::split(tunnel);
    let (mut reader, mut writer) = (FramedRead::new(reader, DatagramCodec), FramedWrite::new(writer, DatagramCodec));
    let flows = Mutex::new(Flows::default());
    let sending = async {
        let mut packet = vec![0; DATAGRAM_BYTES_MAX + 1];
        loop {
            let (len, from) = socket.receive(&mut packet).await?;
            if len > DATAGRAM_BYTES_MAX {
                continue;
            }
            let flow = flows.lock().of(from, Instant::now());
            let payload = Bytes::copy_from_slice(&packet[..len]);
            writer.send(Datagram { flow, payload }).await.map_err(io::Error::other)?;
        }
    };
    let receiving = async {
        while let Some(packet) = reader.next().await {
            let Datagram { flow, payload } = packet.map_err(io::Error::other)?;
            let to = flows.lock().address(flow, Instant::now());
            if let Some(to) = to
                && let Err(error) = socket.send(&payload, to).await
            {
                debug!(%error, "cannot deliver a packet");
            }
        }
        Ok(())
    };
    tokio::select! {
        ended = sending => ended,
        ended = receiving => ended,
    }
}

/// The local addresses of one session and their flow numbers. Numbers are not reused.
#[derive(Default)]
struct Flows {
    next: u32,
    by_address: BTreeMap<SocketAddr, u32>,
    by_number: BTreeMap<u32, (SocketAddr, Instant)>,
}

impl Flows {
    fn of(&mut self, address: SocketAddr, now: Instant) -> u32 {
        if let Some(&number) = self.by_address.get(&address) {
            self.by_number.insert(number, (address, now));
            return number;
        }
        if self.by_number.len() >= FLOWS_MAX
            && let Some((&quiet, &(whose, _))) = self.by_number.iter().min_by_key(|(_, (_, used))| *used)
        {
            self.by_number.remove(&quiet);
            self.by_address.remove(&whose);
        }
        let number = self.next;
        self.next = self.next.wrapping_add(1);
        self.by_address.insert(address, number);
        self.by_number.insert(number, (address, now));
        number
    }

    /// `None` if the flow has been replaced.
    fn address(&mut self, number: u32, now: Instant) -> Option<SocketAddr> {
        let (address, used) = self.by_number.get_mut(&number)?;
        *used = now;
        Some(*address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_flow_replaces_the_one_that_has_been_idle_longest() {
        let mut flows = Flows::default();
        let begun = Instant::now();
        let address = |port: usize| SocketAddr::from(([127, 0, 0, 1], 1_000 + port as u16));
        let at = |n: usize| begun + Duration::from_millis(n as u64);
        let numbers: Vec<u32> = (0..FLOWS_MAX).map(|n| flows.of(address(n), at(n))).collect();
        assert_eq!(flows.of(address(0), at(1_000)), numbers[0], "an address keeps its flow");
        let new = flows.of(address(FLOWS_MAX), at(1_001));
        assert!(!numbers.contains(&new));
        assert_eq!(flows.address(numbers[1], at(1_002)), None);
        assert_eq!(flows.address(numbers[0], at(1_002)), Some(address(0)));
        assert_ne!(flows.of(address(1), at(1_003)), numbers[1], "late answers to the old flow reach nobody else");
        assert_eq!((flows.by_number.len(), flows.by_address.len()), (FLOWS_MAX, FLOWS_MAX));
    }
}
