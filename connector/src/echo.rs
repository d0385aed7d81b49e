//! Pings a host for a broker, with a payload of its own.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Once};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use selvedge_link::dial::ADDRESSES_MAX;
use selvedge_link::stream::Link;
use selvedge_proto::control::{Query, QueryAnswer, QueryOutcome, Record, from_end};
use selvedge_types::name::Host;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::UdpSocket;
use tokio::time::timeout;
use tracing::{debug, warn};

use super::Role;

/// How long a host has to reply; less than a broker waits.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
const HEADER_BYTES: usize = 8;
/// The header, and a random payload by which the reply is recognised.
const MESSAGE_BYTES: usize = HEADER_BYTES + 16;

/// Answers a `Query` with `echo`.
pub(super) async fn answer(role: Arc<Role>, link: Arc<Link>, query: Query) {
    let (outcome, address) = ping_host(&role, &query.name).await;
    let records = Vec::from_iter(address.map(|it| Record { target: it.to_string(), ..Record::default() }));
    let answer = QueryAnswer { request: query.request, outcome: outcome.into(), records, ..QueryAnswer::default() };
    // Fails only if the stream has ended.
    let _ = link.send(from_end::Message::QueryAnswer(answer)).await;
}

/// Pings the addresses that the allow list has with any port, and returns the first that replies.
async fn ping_host(role: &Role, host: &str) -> (QueryOutcome, Option<IpAddr>) {
    let Ok(host) = Host::parse(host) else { return (QueryOutcome::Failed, None) };
    let Ok(mut found) = role.resolve(&host, 0).await else { return (QueryOutcome::NoSuchName, None) };
    let config = role.config.load_full();
    found.retain(|address| config.allow.targets_at(address.ip()).any(|target| role.is_allowed(target)));
    found.truncate(ADDRESSES_MAX);
    let mut pings = FuturesUnordered::new();
    for address in found {
        let address = address.ip().to_canonical();
        match open(address) {
            Ok(socket) => pings.push(timeout(REPLY_TIMEOUT, ping(socket, address))),
            Err(error) => {
                static WARNED: Once = Once::new();
                WARNED.call_once(|| {
                    warn!(%error, "cannot send pings: on Linux, add the connector's group to the sysctl `net.ipv4.ping_group_range`");
                });
            }
        }
    }
    if pings.is_empty() {
        return (QueryOutcome::Failed, None);
    }
    while let Some(Ok(pinged)) = pings.next().await {
        match pinged {
            Ok(address) => return (QueryOutcome::Found, Some(address)),
            Err(error) => debug!(%error, "ping failed"),
        }
    }
    (QueryOutcome::NoSuchName, None)
}

/// Opens a ping socket, or else a raw one: `ping_group_range` can exclude even root.
fn open(address: IpAddr) -> io::Result<UdpSocket> {
    let (domain, protocol) =
        if address.is_ipv4() { (Domain::IPV4, Protocol::ICMPV4) } else { (Domain::IPV6, Protocol::ICMPV6) };
    let new = |kind| Socket::new(domain, kind, Some(protocol));
    let socket = new(Type::DGRAM).or_else(|_| new(Type::RAW))?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket.into())
}

async fn ping(socket: UdpSocket, address: IpAddr) -> io::Result<IpAddr> {
    let (request_type, reply_type) = if address.is_ipv4() { (8, 0) } else { (128, 129) };
    let mut request: [u8; MESSAGE_BYTES] = rand::random();
    request[..4].copy_from_slice(&[request_type, 0, 0, 0]);
    if address.is_ipv4() {
        let sum = checksum(&request);
        request[2..4].copy_from_slice(&sum.to_be_bytes());
    }
    socket.connect(SocketAddr::new(address, 0)).await?;
    socket.send(&request).await?;
    let mut packet = [0_u8; 1_500];
    loop {
        let length = socket.recv(&mut packet).await?;
        // Some kinds of socket put the IP header first.
        let reply = packet[..length].last_chunk::<MESSAGE_BYTES>();
        if reply.is_some_and(|reply| reply[0] == reply_type && reply.ends_with(&request[HEADER_BYTES..])) {
            return Ok(address);
        }
    }
}

/// **Source** RFC 1071. The kernel computes that of ICMPv6.
fn checksum(message: &[u8; MESSAGE_BYTES]) -> u16 {
    !message.as_chunks::<2>().0.iter().fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    })
}
