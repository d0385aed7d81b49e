//! Receives the packets that a firewall rule logs to this process.
//!
//! **Source** Linux, `include/uapi/linux/netfilter/nfnetlink_log.h`.

use std::io;
use std::os::fd::AsFd as _;

use rustix::net::netlink::NETFILTER;
use selvedge_link::os::netlink::{ACK, BUFFER_BYTES, Netlink, attribute, find};
use tokio::net::UnixDatagram;

use super::sockets::pause;

const PACKET: u16 = 0x400;
const CONFIG: u16 = 0x401;
const PAYLOAD: u16 = 9;
/// Packets that do not fit are lost, and their senders repeat them.
const QUEUE_BYTES: usize = 8 << 20;

/// One log group.
pub(super) struct PacketLog {
    log: Netlink,
    /// The same socket, in a form that the runtime can wait for.
    ready: UnixDatagram,
    copied_bytes: u16,
}

impl PacketLog {
    /// Asks for the first `copied_bytes` of each packet.
    pub(super) fn open(group: u16, copied_bytes: u16) -> io::Result<Self> {
        let mut log = Netlink::open(NETFILTER)?;
        rustix::net::sockopt::set_socket_recv_buffer_size_force(&log, QUEUE_BYTES)?;
        let copy = [&u32::from(copied_bytes).to_be_bytes()[..], &[2, 0]].concat();
        let (bind, at_once) = ([1], 1_u32.to_be_bytes());
        let settings = [attribute(1, &bind), attribute(2, &copy), attribute(5, &at_once)].concat();
        log.request(CONFIG, ACK, &[&[0, 0][..], &group.to_be_bytes(), &settings].concat(), |_| {})?;
        rustix::io::ioctl_fionbio(&log, true)?;
        let ready = UnixDatagram::from_std(log.as_fd().try_clone_to_owned()?.into())?;
        Ok(Self { log, ready, copied_bytes })
    }

    /// Waits for the next packets. **Cancel safety:** safe.
    pub(super) async fn next<T>(&self, parse: fn(&[u8]) -> Option<T>) -> Vec<T> {
        let receive = || {
            let mut buffer = vec![0; BUFFER_BYTES + usize::from(self.copied_bytes)];
            let packets = self.log.receive(&mut buffer)?.filter(|(kind, _)| *kind == PACKET);
            Ok(packets.filter_map(|(_, body)| parse(find(body.get(4..)?, PAYLOAD)?)).collect())
        };
        match self.ready.async_io(tokio::io::Interest::READABLE, receive).await {
            Ok(packets) => packets,
            Err(error) => {
                pause(&error).await;
                Vec::new()
            }
        }
    }
}
