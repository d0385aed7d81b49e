//! The connections of a listener: from a socket of its own, or handed over from a shared port or a WebSocket.
//!
//! **Invariant:** only the configured load balancers can name another source, and their connections count only if they do.

use std::io;
use std::net::{SocketAddr, TcpListener as StdListener, TcpStream as StdStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ipnet::IpNet;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};

use crate::{congestion, proxy_protocol};

/// Counter: connections of load balancers that were closed before their PROXY header was read, by `reason`.
pub const PROXY_HEADERS_REFUSED_TOTAL: &str = "selvedge_proxy_headers_refused_total";

/// Connections that may wait for a listener, and for their PROXY header.
const WAITING_MAX: usize = 1_024;
const HEADER_TIMEOUT: Duration = Duration::from_secs(3);

/// Hands a listener connections from which nothing of their own has been read.
pub type Handover = mpsc::Sender<(StdStream, SocketAddr)>;

/// Connections for one listener. They belong to the runtime that accepts them.
pub struct Incoming {
    address: SocketAddr,
    socket: Socket,
    /// A second socket, which load balancers do not use.
    direct: Socket,
    handover: Handover,
    handed: mpsc::Receiver<(StdStream, SocketAddr)>,
    balancers: Vec<IpNet>,
    headers: Arc<Semaphore>,
}

enum Socket {
    /// Not registered with a runtime yet.
    Bound(StdListener),
    Own(TcpListener),
    Shared,
}

impl Socket {
    async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        if let Self::Bound(listener) = self {
            *self = Self::Own(TcpListener::from_std(listener.try_clone()?)?);
        }
        let Self::Own(listener) = self else { return std::future::pending().await };
        listener.accept().await
    }
}

impl Incoming {
    /// Takes a bound socket.
    pub fn own(listener: StdListener) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        Ok(Self::new(listener.local_addr()?, Socket::Bound(listener)))
    }

    /// Takes what is handed over from a port that is bound to `address`.
    pub fn shared(address: SocketAddr) -> (Handover, Self) {
        let incoming = Self::new(address, Socket::Shared);
        (incoming.handover(), incoming)
    }

    /// Expects a PROXY header on connections from these networks.
    #[must_use]
    pub fn behind(self, balancers: &[IpNet]) -> Self {
        metrics::describe_counter!(
            PROXY_HEADERS_REFUSED_TOTAL,
            "connections of load balancers that were closed for lack of a PROXY header, by reason"
        );
        Self { balancers: balancers.to_vec(), ..self }
    }

    /// Also accepts from a socket on which no PROXY header is expected or read.
    pub fn with_direct(self, listener: StdListener) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        Ok(Self { direct: Socket::Bound(listener), ..self })
    }

    /// Waits for the next connection. **Cancel safety:** safe.
    pub async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        loop {
            let (stream, from) = tokio::select! {
                accepted = self.socket.accept() => accepted?,
                accepted = self.direct.accept() => return accepted,
                Some((stream, from)) = self.handed.recv() => return Ok((TcpStream::from_std(stream)?, from)),
            };
            congestion::request_bbr_unless_near(&stream);
            if !self.balancers.iter().any(|network| network.contains(&from.ip().to_canonical())) {
                return Ok((stream, from));
            }
            match self.headers.clone().try_acquire_owned() {
                Ok(place) => {
                    let handover = self.handover();
                    crate::spawn(async move {
                        identify(stream, from, handover).await.unwrap_or_else(refused);
                        drop(place);
                    });
                }
                Err(_) => refused("too_many"),
            }
        }
    }

    /// The address of the socket.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// A way to give this listener further connections.
    pub fn handover(&self) -> Handover {
        self.handover.clone()
    }

    fn new(address: SocketAddr, socket: Socket) -> Self {
        let (handover, handed) = mpsc::channel(WAITING_MAX);
        Self {
            address,
            socket,
            direct: Socket::Shared,
            handover,
            handed,
            balancers: Vec::new(),
            headers: Semaphore::new(WAITING_MAX).into(),
        }
    }
}

/// Hands a load balancer's connection over under the address that its header names.
async fn identify(mut stream: TcpStream, balancer: SocketAddr, handover: Handover) -> Result<(), &'static str> {
    static HAS_WARNED: AtomicBool = AtomicBool::new(false);
    let from = match tokio::time::timeout(HEADER_TIMEOUT, proxy_protocol::read(&mut stream)).await {
        Ok(Ok(from)) => from.unwrap_or(balancer),
        Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
            if !HAS_WARNED.swap(true, Ordering::Relaxed) {
                tracing::warn!(%balancer, "closing connections without a PROXY header from an address in `proxy_protocol_from`");
            }
            return Err("invalid");
        }
        // A health check that only connects.
        Ok(Err(_)) => return Ok(()),
        Err(_) => return Err("silent"),
    };
    // Fails only if the listener has stopped.
    let _ = handover.send((stream.into_std().map_err(|_| "too_many")?, from)).await;
    Ok(())
}

fn refused(reason: &'static str) {
    metrics::counter!(PROXY_HEADERS_REFUSED_TOTAL, "reason" => reason).increment(1);
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test]
    async fn the_direct_socket_expects_no_header_from_a_load_balancers_address() {
        let [main, direct] = [(); 2].map(|()| StdListener::bind("127.0.0.1:0").unwrap());
        let caller = TcpStream::connect(direct.local_addr().unwrap()).await.unwrap();
        let incoming = Incoming::own(main).unwrap().behind(&["127.0.0.1/32".parse().unwrap()]);
        let mut incoming = incoming.with_direct(direct).unwrap();
        let accepted = tokio::time::timeout(Duration::from_secs(30), incoming.accept()).await;
        assert_eq!(accepted.unwrap().unwrap().1, caller.local_addr().unwrap());
    }

    #[tokio::test]
    async fn only_a_load_balancer_can_name_the_source_and_it_has_to() {
        let listener = Incoming::own(StdListener::bind("127.0.0.1:0").unwrap()).unwrap();
        let mut incoming = listener.behind(&["127.0.0.2/32".parse().unwrap()]);
        let (header, address) = ("PROXY TCP4 192.0.2.7 127.0.0.1 1 443\r\n", incoming.address());
        let mut callers = Vec::new();
        for (from, sent, seen) in [
            ("127.0.0.1:0", header, Some("127.0.0.1")),
            ("127.0.0.2:0", "GET / HTTP/1.1\r\n\r\n", None),
            ("127.0.0.2:0", header, Some("192.0.2.7")),
        ] {
            let caller = tokio::net::TcpSocket::new_v4().unwrap();
            caller.bind(from.parse().unwrap()).unwrap();
            let mut caller = caller.connect(address).await.unwrap();
            caller.write_all(sent.as_bytes()).await.unwrap();
            callers.push(caller);
            if let Some(seen) = seen {
                assert_eq!(incoming.accept().await.unwrap().1.ip().to_string(), seen);
            }
        }
    }
}
