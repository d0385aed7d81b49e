//! Answers a program's ping once the host has answered a connector's.

use std::net::SocketAddr;
use std::sync::{Arc, Once};

use selvedge_session::EchoOutcome;
use selvedge_session::ip::icmp::EchoRequest;
use tokio::task::JoinSet;
use tracing::debug;

use super::Shared;
use super::forwarded::Admitted;
use crate::{Report, Transport};

/// Pings at a time; further ones are dropped.
const PINGS_MAX: usize = 32;

/// The pings that wait for a connector.
#[derive(Default)]
pub(super) struct Echoes(JoinSet<Option<()>>);

impl Echoes {
    /// Takes an ICMP packet, and ignores it unless it is an echo request.
    pub(super) fn pass(&mut self, shared: &Arc<Shared>, packet: &[u8]) {
        while self.0.try_join_next().is_some() {}
        if let Some(request) = EchoRequest::parse(packet).filter(|_| self.0.len() < PINGS_MAX) {
            self.0.spawn(answer(shared.clone(), request));
        }
    }
}

async fn answer(shared: Arc<Shared>, request: EchoRequest) -> Option<()> {
    let flow = (SocketAddr::new(request.header.from, request.identifier()), SocketAddr::new(request.header.to, 0));
    let Admitted { forwarded_from } = shared.admit(Transport::Udp, flow)?;
    let is_forwarded = forwarded_from.is_some();
    let host = shared.host_at(request.header.to).await?;
    let outcome = shared.client.forwarding_from(forwarded_from).echo(&host).await;
    let outcome = outcome.inspect_err(|error| debug!(%error, host, "cannot ping")).ok()?;
    if outcome == EchoOutcome::NotSent {
        static REPORTED: Once = Once::new();
        REPORTED.call_once(|| {
            (shared.report)(Report::Trouble(format!(
                "the connector cannot ping `{host}`: its `allow` list or `net.ipv4.ping_group_range` forbids that, or it \
                 or a broker needs an upgrade; try `selvedge client ping {host}`"
            )));
        });
    }
    shared.send_packet(request.response(outcome)?, is_forwarded).await;
    Some(())
}
