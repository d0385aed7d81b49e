//! Drives a broker's [`Keeper`] and [`Closing`].

use std::collections::{BTreeMap, VecDeque};

use rand::RngExt as _;
use selvedge_broker_edge::keeper::{Closing, Keeper, LOOK_MS, Presence, Step, View};
use selvedge_proto::control::{CheckSession, Cut, SessionState};
use selvedge_proto::frame::SessionCode;

use crate::world::{Bug, HOLD_MS, Net, SILENCE_MS};

#[derive(Default)]
pub struct Broker {
    pub node: u64,
    pub back_ms: u64,
    pub stream: Option<Stream>,
    pub closed_ms: Option<u64>,
    heard_ms: u64,
    legs: BTreeMap<u64, Leg>,
    has_recorded: bool,
}

/// The connector's control stream. What is in flight is lost with it.
#[derive(Default)]
pub struct Stream {
    pub id: u64,
    pub questions: VecDeque<(Option<Cut>, CheckSession)>,
    pub reports: VecDeque<Report>,
}

pub struct Report {
    pub leg: u64,
    pub state: SessionState,
    pub code: SessionCode,
    pub has_voucher: bool,
}

enum Leg {
    Carried,
    Kept(Keeper),
    Closing(Closing, SessionCode),
    /// Its end is recorded, and the connector does not know yet.
    Unconfirmed(SessionCode),
}

impl Broker {
    pub fn new(node: u64) -> Self {
        Self { node, stream: Some(Stream::default()), ..Self::default() }
    }

    pub fn carry(&mut self, leg: u64) {
        self.legs.insert(leg, Leg::Carried);
    }

    pub fn restart(&mut self, net: &mut Net, lasts_ms: u64) {
        net.hops.retain(|leg, _| !self.legs.contains_key(leg));
        *self = Self { node: self.node, back_ms: net.now_ms + lasts_ms, ..Self::default() };
        net.brokers_back_ms = net.brokers_back_ms.max(self.back_ms);
    }

    pub fn tick(&mut self, net: &mut Net, is_attached: bool) {
        let now_ms = net.now_ms;
        let back_ms = self.back_ms.max(net.connector_back_ms);
        if now_ms >= back_ms {
            self.heard_ms = now_ms;
            if self.stream.is_none() && now_ms >= back_ms + net.rng.random_range(0..200_u64) {
                self.stream = Some(Stream { id: now_ms, ..Stream::default() });
            }
        } else if self.stream.take_if(|_| now_ms >= self.heard_ms + SILENCE_MS).is_some()
            && net.bug == Some(Bug::SilenceIsDeath)
        {
            self.closed_ms = Some(now_ms);
        }
        let view = View {
            now_ms,
            is_steady: now_ms >= self.back_ms + 4_000,
            stream: self.stream.as_ref().map(|stream| stream.id),
            connector: Presence { is_attached, closed_ms: self.closed_ms },
            hold_ms: HOLD_MS,
            ..View::default()
        };
        while let Some(report) = self.stream.as_mut().and_then(|stream| net.deliver(&mut stream.reports)) {
            self.take(net, &view, &report);
        }
        for (id, leg) in std::mem::take(&mut self.legs) {
            if let Some(leg) = self.look(net, &view, id, leg) {
                self.legs.insert(id, leg);
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.legs.is_empty()
    }

    fn take(&mut self, net: &mut Net, view: &View, report: &Report) {
        if report.has_voucher && !self.has_recorded {
            let is_over = net.has_tombstone && net.bug != Some(Bug::AdoptionIgnoresCut);
            let leg =
                if is_over { Leg::Unconfirmed(SessionCode::NotHeld) } else { Leg::Kept(Keeper::new(view.now_ms)) };
            self.legs.entry(report.leg).or_insert(leg);
        }
        if matches!(report.state, SessionState::Carried | SessionState::Paused) {
            if let Some(Leg::Kept(keeper)) = self.legs.get_mut(&report.leg) {
                keeper.answered(view, report.state);
            }
            return;
        }
        match (self.legs.remove(&report.leg), report.state) {
            (None | Some(Leg::Unconfirmed(_)), _) | (_, SessionState::Left) => {}
            (Some(Leg::Closing(_, code)), _) => self.record(net, code),
            (_, SessionState::Unknown) => self.record(net, SessionCode::NotHeld),
            _ => self.record(net, report.code),
        }
    }

    fn look(&mut self, net: &mut Net, view: &View, id: u64, mut leg: Leg) -> Option<Leg> {
        let closing = |code| Some(Leg::Closing(Closing::new(view.now_ms), code));
        match &mut leg {
            Leg::Carried | Leg::Kept(_) if net.is_denied => {
                net.hops.remove(&id);
                return closing(SessionCode::Revoked);
            }
            Leg::Carried if net.hops.contains_key(&id) => {}
            Leg::Carried => return Some(Leg::Kept(Keeper::new(view.now_ms))),
            _ if !view.now_ms.is_multiple_of(LOOK_MS) => {}
            Leg::Kept(keeper) => match keeper.look(view) {
                Step::Wait => {}
                Step::Ask => self.ask(id, None),
                Step::Cut(code) => return closing(code),
                Step::Leave => return None,
            },
            Leg::Closing(closing, code) => {
                if closing.is_overdue(view) {
                    net.has_tombstone = true;
                    self.record(net, *code);
                    return Some(Leg::Unconfirmed(*code));
                }
                self.ask(id, Some(*code));
            }
            Leg::Unconfirmed(code) => self.ask(id, Some(*code)),
        }
        Some(leg)
    }

    fn ask(&mut self, leg: u64, cut: Option<SessionCode>) {
        let node = self.node;
        let cut = cut.map(|code| Cut { code: code as u32, leg, node, ..Cut::default() });
        if let Some(stream) = &mut self.stream {
            stream.questions.push_back((cut, CheckSession { leg, node, ..CheckSession::default() }));
        }
    }

    fn record(&mut self, net: &mut Net, code: SessionCode) {
        self.has_recorded = true;
        net.records.push(code);
    }
}
