//! The audit journals on this broker's disk, as newline-delimited JSON.

pub mod activity;
pub(super) mod channels;
pub(super) mod entitled;
pub(super) mod events;
pub mod flows;
pub(super) mod leavers;
pub(super) mod past;
mod period;
pub(super) mod receivers;
pub mod review;
pub mod top;
pub(super) mod totals;

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use events::{ended, lines};
use selvedge_api::audit::{AuditLine, FoundList, StreamList, StreamView};
use selvedge_api::problem::{Resume, StreamEnd};
use selvedge_broker_audit::{Decision, FAILED, RecordFilter};
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::input::Params;
use selvedge_broker_context::{Problem, names};
use selvedge_domain::policy;
use selvedge_storage::audit::{Record, StreamId};
use serde::Deserialize;
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

use super::people::leads;
use crate::Context;

/// Most records read at once.
const BATCH_RECORDS_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = 1 << 20;

/// Which records to return.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct Tail {
    /// Stream to read; by default the one that this broker is writing.
    stream: Option<String>,
    /// First sequence number to return, or the oldest one kept if that was deleted. By default, the last `limit`
    /// records of the current stream, or the first of any other.
    from: Option<u64>,
    /// Maximum number of records. By default 100, or unlimited with `from` or `follow`.
    limit: Option<u64>,
    /// Keep the response open and send new records as they become durable.
    #[serde(default)]
    follow: bool,
    /// Include the canonical bytes of each record in base64, so that its hash can be verified.
    #[serde(default)]
    raw: bool,
}

/// Returns audit records from this broker's disk, one JSON object per line.
#[utoipa::path(get, path = "/api/v1/audit", tag = "audit", params(Tail),
    responses((status = 200, description = "newline-delimited JSON", content_type = "application/x-ndjson"),
        (status = 404, body = Problem)))]
pub(super) async fn tail(
    State(context): State<Arc<Context>>,
    caller: Caller,
    Params(tail): Params<Tail>,
) -> Result<Response, Problem> {
    const LAST: u64 = 100;
    leads::refuse(caller.scope.as_ref(), tail.raw, "read the raw audit log")?;
    let journal = context.audit.journal().clone();
    let own = journal.stream();
    let stream: StreamId = match &tail.stream {
        None => own,
        Some(text) => {
            text.parse().map_err(|_| Problem::invalid("`stream` must be two hexadecimal numbers joined by a dash"))?
        }
    };
    let last = journal.durable_seq();
    let state = context.cluster.state();
    let mut revision = policy::revision(&state);
    let mut filter = leads::record_filter(&state, &caller);
    let mut limit = tail.limit.or(tail.from.is_none().then_some(LAST));
    let from = match tail.from {
        Some(from) => from.max(1),
        None if stream == own && filter.is_some() => {
            let first = first_of_last(&context, filter.clone(), last, limit.unwrap_or(LAST)).await?;
            // The limit counts hidden records too.
            limit = Some(last + 1 - first);
            first
        }
        // Another stream must be read to find its end, so start at its beginning.
        None if stream == own => (last + 1).saturating_sub(limit.unwrap_or(LAST)).max(1),
        None => 1,
    };
    let opened = blocking(move || journal.reader_of_kept(stream, from)).await?;
    let mut reader = opened.map_err(|error| Problem::not_found(error.to_string()))?;
    let mut left = if tail.follow && tail.limit.is_none() { u64::MAX } else { limit.unwrap_or(u64::MAX) };
    let owned = (context.clone(), caller.clone());
    lines(&context, &caller, move |sender| async move {
        let (context, caller) = owned;
        while left > 0 {
            let count = usize::try_from(left).unwrap_or(usize::MAX).min(BATCH_RECORDS_MAX);
            let read = blocking(move || {
                let records = reader.next_batch(count, BATCH_BYTES_MAX);
                (reader, records)
            });
            let (back, records) = read.await.ok()?;
            reader = back;
            let records = match records {
                Ok(records) => records,
                Err(error) => {
                    return Some(StreamEnd { error: error.to_string(), code: "journal".to_owned(), resume: None });
                }
            };
            left -= records.len() as u64;
            let (end, state) = (records.is_empty(), context.cluster.state());
            if filter.is_some() {
                if let Some(end) = ended(&context, &caller) {
                    return Some(end);
                }
                if revision != policy::revision(&state) {
                    revision = policy::revision(&state);
                    filter = leads::record_filter(&state, &caller);
                }
            }
            for record in records {
                let Some(line) = shown(&state, filter.as_ref(), line(&record, tail.raw)) else { continue };
                if !sender.send(line).await {
                    let resume = Some(Resume::Record(record.seq).into());
                    let error = "the client read too slowly".to_owned();
                    return Some(StreamEnd { error, code: "slow".to_owned(), resume });
                }
            }
            if end && (!tail.follow || !reader.wait().await) {
                break;
            }
        }
        None
    })
}

