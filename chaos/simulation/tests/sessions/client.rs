//! Drives the client's [`Mover`].

use rand::RngExt as _;
use rand::seq::IteratorRandom as _;
use selvedge_link::contact::Contact;
use selvedge_session::mover::{Mover, Step};

use crate::broker::Broker;
use crate::connector::Connector;
use crate::world::{Bug, Checked, HOLD_MS, Hop, Net, Program, SILENCE_MS};

pub struct Client {
    pub program: Program,
    pub is_over: bool,
    mover: Mover,
    leg: u64,
    node: u64,
    attempt: Option<Attempt>,
}

/// The message of a move that is in flight.
enum Attempt {
    Open { avoid: Option<u64> },
    Resume { node: u64, leg: u64 },
    Started { node: u64, leg: u64 },
}

impl Client {
    pub fn new() -> Self {
        let mover = Mover::new(1, HOLD_MS, Contact::default(), 0);
        Self { program: Program::new(0), is_over: false, mover, leg: 1, node: 1, attempt: None }
    }

    pub fn tick(&mut self, net: &mut Net, brokers: &mut [Broker], connector: &mut Connector) -> Checked {
        if self.is_over {
            return Ok(());
        }
        if let Some(attempt) = self.attempt.take_if(|_| net.rng.random_bool(0.8)) {
            self.advance(attempt, net, brokers, connector);
        }
        self.program.exchange(net, self.leg)?;
        self.is_over = self.program.machine.is_complete();
        let contact = self.contact(net);
        if net.now_ms >= net.client_back_ms && !net.hops.contains_key(&self.leg) {
            self.mover.hop_broken(contact, net.now_ms);
        } else if net.now_ms >= self.program.heard_ms + SILENCE_MS {
            self.mover.hop_silent(net.now_ms);
        }
        while !self.is_over {
            match self.mover.step(contact, self.program.heard_ms, net.now_ms) {
                Step::Ping => self.program.machine.ping(),
                Step::Attempt(_, avoid) => self.attempt = Some(Attempt::Open { avoid }),
                Step::Abandon => self.attempt = None,
                Step::Refused | Step::HoldOver => self.is_over = true,
                Step::Wait(until_ms) => {
                    assert!(until_ms.is_none_or(|until_ms| until_ms > net.now_ms), "a driver would spin");
                    break;
                }
            }
        }
        Ok(())
    }

    fn contact(&self, net: &Net) -> Contact {
        Contact { new_address_ms: net.new_address_ms, is_draining: net.is_draining(self.node), ..Contact::default() }
    }

    fn advance(&mut self, attempt: Attempt, net: &mut Net, brokers: &mut [Broker], connector: &mut Connector) {
        match attempt {
            Attempt::Open { avoid } => self.open(avoid, net, brokers, connector),
            Attempt::Resume { node, leg } | Attempt::Started { node, leg }
                if !net.are_ends_online() || !net.hops.contains_key(&leg) =>
            {
                net.hops.remove(&leg);
                connector.custody.iter_mut().for_each(|custody| custody.withdraw(leg));
                self.mover.failed(Some(node), net.rng.random(), net.now_ms);
            }
            Attempt::Resume { node, leg } => {
                connector.arrive(net, brokers, node, leg);
                self.attempt = Some(Attempt::Started { node, leg });
            }
            Attempt::Started { node, leg } => {
                self.node = node;
                self.leg = leg;
                self.mover = Mover::new(node, HOLD_MS, self.contact(net), net.now_ms);
                self.program.heard_ms = net.now_ms;
                if net.bug != Some(Bug::NoRetransmission) {
                    self.program.machine.attach();
                }
            }
        }
    }

    fn open(&mut self, avoid: Option<u64>, net: &mut Net, brokers: &mut [Broker], connector: &mut Connector) {
        let now_ms = net.now_ms;
        let is_lone = brokers.len() == 1;
        let chosen = brokers.iter_mut().filter(|broker| is_lone || Some(broker.node) != avoid).choose(&mut net.rng);
        let Some(broker) = chosen.filter(|broker| now_ms >= broker.back_ms.max(net.client_back_ms)) else {
            return self.mover.failed(None, net.rng.random(), now_ms);
        };
        if net.is_denied || net.has_tombstone && net.bug != Some(Bug::MoveIgnoresCut) {
            return self.mover.refused(now_ms);
        }
        if broker.stream.is_none() || !net.are_ends_online() || net.is_draining(broker.node) {
            return self.mover.failed(Some(broker.node), net.rng.random(), now_ms);
        }
        let leg = now_ms;
        if !connector.custody.as_mut().is_some_and(|custody| custody.offer(leg)) {
            return self.mover.refused(now_ms);
        }
        net.hops.insert(leg, Hop::default());
        broker.carry(leg);
        self.mover.switching();
        self.attempt = Some(Attempt::Resume { node: broker.node, leg });
    }
}
