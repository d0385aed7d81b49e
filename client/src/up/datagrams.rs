//! UDP: sorts packets by their destination, and delivers replies and refusals.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use selvedge_link::copy::{Counts, Limits};
use selvedge_session::ip::{fragments, icmp, packet};
use selvedge_session::udp::{self, Inbox, Port, Post};
use tracing::debug;

use super::forwarded::Admitted;
use super::{CONNECTIONS_MAX, Flow, MTU, Shared};
use crate::Report;
use crate::udp::Target;

/// The address that programs send to. What is passed on has a socket for each sender, so the sender's address follows.
/// Last is the interface of forwarded packets, which have sessions of their own.
type Key = (SocketAddr, Option<SocketAddr>, Option<String>);

/// The sessions, and the sockets that pass packets on.
#[derive(Clone, Default)]
pub(super) struct Sessions(Arc<Mutex<HashMap<Key, Post>>>);

impl Sessions {
    /// Passes a packet to its session, and opens that if there is none. Drops the packet if too many are waiting.
    pub(super) async fn pass(&self, shared: &Arc<Shared>, (from, to): Flow, payload: &[u8]) {
        if !to.ip().is_multicast() && self.queue(shared, (from, to), payload).is_none() {
            shared.send_packet(icmp::port_unreachable(from, to), false).await;
        }
    }

    /// Ends all sessions, once they have sent the packets that are waiting.
    pub(super) fn close(&self) {
        self.0.lock().clear();
    }

    /// `None` if the packet is refused.
    fn queue(&self, shared: &Arc<Shared>, (from, to): Flow, payload: &[u8]) -> Option<()> {
        let Admitted { forwarded_from } = shared.admit_packet((from, to))?;
        let mut sessions = self.0.lock();
        let open = |sender| sessions.get(&(to, sender, forwarded_from.clone())).filter(|session| !session.is_closed());
        if let Some(session) = open(None).or_else(|| open(Some(from))) {
            session.deliver(from, payload.to_vec());
            return Some(());
        }
        if sessions.len() >= CONNECTIONS_MAX {
            return None;
        }
        let is_passed_on = shared.passes_on(to.ip()) && shared.routed_host(to.ip()).is_none();
        let (post, inbox) = udp::inbox();
        post.deliver(from, payload.to_vec());
        sessions.insert((to, is_passed_on.then_some(from), forwarded_from.clone()), post);
        let destination = Destination { shared: shared.clone(), address: to, forwarded_from };
        let sessions = self.clone();
        shared.spawn(async move {
            if is_passed_on {
                let ended = udp::carry_direct(&destination, inbox, to, &Counts::default(), Limits::default()).await;
                debug!(%ended, %to, "flow ended");
            } else {
                destination.serve(inbox).await;
            }
            sessions.0.lock().retain(|_, session| !session.is_closed());
        });
        Some(())
    }
}

/// An address that programs send to.
struct Destination {
    shared: Arc<Shared>,
    address: SocketAddr,
    forwarded_from: Option<String>,
}

impl Destination {
    async fn serve(&self, mut inbox: Inbox) {
        let shared = &self.shared;
        let outside = shared.outside_host(self.address);
        let is_outside = outside.is_some();
        let host = if is_outside { outside } else { shared.host_at(self.address.ip()).await };
        let Some(host) = host else { return udp::refuse(self, inbox).await };
        if !shared.setup.load().offline {
            shared.note_application(self.address);
        }
        let report = |report: Report| match report {
            Report::Failed { error, .. } if is_outside => debug!(%error, "cannot use the exit"),
            Report::Failed { target, error } => shared.report_failure(format!("{target}/udp"), error),
            // Nearly all of a machine's UDP sessions end by their idle timeout, long after their programs.
            Report::Ended { target, reason } if shared.command.is_none() => debug!(reason, target, "session ended"),
            report => (shared.report)(report),
        };
        let client = shared.client.forwarding_from(self.forwarded_from.clone());
        let client = if is_outside { client.through_exit(Some(self.address.ip())) } else { client };
        let is_forwarded = self.forwarded_from.is_some();
        let target = Target { client: &client, host: &host, port: self.address.port(), is_forwarded, report: &report };
        target.serve(self, &mut inbox).await;
    }
}

impl Port for Destination {
    async fn send(&self, payload: &[u8], to: SocketAddr) -> io::Result<()> {
        let packet = packet::datagram(self.address, to, payload).ok_or(io::ErrorKind::InvalidInput)?;
        self.shared.send_packet(packet, self.forwarded_from.is_some()).await;
        Ok(())
    }

    async fn refuse(&self, sender: SocketAddr) {
        self.shared.send_packet(icmp::port_unreachable(sender, self.address), false).await;
    }
}

impl Shared {
    /// The private host that an address stands for, even if a program has kept it since before this process began.
    pub(super) async fn host_at(&self, address: IpAddr) -> Option<String> {
        let pool = self.pool.load_full();
        let name = pool.names.find(&self.client, address).await;
        // Opening a session then reports why no broker answers.
        name.unwrap_or_else(|_| pool.names.name(address)).or_else(|| self.routed_host(address))
    }

    /// Delivers a packet to a program. One that the machine forwards has to fit a link of unknown size.
    pub(super) async fn send_packet(&self, packet: Vec<u8>, is_forwarded: bool) {
        for fragment in fragments::split(packet, if is_forwarded { fragments::MTU_MIN } else { usize::from(MTU) }) {
            if let Err(error) = self.device.send(&fragment).await {
                debug!(%error, "cannot deliver a packet");
            }
        }
    }
}
