//! The users and applications with the most traffic, from all brokers' totals.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::{Extension, Json};
use selvedge_api::activity::{Top, TopQuery, Traffic};
use selvedge_broker_audit::totals::CLUSTER;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::input::Params;
use selvedge_broker_context::{ANSWER_TIMEOUT, Problem};
use selvedge_domain::rows::Segment;

use super::totals::{TotalsRequest, collect};
use crate::Context;
use crate::api::policy::reach::view;
use crate::ask::{Api, Ask};

const SHOWN: usize = 10;
/// From each broker. Many more than are shown, because a user's traffic may be spread over several.
const REPORTED: usize = 1_000;
const DAY_MS: u64 = 86_400_000;
const APPLICATION: &str = "application/";

/// Returns the ten users and the ten applications with the most traffic.
#[utoipa::path(get, operation_id = "top_traffic", path = "/api/v1/activity/top", tag = "audit", params(TopQuery),
    responses((status = 200, body = Top)))]
pub(crate) async fn show(
    State(context): State<Arc<Context>>,
    Extension(api): Extension<Api>,
    caller: Caller,
    Params(query): Params<TopQuery>,
) -> Result<Json<Top>, Problem> {
    of(&Ask::for_caller(&caller, &context, api), &query).await.map(Json)
}

/// Adds up the traffic of all brokers.
pub async fn of(ask: &Ask, query: &TopQuery) -> Result<Top, Problem> {
    let (steps, step_ms) = query.period.steps();
    let from_ms = ask.context.cluster.now_ms().saturating_sub(steps * step_ms) / DAY_MS * DAY_MS;
    let request = TotalsRequest { subject: CLUSTER.to_owned(), traffic_from_ms: Some(from_ms), ..Default::default() };
    let answers = collect(ask, &request, ANSWER_TIMEOUT).await?;
    let mut sums = BTreeMap::<String, u64>::new();
    for (subject, bytes) in answers.given.into_iter().flat_map(|(_, view)| view.traffic) {
        let sum = sums.entry(subject).or_default();
        *sum = sum.saturating_add(bytes);
    }
    let state = ask.context.cluster.state();
    let name = |id: &str| match id.strip_prefix(APPLICATION) {
        Some(id) => Some(state.by_id::<Segment>(id.parse().ok()?)?.name),
        None => Some(view(&state, id.parse().ok()?).name).filter(|name| !name.is_empty()),
    };
    let named = |(id, bytes): (String, u64)| Traffic { name: name(&id), id, bytes };
    let [applications, users] = ranked(sums, SHOWN).map(|rows| rows.into_iter().map(named).collect());
    Ok(Top { from_ms, users, applications, missing: answers.missing })
}

/// The part of one broker's sums that it reports.
pub(super) fn reported(sums: BTreeMap<String, u64>) -> BTreeMap<String, u64> {
    ranked(sums, REPORTED).into_iter().flatten().collect()
}

/// The first applications, and the first principals.
fn ranked(sums: BTreeMap<String, u64>, most: usize) -> [Vec<(String, u64)>; 2] {
    let (applications, principals) = sums.into_iter().partition(|(subject, _)| subject.starts_with(APPLICATION));
    [applications, principals].map(|mut rows: Vec<(String, u64)>| {
        rows.sort_by_key(|(_, bytes)| Reverse(*bytes));
        rows.truncate(most);
        rows
    })
}
