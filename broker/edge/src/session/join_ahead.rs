//! Joins a spare hop in advance, for a caller that has a live session with the same connector.

use std::sync::Arc;
use std::time::Instant;

use selvedge_broker_core::overload::Work;
use selvedge_proto::control::{Dial, JoinAhead};
use selvedge_proto::hello::Ticket;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::{dial, opens};
use crate::limits::OPEN_TIMEOUT;
use crate::registry::ends::End;
use crate::splice::Flow;
use crate::{Edge, random_u128};

/// Forwards the TLS handshake, for at most [`dial::READY_TIMEOUT`]. A failure only closes the hop.
pub(crate) async fn join(edge: Arc<Edge>, end: Arc<End>, request: JoinAhead) -> Option<()> {
    let begun = Instant::now();
    let mut awaited = edge.tickets.expect(end.key, &Ticket::from_bytes(&request.ticket)?)?;
    edge.refill_tickets(&end);
    let session = edge.sessions.find(dial::session_id(&request.session)?);
    let _permit = end.in_flight.try_acquire().ok()?;
    // Even to close it: with an unknown ticket, it would be recorded as a stranger.
    let client = timeout(OPEN_TIMEOUT, awaited.hop()).await.ok()??;
    let session = session?;
    let is_live = session.caller.peer == end.peer && session.setup.get().is_some() && session.leg.is_resumable();
    (is_live && edge.has_room_for_spare() && opens::takes_sessions(&edge, false).is_ok()).then_some(())?;
    edge.overload.admit(Work::Spare, end.subject).ok()?;
    end.joins.take(edge.account(Some(&session.caller)), begun, edge.limits().opens_per_second).ok()?;
    let connector = edge.ends.connector(session.connector()?)?;
    let (ticket, parked) = edge.tickets.take_parked(connector.key)?;
    connector.send_tickets(edge.tickets.mint_parking(connector.key));
    let dial = Dial {
        session: random_u128()?.to_be_bytes().to_vec(),
        ticket: ticket.as_bytes().to_vec(),
        presenter: end.presenter.clone(),
        hop: request.hop,
        joins_ahead: true,
        ..Dial::default()
    };
    let (release, cut) = (Arc::new(Notify::new()), session.cut.child_token());
    let flow = Flow {
        client: client.stream,
        connector: parked.stream,
        preface: client.raw,
        gate: edge.gate.clone(),
        counters: Arc::default(),
        cut: cut.clone(),
        doubt: Arc::default(),
        release: release.clone(),
        answer_within: None,
        client_quiet_max: None,
    };
    let answered = async {
        match dial::ask_here(&edge, &connector, dial).await {
            Ok(answer) if answer.code == 0 => release.notify_one(),
            _ => cut.cancel(),
        }
    };
    let (closed, ()) = tokio::join!(edge.relay.run(flow), answered);
    edge.keep_spare(&end, &session, (request.hop, ticket), *closed.released?, begun);
    Some(())
}
