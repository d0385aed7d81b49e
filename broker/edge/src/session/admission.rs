//! The limits that a request for a session passes before policy: those of its stream, its caller and the whole broker.
//!
//! Even a refused `Open` costs the broker a connection, because its hop is already on its way. So an overloaded broker
//! withholds the tickets of the clients that it refuses: without a ticket, no build of the client can ask.

use std::sync::Arc;
use std::time::{Duration, Instant};

use selvedge_broker_core::overload::{Level, Permit, Work};
use selvedge_domain::policy::Principal;
use selvedge_proto::control::Open;
use tokio::sync::OwnedSemaphorePermit;

use super::carry::ClientHop;
use super::opens;
use crate::caller::standing::Caller;
use crate::registry::ends::End;
use crate::told::Refused;
use crate::{Edge, metrics};

/// A client gets one withheld ticket back in each such interval. It waits up to 2 s for one.
const TICKET_RETURN_INTERVAL: Duration = Duration::from_millis(500);
/// How long the hop of a shed request is still expected, so that it is not recorded as a stranger.
const LATE_HOP_TIMEOUT: Duration = Duration::from_secs(1);
/// A request that has waited this long is checked for whether its caller has given up.
const LONG_WAIT: Duration = Duration::from_millis(250);

/// A request that counts against its stream until it is dropped.
pub(crate) struct InFlight {
    _place: OwnedSemaphorePermit,
    work: Work,
    /// Users behind a gateway or portal are separate callers, and a user's devices are one.
    caller: Option<Principal>,
}

/// Checks the limits of a request's stream and caller. The broker's own limit follows in [`InFlight::enter`].
pub(crate) fn within_limits(
    edge: &Edge,
    end: &End,
    caller: Option<&Caller>,
    open: &Open,
    now: Instant,
) -> Result<InFlight, Refused> {
    let place = end.in_flight.clone().try_acquire_owned().map_err(|_| {
        metrics::limited("opens_in_flight");
        Refused::busy()
    })?;
    let (work, buckets, rate) = match (&open.resume, edge.limits()) {
        // All sessions of a caller may have to move at once.
        (Some(_), limits) => (Work::Move, &end.moves, limits.opens_per_second.max(limits.sessions_per_principal)),
        (None, limits) => (Work::Session, &end.opens, limits.opens_per_second),
    };
    buckets.take(edge.account(caller), now, rate).map_err(|wait| {
        metrics::limited("opens");
        // Otherwise the caller would be back within milliseconds, with another hop.
        if work == Work::Session && edge.overload.level() == Level::Overloaded {
            return Refused { overloaded: true, ..Refused::busy() };
        }
        Refused { retry_after_ms: (wait.as_millis() as u64).max(1), ..Refused::busy() }
    })?;
    Ok(InFlight { _place: place, work, caller: caller.map(Caller::counted_as) })
}

impl InFlight {
    /// Waits for a permit from the broker's limit, unless the stream ends first.
    pub(crate) async fn enter(&self, edge: &Edge, end: &End, is_offline: bool) -> Result<Permit, Refused> {
        // A request that must go to another broker should not wait here first.
        opens::takes_sessions(edge, is_offline)?;
        let entered = end.closed.run_until_cancelled(edge.overload.enter(self.work, self.caller)).await;
        let entered = entered.ok_or_else(Refused::elsewhere)?;
        if entered.is_err() {
            // A whole backlog is shed at once.
            end.wait_for_room().await;
        }
        entered.map_err(Refused::overloaded)
    }
}

/// Returns true if a caller has closed its new hop while its request was queued. A spare is checked before it is used.
pub(crate) fn is_abandoned(hop: &mut ClientHop, waited: Duration) -> bool {
    let ClientHop::New(awaited) = hop else { return false };
    waited >= LONG_WAIT && awaited.has_ended()
}

/// While the broker is overloaded, keeps a request's ticket from being replaced until the result is dropped.
pub(crate) fn withhold_ticket(edge: &Edge, end: &End, open: &Open) -> Option<OwnedSemaphorePermit> {
    // The users of a gateway or portal share its tickets.
    let is_exempt = end.speaks_for_many() || open.on_spare || open.resume.is_some();
    if is_exempt || edge.overload.level() < Level::Overloaded {
        return None;
    }
    end.ticket_window.clone().try_acquire_owned().ok()
}

/// Closes the hop of a shed request, and replaces its ticket when that is due.
pub(crate) async fn discard(edge: Arc<Edge>, end: Arc<End>, hop: ClientHop, withheld: Option<OwnedSemaphorePermit>) {
    let ClientHop::New(mut awaited) = hop else { return };
    let close = async move { drop(tokio::time::timeout(LATE_HOP_TIMEOUT, awaited.hop()).await) };
    let replace = async {
        if let Some(_withheld) = withheld {
            let _turn = end.ticket_return.lock().await;
            edge.overload.pause_at(Level::Overloaded, TICKET_RETURN_INTERVAL).await;
        }
        end.wait_for_room().await;
        edge.refill_tickets(&end);
    };
    tokio::join!(close, replace);
}
