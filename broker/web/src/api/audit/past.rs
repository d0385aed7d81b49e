//! Earlier states, for the routes that take `at`.

use std::sync::Arc;

use axum::http::StatusCode;
use selvedge_api::past::{end_of, start_of};
use selvedge_broker_context::Problem;
use selvedge_broker_core::background;
use selvedge_domain::State;
use selvedge_domain::history::{Unknown, state_at};
use selvedge_domain::scope::Scope;

use crate::Context;
use crate::api::people::leads;

/// A caller's clock may be ahead by this much.
const AHEAD_MS_MAX: u64 = 60_000;

/// The state at a time, or the present one if there is none.
pub(crate) async fn state(
    context: &Context,
    scope: Option<&Scope>,
    present: Arc<State>,
    at: Option<&str>,
) -> Result<Arc<State>, Problem> {
    let Some(at) = at.filter(|it| !it.is_empty()) else { return Ok(present) };
    leads::refuse(scope, true, "look at earlier states")?;
    let now_ms = context.cluster.now_ms().max(present.time_ms());
    if start_of(at).map_err(Problem::invalid)? > now_ms + AHEAD_MS_MAX {
        return Err(Problem::invalid(format!("`{at}` is in the future")));
    }
    rebuilt(context, present, end_of(at).map_err(Problem::invalid)?.min(now_ms)).await
}

pub(crate) async fn rebuilt(context: &Context, present: Arc<State>, at_ms: u64) -> Result<Arc<State>, Problem> {
    // Each may need as much memory as the present state.
    let turn = context.limits.reviews.clone().acquire_owned().await;
    let records = context.cluster.history(&present);
    let past = background::handle().spawn_blocking(move || {
        let _turn = turn;
        state_at(&present, at_ms, records)
    });
    Ok(Arc::new(past.await.map_err(|error| Problem::internal(&error))?.map_err(unknown)?))
}

/// The time that a state stands for, in milliseconds.
pub(crate) fn now_ms(context: &Context, state: &State) -> u64 {
    state.past_ms().unwrap_or_else(|| context.cluster.now_ms())
}

fn unknown(why: Unknown) -> Problem {
    let detail = format!("the state at that time is not known: {why}");
    Problem::new(StatusCode::GONE, "no_history", "no history for that time", detail)
}