/// Where a lead's last `count` records begin in the current stream, which ends at `last`.
async fn first_of_last(context: &Context, filter: Option<RecordFilter>, last: u64, count: u64) -> Result<u64, Problem> {
    let journal = context.audit.journal().clone();
    let own = journal.stream();
    let limit = usize::try_from(count).unwrap_or(usize::MAX).min(super::ROWS_MAX);
    let before = Some((own, last + 1));
    let recent = selvedge_broker_audit::Query { filter, before, limit, until_ms: u64::MAX, ..Default::default() };
    let scanned = selvedge_broker_core::background::scan(move || recent.run(&journal)).await;
    let found = scanned.map_err(|error| Problem::internal(&error))?.map_err(|error| Problem::internal(&error))?;
    Ok(found.records.iter().rfind(|record| record.stream == own).map_or(last + 1, |record| record.seq))
}

pub(super) fn line(record: &Record, raw: bool) -> AuditLine {
    use base64::Engine as _;
    AuditLine {
        stream: record.stream.to_string(),
        seq: record.seq,
        time_ms: record.time_ms,
        prev_hash: hex::encode(record.prev_hash),
        hash: hex::encode(record.hash),
        record: body(record),
        raw: raw.then(|| base64::engine::general_purpose::STANDARD.encode(record.bytes())),
        names: Value::Null,
    }
}

/// What the caller may read of a record, with the names of the objects in that part.
fn shown(state: &selvedge_domain::State, filter: Option<&RecordFilter>, mut line: AuditLine) -> Option<AuditLine> {
    if let Some(filter) = filter {
        line.record = filter.visible(line.record)?;
    }
    Some(AuditLine { names: names::of(state, &line.record), ..line })
}

fn body(record: &Record) -> Value {
    serde_json::from_slice(record.body()).unwrap_or(Value::Null)
}

/// What to search for. Everything given must match.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct SearchParams {
    /// Name of a user, workload, device or token, or an ID such as `user/1-42`.
    user: Option<String>,
    /// Name of an application, or a host.
    application: Option<String>,
    /// Session, denial or trace ID.
    id: Option<String>,
    /// Kind of record such as `session.denied`, or several: `session.*`.
    kind: Option<String>,
    /// `allowed`, `denied`, or `failed`: allowed, but the application could not be reached.
    #[param(inline)]
    verdict: Option<Outcome>,
    /// Earliest time: cluster time in milliseconds.
    since_ms: Option<u64>,
    /// Latest time: cluster time in milliseconds.
    until_ms: Option<u64>,
    /// Return only the first record of a change that has several, such as an import.
    #[serde(default)]
    first_parts: bool,
    /// Continues a search: the `next` of this broker's previous response.
    before: Option<String>,
    /// Maximum number of records; 100 by default, at most 1,000.
    limit: Option<usize>,
}

/// Whether access was allowed.
#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum Outcome {
    /// Access was allowed.
    Allowed,
    /// Access was denied.
    Denied,
    /// Access was allowed, but the application could not be reached.
    Failed,
}

/// Searches the audit records on this broker's disk, newest first.
#[utoipa::path(get, operation_id = "search_audit", path = "/api/v1/audit/search", tag = "audit", params(SearchParams),
    responses((status = 200, body = FoundList)))]
