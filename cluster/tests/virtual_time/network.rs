//! A network in memory whose links can be cut. Peers name themselves in the first bytes of a connection, not by TLS.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_cluster::{Handshake, Link, Listener, Steps, Stream, Transport, broker_id};
use selvedge_proto::identity::Peer;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::sync::{mpsc, watch};

use crate::brokers::TRUST_DOMAIN;

const LATENCY: Duration = Duration::from_millis(1);
const BUFFER_BYTES: usize = 64 << 10;
/// Connections that wait to be accepted; further ones are refused.
const BACKLOG: usize = 128;

/// All links of a cluster. Clones share them.
#[derive(Clone, Default)]
pub struct Network {
    ports: Arc<Mutex<BTreeMap<String, Port>>>,
    /// The directions that are cut, by node.
    cuts: watch::Sender<BTreeSet<(u64, u64)>>,
}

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

    /// Carries one direction of a connection. Data waits during a cut, as it does when TCP retransmits.
    async fn carry(
        self,
        direction: (u64, u64),
        mut from: ReadHalf<DuplexStream>,
        mut to: WriteHalf<DuplexStream>,
    ) -> io::Result<()> {
        let mut cuts = self.cuts.subscribe();
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            let read = from.read(&mut buffer).await?;
            tokio::time::sleep(LATENCY).await;
            cuts.wait_for(|cuts| !cuts.contains(&direction)).await.map_err(io::Error::other)?;
            if read == 0 {
                return to.shutdown().await;
            }
            to.write_all(&buffer[..read]).await?;
        }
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
        tokio::time::sleep(LATENCY).await;
        let port = self.network.ports.lock().get(address).cloned().ok_or(io::ErrorKind::ConnectionRefused)?;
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
    stream.flush().await?;
    let other = stream.read_u64().await?;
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
