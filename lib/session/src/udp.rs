//! Carries UDP packets in a session, in which each local address is a flow of its own.
//!
//! This side has no idle timeout: the connector knows the application's, and ends the session.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures::{SinkExt as _, StreamExt as _};
use parking_lot::Mutex;
use selvedge_link::copy::{Counts, Ended, Limits};
use selvedge_link::udp::{FLOWS_MAX, Quota, REFUSED, Reservation};
use selvedge_proto::frame::{DATAGRAM_BYTES_MAX, Datagram, DatagramCodec, Transport};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio_util::codec::{FramedRead, FramedWrite};
use tracing::debug;

use crate::{Client, Error, Tunnel, attempt};

/// How long packets are refused before a broker is asked again.
const REFUSED_FOR: Duration = Duration::from_secs(1);

impl Client {
    /// Opens one UDP session for a program, whose name policies may ask for.
    pub async fn open_udp(&self, program: Option<&str>, host: &str, port: u16) -> Result<Tunnel, Error> {
        attempt::open(self, host, port, Transport::Udp, program, None).await
    }
}

/// The local address that programs send to.
pub trait Port: Sync {
    /// Delivers a reply.
    fn send(&self, payload: &[u8], to: SocketAddr) -> impl Future<Output = io::Result<()>> + Send;

    /// Tells a sender that the port is closed.
    fn refuse(&self, sender: SocketAddr) -> impl Future<Output = ()> + Send;
}

impl Port for UdpSocket {
    async fn send(&self, payload: &[u8], to: SocketAddr) -> io::Result<()> {
        self.send_to(payload, to).await.map(drop)
    }

    /// An ordinary socket cannot send ICMP errors.
    async fn refuse(&self, sender: SocketAddr) {
        debug!(%sender, "datagram refused");
    }
}

/// The sender, the payload, and its share of the queue's bytes.
type Queued = (SocketAddr, Vec<u8>, Reservation);

/// Packets of programs that wait for their session.
pub struct Inbox(mpsc::Receiver<Queued>);

/// Fills an [`Inbox`].
pub struct Post(mpsc::Sender<Queued>, Quota);

/// Creates a bounded queue for the packets of one session.
pub fn inbox() -> (Post, Inbox) {
    let (sender, receiver) = mpsc::channel(Quota::DATAGRAMS_MAX);
    (Post(sender, Quota::default()), Inbox(receiver))
}

impl Inbox {
    /// Returns the next packet and its sender; none once the [`Post`] is gone. **Cancel safety:** safe.
    pub async fn receive(&mut self) -> Option<(SocketAddr, Vec<u8>)> {
        self.0.recv().await.map(|(from, payload, _)| (from, payload))
    }

    /// Returns true if no packet is waiting.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Post {
    /// Drops the packet if it is too large or too many are waiting, as a network would.
    pub fn deliver(&self, from: SocketAddr, payload: Vec<u8>) {
        if payload.len() <= DATAGRAM_BYTES_MAX
            && let Some(room) = self.1.reserve(payload.len())
        {
            // Fails only if the session has ended.
            let _ = self.0.try_send((from, payload, room));
        }
    }

    /// Returns true if the session has ended.
    pub fn is_closed(&self) -> bool {
        self.0.is_closed()
    }
}

/// Moves packets until the session or the inbox ends. Both directions run at once: each end reads while it writes, so neither
/// blocks forever.
pub async fn carry<S: AsyncRead + AsyncWrite>(port: &impl Port, mut inbox: Inbox, tunnel: S) -> io::Result<()> {
    let (reader, writer) = tokio::io::split(tunnel);
    let (mut reader, mut writer) = (FramedRead::new(reader, DatagramCodec), FramedWrite::new(writer, DatagramCodec));
    let flows = Mutex::new(Flows::default());
    let sending = async {
        while let Some((from, payload)) = inbox.receive().await {
            let flow = flows.lock().of(from, Instant::now());
            writer.send(Datagram { flow, payload: payload.into() }).await.map_err(io::Error::other)?;
        }
        Ok(())
    };
    let receiving = async {
        while let Some(packet) = reader.next().await {
            let Datagram { flow, payload } = packet.map_err(io::Error::other)?;
            let Some(to) = flows.lock().address(flow & !REFUSED, Instant::now()) else { continue };
            if flow & REFUSED != 0 {
                port.refuse(to).await;
            } else if let Err(error) = port.send(&payload, to).await {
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

/// The same with sockets on this machine in the place of a connector.
pub async fn carry_direct(
    port: &impl Port,
    inbox: Inbox,
    to: SocketAddr,
    counts: &Counts,
    limits: Limits<'_>,
) -> Ended {
    let (mut near, mut far) = tokio::io::duplex(DATAGRAM_BYTES_MAX);
    let mut sockets = selvedge_link::udp::Flows::new(to);
    let carrying = async {
        carry(port, inbox, &mut near).await?;
        near.shutdown().await
    };
    tokio::select! {
        Err(error) = carrying => Ended::Second(error),
        ended = sockets.pump(&mut far, counts, limits) => ended,
    }
}

/// Answers as a closed port does, for a moment.
pub async fn refuse(port: &impl Port, mut inbox: Inbox) {
    let refusing = async {
        while let Some((from, _)) = inbox.receive().await {
            port.refuse(from).await;
        }
    };
    tokio::select! {
        () = refusing => {}
        () = tokio::time::sleep(REFUSED_FOR) => {}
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
        self.next = (self.next + 1) % REFUSED;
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

    /// Collects replies, and `None` for refusals.
    impl Port for mpsc::Sender<Option<Vec<u8>>> {
        async fn send(&self, payload: &[u8], _: SocketAddr) -> io::Result<()> {
            self.try_send(Some(payload.to_vec())).map_err(io::Error::other)
        }

        async fn refuse(&self, _: SocketAddr) {
            self.try_send(None).unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_waits_for_its_session_and_replies_arrive_an_hour_later() {
        let (post, inbox) = inbox();
        for _ in 0..500 {
            post.deliver(([127, 0, 0, 1], 1_000).into(), vec![0; 1_400]);
        }
        let (port, mut replies) = mpsc::channel::<Option<Vec<u8>>>(1);
        let (near, far) = tokio::io::duplex(1_024);
        tokio::spawn(async move { carry(&port, inbox, near).await });
        let mut connector = tokio_util::codec::Framed::new(far, DatagramCodec);
        for _ in 0..500 {
            assert_eq!(connector.next().await.unwrap().unwrap().flow, 0);
        }
        tokio::time::sleep(Duration::from_secs(3_600)).await;
        for (flow, expected) in [(0, Some(Vec::new())), (REFUSED, None)] {
            connector.send(Datagram { flow, payload: bytes::Bytes::new() }).await.unwrap();
            assert_eq!(replies.recv().await, Some(expected));
        }
    }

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
