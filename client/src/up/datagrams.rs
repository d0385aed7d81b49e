//! UDP: all packets to one application share a session, and each sender is a flow of its own.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use selvedge_proto::frame::Transport;
use tracing::debug;

use super::{CONNECTIONS_MAX, Flow, Shared};
use crate::udp::{self, Datagrams, Inbox, Post, carry};
use crate::{Error, Report};

/// The sessions, by the address that programs send to.
#[derive(Clone, Default)]
pub(super) struct Sessions(Arc<Mutex<HashMap<SocketAddr, Post>>>);

impl Sessions {
    /// Passes a packet to its session, and opens that if there is none. Drops the packet if too many are waiting.
    pub(super) fn pass(&self, shared: &Arc<Shared>, (from, to): Flow, payload: &[u8]) {
        let mut sessions = self.0.lock();
        if let Some(session) = sessions.get(&to).filter(|session| !session.is_closed()) {
            return session.deliver(from, payload);
        }
        let host = shared.pool.load().names.name(to.ip()).or_else(|| shared.routed_host(to.ip()));
        let Some(host) = host.filter(|_| sessions.len() < CONNECTIONS_MAX) else { return };
        let (post, packets) = udp::inbox();
        post.deliver(from, payload);
        sessions.insert(to, post);
        let (shared, sessions) = (shared.clone(), self.clone());
        tokio::spawn(async move {
            serve(&shared, &host, to, packets).await;
            sessions.0.lock().retain(|_, session| !session.is_closed());
        });
    }
}

async fn serve(shared: &Arc<Shared>, host: &str, to: SocketAddr, packets: Inbox) {
    let target = format!("{host}:{}/udp", to.port());
    match shared.client.open(host, to.port(), Transport::Udp).await {
        Ok(tunnel) => {
            let port = Port { shared, own: to, packets };
            if let Err(error) = carry(&port, tunnel).await {
                debug!(%error, target, "session ended");
            }
        }
        Err(Error::NoSuchName { .. }) => {}
        Err(error) => (shared.report)(Report::Failed { target, error }),
    }
}

/// The address that stands for an application.
struct Port<'a> {
    shared: &'a Shared,
    own: SocketAddr,
    packets: Inbox,
}

impl Datagrams for Port<'_> {
    async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        self.packets.receive(buffer).await
    }

    async fn send(&self, payload: &[u8], to: SocketAddr) -> io::Result<()> {
        self.shared.send_datagram(self.own, to, payload).await;
        Ok(())
    }
}
