//! Activity over time: the sum of all brokers' totals.

use std::sync::Arc;

use axum::extract::State;
use axum::{Extension, Json};
use selvedge_api::activity::{Activity, ActivityQuery, Mark};
use selvedge_broker_audit::clipped;
use selvedge_broker_audit::totals::{CLUSTER, Counts, application, application_id};
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::input::Params;
use selvedge_broker_context::{ANSWER_TIMEOUT, Problem};
use selvedge_domain::State as Applied;
use selvedge_domain::rows::{Connector, Policy, Segment};
use selvedge_domain::state::IndexKey;

use super::totals::{Span, TotalsRequest, collect};
use crate::Context;
use crate::api::policy::explain::{Asked, principal};
use crate::ask::{Api, Ask};

/// Brokers may see one incident at slightly different times.
const SAME_INCIDENT_MS: u64 = 30_000;

/// Returns sessions, denials, failures and set-up time over a day, a week or a month, with changes and incidents.
#[utoipa::path(get, operation_id = "activity", path = "/api/v1/activity", tag = "audit", params(ActivityQuery),
    responses((status = 200, body = Activity), (status = 404, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn show(
    State(context): State<Arc<Context>>,
    Extension(api): Extension<Api>,
    caller: Caller,
    Params(query): Params<ActivityQuery>,
) -> Result<Json<Activity>, Problem> {
    of(&Ask::for_caller(&caller, &context, api), &query).await.map(Json)
}

/// Adds up the totals of all brokers.
pub async fn of(ask: &Ask, query: &ActivityQuery) -> Result<Activity, Problem> {
    let found = subject(&ask.context.cluster.state(), query);
    let (steps, step_ms) = query.period.steps();
    let from_ms = (ask.context.cluster.now_ms() / step_ms + 1).saturating_sub(steps) * step_ms;
    // Also for an unknown subject: only those who may read are told that it does not exist.
    let subject = found.as_ref().map_or(CLUSTER, |(subject, _)| subject).to_owned();
    let request = TotalsRequest {
        subject,
        span: Some(Span { period: query.period, from_ms }),
        last_activity: false,
        traffic_from_ms: None,
    };
    let answers = collect(ask, &request, ANSWER_TIMEOUT).await?;
    let (_, name) = found?;
    let mut sums = vec![Counts::default(); steps as usize];
    let mut total = Counts::default();
    let mut marks = Vec::new();
    for (_, view) in answers.given {
        for (sum, counts) in sums.iter_mut().zip(&view.counts) {
            sum.add(counts);
            total.add(counts);
        }
        marks.extend(view.marks);
    }
    marks.sort_by_key(|mark| (mark.text.clone(), mark.at_ms));
    marks.dedup_by(|later, first| {
        later.incident && later.text == first.text && later.at_ms - first.at_ms < SAME_INCIDENT_MS
    });
    marks.sort();
    let steps = (0..).zip(sums).map(|(step, sum)| sum.step(from_ms + step * step_ms)).collect();
    Ok(Activity { name, step_ms, steps, total: total.step(from_ms), marks, missing: answers.missing })
}

/// What the totals are kept under, and its name.
fn subject(state: &Applied, query: &ActivityQuery) -> Result<(String, String), Problem> {
    match query.subjects()[..] {
        [] => Ok((CLUSTER.to_owned(), String::new())),
        [("application", name)] => segment(state, name).map(|row| (application(&row.name), row.name)),
        [("connector", name)] => {
            let is_it =
                |row: &Connector| row.id().to_string() == name || (!row.revoked && row.name.eq_ignore_ascii_case(name));
            match &state.rows().filter(is_it).collect::<Vec<_>>()[..] {
                [] => Err(Problem::not_found(format!("connector `{}` not found", clipped(name)))),
                [row] => Ok((format!("connector/{}", row.id()), row.name.clone())),
                _ => Err(Problem::invalid("several connectors have this name; specify its ID")),
            }
        }
        [_] => {
            let asked = Asked { user: query.user.clone(), workload: query.workload.clone(), ..Asked::default() };
            let view = crate::api::policy::reach::view(state, principal(state, &asked)?);
            Ok((view.id.clone(), if view.name.is_empty() { view.id } else { view.name }))
        }
        _ => Err(Problem::invalid("specify only one of `application`, `connector`, `user` and `workload`")),
    }
}

pub(crate) fn segment(state: &Applied, name: &str) -> Result<Segment, Problem> {
    let unknown = || {
        Problem::not_found(format!("application `{}` not found; `selvedge app list` lists the names", clipped(name)))
    };
    state.find(IndexKey::name(name)).ok_or_else(unknown)
}

/// Tells whether a change or an incident may have affected a subject.
pub(crate) fn concerns(context: &Context, subject: &str) -> impl Fn(&Mark) -> bool {
    let state = context.cluster.state();
    let indexes = context.decider.indexes(&state);
    let segment = subject.strip_prefix("Segment/").and_then(|name| segment(&state, name).ok());
    let by_id = segment.as_ref().map(|row| application_id(row.id()));
    let is_related = move |about: &String, has_ids: bool| match (about.split_once('/'), &segment) {
        // Another application may have had the name.
        (Some(("Segment" | "application", _)), Some(_)) if has_ids => by_id.as_ref() == Some(about),
        _ if about == subject => true,
        // People leave every day.
        (Some(("user", _)), _) => false,
        _ if subject == CLUSTER => true,
        (Some((kind, _)), _) if subject.starts_with("connector/") => kind == "ConnectorGroup",
        (Some(("connector", id)), Some(segment)) => {
            let group = id.parse().ok().and_then(|id| state.by_id::<Connector>(id)?.group);
            group.is_some_and(|group| segment.connector_groups.contains(&group))
        }
        (Some(("Policy", name)), Some(segment)) => {
            let only = state.find::<Policy>(IndexKey::name(name)).and_then(|row| indexes.policies.limited_to(row.id()));
            only.is_none_or(|ids| ids.iter().any(|id| *id == segment.id() || segment.groups.contains(id)))
        }
        (Some(("Policy" | "group", _)), None) => true,
        _ => false,
    };
    move |mark| {
        let has_ids = mark.about.iter().any(|about| about.starts_with("application/"));
        mark.about.is_empty() || mark.about.iter().any(|about| is_related(about, has_ids))
    }
}
