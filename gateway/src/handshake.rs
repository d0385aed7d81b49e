//! Holds a workload's SYN until its application has answered, so that a dead server refuses the connection instead of resetting it.
//!
//! A firewall rule, after the machine's own, logs the SYN to this process and drops it. To accept the connection, the SYN is sent again
//! over loopback, where it reaches the listener.

use std::io;
use std::net::SocketAddr;

use selvedge_session::ip::Header;
use smoltcp::wire::{IpProtocol, TcpPacket};
use socket2::{Domain, Protocol, Socket, Type};
use tracing::debug;

use super::packet_log::PacketLog;
use super::rules::MARK;
use super::sockets::Flow;

/// Enough for a SYN with data.
const COPIED_BYTES: u16 = 2_048;
const IPPROTO_RAW: i32 = 255;
const TCP_HEADER_BYTES: usize = 20;

/// The first packet of a connection.
#[derive(Clone)]
pub(super) struct Syn {
    pub(super) flow: Flow,
    /// From the TCP header on.
    segment: Vec<u8>,
}

/// Gets the held SYNs, and answers them.
pub(super) struct Handshakes {
    log: PacketLog,
    /// For IPv4 and, if the machine has it, IPv6: a socket that sends to the listener, and one that sends to workloads.
    raw: [Option<[Socket; 2]>; 2],
}

impl Handshakes {
    pub(super) fn open() -> io::Result<Self> {
        let log = PacketLog::open(MARK, COPIED_BYTES)?;
        Ok(Self { log, raw: [Some(raw(Domain::IPV4)?), raw(Domain::IPV6).ok()] })
    }

    /// Waits for the next ones. **Cancel safety:** safe.
    pub(super) async fn next(&self) -> Vec<Syn> {
        self.log.next(Syn::parse).await
    }

    /// Lets the handshake go on.
    pub(super) fn accept(&self, syn: &Syn) {
        self.send(0, syn.flow.from, syn.flow.to, syn.segment.clone());
    }

    /// Answers as a closed port does.
    pub(super) fn refuse(&self, syn: &Syn) {
        let Flow { from, to } = syn.flow;
        let mut reset = TcpPacket::new_unchecked(vec![0; TCP_HEADER_BYTES]);
        reset.set_src_port(to.port());
        reset.set_dst_port(from.port());
        reset.set_ack_number(TcpPacket::new_unchecked(&syn.segment).seq_number() + 1);
        reset.set_header_len(TCP_HEADER_BYTES as u8);
        reset.set_rst(true);
        reset.set_ack(true);
        self.send(1, to, from, reset.into_inner());
    }

    fn send(&self, socket: usize, from: SocketAddr, to: SocketAddr, mut segment: Vec<u8>) {
        let (source, target) = (from.ip().into(), to.ip().into());
        // A virtual device leaves the checksum to whoever sends the packet on.
        TcpPacket::new_unchecked(&mut segment).fill_checksum(&source, &target);
        let packet = Header { from: from.ip(), to: to.ip(), protocol: IpProtocol::Tcp }.packet(&segment);
        let Some(sockets) = &self.raw[usize::from(to.is_ipv6())] else { return };
        if let Err(error) = sockets[socket].send_to(&packet, &SocketAddr::new(to.ip(), 0).into()) {
            debug!(%error, "cannot answer a SYN");
        }
    }
}

impl Syn {
    fn parse(packet: &[u8]) -> Option<Self> {
        let (Header { from, to, .. }, segment) =
            Header::parse(packet).filter(|(ip, _)| ip.protocol == IpProtocol::Tcp)?;
        let header = TcpPacket::new_checked(segment).ok()?;
        let flow = Flow { from: (from, header.src_port()).into(), to: (to, header.dst_port()).into() };
        Some(Self { flow, segment: segment.to_vec() })
    }
}

pub(super) fn raw(domain: Domain) -> io::Result<[Socket; 2]> {
    let open = || Socket::new(domain, Type::RAW.nonblocking(), Some(Protocol::from(IPPROTO_RAW)));
    let (inward, outward) = (open()?, open()?);
    inward.set_mark(MARK.into())?;
    Ok([inward, outward])
}
