//! Drives the connector's [`Custody`] and [`Recorder`].

use selvedge_connector::custody::{Custody, Recorder};
use selvedge_proto::control::{Leg, SessionState};
use selvedge_proto::frame::SessionCode;

use crate::broker::{Broker, Report};
use crate::world::{Checked, HOLD_MS, Net, Program};

pub struct Connector {
    pub program: Program,
    pub custody: Option<Custody>,
    recorder: Option<Recorder>,
    code: SessionCode,
    carried_ms: u64,
    /// The broker and the stream on which the pause was reported.
    listed: Option<(u64, u64)>,
    is_end_told: bool,
}

impl Connector {
    pub fn new() -> Self {
        Self {
            program: Program::new(1),
            custody: Some(Custody::new(Leg { id: 1, ..Leg::default() }, 1)),
            recorder: None,
            code: SessionCode::Unspecified,
            carried_ms: 0,
            listed: None,
            is_end_told: false,
        }
    }

    pub fn arrive(&mut self, net: &mut Net, brokers: &mut [Broker], node: u64, leg: u64) {
        let Some(custody) = &mut self.custody else {
            net.hops.remove(&leg);
            return;
        };
        custody.withdraw(leg);
        if let Some((keeper, before)) = custody.arrive(Leg { id: leg, ..Leg::default() }, node) {
            net.hops.remove(&before);
            self.tell(brokers, keeper, before, SessionState::Left);
        }
        self.listed = None;
        self.program.machine.attach();
    }

    pub fn tick(&mut self, net: &mut Net, brokers: &mut [Broker]) -> Checked {
        self.answer(net, brokers);
        let Some(custody) = &mut self.custody else {
            self.tell_end(brokers);
            return Ok(());
        };
        let leg = custody.leg.id;
        if net.hops.contains_key(&leg) {
            self.carried_ms = net.now_ms;
            self.program.exchange(net, leg)?;
            if self.program.machine.is_complete() {
                self.end(SessionCode::Unspecified);
            }
            return Ok(());
        }
        custody.pause();
        if net.now_ms >= self.carried_ms + HOLD_MS {
            self.end(SessionCode::HoldOver);
        } else if let Some((node, stream)) = reachable(brokers, custody.keeper)
            && self.listed.replace((node, stream)) != Some((node, stream))
        {
            if let Some(before) = custody.entrust(node) {
                self.tell(brokers, before, leg, SessionState::Left);
            }
            self.tell(brokers, node, leg, SessionState::Paused);
        }
        Ok(())
    }

    pub fn is_over(&self) -> bool {
        self.custody.is_none()
    }

    fn answer(&mut self, net: &mut Net, brokers: &mut [Broker]) {
        for stream in brokers.iter_mut().filter_map(|broker| broker.stream.as_mut()) {
            while let Some((cut, check)) = net.deliver(&mut stream.questions) {
                if let Some((custody, cut)) = self.custody.as_mut().zip(cut)
                    && custody.takes(&cut)
                {
                    net.hops.clear();
                    self.end(SessionCode::from_wire(cut.code as i32));
                }
                let state = match (&self.custody, &mut self.recorder) {
                    (Some(custody), _) => custody.check(&check),
                    (None, Some(recorder)) => recorder.check(&check),
                    (None, None) => SessionState::Unknown,
                };
                stream.reports.push_back(Report { leg: check.leg, state, code: self.code, has_voucher: false });
            }
        }
    }

    fn end(&mut self, code: SessionCode) {
        self.recorder = self.custody.take().map(|custody| custody.end());
        self.code = code;
    }

    fn tell_end(&mut self, brokers: &mut [Broker]) {
        if let Some(recorder) = self.recorder.as_mut().filter(|recorder| !recorder.will_ask)
            && let Some((node, _)) = reachable(brokers, recorder.node)
            && !std::mem::replace(&mut self.is_end_told, true)
            && recorder.replace(node)
        {
            let leg = recorder.leg;
            self.tell(brokers, node, leg, SessionState::Ended);
        }
    }

    fn tell(&self, brokers: &mut [Broker], node: u64, leg: u64, state: SessionState) {
        if let Some(stream) = &mut brokers[node as usize - 1].stream {
            stream.reports.push_back(Report { leg, state, code: self.code, has_voucher: state != SessionState::Left });
        }
    }
}

/// A broker and the stream to it.
fn reachable(brokers: &[Broker], preferred: u64) -> Option<(u64, u64)> {
    let attached = brokers.iter().filter_map(|broker| Some((broker.node, broker.stream.as_ref()?.id)));
    attached.min_by_key(|(node, _)| *node != preferred)
}
