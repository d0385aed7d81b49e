//! Answers a workload's ping once the host has answered a connector's, and sends ICMP errors.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use selvedge_link::places::Places;
use selvedge_session::ip::fragments;
use selvedge_session::ip::icmp::EchoRequest;
use socket2::{Domain, Socket};
use tokio::task::JoinSet;
use tracing::{debug, warn};

use super::Gateway;
use super::handshake::raw;
use super::metric_names::GATEWAY_LIMITS;
use super::packet_log::PacketLog;
use super::rules::MARK;

/// The log group for echo requests.
pub(super) const ECHO_GROUP: u16 = MARK + 1;
/// Pings at a time; further ones are dropped.
const PINGS_MAX: usize = 128;
const PINGS_PER_ADDRESS_MAX: usize = 32;

/// Sends packets to workloads from any address, over IPv4 and IPv6 as far as the machine permits.
pub(super) struct Sender([Option<Socket>; 2]);

impl Sender {
    pub(super) fn open() -> Self {
        Self([Domain::IPV4, Domain::IPV6].map(|domain| {
            let [_, outward] = raw(domain).inspect_err(|error| debug!(%error, ?domain, "cannot send ICMP")).ok()?;
            Some(outward)
        }))
    }

    pub(super) fn send(&self, packet: Vec<u8>, to: IpAddr) {
        let Some(socket) = &self.0[usize::from(to.is_ipv6())] else { return };
        for fragment in fragments::split(packet, fragments::MTU_MIN) {
            if let Err(error) = socket.send_to(&fragment, &SocketAddr::new(to, 0).into()) {
                debug!(%error, "cannot send ICMP");
            }
        }
    }
}

/// Answers pings, for as long as it is polled.
pub(super) async fn serve(gateway: Arc<Gateway>) {
    let log = match PacketLog::open(ECHO_GROUP, u16::MAX) {
        Ok(log) => log,
        Err(error) => return warn!(%error, "cannot answer pings (the kernel needs nfnetlink_log)"),
    };
    let places = Places::new(GATEWAY_LIMITS, "pings", PINGS_MAX, PINGS_PER_ADDRESS_MAX);
    let mut pings = JoinSet::new();
    loop {
        for request in log.next(EchoRequest::parse).await {
            while pings.try_join_next().is_some() {}
            let Some(place) = places.take(request.header.from) else { continue };
            let gateway = gateway.clone();
            pings.spawn(async move {
                if let Err(error) = answer(&gateway, &request).await {
                    debug!(%error, to = %request.header.to, "cannot ping");
                }
                drop(place);
            });
        }
    }
}

async fn answer(gateway: &Gateway, request: &EchoRequest) -> Result<(), selvedge_session::Error> {
    let header = request.header;
    let client = gateway.client.speaking_for(header.from);
    let host = gateway.names.find(&client, header.to).await?.unwrap_or_else(|| header.to.to_string());
    if let Some(response) = request.response(client.echo(&host).await?) {
        gateway.icmp.send(response, header.from);
    }
    Ok(())
}
