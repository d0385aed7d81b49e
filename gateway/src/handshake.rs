//! Holds a workload's SYN until its application has answered, so that a dead server refuses the connection instead of resetting it.
//!
//! A firewall rule, after the machine's own, logs the SYN to this process and drops it. To accept the connection, the SYN is sent again
//! over loopback, where it reaches the listener.
//!
//! **Source** Linux, `include/uapi/linux/netfilter/nfnetlink_log.h`.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd as _;

use rustix::net::netlink::NETFILTER;
use selvedge_link::os::netlink::{ACK, BUFFER_BYTES, Netlink, attribute, find};
use smoltcp::phy::ChecksumCapabilities;
use smoltcp::wire::{IpProtocol, IpRepr, Ipv4Packet, Ipv6Packet, TcpPacket};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::UnixDatagram;
use tracing::debug;

use super::rules::MARK;
use super::sockets::{Flow, pause};

const PACKET: u16 = 0x400;
const CONFIG: u16 = 0x401;
const PAYLOAD: u16 = 9;
/// Enough for a SYN with data.
const COPIED_BYTES: u32 = 2_048;
/// SYNs that do not fit are lost, and their senders repeat them.
const QUEUE_BYTES: usize = 8 << 20;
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
    log: Netlink,
    /// The same socket, in a form that the runtime can wait for.
    ready: UnixDatagram,
    /// For IPv4 and, if the machine has it, IPv6: a socket that sends to the listener, and one that sends to workloads.
    raw: [Option<[Socket; 2]>; 2],
}

impl Handshakes {
    pub(super) fn open() -> io::Result<Self> {
        let mut log = Netlink::open(NETFILTER)?;
        rustix::net::sockopt::set_socket_recv_buffer_size_force(&log, QUEUE_BYTES)?;
        let (bind, copy, at_once) = ([1], [&COPIED_BYTES.to_be_bytes()[..], &[2, 0]].concat(), 1_u32.to_be_bytes());
        let settings = [attribute(1, &bind), attribute(2, &copy), attribute(5, &at_once)].concat();
        log.request(CONFIG, ACK, &[&[0, 0][..], &MARK.to_be_bytes(), &settings].concat(), |_| {})?;
        rustix::io::ioctl_fionbio(&log, true)?;
        let ready = UnixDatagram::from_std(log.as_fd().try_clone_to_owned()?.into())?;
        Ok(Self { log, ready, raw: [Some(raw(Domain::IPV4)?), raw(Domain::IPV6).ok()] })
    }

    /// Waits for the next ones. **Cancel safety:** safe.
    pub(super) async fn next(&self) -> Vec<Syn> {
        let receive = || {
            let mut buffer = [0; BUFFER_BYTES];
            let packets = self.log.receive(&mut buffer)?.filter(|(kind, _)| *kind == PACKET);
            Ok(packets.filter_map(|(_, body)| Syn::parse(find(body.get(4..)?, PAYLOAD)?)).collect())
        };
        match self.ready.async_io(tokio::io::Interest::READABLE, receive).await {
            Ok(syns) => syns,
            Err(error) => {
                pause(&error).await;
                Vec::new()
            }
        }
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
        let header = IpRepr::new(source, target, IpProtocol::Tcp, segment.len(), 64);
        let mut packet = [vec![0; header.header_len()], segment].concat();
        header.emit(&mut packet[..], &ChecksumCapabilities::default());
        let Some(sockets) = &self.raw[usize::from(to.is_ipv6())] else { return };
        if let Err(error) = sockets[socket].send_to(&packet, &SocketAddr::new(to.ip(), 0).into()) {
            debug!(%error, "cannot answer a SYN");
        }
    }
}

impl Syn {
    fn parse(packet: &[u8]) -> Option<Self> {
        let (from, to, segment): (IpAddr, IpAddr, _) = if packet.first()? >> 4 == 4 {
            let packet = Ipv4Packet::new_checked(packet).ok()?;
            (packet.src_addr().into(), packet.dst_addr().into(), packet.payload())
        } else {
            let packet =
                Ipv6Packet::new_checked(packet).ok().filter(|packet| packet.next_header() == IpProtocol::Tcp)?;
            (packet.src_addr().into(), packet.dst_addr().into(), packet.payload())
        };
        let header = TcpPacket::new_checked(segment).ok()?;
        let flow = Flow { from: (from, header.src_port()).into(), to: (to, header.dst_port()).into() };
        Some(Self { flow, segment: segment.to_vec() })
    }
}

fn raw(domain: Domain) -> io::Result<[Socket; 2]> {
    let open = || Socket::new(domain, Type::RAW.nonblocking(), Some(Protocol::from(IPPROTO_RAW)));
    let (inward, outward) = (open()?, open()?);
    inward.set_mark(MARK.into())?;
    Ok([inward, outward])
}
