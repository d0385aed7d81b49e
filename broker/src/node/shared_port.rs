//! One port for the edge, the web listener, other brokers and a portal. The ClientHello decides which gets a connection.
//!
//! **Invariant:** nothing is read from or written to a connection here, so each listener treats it as it would on a port of
//! its own. Whatever is for none of the others goes to the edge, which does not answer strangers.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use selvedge_proto::hello::{HELLO_BYTES_MAX, Hello, HelloReader, Kind};
use selvedge_proto::incoming::{Handover, Incoming};
use selvedge_proto::places::{Places, prefix};
use selvedge_proto::tls::{PEER_ALPN, PINNED_ALPN};
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use super::portal::LocalPortal;
use crate::metrics::SHARED_PORT_REFUSED_TOTAL;

/// Time limit for a ClientHello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(3);
/// Connections that have not sent theirs yet, in all and from one /24 or /48; further ones are closed.
const PENDING_MAX: usize = 8_192;
const PENDING_PER_PREFIX_MAX: usize = 512;
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct SharedPort {
    pub(super) incoming: Incoming,
    pub(super) routes: Routes,
}

/// The listeners on the port.
pub(super) struct Routes {
    pub(super) edge: Option<Handover>,
    pub(super) web: Option<Handover>,
    pub(super) peer: Option<Handover>,
    pub(super) portal: Arc<LocalPortal>,
    /// The names and addresses by which the web listener is called.
    pub(super) web_hosts: Vec<String>,
}

enum Route {
    Edge,
    Web,
    Peer,
    Portal,
}

impl SharedPort {
    pub(super) async fn serve(mut self) {
        let (routes, pending, by_prefix) =
            (Arc::new(self.routes), Arc::new(Semaphore::new(PENDING_MAX)), Places::default());
        loop {
            let (stream, from) = match self.incoming.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    // Most likely out of file descriptors.
                    tracing::warn!(%error, "cannot accept connections; retrying");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let place = pending.clone().try_acquire_owned().ok();
            let Some(places) = place.zip(by_prefix.take(prefix(from.ip()), PENDING_PER_PREFIX_MAX)) else {
                refused("too_many");
                continue;
            };
            let routes = routes.clone();
            selvedge_proto::spawn(async move {
                if let Err(reason) = routes.hand_over(stream, from).await {
                    refused(reason);
                }
                drop(places);
            });
        }
    }
}

impl Routes {
    /// **Errors** the reason why the connection was closed.
    async fn hand_over(&self, stream: TcpStream, from: SocketAddr) -> Result<(), &'static str> {
        let hello = tokio::time::timeout(HELLO_TIMEOUT, peek_hello(&stream)).await.map_err(|_| "silent")?;
        let stream = stream.into_std().map_err(|_| "busy")?;
        let listener = match hello.map_or(Route::Edge, |hello| self.route(&hello)) {
            Route::Edge => &self.edge,
            Route::Web => &self.web,
            Route::Peer => &self.peer,
            Route::Portal => return self.portal.pass(stream, from).await,
        };
        listener.as_ref().ok_or("no_listener")?.try_send((stream, from)).map_err(|_| "busy")
    }

    fn route(&self, hello: &Hello) -> Route {
        let offers = |protocol: &[u8]| hello.alpn.iter().any(|entry| entry == protocol);
        // A caller that dials an address sends no name.
        let is_called = |host: &String| match &hello.server_name {
            Some(name) => name.eq_ignore_ascii_case(host),
            None => host.parse::<IpAddr>().is_ok(),
        };
        match hello.kind() {
            Kind::Other if offers(PEER_ALPN) => Route::Peer,
            Kind::Other if offers(PINNED_ALPN) || self.web_hosts.iter().any(is_called) => Route::Web,
            Kind::Other if hello.server_name.as_ref().is_some_and(|name| self.portal.serves(name)) => Route::Portal,
            _ => Route::Edge,
        }
    }
}

