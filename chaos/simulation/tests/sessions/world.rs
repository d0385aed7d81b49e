//! The clock, the network, the programs at both ends, and the checks.

use std::collections::{BTreeMap, VecDeque};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::resume::{Budget, Machine, Read};

use crate::broker::Broker;
use crate::client::Client;
use crate::connector::Connector;

pub const HOLD_MS: u64 = 60_000;
/// A connection is given up after this much silence.
pub const SILENCE_MS: u64 = 3_000;
const TICK_MS: u64 = 50;

pub type Checked = Result<(), Violation>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// Bytes were lost, repeated or reordered.
    Bytes,
    PassedAfterCut,
    SecondRecord,
    /// The closing record gives this reason, which is not the true one.
    Reason(SessionCode),
    TimedOut(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    NoRetransmission,
    MoveIgnoresCut,
    AdoptionIgnoresCut,
    SilenceIsDeath,
}

pub struct World {
    pub net: Net,
    pub client: Client,
    pub connector: Connector,
    pub brokers: Vec<Broker>,
    /// Why the session has to end, once it has to.
    pub reason: Option<SessionCode>,
}

/// What all machines share: the network with its faults, the replicated state, and the audit log.
pub struct Net {
    pub now_ms: u64,
    pub rng: StdRng,
    pub bug: Option<Bug>,
    /// By leg. Removing a hop resets it.
    pub hops: BTreeMap<u64, Hop>,
    pub client_back_ms: u64,
    pub connector_back_ms: u64,
    pub brokers_back_ms: u64,
    pub new_address_ms: u64,
    /// A broker, and until when.
    pub draining: (u64, u64),
    pub is_finishing: bool,
    pub is_denied: bool,
    was_denied: bool,
    pub has_tombstone: bool,
    pub records: Vec<SessionCode>,
}

#[derive(Default)]
pub struct Hop {
    /// The bytes in flight from each side.
    wires: [VecDeque<u8>; 2],
    silent_ms: u64,
}

impl World {
    pub fn new(seed: u64, bug: Option<Bug>) -> Self {
        let net = Net {
            now_ms: 0,
            rng: StdRng::seed_from_u64(seed),
            bug,
            hops: BTreeMap::from([(1, Hop::default())]),
            client_back_ms: 0,
            connector_back_ms: 0,
            brokers_back_ms: 0,
            new_address_ms: 0,
            draining: (0, 0),
            is_finishing: false,
            is_denied: false,
            was_denied: false,
            has_tombstone: false,
            records: Vec::new(),
        };
        let mut brokers: Vec<_> = (1..=1 + seed % 2 * 2).map(Broker::new).collect();
        brokers[0].carry(1);
        Self { net, client: Client::new(), connector: Connector::new(), brokers, reason: None }
    }

    /// The connector loses its connections and keeps its session, as it also does when a proxy restarts.
    pub fn hand_over(&mut self, lasts_ms: u64) {
        self.net.hops.clear();
        self.net.connector_back_ms = self.net.now_ms + lasts_ms;
        self.brokers.iter_mut().for_each(|broker| broker.stream = None);
    }

    pub fn kill_connector(&mut self, lasts_ms: u64) {
        self.hand_over(lasts_ms);
        self.connector.custody = None;
        self.brokers.iter_mut().for_each(|broker| broker.closed_ms = Some(self.net.now_ms));
    }

    pub fn pass(&mut self, duration_ms: u64) -> Checked {
        (0..duration_ms / TICK_MS).try_for_each(|_| self.tick())
    }

    pub fn until(&mut self, what: &'static str, within_ms: u64, is_so: impl Fn(&Self) -> bool) -> Checked {
        for _ in 0..within_ms / TICK_MS {
            self.tick()?;
            if is_so(self) {
                return Ok(());
            }
        }
        Err(Violation::TimedOut(what))
    }

    pub fn resumes_within(&mut self, within_ms: u64) -> Checked {
        let read = self.client.program.read;
        self.until("the session resumes", within_ms, |world| world.client.program.read > read)
    }

