//! Tells routing how a new session has fared at each connector, and records a change of connector.
//!
//! **Invariant:** a failure counts against a connector only if a peer then carries the same session, and the caller
//! cannot have caused it, by a forged ClientHello or by a flood of sessions.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_broker_audit::{About, Record, SessionMove, SessionOpen};
use selvedge_broker_core::routing::Fault;
use selvedge_domain::Id;
use selvedge_domain::policy::Principal;
use selvedge_proto::frame::SessionCode;

use super::dial::CONFIRM_TIMEOUT;
use crate::Edge;
use crate::registry::sessions::Session;

/// A principal who opens more sessions at once may be the one who keeps the connector busy.
const OPENING_MAX: u32 = 8;

/// How many sessions each principal is opening.
#[derive(Default)]
pub(crate) struct Openings(Mutex<BTreeMap<Principal, u32>>);

/// A new session, until a connector has answered on its hop.
pub(super) struct Attempts<'a> {
    edge: &'a Edge,
    session: &'a Session,
    decision: Box<SessionOpen>,
    /// The ClientHello that travels ahead, to the first connector only.
    early_hello: Vec<u8>,
    is_evidence: bool,
    fault: Option<(Id, Fault)>,
    /// Keeps new sessions from a connector with a silent hop, until its peer has been tried.
    late: Option<Box<dyn Send + 'a>>,
}

impl<'a> Attempts<'a> {
    pub(super) fn begin(edge: &'a Edge, session: &'a Session, decision: Box<SessionOpen>) -> Box<Self> {
        let principal = session.caller.principal;
        let opening = *edge.dials.openings.0.lock().entry(principal).and_modify(|count| *count += 1).or_insert(1);
        let early_hello = session.client_hello.lock().clone();
        Box::new(Self {
            edge,
            session,
            decision,
            early_hello,
            is_evidence: opening <= OPENING_MAX,
            fault: None,
            late: None,
        })
    }

    /// Takes the first bytes of the client's hop. Returns true if a working connector must answer them.
    pub(super) fn check_hello(&mut self, hello: &[u8]) -> bool {
        self.is_evidence &= hello.starts_with(&self.early_hello);
        self.is_evidence
    }

    /// Notes that a connector did not accept the session.
    pub(super) fn refused(&mut self, connector: Id, code: SessionCode) {
        let fault = match code {
            SessionCode::DialTimeout | SessionCode::AppTimeout | SessionCode::HopTimeout => Fault::TimedOut,
            SessionCode::AppRefused | SessionCode::AppUnreachable => Fault::Unreachable,
            _ => return,
        };
        self.failed(connector, fault);
    }

    pub(super) fn failed(&mut self, connector: Id, fault: Fault) {
        self.edge.routing.note_failure(connector);
        self.fault = Some((connector, fault));
        if self.is_evidence && fault == Fault::Hop {
            self.late = Some(Box::new(self.edge.routing.note_late(connector)));
        }
    }

    /// Returns the record that the second choice carries the session, which it has accepted after `took`.
    pub(super) fn rerouted(&mut self, about: About, failure: SessionCode, took: Duration) -> Record {
        // The first one had less time, so it may be no slower.
        self.fault.take_if(|(_, fault)| *fault == Fault::TimedOut && took >= CONFIRM_TIMEOUT);
        let node = self.edge.ground.node();
        let mut decision = SessionOpen { about, ..SessionOpen::clone(&self.decision) };
        for candidate in decision.candidates.iter_mut().filter(|it| it.broker == node) {
            if candidate.connector == decision.about.connector {
                candidate.lost.clear();
            } else if candidate.lost.is_empty() {
                candidate.lost = format!("failed: {}", failure.as_str());
            }
        }
        Record::SessionMove(Box::new(SessionMove {
            decision,
            reason: SessionMove::CONNECTOR_FAILED.to_owned(),
            from_broker: node,
            from_broker_name: self.edge.name.clone(),
            to_broker: node,
            to_broker_name: self.edge.name.clone(),
            up_bytes: 0,
            down_bytes: 0,
        }))
    }

    /// Notes that a connector has answered on the hop.
    pub(super) fn succeeded(&self, connector: Id) {
        self.edge.routing.note_success(connector, &self.session.endpoint);
        // An exit's hosts are countless and may be hidden from the audit log, which records ejections.
        let counts = |(_, fault): &(Id, Fault)| *fault == Fault::Hop || self.session.caller.exit.is_none();
        if let (true, Some((failed, fault))) = (self.is_evidence, self.fault.filter(counts)) {
            self.edge.routing.note_fault(failed, &self.session.endpoint, fault);
        }
    }
}

impl Drop for Attempts<'_> {
    fn drop(&mut self) {
        let mut openings = self.edge.dials.openings.0.lock();
        let principal = self.session.caller.principal;
        if *openings.entry(principal).and_modify(|count| *count -= 1).or_insert(0) == 0 {
            openings.remove(&principal);
        }
    }
}
