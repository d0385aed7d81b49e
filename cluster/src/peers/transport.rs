//! Transport between brokers: connections whose other end has proven its identity.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use rustls_pki_types::ServerName;
use selvedge_proto::http2::Collected;
use selvedge_proto::identity::{Anchors, Peer as PeerIdentity};
use selvedge_proto::incoming::Incoming;
use selvedge_proto::outbound::race;
use selvedge_proto::places::Places;
use selvedge_proto::{congestion, tls};
use tokio::io::{AsyncRead, AsyncWrite, BufReader, BufWriter};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::metrics::PEER_REFUSED_TOTAL;
use crate::peers::listen::HANDSHAKES_MAX;
use crate::peers::trusted::while_trusted;

/// Connections from one host that have not proven an identity; further ones are closed at once, so that other hosts can
/// still connect.
const UNPROVEN_PER_HOST_MAX: usize = HANDSHAKES_MAX / 2;
/// Bytes read from a connection at a time; TLS alone would read 4 KiB.
const READ_BYTES: usize = 64 << 10;
/// Bytes written to a connection at a time; otherwise the few bytes before a message would wake the other side
/// separately.
const WRITE_BYTES: usize = 64 << 10;

/// The byte stream of a connection.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A connection whose other end has proven its identity.
pub struct Link {
    /// Its byte stream.
    pub stream: Box<dyn Stream>,
    /// Identity of the other end.
    pub peer: PeerIdentity,
}

/// An accepted connection; completes once the other end has proven its identity.
pub type Handshake = BoxFuture<'static, io::Result<Link>>;

/// Accepts connections.
#[tonic::async_trait]
pub trait Listener: Send + 'static {
    /// Accepts the next connection, which has proven nothing yet.
    ///
    /// **Cancel safety**: no connection is lost.
    async fn accept(&mut self) -> io::Result<Handshake>;
}

/// Opens and accepts connections between brokers. [`Tls`] in a real cluster.
#[tonic::async_trait]
pub trait Transport: Send + Sync + 'static {
    /// Starts listening; called once, on the runtime that serves.
    async fn listen(&self) -> io::Result<Box<dyn Listener>>;

    /// Dials an address; the link says which broker answered.
    async fn connect(&self, address: &str) -> io::Result<Link>;

    /// The two steps of [`Transport::connect`], if different brokers can take them.
    fn steps(&self) -> Option<&dyn Steps> {
        None
    }
}

/// Connecting in two steps, so that one broker can open a connection and another prove its identity over it.
#[tonic::async_trait]
pub trait Steps: Send + Sync {
    /// Opens a connection on which nothing is proven yet.
    async fn open(&self, address: &str) -> io::Result<Box<dyn Stream>>;

    /// Authenticates both ends of a connection to an address.
    async fn secure(&self, stream: Box<dyn Stream>, address: &str) -> io::Result<Link>;
}

/// Mutual TLS over TCP.
pub struct Tls {
    listener: Mutex<Option<Incoming>>,
    server: Arc<rustls::ServerConfig>,
    client: Arc<rustls::ClientConfig>,
    anchors: Arc<Anchors>,
}

impl Tls {
    /// Accepts from `listener`, with `selvedge_proto::tls::peer_server` and `peer_client`. The latter accepts any broker;
    /// which one it is gets checked after each handshake. Open connections follow changes of `anchors`.
    pub fn shared(
        listener: Incoming,
        server: Arc<rustls::ServerConfig>,
        client: Arc<rustls::ClientConfig>,
        anchors: Arc<Anchors>,
    ) -> Arc<dyn Transport> {
        Arc::new(Self { listener: Mutex::new(Some(listener)), server, client, anchors })
    }
}

#[tonic::async_trait]
impl Transport for Tls {
    async fn listen(&self) -> io::Result<Box<dyn Listener>> {
        let listener = self.listener.lock().take();
        let tcp = listener.ok_or_else(|| io::Error::other("the peer listener is already in use"))?;
        let acceptor = TlsAcceptor::from(self.server.clone());
        Ok(Box::new(TlsListener { tcp, acceptor, anchors: self.anchors.clone(), unproven: Places::default() }))
    }

    async fn connect(&self, address: &str) -> io::Result<Link> {
        Ok(while_trusted(connect(&self.client, address).await?, self.anchors.clone()))
    }

    fn steps(&self) -> Option<&dyn Steps> {
        Some(self)
    }
}

#[tonic::async_trait]
impl Steps for Tls {
    async fn open(&self, address: &str) -> io::Result<Box<dyn Stream>> {
        Ok(Box::new(open(address).await?))
    }

    async fn secure(&self, stream: Box<dyn Stream>, address: &str) -> io::Result<Link> {
        Ok(while_trusted(secure(&self.client, stream, address).await?, self.anchors.clone()))
    }
}

/// Dials, but does not listen.
pub(crate) struct DialOnly(pub(crate) Arc<rustls::ClientConfig>);

#[tonic::async_trait]
impl Transport for DialOnly {
    async fn listen(&self) -> io::Result<Box<dyn Listener>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn connect(&self, address: &str) -> io::Result<Link> {
        connect(&self.0, address).await
    }
}

async fn connect(client: &Arc<rustls::ClientConfig>, address: &str) -> io::Result<Link> {
    secure(client, open(address).await?, address).await
}

async fn open(address: &str) -> io::Result<TcpStream> {
    let tcp = race::connect(address, None).await?;
    congestion::request_bbr(&tcp);
    tcp.set_nodelay(true)?;
    Ok(tcp)
}

async fn secure(client: &Arc<rustls::ClientConfig>, tcp: impl Stream + 'static, address: &str) -> io::Result<Link> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let name =
        ServerName::try_from(host.to_owned()).map_err(|_| io::Error::other(format!("`{host}` is not a host name")))?;
    let stream = TlsConnector::from(client.clone()).connect(name, BufReader::with_capacity(READ_BYTES, tcp)).await?;
    let peer = tls::peer_of(stream.get_ref().1).map_err(io::Error::other)?;
    Ok(Link { stream: Box::new(Collected(BufWriter::with_capacity(WRITE_BYTES, stream))), peer })
}

struct TlsListener {
    tcp: Incoming,
    acceptor: TlsAcceptor,
    anchors: Arc<Anchors>,
    unproven: Places<IpAddr>,
}

#[tonic::async_trait]
impl Listener for TlsListener {
    async fn accept(&mut self) -> io::Result<Handshake> {
        let (tcp, place) = loop {
            let (tcp, from) = self.tcp.accept().await?;
            match self.unproven.take(from.ip().to_canonical(), UNPROVEN_PER_HOST_MAX) {
                Some(place) => break (tcp, place),
                None => ::metrics::counter!(PEER_REFUSED_TOTAL, "reason" => "host").increment(1),
            }
        };
        let acceptor = self.acceptor.clone();
        let anchors = self.anchors.clone();
        Ok(Box::pin(async move {
            let _place = place;
            tcp.set_nodelay(true)?;
            let stream = acceptor.accept(BufReader::with_capacity(READ_BYTES, tcp)).await?;
            let peer = tls::peer_of(stream.get_ref().1).map_err(io::Error::other)?;
            let stream = Box::new(Collected(BufWriter::with_capacity(WRITE_BYTES, stream)));
            Ok(while_trusted(Link { stream, peer }, anchors))
        }))
    }
}
