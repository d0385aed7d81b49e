//! Connects tunnels to the rest of the portal: brokers decide about keys, and packets become flows.

use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use selvedge_proto::control::VisitPurpose;
use selvedge_session::Client;
use selvedge_session::ip::stack::Output;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::flows::{Flows, Shared};
use super::server::{Backend, Sink, Verdict};
use super::socket::Route;
use super::tunnel::{Key, Tunnel};
use crate::Portal;

/// A phone, as its flows see it.
pub(super) struct Peer {
    /// Cancelled when the tunnel ends.
    pub(super) closed: CancellationToken,
    tunnel: Arc<Tunnel>,
    client: Client,
}

impl Peer {
    /// A client that speaks for this phone, at its current public address.
    pub(super) fn client(&self) -> Client {
        self.client.for_phone(self.tunnel.address(), &self.tunnel.key).following(self.tunnel.addresses.subscribe())
    }

    pub(super) fn route(&self) -> Route {
        self.tunnel.route()
    }

    /// Asks a broker. Returns false if none responds.
    pub(super) async fn is_signed_in(&self) -> bool {
        let answer = self.client().visit(VisitPurpose::Phone, "").await;
        answer.is_ok_and(|answer| answer.phone.is_some_and(|info| info.expires_ms > 0))
    }
}

impl Output for Peer {
    async fn send(&self, packets: &mut VecDeque<Vec<u8>>) -> io::Result<()> {
        self.tunnel.send(packets).await
    }
}

/// The backend of a running portal.
pub(super) struct Cluster {
    client: Client,
    shared: Arc<Shared>,
}

impl Cluster {
    pub(super) fn new(portal: &Arc<Portal>) -> Self {
        Self { client: portal.client.clone(), shared: Shared::new(portal.clone()) }
    }
}

impl Backend for Cluster {
    async fn check(&self, key: Key, address: IpAddr) -> Verdict {
        match self.client.for_phone(address, &key).visit(VisitPurpose::Phone, "").await {
            Ok(answer) if answer.phone.is_some() => Verdict::Accepted,
            Ok(_) => Verdict::Refused,
            Err(error) => {
                debug!(%error, "cannot check a phone's key");
                Verdict::Unavailable
            }
        }
    }

    fn open(&self, tunnel: Arc<Tunnel>) -> Sink {
        let peer = Peer { closed: tunnel.closed.clone(), tunnel, client: self.client.clone() };
        let mut flows = Flows::new(self.shared.clone(), Arc::new(peer));
        Box::new(move |packet: &[u8]| flows.receive(packet))
    }
}