pub(super) async fn search(
    State(context): State<Arc<Context>>,
    caller: Caller,
    Params(search): Params<SearchParams>,
) -> Result<Json<FoundList>, Problem> {
    let verdict = search.verdict.map(|verdict| match verdict {
        Outcome::Allowed => "allowed".to_owned(),
        Outcome::Denied => "denied".to_owned(),
        Outcome::Failed => FAILED.to_owned(),
    });
    let state = context.cluster.state();
    let named = |name: &String| {
        let name = selvedge_broker_context::spelling::composed(name);
        [
            state.all_named(selvedge_domain::state::Table::User, &name),
            Vec::from_iter(super::policy::explain::user_id(&state, &name)),
        ]
        .concat()
    };
    let query = selvedge_broker_audit::Query {
        user_ids: search.user.iter().flat_map(named).map(|id| format!("user/{id}")).collect(),
        filter: leads::record_filter(&state, &caller),
        user: search.user,
        former_names: search.application.iter().flat_map(|name| state.former_names(name)).collect(),
        application: search.application,
        id: search.id,
        kind: search.kind,
        first_parts: search.first_parts,
        verdict,
        since_ms: search.since_ms.unwrap_or_default(),
        until_ms: search.until_ms.unwrap_or(u64::MAX),
        before: search.before.as_deref().map(cursor).transpose()?,
        cancel: Default::default(),
        limit: search.limit.unwrap_or(100).min(super::ROWS_MAX),
    };
    // Stops the search if the caller gives up.
    let _cancel = query.cancel.clone().drop_guard();
    let listed = selvedge_broker_core::background::scan(move || {
        let query = query.with_former_users(context.audit.journal()).map_err(|error| Problem::internal(&error))?;
        let found = query.run(context.audit.journal()).map_err(|error| Problem::internal(&error))?;
        let records = found
            .records
            .iter()
            .filter_map(|record| shown(&state, query.filter.as_ref(), line(record, false)))
            .collect();
        let next = found.next.map(|(stream, seq)| format!("{stream}/{seq}"));
        Ok(Json(FoundList { records, more: found.more, next, damaged: found.damaged }))
    });
    listed.await.map_err(|error| Problem::internal(&error))?
}

fn cursor(text: &str) -> Result<(StreamId, u64), Problem> {
    let parsed = text.split_once('/').and_then(|(stream, seq)| stream.parse().ok().zip(seq.parse().ok()));
    parsed.ok_or_else(|| Problem::invalid("`before` must be the `next` of an earlier search"))
}

/// Lists the audit streams on this broker's disk.
#[utoipa::path(get, path = "/api/v1/audit/streams", tag = "audit", responses((status = 200, body = StreamList)))]
pub(super) async fn streams(State(context): State<Arc<Context>>) -> Result<Json<StreamList>, Problem> {
    let journal = context.audit.journal().clone();
    let own = journal.stream();
    let durable_seq = journal.durable_seq();
    let broken = journal.broken_streams();
    let all = blocking(move || selvedge_storage::audit::streams(journal.root())).await?;
    let all = all.map_err(|error| Problem::internal(&error))?;
    let view = |stream: StreamId| StreamView {
        stream: stream.to_string(),
        broker: stream.broker.to_string(),
        current: stream == own,
        durable_seq: (stream == own).then_some(durable_seq),
        broken: broken.iter().find(|place| place.stream == stream.to_string()).map(ToString::to_string),
    };
    Ok(Json(StreamList { streams: all.into_iter().map(view).collect() }))
}

/// Finds the audit record of a decision by the ID of its session or denial.
pub(super) async fn decision(context: &Context, caller: &Caller, id: String) -> Result<Option<Record>, Problem> {
    const RECORDS_MAX: usize = 100;
    let kind = Some("session.*".to_owned());
    let query = selvedge_broker_audit::Query {
        filter: leads::record_filter(&context.cluster.state(), caller),
        id: Some(id),
        kind,
        until_ms: u64::MAX,
        limit: RECORDS_MAX,
        ..Default::default()
    };
    let journal = context.audit.journal().clone();
    let _cancel = query.cancel.clone().drop_guard();
    let found = blocking(move || query.run(&journal)).await?.map_err(|error| Problem::internal(&error))?;
    let more = found.more;
    match found.records.into_iter().find(|record| Decision::of(record).is_some()) {
        None if more => Err(Problem::new(
            StatusCode::GATEWAY_TIMEOUT,
            "search_timeout",
            "search not finished",
            "search limit reached: this ID is not among this broker's latest records; to search older records, run \
             `selvedge audit show --json` and filter its output by the ID",
        )),
        found => Ok(found),
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Problem> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Problem::internal(&error))
}
