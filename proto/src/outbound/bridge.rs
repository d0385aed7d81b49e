//! Lets an HTTP client that opens its own connections reach a web listener inside WebSockets.
//!
//! **Invariant:** a bridge only copies bytes. The client's TLS, with its pin, still ends at the broker.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

use super::{Failure, Target, Way};
use crate::identity::Pin;
use crate::tls;
use crate::websocket::Listener;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Further connections are closed.
const CONNECTIONS_MAX: usize = 128;

/// A port on loopback that leads to a web listener, until this is dropped.
pub struct Bridge {
    address: SocketAddr,
    task: JoinHandle<()>,
}

impl Bridge {
    /// Opens a bridge to `host:port`.
    ///
    /// **Errors** unless some way leads to a listener that proves the pin.
    pub async fn open(web: String, pin: Pin) -> io::Result<Self> {
        let config = tls::pinned_web_client(pin, &tls::system_time()).map_err(io::Error::other)?;
        let connector = TlsConnector::from(Arc::new(config));
        let name = tls::server_name_of(&web)?;
        let handshake = |stream| {
            let handshake = timeout(CONNECT_TIMEOUT, connector.connect(name.clone(), stream));
            async { handshake.await? }
        };
        let way = Box::pin(super::connect(target(&web), &handshake)).await.map_err(Failure::into_error)?.way;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        Ok(Self { address: listener.local_addr()?, task: crate::spawn(serve(listener, way, web)) })
    }

    /// Where the client connects.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Bridge {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn serve(listener: TcpListener, way: Way, web: String) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((mut near, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        if connections.len() < CONNECTIONS_MAX {
            let (way, web) = (way.clone(), web.clone());
            connections.spawn(async move {
                near.set_nodelay(true)?;
                let (mut far, _) = way.open(target(&web)).await?;
                tokio::io::copy_bidirectional(&mut near, &mut far).await
            });
        }
    }
}

fn target(web: &str) -> Target<'_> {
    Target { address: web, behind: Some((web, Listener::Web)), within: CONNECT_TIMEOUT }
}
