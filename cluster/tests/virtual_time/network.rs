//! A network in memory whose links can be cut or limited. Peers name themselves in the first bytes of a connection, not by TLS.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_cluster::{Handshake, Link, Listener, Steps, Stream, Transport, broker_id};
use selvedge_proto::identity::Peer;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::brokers::TRUST_DOMAIN;

const LATENCY: Duration = Duration::from_millis(1);
const BUFFER_BYTES: usize = 64 << 10;
/// Connections that wait to be accepted; further ones are refused.
const BACKLOG: usize = 128;

/// Bytes that a limited link sends at a time, as in one TLS record.
const RECORD_BYTES: usize = 16 << 10;
/// Certificates need more than one packet.
const CERTIFICATE: [u8; 2_000] = [0; 2_000];

/// What a link carries in each direction.
#[derive(Clone, Copy)]
pub struct Shape {
    pub latency: Duration,
    /// Shared by all connections, first come first served.
    pub bytes_per_second: usize,
    /// Unacknowledged bytes of one connection.
    pub window: usize,
    /// A connection that sends more at once waits until the limit is lifted.
    pub packet_bytes_max: usize,
}

impl Shape {
    pub const FAST: Self =
        Self { latency: LATENCY, bytes_per_second: usize::MAX, window: 4 * BUFFER_BYTES, packet_bytes_max: usize::MAX };
}

/// All links of a cluster. Clones share them.
#[derive(Clone, Default)]
pub struct Network {
    ports: Arc<Mutex<BTreeMap<String, Port>>>,
    /// The directions that are cut, by node.
    cuts: watch::Sender<BTreeSet<(u64, u64)>>,
    shapes: watch::Sender<BTreeMap<(u64, u64), Shape>>,
    /// For each direction: the bytes sent so far, and when its queue is empty.
    traffic: Arc<Mutex<BTreeMap<(u64, u64), Traffic>>>,
}

type Traffic = (usize, Option<Instant>);

#[derive(Clone)]
struct Port {
    node: u64,
    backlog: mpsc::Sender<DuplexStream>,
}

impl Network {
    /// The transport of a broker that listens at an address.
    pub fn attach(&self, node: u64, address: &str) -> Arc<dyn Transport> {
        Arc::new(Interface { network: self.clone(), node, address: address.to_owned() })
    }

    /// Holds back everything between one broker and all others, or lets it through again.
    pub fn isolate(&self, node: u64, cut: bool) {
        self.ports.lock().values().for_each(|other| self.sever(node, other.node, cut));
    }

    /// Holds back everything between two brokers, or lets it through again.
    pub fn sever(&self, one: u64, other: u64, cut: bool) {
        for direction in [(one, other), (other, one)] {
            self.cuts.send_if_modified(|cuts| if cut { cuts.insert(direction) } else { cuts.remove(&direction) });
        }
    }

    /// Limits the link between two brokers.
    pub fn shape(&self, one: u64, other: u64, shape: Shape) {
        self.shapes.send_modify(|shapes| shapes.extend([((one, other), shape), ((other, one), shape)]));
    }

    /// The bytes that one broker has sent to another.
    pub fn bytes(&self, from: u64, to: u64) -> usize {
        self.traffic.lock().get(&(from, to)).map_or(0, |(bytes, _)| *bytes)
    }

    fn shape_of(&self, direction: (u64, u64)) -> Shape {
        self.shapes.borrow().get(&direction).copied().unwrap_or(Shape::FAST)
    }

    /// Carries one direction of a connection. Data waits during a cut, as it does when TCP retransmits.
    async fn carry(
        self,
        direction: (u64, u64),
        mut from: ReadHalf<DuplexStream>,
        mut to: WriteHalf<DuplexStream>,
    ) -> io::Result<()> {
        let (packets, mut in_flight) = mpsc::channel::<(Instant, Vec<u8>)>(BACKLOG);
        let mut send = async move |network: &Self| {
            // When each packet is acknowledged, and its size.
            let mut window = VecDeque::<(Instant, usize)>::new();
            let mut buffer = vec![0; RECORD_BYTES];
            loop {
                let read = from.read(&mut buffer).await?;
                while window.iter().map(|(_, bytes)| bytes).sum::<usize>() + read > network.shape_of(direction).window {
                    tokio::time::sleep_until(window.pop_front().unwrap().0).await;
                }
                window.retain(|(acknowledged, _)| *acknowledged > Instant::now());
                let arrives = network.transmit(direction, read).await;
                window.push_back((arrives + network.shape_of(direction).latency, read));
                packets.send((arrives, buffer[..read].to_vec())).await.map_err(io::Error::other)?;
                if read == 0 {
                    return io::Result::Ok(());
                }
            }
        };
        let deliver = async {
            while let Some((arrives, bytes)) = in_flight.recv().await.filter(|(_, bytes)| !bytes.is_empty()) {
                tokio::time::sleep_until(arrives).await;
                to.write_all(&bytes).await?;
            }
            to.shutdown().await
        };
        tokio::try_join!(send(&self), deliver).map(drop)
    }