    fn tick(&mut self) -> Checked {
        let Self { net, client, connector, brokers, reason } = self;
        net.now_ms += TICK_MS;
        let is_silent = !net.are_ends_online();
        net.hops.retain(|_, hop| {
            hop.silent_ms = if is_silent { hop.silent_ms + TICK_MS } else { 0 };
            hop.silent_ms < 2 * SILENCE_MS
        });
        let is_attached = brokers.iter().any(|broker| broker.stream.is_some());
        brokers.iter_mut().for_each(|broker| broker.tick(net, is_attached));
        connector.tick(net, brokers)?;
        client.tick(net, brokers, connector)?;
        let (near, far) = (&client.program, &connector.program);
        match net.records[..] {
            [_, _, ..] => Err(Violation::SecondRecord),
            [code] if Some(code) != *reason => Err(Violation::Reason(code)),
            [SessionCode::Unspecified] if (near.read, far.read) != (far.written, near.written) => Err(Violation::Bytes),
            _ => Ok(()),
        }
    }
}

impl Net {
    pub fn revoke(&mut self) {
        self.is_denied = true;
        self.was_denied = true;
    }

    pub fn are_ends_online(&self) -> bool {
        self.now_ms >= self.client_back_ms.max(self.connector_back_ms)
    }

    pub fn is_healed(&self) -> bool {
        self.are_ends_online() && self.now_ms >= self.brokers_back_ms.max(self.draining.1)
    }

    pub fn is_draining(&self, node: u64) -> bool {
        self.draining.0 == node && self.now_ms < self.draining.1
    }

    /// Delivers the next control message after a random delay.
    pub fn deliver<T>(&mut self, queue: &mut VecDeque<T>) -> Option<T> {
        queue.pop_front_if(|_| self.now_ms >= self.connector_back_ms && self.rng.random_bool(0.7))
    }
}

/// A program that writes a known sequence, and checks the one that it reads.
pub struct Program {
    pub machine: Machine,
    pub heard_ms: u64,
    side: usize,
    written: u64,
    read: u64,
    is_closed: bool,
}

impl Program {
    pub fn new(side: usize) -> Self {
        Self { machine: Machine::new(&Budget::new(0)), heard_ms: 0, side, written: 0, read: 0, is_closed: false }
    }

    pub fn exchange(&mut self, net: &mut Net, leg: u64) -> Checked {
        let is_online = net.are_ends_online();
        let Some(hop) = net.hops.get_mut(&leg).filter(|_| is_online) else { return Ok(()) };
        let wire = &mut hop.wires[1 - self.side];
        // Often a part of a frame stays in flight.
        let count = wire.len().saturating_sub(net.rng.random_range(0..8_usize) * usize::from(!net.is_finishing));
        if count > 0 {
            self.heard_ms = net.now_ms;
            self.machine.receive(&wire.drain(..count).collect::<Vec<_>>()).map_err(|_| Violation::Bytes)?;
        }
        while let Read::Bytes(bytes) = self.machine.read(usize::MAX) {
            if net.was_denied {
                return Err(Violation::PassedAfterCut);
            }
            if bytes[..] != sequence(self.read, bytes.len())[..] {
                return Err(Violation::Bytes);
            }
            self.read += bytes.len() as u64;
        }
        if !net.is_finishing {
            let bytes = sequence(self.written, net.rng.random_range(8..24));
            self.written += self.machine.write(&mut bytes.as_slice().into()) as u64;
        } else if !std::mem::replace(&mut self.is_closed, true) {
            self.machine.close();
        }
        if net.now_ms.is_multiple_of(500) {
            self.machine.tick();
        }
        while let Some((head, payload)) = self.machine.transmit() {
            hop.wires[self.side].extend(&head[..]);
            hop.wires[self.side].extend(&payload[..]);
        }
        Ok(())
    }
}

fn sequence(offset: u64, count: usize) -> Vec<u8> {
    (offset..).take(count).map(|at| (at % 251) as u8).collect()
}
