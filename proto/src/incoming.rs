//! The connections of a listener: from a socket of its own, or from one that it shares with others.

use std::io;
use std::net::{SocketAddr, TcpListener as StdListener, TcpStream as StdStream};

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

/// Connections that may wait for a listener on a shared port.
const WAITING_MAX: usize = 1_024;

/// Hands a listener connections from which nothing has been read.
pub type Handover = mpsc::Sender<(StdStream, SocketAddr)>;

/// Connections for one listener. They belong to the runtime that accepts them.
pub struct Incoming {
    address: SocketAddr,
    source: Source,
}

enum Source {
    /// Not registered with a runtime yet.
    Bound(StdListener),
    Own(TcpListener),
    Shared(mpsc::Receiver<(StdStream, SocketAddr)>),
}

impl Incoming {
    /// Takes a bound socket.
    pub fn own(listener: StdListener) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        Ok(Self { address: listener.local_addr()?, source: Source::Bound(listener) })
    }

    /// Takes what is handed over from a port that is bound to `address`.
    pub fn shared(address: SocketAddr) -> (Handover, Self) {
        let (handover, connections) = mpsc::channel(WAITING_MAX);
        (handover, Self { address, source: Source::Shared(connections) })
    }

    /// The address of the socket.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Waits for the next connection. **Cancel safety:** safe.
    pub async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        loop {
            match &mut self.source {
                Source::Bound(listener) => self.source = Source::Own(TcpListener::from_std(listener.try_clone()?)?),
                Source::Own(listener) => return listener.accept().await,
                Source::Shared(connections) => {
                    // Without the port, the process is stopping.
                    let Some((stream, from)) = connections.recv().await else { return std::future::pending().await };
                    return Ok((TcpStream::from_std(stream)?, from));
                }
            }
        }
    }
}
