//! The connector's decisions about a resumable session: which leg is current, which broker keeps it, and which records its end.
//!
//! **Invariant:** one broker is told that a session has ended, and every other that it has left. So its end has one record.
//!
//! Knows no sockets, tasks or clocks.

use selvedge_proto::control::{CheckSession, Cut, Leg, SessionState};
use selvedge_proto::frame::SessionCode;

/// Hops that may be on their way to one session at a time.
const OFFERS_MAX: usize = 8;

/// The legs and the keeper of a live session. Brokers are named by node ID.
#[derive(Clone, Debug)]
pub struct Custody {
    /// The last leg that has had a hop.
    pub leg: Leg,
    /// The broker of that leg.
    pub broker: u64,
    /// The broker that lists the session.
    pub keeper: u64,
    is_paused: bool,
    /// Legs whose hops are on their way.
    offers: Vec<u64>,
    cut: Option<SessionCode>,
    /// The broker that has cut the current leg, and so records the end.
    cut_by: Option<u64>,
}

impl Custody {
    /// A session on its first leg.
    pub fn new(leg: Leg, broker: u64) -> Self {
        Self { leg, broker, keeper: broker, is_paused: false, offers: Vec::new(), cut: None, cut_by: None }
    }

    /// Expects a hop for another leg. Returns false if the session can take none.
    pub fn offer(&mut self, leg: u64) -> bool {
        let is_taken = self.cut.is_none() && self.offers.len() < OFFERS_MAX;
        self.offers.extend(is_taken.then_some(leg));
        is_taken
    }

    /// Stops expecting a leg's hop.
    pub fn withdraw(&mut self, leg: u64) {
        self.offers.retain(|offered| *offered != leg);
    }

    /// Makes a leg the current one. Returns the previous keeper and its leg, to be told that the session has left.
    pub fn arrive(&mut self, leg: Leg, broker: u64) -> Option<(u64, u64)> {
        let left = (self.leg.id != leg.id).then_some((self.keeper, self.leg.id));
        self.leg = leg;
        self.broker = broker;
        self.keeper = broker;
        self.is_paused = false;
        left
    }

    /// Notes that the current leg has lost its hop.
    pub fn pause(&mut self) {
        self.is_paused = true;
    }

    /// Makes a broker the keeper. Returns the previous one, to be told that the session has left.
    pub fn entrust(&mut self, keeper: u64) -> Option<u64> {
        Some(std::mem::replace(&mut self.keeper, keeper)).filter(|before| *before != keeper)
    }

    /// Returns true if a cut ends the session. A verdict about an earlier leg does not: the current one has its own.
    pub fn takes(&mut self, cut: &Cut) -> bool {
        let code = SessionCode::from_wire(cut.code as i32);
        let is_current = cut.leg == self.leg.id || cut.leg == 0;
        let ends = is_current || self.offers.contains(&cut.leg) || code == SessionCode::ClosedByAdmin;
        if ends && self.cut.is_none() {
            self.cut = Some(code);
            self.cut_by = (is_current && cut.node != 0).then_some(cut.node);
        }
        ends
    }

    /// Notes why the connector itself ends the session. The first reason counts.
    pub fn cut_for(&mut self, code: SessionCode) {
        self.cut.get_or_insert(code);
    }

    /// Why the session was cut, if it was.
    pub fn cut_code(&self) -> Option<SessionCode> {
        self.cut
    }

    /// Returns true while the session has no hop.
    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Returns true if a check comes from the keeper, whose timeouts apply.
    pub fn is_from_keeper(&self, check: &CheckSession) -> bool {
        (check.node, check.leg) == (self.keeper, self.leg.id)
    }

    /// Answers a broker.
    pub fn check(&self, check: &CheckSession) -> SessionState {
        match self.is_from_keeper(check) {
            true if self.is_paused => SessionState::Paused,
            true => SessionState::Carried,
            false if self.offers.contains(&check.leg) => SessionState::Carried,
            false => SessionState::Left,
        }
    }

    /// Decides who records the session's end.
    pub fn end(&self) -> Recorder {
        let node = self.cut_by.unwrap_or(self.keeper);
        Recorder { node, leg: self.leg.id, will_ask: self.cut_by.is_some(), is_told: false }
    }
}

/// The broker that records the end of a session.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Recorder {
    /// Its node ID.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// The session's last leg.
    #[prost(uint64, tag = "2")]
    pub leg: u64,
    /// It has cut the session and asks afterwards, so it needs no report.
    #[prost(bool, tag = "3")]
    pub will_ask: bool,
    #[prost(bool, tag = "4")]
    is_told: bool,
}

impl Recorder {
    /// Answers a broker.
    pub fn check(&mut self, check: &CheckSession) -> SessionState {
        let records = (self.node, self.leg) == (check.node, check.leg);
        self.is_told |= records;
        if records { SessionState::Ended } else { SessionState::Left }
    }

    /// Chooses another broker. Returns false if it is too late, because the first one has asked.
    pub fn replace(&mut self, node: u64) -> bool {
        if !self.is_told {
            self.node = node;
        }
        !self.is_told
    }
}
