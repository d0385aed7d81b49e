//! One broker's totals of its audit records, and how to collect those of all.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use selvedge_api::activity::{Mark, Period};
use selvedge_api::review::{LastUse, StatusChange};
use selvedge_broker_audit::totals::{Counts, Names, Progress, Uses, application};
use selvedge_broker_context::Problem;
use selvedge_broker_context::input::Input;
use selvedge_broker_core::background;
use selvedge_domain::Id;
use selvedge_domain::rows::{Broker, Segment};
use selvedge_domain::state::IndexKey;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::Context;
use crate::ask::{Answers, Ask, Refused};

/// Which totals to return.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TotalsRequest {
    /// `cluster`, `Segment/name` in lower case, `connector/ID`, `user/ID`, `workload/ID`, or the name of a user.
    pub subject: String,
    /// Return counts and marks, instead of last sessions and changes of status.
    pub span: Option<Span>,
    /// Return the last activity of every user instead.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub last_activity: bool,
    /// Return the subjects with the most traffic since the start of this day instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traffic_from_ms: Option<u64>,
}

/// A period with its beginning.
#[derive(Clone, Copy, Serialize, Deserialize, ToSchema)]
pub(crate) struct Span {
    /// How long it is.
    pub period: Period,
    /// Cluster time in milliseconds, a multiple of 30 minutes.
    pub from_ms: u64,
}

/// Totals of one broker.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct TotalsView {
    /// Every record so far has been counted.
    pub current: bool,
    /// Time of the oldest record that counts.
    pub since_ms: u64,
    /// When records were last found to be lost before they were counted.
    pub gap_ms: Option<u64>,
    /// One for each step.
    pub counts: Vec<Counts>,
    /// Changes and incidents that concern the subject.
    pub marks: Vec<Mark>,
    /// Last sessions: of an application by principal, or of a principal by application.
    pub uses: BTreeMap<String, LastUse>,
    /// Names in `uses`, or of the subject, under which sessions may be credited to the wrong application.
    pub ambiguous_names: BTreeSet<String>,
    /// What happened to a user.
    pub changes: Vec<StatusChange>,
    /// The last sign-in or session, by principal.
    #[serde(default)]
    pub last_activity_ms: BTreeMap<String, u64>,
    /// Bytes of the first principals and applications.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub traffic: BTreeMap<String, u64>,
}

/// Returns the responding broker's part of `GET /activity` or `POST /review`.
#[utoipa::path(post, path = "/api/v1/totals", tag = "audit", request_body = TotalsRequest,
    responses((status = 200, body = TotalsView)))]
pub(crate) async fn totals(
    State(context): State<Arc<Context>>,
    Input(request): Input<TotalsRequest>,
) -> Result<Json<TotalsView>, Problem> {
    let read = background::scan(move || read(&context, &request)).await.map_err(|error| Problem::internal(&error))?;
    // The totals of other brokers are still of use. Health has the cause.
    Ok(Json(read.unwrap_or_default()))
}

fn read(
    context: &Context,
    TotalsRequest { subject, span, last_activity, traffic_from_ms }: &TotalsRequest,
) -> Result<TotalsView, selvedge_storage::Error> {
    let now_ms = context.cluster.now_ms();
    // First, so that a session that ends meanwhile is in one or the other.
    let open = match span {
        _ if *last_activity => {
            context.edge.iter().flat_map(|edge| edge.in_use()).map(|(who, _)| who.to_string()).collect()
        }
        None => in_use(context, subject),
        Some(_) => BTreeSet::new(),
    };
    let is_owed = context.audit.owes_lost_sessions();
    let (store, is_counted) = context.totals.read()?;
    let current = is_counted && !is_owed;
    let Progress { since_ms, gap_ms, .. } = store.progress()?;
    let mut view = TotalsView { current, since_ms: since_ms.unwrap_or(now_ms), gap_ms, ..TotalsView::default() };
    if let Some(from_ms) = traffic_from_ms {
        view.traffic = super::top::reported(store.traffic(*from_ms)?);
        return Ok(view);
    }
    if *last_activity {
        view.last_activity_ms = store.last_activity()?;
        view.last_activity_ms.extend(open.into_iter().map(|principal| (principal, now_ms)));
        return Ok(view);
    }
    let state = context.cluster.state();
    let segment = segment_of(&state, subject);
    let names = LazyCell::new(|| Names::new(&state));
    let Some(Span { period, from_ms }) = span else {
        view.changes = store.status_changes(subject)?;
        let uses = match segment {
            Some(id) => store.uses_of_application(id, &names)?,
            None => of_principal(&names, subject, store.uses(subject)?),
        };
        (view.uses, view.ambiguous_names) = (uses.last, uses.ambiguous);
        view.uses.extend(open.into_iter().map(|key| (key, LastUse { at_ms: now_ms, end: "open".to_owned() })));
        return Ok(view);
    };
    let (steps, step_ms) = period.steps();
    let concerns = super::activity::concerns(context, subject);
    for step in 0..steps {
        let span_ms = from_ms.saturating_add(step * step_ms)..from_ms.saturating_add((step + 1) * step_ms);
        view.counts.push(match segment {
            Some(id) => store.counts_of_application(id, &names, span_ms.clone())?,
            None => store.counts(subject, span_ms.clone())?,
        });
        view.marks.extend(store.marks(span_ms, &concerns)?);
    }
    Ok(view)
}

/// The application that a subject such as `Segment/wiki` names.
fn segment_of(state: &selvedge_domain::State, subject: &str) -> Option<Id> {
    Some(state.find::<Segment>(IndexKey::name(subject.strip_prefix("Segment/")?))?.id())
}

fn of_principal(
    names: &LazyCell<Names, impl FnOnce() -> Names>,
    subject: &str,
    last: BTreeMap<String, LastUse>,
) -> Uses {
    if last.is_empty() || subject.starts_with("Segment/") {
        return Uses { last, ..Uses::default() };
    }
    names.of_principal(last)
}

/// The principals that have a session with a segment now, or the segments with which a principal has one.
fn in_use(context: &Context, subject: &str) -> BTreeSet<String> {
    let indexes = context.decider.indexes(&context.cluster.state());
    let others = context.edge.iter().flat_map(|edge| edge.in_use()).filter_map(|(principal, segment)| {
        let name = indexes.segments.name_of(segment).map_or_else(|| segment.to_string(), str::to_lowercase);
        match principal.to_string() {
            principal if principal == subject => Some(name),
            principal => (application(&name) == subject).then_some(principal),
        }
    });
    others.collect()
}

/// Asks every broker. Those that are behind count as missing too.
pub(crate) async fn collect(
    ask: &Ask,
    request: &TotalsRequest,
    timeout: Duration,
) -> Result<Answers<TotalsView>, Refused> {
    let Answers { given, .. } = ask.send::<TotalsView>("POST", "/api/v1/totals", request, timeout).await?;
    let state = ask.context.cluster.state();
    let is_missing = |name: &String| !given.iter().any(|(from, view)| from == name && view.current);
    let missing = state.rows::<Broker>().filter(|row| !row.removed).map(|row| row.name).filter(is_missing).collect();
    Ok(Answers { given, missing })
}
