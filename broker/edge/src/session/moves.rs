//! Admits a session again, on a new hop to the connector that it has.
//!
//! **Invariant:** a move is a whole new decision. What the client claims about the session counts only once its connector has
//! agreed, and is recorded only then.

use std::time::Instant;

use selvedge_broker_audit::{Appended, Record, SessionMove, SessionOpen};
use selvedge_domain::path::{Choice, Pair};
use selvedge_domain::rows::Segment;
use selvedge_domain::{Id, State};
use selvedge_proto::control::{LegTaken, MoveReason, Resume};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::identity::SpiffeId;

use super::{checks, lease};
use crate::Edge;
use crate::registry::sessions::Session;
use crate::told::Refused;

/// The path on which a session continues through this broker.
pub(crate) fn path(edge: &Edge, resume: &Resume, segment: &Segment, choice: &Choice) -> Result<Pair, Refused> {
    let connector = resume.connector.parse::<SpiffeId>().ok().and_then(|id| id.id().parse::<Id>().ok());
    let connector = connector.ok_or(Refused::caller(SessionCode::ProtocolError))?;
    let pair = Pair { broker: edge.ground.node(), connector };
    if !segment.admits(&edge.region) {
        let elsewhere = choice.best_broker_for(connector).unwrap_or_default();
        return Err(Refused { elsewhere, ..Refused::elsewhere() });
    }
    // The hop of these still works.
    let is_worth_it = match resume.reason() {
        MoveReason::BetterPath => {
            let costs = choice.cost_of(pair).zip(choice.cost_of(Pair { broker: resume.from, connector }));
            costs.is_some_and(|(here, there)| here.is_much_better_than(there)) && !lease::is_ending(edge)
        }
        MoveReason::BrokerDraining | MoveReason::LeaseEnding => !lease::is_ending(edge),
        _ => true,
    };
    if is_worth_it { Ok(pair) } else { Err(Refused::elsewhere()) }
}

/// What a client is told if a move has failed. It gives up if brokers keep saying `Unavailable`.
pub(crate) fn refusal(edge: &Edge, session: &Session, code: SessionCode, begun: Instant) -> SessionCode {
    match code {
        SessionCode::Unavailable | SessionCode::DialTimeout | SessionCode::AppTimeout => {
            // One that is heard is merely slow.
            if lease::is_steady(edge, begun) && checks::connector_of(edge, session).is_none() {
                SessionCode::Unavailable
            } else {
                SessionCode::Stale
            }
        }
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
