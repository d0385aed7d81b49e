//! Handshake initiations that wait for verification, which is expensive. Source addresses take turns.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;

use gotatun::packet::{Packet, WgHandshakeInit};
use selvedge_link::places::subscriber;

use super::socket::Route;

const WAITING_MAX: usize = 4_096;
const PER_ADDRESS_MAX: usize = 64;
/// Leaves room for other phones behind the same NAT.
const PER_PORT_MAX: usize = 32;

pub(super) struct Initiation {
    pub(super) route: Route,
    pub(super) packet: Packet<WgHandshakeInit>,
}

#[derive(Default)]
pub(super) struct Handshakes {
    by_address: HashMap<IpAddr, VecDeque<Initiation>>,
    turns: VecDeque<IpAddr>,
    waiting: usize,
}

impl Handshakes {
    /// Returns false if a limit is reached.
    pub(super) fn push(&mut self, initiation: Initiation) -> bool {
        if self.waiting >= WAITING_MAX {
            return false;
        }
        let address = subscriber(initiation.route.address());
        let queue = self.by_address.entry(address).or_default();
        let from_port = queue.iter().filter(|other| other.route.remote == initiation.route.remote).count();
        if queue.len() >= PER_ADDRESS_MAX || from_port >= PER_PORT_MAX {
            return false;
        }
        if queue.is_empty() {
            self.turns.push_back(address);
        }
        queue.push_back(initiation);
        self.waiting += 1;
        true
    }

    pub(super) fn pop(&mut self) -> Option<Initiation> {
        let address = self.turns.pop_front()?;
        let mut queue = self.by_address.remove(&address)?;
        let initiation = queue.pop_front()?;
        if !queue.is_empty() {
            self.by_address.insert(address, queue);
            self.turns.push_back(address);
        }
        self.waiting -= 1;
        Some(initiation)
    }

    pub(super) fn waiting(&self) -> usize {
        self.waiting
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_delays_another_address_by_one_turn() {
        let from = |remote: &str| Initiation {
            route: Route { remote: remote.parse().unwrap(), local: None },
            packet: Packet::copy_from(&WgHandshakeInit::new()),
        };
        let mut handshakes = Handshakes::default();
        while handshakes.push(from("[::ffff:192.0.2.1]:1")) {}
        assert!(handshakes.push(from("[::ffff:192.0.2.1]:2")));
        assert!(handshakes.push(from("[::ffff:192.0.2.2]:3")));
        let ports: Vec<_> = std::iter::from_fn(|| handshakes.pop()).map(|next| next.route.remote.port()).collect();
        assert_eq!(ports[..3], [1, 3, 1]);
        assert_eq!(ports.len(), PER_PORT_MAX + 2);
        assert!(handshakes.waiting() == 0 && handshakes.by_address.is_empty());
    }
}