/// Waits for the ClientHello and leaves it in the socket; `None` if something else comes.
async fn peek_hello(stream: &TcpStream) -> Option<Hello> {
    let (mut reader, mut seen) = (HelloReader::new(), 0);
    loop {
        let ready = stream.ready(Interest::READABLE).await.ok()?;
        // Only for this turn: many connections may be waiting.
        let mut buffer = vec![0; HELLO_BYTES_MAX];
        let peek = || match rustix::net::recv(stream, &mut buffer[..], rustix::net::RecvFlags::PEEK)? {
            // The socket stays readable, so only more bytes count.
            (length, _) if length == seen => Err(ErrorKind::WouldBlock.into()),
            (length, _) => Ok(length),
        };
        match stream.try_io(Interest::READABLE, peek) {
            Ok(length) => {
                let hello = reader.push(buffer.get(seen..length)?).ok()?;
                if hello.is_some() {
                    return hello;
                }
                seen = length;
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock && !ready.is_read_closed() => {}
            Err(_) => return None,
        }
    }
}

fn refused(reason: &'static str) {
    ::metrics::counter!(SHARED_PORT_REFUSED_TOTAL, "reason" => reason).increment(1);
}

#[cfg(test)]
mod tests {
    use selvedge_proto::hello::{ALPN_HOP, Ticket};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    fn hello(name: &str, alpn: &[&[u8]]) -> Vec<u8> {
        let config = rustls::ClientConfig::builder_with_provider(selvedge_proto::tls::provider().clone())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(rustls::RootCertStore::empty());
        let mut config = config.with_no_client_auth();
        config.alpn_protocols = alpn.iter().map(|entry| entry.to_vec()).collect();
        let mut client = rustls::ClientConnection::new(Arc::new(config), name.to_owned().try_into().unwrap()).unwrap();
        let mut bytes = Vec::new();
        client.write_tls(&mut bytes).unwrap();
        bytes
    }

    #[tokio::test]
    async fn each_listener_gets_its_connections_whole_however_the_hello_is_split() {
        let incoming = Incoming::own(std::net::TcpListener::bind("127.0.0.1:0").unwrap()).unwrap();
        let address = incoming.address();
        let [(to_edge, mut edge), (to_web, mut web), (to_peer, mut peer)] = [(); 3].map(|()| Incoming::shared(address));
        let web_hosts = vec!["access.example".to_owned()];
        let portal = LocalPortal::new("unused".into());
        let routes = Routes { edge: Some(to_edge), web: Some(to_web), peer: Some(to_peer), portal, web_hosts };
        tokio::spawn(SharedPort { incoming, routes }.serve());
        let ticket = Ticket::from_bytes(&[7; 32]).unwrap().alpn();
        for (sent, expected) in [
            (hello("Access.Example", &[b"h2", b"http/1.1"]), "web"),
            (hello("192.0.2.1", &[b"http/1.1", PINNED_ALPN]), "web"),
            (hello("access.example", &[b"h2", PEER_ALPN]), "peer"),
            (hello("access.example", &[ALPN_HOP, &ticket]), "edge"),
            (hello("other.example", &[b"h2"]), "edge"),
            (hello("192.0.2.1", &[]), "edge"),
            (b"GET / HTTP/1.1\r\n\r\n".to_vec(), "edge"),
            (hello("access.example", &[])[..100].to_vec(), "edge"),
        ] {
            let mut caller = TcpStream::connect(address).await.unwrap();
            caller.set_nodelay(true).unwrap();
            for piece in sent.chunks(90) {
                caller.write_all(piece).await.unwrap();
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            caller.shutdown().await.unwrap();
            let (name, (mut stream, from)) = tokio::select! {
                accepted = edge.accept() => ("edge", accepted.unwrap()),
                accepted = web.accept() => ("web", accepted.unwrap()),
                accepted = peer.accept() => ("peer", accepted.unwrap()),
                () = tokio::time::sleep(Duration::from_secs(30)) => panic!("no listener got it"),
            };
            let mut received = Vec::new();
            stream.read_to_end(&mut received).await.unwrap();
            assert_eq!((name, from, received), (expected, caller.local_addr().unwrap(), sent));
        }
    }
}