    /// Waits until bytes can pass, and returns when they arrive.
    async fn transmit(&self, direction: (u64, u64), bytes: usize) -> Instant {
        let fits = |shapes: &BTreeMap<_, Shape>| shapes.get(&direction).is_none_or(|it| bytes <= it.packet_bytes_max);
        drop(self.shapes.subscribe().wait_for(fits).await);
        drop(self.cuts.subscribe().wait_for(|cuts| !cuts.contains(&direction)).await);
        let shape = self.shape_of(direction);
        let mut traffic = self.traffic.lock();
        let (total, free) = traffic.entry(direction).or_default();
        *total += bytes;
        let sending = Duration::from_micros((bytes * 1_000_000 / shape.bytes_per_second) as u64);
        *free.insert((*free).max(Some(Instant::now())).unwrap() + sending) + shape.latency
    }
}

struct Interface {
    network: Network,
    node: u64,
    address: String,
}

#[tonic::async_trait]
impl Transport for Interface {
    async fn listen(&self) -> io::Result<Box<dyn Listener>> {
        let (backlog, incoming) = mpsc::channel(BACKLOG);
        self.network.ports.lock().insert(self.address.clone(), Port { node: self.node, backlog });
        Ok(Box::new(Acceptor { node: self.node, incoming }))
    }

    async fn connect(&self, address: &str) -> io::Result<Link> {
        self.secure(self.open(address).await?, address).await
    }

    fn steps(&self) -> Option<&dyn Steps> {
        // No seed controls the choice of a relay for a detour; among three brokers there is only one.
        (self.network.ports.lock().len() == 3).then_some(self)
    }
}

#[tonic::async_trait]
impl Steps for Interface {
    async fn open(&self, address: &str) -> io::Result<Box<dyn Stream>> {
        let port = self.network.ports.lock().get(address).cloned().ok_or(io::ErrorKind::ConnectionRefused)?;
        tokio::time::sleep(2 * self.network.shape_of((self.node, port.node)).latency).await;
        let (client, near) = duplex(BUFFER_BYTES);
        let (server, far) = duplex(BUFFER_BYTES);
        port.backlog.try_send(server).map_err(|_| io::ErrorKind::ConnectionRefused)?;
        let (near_read, near_write) = split(near);
        let (far_read, far_write) = split(far);
        tokio::spawn(self.network.clone().carry((self.node, port.node), near_read, far_write));
        tokio::spawn(self.network.clone().carry((port.node, self.node), far_read, near_write));
        Ok(Box::new(client))
    }

    async fn secure(&self, stream: Box<dyn Stream>, _address: &str) -> io::Result<Link> {
        handshake(self.node, stream).await
    }
}

struct Acceptor {
    node: u64,
    incoming: mpsc::Receiver<DuplexStream>,
}

#[tonic::async_trait]
impl Listener for Acceptor {
    async fn accept(&mut self) -> io::Result<Handshake> {
        let stream = self.incoming.recv().await.expect("no other broker takes the address of a running one");
        Ok(Box::pin(handshake(self.node, Box::new(stream))))
    }
}

async fn handshake(node: u64, mut stream: Box<dyn Stream>) -> io::Result<Link> {
    stream.write_u64(node).await?;
    stream.write_all(&CERTIFICATE).await?;
    stream.flush().await?;
    let other = stream.read_u64().await?;
    stream.read_exact(&mut [0; CERTIFICATE.len()]).await?;
    let id = broker_id(TRUST_DOMAIN, other).map_err(io::Error::other)?;
    let peer = Peer {
        id,
        serial: other.to_string(),
        spki_sha256: [0; 32],
        issued_ms: u64::MAX,
        not_after_ms: u64::MAX,
        authority: 0,
    };
    Ok(Link { stream, peer })
}
