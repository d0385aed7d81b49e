//! Admits a session again, on a new hop to the connector that it has.
//!
//! **Invariant:** a move is a whole new decision. What the client claims about the session counts only once its connector has
//! agreed, and is recorded only then.

use selvedge_broker_audit::{Appended, Record, SessionMove, SessionOpen};
use selvedge_broker_core::routing::Selection;
use selvedge_domain::path::{Choice, Pair};
use selvedge_domain::rows::Segment;
use selvedge_domain::{Id, State};
use selvedge_proto::control::{LegTaken, MoveReason, Resume};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::identity::SpiffeId;

use super::{closed, dial, lease};
use crate::Edge;
use crate::told::Refused;

/// Refuses to resume a session that is over, whatever policy says by now.
pub(crate) fn check_open(edge: &Edge, resume: Option<&Resume>) -> Result<(), Refused> {
    match resume.and_then(|resume| dial::session_id(&resume.session)) {
        Some(id) if closed::is_recorded(edge, id) => Err(Refused::caller(SessionCode::NotHeld)),
        // The cut may turn out to concern an earlier leg.
        Some(id) if edge.closed.is_cutting(id, None) => Err(Refused::elsewhere()),
        _ => Ok(()),
    }
}

/// The path on which a session continues through this broker.
pub(crate) fn path(edge: &Edge, resume: &Resume, segment: &Segment, selection: &Selection) -> Result<Pair, Refused> {
    let connector = connector_of(resume).ok_or(Refused::caller(SessionCode::ProtocolError))?;
    let pair = Pair { broker: edge.ground.node(), connector };
    let choice = Choice { candidates: selection.candidates_to(connector), ..Choice::default() };
    if !segment.admits(&edge.region) {
        let elsewhere = choice.best_broker_for(connector).unwrap_or_default();
        return Err(Refused { elsewhere, ..Refused::elsewhere() });
    }
    // The hop of these still works.
    let is_worth_it = match resume.reason() {
        MoveReason::BetterPath if edge.routing.is_overloaded(pair.broker) => false,
        MoveReason::BetterPath => {
            let costs = choice.cost_of(pair).zip(choice.cost_of(Pair { broker: resume.from, connector }));
            costs.is_some_and(|(here, there)| here.is_much_better_than(there)) && !lease::is_ending(edge)
        }
        MoveReason::BrokerDraining | MoveReason::LeaseEnding => !lease::is_ending(edge),
        _ => true,
    };
    if is_worth_it && edge.routing.via(connector).is_some() { Ok(pair) } else { Err(Refused::elsewhere()) }
}

/// The connector that has the session, as its client claims.
pub(crate) fn connector_of(resume: &Resume) -> Option<Id> {
    resume.connector.parse::<SpiffeId>().ok()?.id().parse().ok()
}

/// What a client is told if a move has failed. Only the keeper decides that a connector is gone.
pub(crate) fn refusal(code: SessionCode) -> SessionCode {
    match code {
        SessionCode::Unavailable | SessionCode::DialTimeout | SessionCode::AppTimeout => SessionCode::Stale,
        code => code,
    }
}

/// Records a move that the connector has accepted.
pub(crate) fn record(
    edge: &Edge,
    state: &State,
    decision: SessionOpen,
    resume: &Resume,
    taken: LegTaken,
) -> Option<Appended> {
    let reason = resume.reason().as_str_name().trim_start_matches("MOVE_REASON_").to_lowercase();
    let record = SessionMove {
        decision,
        reason,
        from_broker: taken.from,
        from_broker_name: state.broker(taken.from).map(|broker| broker.name).unwrap_or_default(),
        to_broker: edge.ground.node(),
        to_broker_name: edge.name.clone(),
        up_bytes: taken.up_bytes,
        down_bytes: taken.down_bytes,
    };
    crate::metrics::moved(record.reason.clone());
    edge.audit.append(&Record::SessionMove(Box::new(record))).ok()
}
