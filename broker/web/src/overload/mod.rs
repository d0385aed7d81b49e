//! Load shedding at the web listener.
//!
//! **Invariant:** a request that may take access away is never shed, nor is the connection that it may arrive on.
//! **Invariant:** a request is shed before it has any effect. The requests that it makes in turn are not shed, so that no
//! page or report silently lacks a part. The exceptions are in `scans`, and their callers say what is missing.

mod classify;
mod scans;

use std::net::IpAddr;
use std::time::{Duration, Instant};

use axum::http::HeaderMap;
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::limit::{Who, admit};
use selvedge_broker_core::overload::{Overload, Work};
use selvedge_broker_identity::login::console_cookie::COOKIE;
use selvedge_broker_identity::login::cookie;
use selvedge_domain::Credential;

use crate::Context;
pub(crate) use classify::classify;
pub(crate) use scans::EXPORTS_MAX;

/// How long a shed handshake waits. It slows down callers who reconnect in a loop, and a revocation can afford it.
const HANDSHAKE_DELAY: Duration = Duration::from_millis(200);

/// Delays a handshake instead of refusing it: only the request can show whether it is a revocation.
pub(crate) async fn pace_handshake(overload: &Overload, source: IpAddr) {
    if overload.admit(Work::Handshake, source.to_canonical()).is_err() {
        tokio::time::sleep(HANDSHAKE_DELAY).await;
    }
}

/// Admits or sheds a request. Callers are told apart by their credential, or else by their address.
pub(crate) fn admit_request(
    context: &Context,
    work: Work,
    caller: Option<&Caller>,
    headers: &HeaderMap,
    source: IpAddr,
) -> Result<(), Problem> {
    let credential = match caller {
        Some(caller) => caller.actor.id,
        None => cookie(headers, COOKIE).and_then(|secret| Credential::new(secret).actor(&context.cluster.state())?.id),
    };
    match credential {
        // An administrator has to find a device or session before revoking it.
        Some(id) if work == Work::Api && context.limits.rates.take(Who::Interactive(id), Instant::now()).is_ok() => {
            Ok(())
        }
        Some(id) => admit(context, work, id),
        None => admit(context, work, source.to_canonical()),
    }
}
