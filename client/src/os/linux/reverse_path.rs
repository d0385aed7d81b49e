//! Drops packets for our device whose source address does not belong to the interface that they arrive at.
//!
//! [`super::forwarded`] derives the incoming interface from the source address, so a guest must not be able to send with a
//! container's. `rp_filter` would do that too, but only for IPv4, and for all of the machine's traffic.
//!
//! **Source** Linux, `include/uapi/linux/netfilter/nf_tables.h`.

use std::io;

use rustix::net::netlink::NETFILTER;
use selvedge_link::os::netlink::{ACK, Netlink, attribute, message};

const BATCH_BEGIN: u16 = 0x10;
const BATCH_END: u16 = 0x11;
const SUBSYSTEM: u8 = 10;
const NEW_TABLE: u16 = 0xa00;
const NEW_CHAIN: u16 = 0xa03;
const NEW_RULE: u16 = 0xa06;
const CREATE: u16 = 0x400;
const NESTED: u16 = 0x8000;
const FAMILY_INET: u8 = 1;
const TABLE_HAS_OWNER: u32 = 2;
const PREROUTING: u32 = 0;
const VERDICT_REGISTER: u32 = 0;
const DATA_REGISTER: u32 = 1;
const INTERFACE_INDEX: u32 = 1;
const INTERFACE_NAME: u32 = 2;
const BY_DESTINATION: u32 = 2;
const BY_SOURCE_AND_INTERFACE: u32 = 1 | 8;
const EQUAL: u32 = 0;
const DROP: u32 = 0;

/// Installs `fib saddr . iif oif 0 fib daddr oifname DEVICE drop`. The table belongs to the returned socket: it survives
/// `nft flush ruleset`, and the kernel removes it when the socket closes.
///
/// **Errors** without nftables, or before Linux 5.12.
pub(super) fn filter(table: &str, device: &str) -> io::Result<Netlink> {
    let rule = [
        route_matches(BY_SOURCE_AND_INTERFACE, INTERFACE_INDEX, &[0; 4]),
        route_matches(BY_DESTINATION, INTERFACE_NAME, &[device.as_bytes(), &[0]].concat()),
        expression("immediate", &[number(1, VERDICT_REGISTER), nested(2, &[nested(2, &[number(1, DROP)])])]),
    ];
    let create = |kind, flags, attributes: &[Vec<u8>]| {
        let body = [vec![FAMILY_INET, 0, 0, 0], text(1, table), attributes.concat()];
        message(kind, CREATE | flags, &body.concat())
    };
    let batch = [
        message(BATCH_BEGIN, 0, &[0, 0, 0, SUBSYSTEM]),
        create(NEW_TABLE, 0, &[number(2, TABLE_HAS_OWNER)]),
        create(NEW_CHAIN, 0, &[text(3, "forged"), nested(4, &[number(1, PREROUTING), number(2, 0)])]),
        create(NEW_RULE, ACK, &[text(2, "forged"), nested(4, &rule)]),
        message(BATCH_END, 0, &[0, 0, 0, SUBSYSTEM]),
    ];
    let mut socket = Netlink::open(NETFILTER)?;
    socket.exchange(&batch.concat(), ACK, |_| ())?;
    Ok(socket)
}

fn route_matches(lookup: u32, result: u32, value: &[u8]) -> Vec<u8> {
    let route = expression("fib", &[number(1, DATA_REGISTER), number(2, result), number(3, lookup)]);
    let compare = expression("cmp", &[number(1, DATA_REGISTER), number(2, EQUAL), nested(3, &[attribute(1, value)])]);
    [route, compare].concat()
}

fn expression(name: &str, attributes: &[Vec<u8>]) -> Vec<u8> {
    nested(1, &[text(1, name), nested(2, attributes)])
}

fn nested(kind: u16, attributes: &[Vec<u8>]) -> Vec<u8> {
    attribute(kind | NESTED, &attributes.concat())
}

fn number(kind: u16, value: u32) -> Vec<u8> {
    attribute(kind, &value.to_be_bytes())
}

fn text(kind: u16, value: &str) -> Vec<u8> {
    attribute(kind, &[value.as_bytes(), &[0]].concat())
}
