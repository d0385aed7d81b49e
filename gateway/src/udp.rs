//! UDP of workloads: all packets from one address to one private application share a session. Towards the internet,
//! each source port needs sockets of its own, and so is a session that counts against the limits.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use selvedge_link::copy::Ended;
use selvedge_link::udp::pump;
use selvedge_proto::frame::{DATAGRAM_BYTES_MAX, Transport};
use selvedge_session::udp::{self, Datagrams, Inbox, Post};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;
use tracing::debug;

use super::Gateway;
use super::carry::Far;
use super::sockets::{self, Flow};

/// After a denial, further packets are dropped for this long without asking again.
const DENIED_FOR: Duration = Duration::from_secs(1);

/// Carries packets, for as long as it is polled.
pub(super) async fn serve(gateway: Arc<Gateway>, socket: UdpSocket) {
    let (mut posts, mut sessions) = (HashMap::<(SocketAddr, SocketAddr), Post>::new(), JoinSet::new());
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let (length, flow) = sockets::receive(&socket, &mut buffer).await;
        while let Some(ended) = sessions.try_join_next() {
            if let Some(key) = ended.ok().filter(|key| posts.get(key).is_some_and(Post::is_closed)) {
                posts.remove(&key);
            }
        }
        let port = if gateway.names.is_made_up(flow.to.ip()) { 0 } else { flow.from.port() };
        let key = (SocketAddr::new(flow.from.ip(), port), flow.to);
        if posts.get(&key).is_none_or(Post::is_closed) {
            let Some(place) = gateway.connections.take(flow.from.ip()) else { continue };
            let ((post, inbox), gateway) = (udp::inbox(), gateway.clone());
            posts.insert(key, post);
            sessions.spawn(async move {
                if let Err(error) = carry(&gateway, flow, inbox).await {
                    debug!(%error, to = %flow.to, "UDP session ended");
                }
                drop(place);
                key
            });
        }
        posts[&key].deliver(flow.from, &buffer[..length]);
    }
}

async fn carry(gateway: &Gateway, flow: Flow, inbox: Inbox) -> io::Result<()> {
    let Some(far) = gateway.far(flow, Transport::Udp, "").await else {
        tokio::time::sleep(DENIED_FOR).await;
        return Ok(());
    };
    let port = Port { inbox, answers: sockets::answering_from(flow.to)? };
    match far {
        Far::Session(tunnel) => udp::carry(&port, tunnel).await,
        // Both halves of a session, joined in memory.
        Far::Direct(mut permit, to) => {
            let (near, mut far) = tokio::io::duplex(4 * DATAGRAM_BYTES_MAX);
            permit.code = tokio::select! {
                carried = udp::carry(&port, near) => return carried,
                ended = pump(to, &mut far, &permit.counts, permit.limits()) => ended.code(),
                () = gateway.disallowed(to) => Ended::Cut.code(),
            };
            Ok(())
        }
    }
}

/// The address that a workload sends to.
struct Port {
    inbox: Inbox,
    answers: UdpSocket,
}

impl Datagrams for Port {
    async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        self.inbox.receive(buffer).await
    }

    async fn send(&self, payload: &[u8], to: SocketAddr) -> io::Result<()> {
        self.answers.send_to(payload, to).await.map(drop)
    }
}
