//! UDP: all packets to one application share a session, and each sender is a flow of its own.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use selvedge_proto::frame::Transport;
use selvedge_session::udp::{self, Datagrams, Inbox, Post, carry};
use tokio::net::UdpSocket;
use tracing::debug;

use super::forwarded::Admitted;
use super::{CONNECTIONS_MAX, Flow, MTU, Shared};

/// The address that programs send to. What is passed on has a socket for each sender, so the sender's address follows.
/// Last is the interface of forwarded packets, which have sessions of their own.
type Key = (SocketAddr, Option<SocketAddr>, Option<String>);

/// The sessions, and the sockets that pass packets on.
#[derive(Clone, Default)]
pub(super) struct Sessions(Arc<Mutex<HashMap<Key, Post>>>);

impl Sessions {
    /// Passes a packet to its session, and opens that if there is none. Drops the packet if too many are waiting.
    pub(super) fn pass(&self, shared: &Arc<Shared>, (from, to): Flow, payload: &[u8]) {
        let Some(Admitted { forwarded_from }) = shared.admit_packet((from, to)) else { return };
        let mut sessions = self.0.lock();
        let open = |sender| sessions.get(&(to, sender, forwarded_from.clone())).filter(|session| !session.is_closed());
        if let Some(session) = open(None).or_else(|| open(Some(from))) {
            return session.deliver(from, payload);
        }
        let host = shared.pool.load().names.name(to.ip()).or_else(|| shared.routed_host(to.ip()));
        if sessions.len() >= CONNECTIONS_MAX || (host.is_none() && !shared.passes_on(to.ip())) {
            return;
        }
        let (post, packets) = udp::inbox();
        post.deliver(from, payload);
        sessions.insert((to, host.is_none().then_some(from), forwarded_from.clone()), post);
        let (own, sessions) = (shared.clone(), self.clone());
        shared.spawn(async move {
            let port = Port { shared: &own, own: to, packets };
            match host {
                Some(host) => serve(port, &host, forwarded_from).await,
                None => drop(pass_on(port, from).await.inspect_err(|error| debug!(%error, %to, "flow ended"))),
            }
            sessions.0.lock().retain(|_, session| !session.is_closed());
        });
    }

    /// Ends all sessions, once they have sent the packets that are waiting.
    pub(super) fn close(&self) {
        self.0.lock().clear();
    }
}

async fn serve(port: Port<'_>, host: &str, forwarded_from: Option<String>) {
    let shared = port.shared;
    let target = format!("{host}:{}/udp", port.own.port());
    match shared.client.forwarding_from(forwarded_from).open(host, port.own.port(), Transport::Udp).await {
        Ok(mut tunnel) => {
            if let Err(error) = carry(&port, &mut tunnel).await {
                debug!(%error, target, "session ended");
            }
            if shared.has_ended() {
                tunnel.close().await;
            }
        }
        Err(error) => shared.report_failure(target, error),
    }
}

/// Exchanges one sender's packets with the real owner of the address.
async fn pass_on(port: Port<'_>, sender: SocketAddr) -> io::Result<()> {
    let any: SocketAddr = if port.own.is_ipv4() { ([0; 4], 0).into() } else { ([0_u16; 8], 0).into() };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(port.own).await?;
    let mut sent = vec![0; usize::from(MTU)];
    let mut received = vec![0; usize::from(MTU)];
    loop {
        tokio::select! {
                   packet = port.receive(&mut sent) => {
        socket.send(&sent[..packet?.0]).await?;
        }
                   length = socket.recv(&mut received) => port.send(&received[..length?], sender).await?,
               }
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
