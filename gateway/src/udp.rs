//! UDP of workloads: all packets from one address to one private application share a session. Towards the internet,
//! each source port needs sockets of its own, and so is a session that counts against the limits.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use selvedge_link::copy::Ended;
use selvedge_proto::frame::Transport;
use selvedge_session::ip::icmp::port_unreachable;
use selvedge_session::udp::{self, Inbox, Port, Post};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;
use tracing::debug;

use super::Gateway;
use super::carry::Far;
use super::sockets::{self, Flow};

/// Carries packets, for as long as it is polled.
pub(super) async fn serve(gateway: Arc<Gateway>, socket: UdpSocket) {
    let (mut posts, mut sessions) = (HashMap::<(SocketAddr, SocketAddr), Post>::new(), JoinSet::new());
    let mut buffer = vec![0; usize::from(u16::MAX)];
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
            let Some(place) = gateway.connections.take(flow.from.ip()) else {
                gateway.icmp.send(port_unreachable(flow.from, flow.to), flow.from.ip());
                continue;
            };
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
        posts[&key].deliver(flow.from, buffer[..length].to_vec());
    }
}

async fn carry(gateway: &Gateway, flow: Flow, inbox: Inbox) -> io::Result<()> {
    let far = gateway.far(flow, Transport::Udp, "").await;
    let port = Destination { gateway, address: flow.to, answers: sockets::answering_from(flow.to)? };
    match far {
        None => udp::refuse(&port, inbox).await,
        Some(Far::Session(tunnel)) => udp::carry(&port, inbox, tunnel).await?,
        Some(Far::Direct(mut permit, to)) => {
            permit.code = tokio::select! {
                ended = udp::carry_direct(&port, inbox, to, &permit.counts, permit.limits()) => ended.code(),
                () = gateway.disallowed(to) => Ended::Disallowed.code(),
            };
        }
    }
    Ok(())
}

/// The address that a workload sends to.
struct Destination<'a> {
    gateway: &'a Gateway,
    address: SocketAddr,
    answers: UdpSocket,
}

impl Port for Destination<'_> {
    async fn send(&self, payload: &[u8], to: SocketAddr) -> io::Result<()> {
        self.answers.send_to(payload, to).await.map(drop)
    }

    async fn refuse(&self, sender: SocketAddr) {
        self.gateway.icmp.send(port_unreachable(sender, self.address), sender.ip());
    }
}
