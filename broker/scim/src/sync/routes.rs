//! The reports of `selvedge directory sync`.
//!
//! **Invariant:** a report that changes no setting, scope or confirmation writes neither to the log nor an audit record.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use selvedge_api::sync::{LINES_MAX, SyncOutcome, SyncReport, SyncRun, SyncState};
use selvedge_broker_context::Problem;
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::{Whole, json};
use selvedge_broker_context::read::Seen;
use selvedge_domain::command::{Body, ChangeSync, ReportSync, SyncChange};
use selvedge_domain::name::is_invisible;
use selvedge_domain::rows::Directory;
use selvedge_domain::{Id, State as Applied};

use crate::error::Error;
use crate::sync::{announce, gather};
use crate::{Asked, SYNC_RUNS_TOTAL, ScimContext, Shaped};

/// Longest ID, digest, host name or description of a source.
const NAME_CHARS_MAX: usize = 128;
/// Longest message, held change or warning.
const LINE_CHARS_MAX: usize = 1_000;
/// Longest interval: a week.
const INTERVAL_S_MAX: u32 = 7 * 24 * 3_600;

/// `GET /Sync`.
pub(crate) async fn show(
    State(context): State<Arc<ScimContext>>,
    Seen(state): Seen,
    asked: Asked,
) -> Result<Json<SyncState>, Error> {
    gather(&context).await;
    Ok(Json(state_for(&context, own(&state, &asked)?, "")))
}

/// `GET /Sync/denied-groups`.
pub(crate) async fn denied_groups(Seen(state): Seen, asked: Asked) -> Result<Json<Vec<Id>>, Error> {
    crate::group::blocking(move || Ok(Json(state.denied_groups(asked.directory)))).await
}

/// `POST /Sync`.
pub(crate) async fn report(
    State(context): State<Arc<ScimContext>>,
    asked: Asked,
    Shaped(Whole(bytes)): Shaped<Whole>,
) -> Result<Json<SyncState>, Error> {
    let report = validated(json(&bytes)?)?;
    let state = context.newest().await?;
    let mut directory = own(&state, &asked)?;
    if directory.sync.is_none() {
        directory = propose(&context, &asked, for_log(&report, None)).await?;
    }
    let row = directory.sync.clone().ok_or_else(|| Problem::conflict("an administrator has just stopped the sync"))?;
    gather(&context).await;
    let now_ms = context.cluster.now_ms();
    let was_free = context.syncs.activity(row.id, now_ms).running(now_ms).is_empty();
    if context.syncs.record(row.id, &report, now_ms)
        && let Some(run) = &report.last_run
    {
        count(run.outcome);
        announce(&context).await;
    }
    if was_free {
        // Another instance may be asking another broker just now.
        gather(&context).await;
    }
    let activity = context.syncs.activity(row.id, now_ms);
    let run = activity.last_run_of(&report);
    let change = for_log(&report, run);
    // After a release, the lease is already the next instance's.
    let is_holder = activity.other_holder(&report.instance, now_ms).is_none() || (report.release && run.is_some());
    if is_holder && row.after(&change) != *row {
        directory = propose(&context, &asked, change).await?;
    }
    Ok(Json(state_for(&context, directory, &report.instance)))
}

fn own(state: &Applied, asked: &Asked) -> Result<Directory, Error> {
    state.by_id(asked.directory).ok_or_else(|| Error::not_found("directory", &asked.caller.name))
}

fn state_for(context: &ScimContext, directory: Directory, instance: &str) -> SyncState {
    let Some(row) = directory.sync else { return SyncState { directory: directory.name, ..SyncState::default() } };
    let now_ms = context.cluster.now_ms();
    let holder = context.syncs.activity(row.id, now_ms).other_holder(instance, now_ms);
    SyncState { directory: directory.name, holder, scope: row.scope, confirmed: row.confirmed }
}

fn validated(mut report: SyncReport) -> Result<SyncReport, Error> {
    let is_id =
        |text: &str| (1..=NAME_CHARS_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic());
    let has_valid_plan = report.last_run.as_ref().is_none_or(|run| run.plan.is_empty() || is_id(&run.plan));
    if !(is_id(&report.instance) && is_id(&report.scope) && has_valid_plan) {
        return Err(Error::value(format!(
            "`instance`, `scope` and `plan` must have 1 to {NAME_CHARS_MAX} ASCII characters"
        )));
    }
    if !(1..=INTERVAL_S_MAX).contains(&report.interval_s) {
        return Err(Error::value(format!("`interval_s` must be between 1 and {INTERVAL_S_MAX}")));
    }
    report.host = printable(&report.host, NAME_CHARS_MAX);
    report.source = printable(&report.source, NAME_CHARS_MAX);
    if let Some(run) = &mut report.last_run {
        run.message = printable(&run.message, LINE_CHARS_MAX);
        for lines in [&mut run.pending, &mut run.warnings] {
            *lines = lines.iter().take(LINES_MAX).map(|line| printable(line, LINE_CHARS_MAX)).collect();
        }
    }
    Ok(report)
}

/// Names from the source end up in terminals and alerts.
fn printable(text: &str, chars_max: usize) -> String {
    text.chars().take(chars_max).map(|c| if is_invisible(c) { ' ' } else { c }).collect()
}

fn for_log(report: &SyncReport, run: Option<&SyncRun>) -> ReportSync {
    let run = run.filter(|run| run.outcome != SyncOutcome::Failed);
    ReportSync {
        source: report.source.clone(),
        interval_s: report.interval_s,
        applied_scope: run.filter(|run| run.outcome == SyncOutcome::Applied).map(|_| report.scope.clone()),
        plan: run.map_or_else(String::new, |run| run.plan.clone()),
    }
}

async fn propose(context: &Arc<ScimContext>, asked: &Asked, report: ReportSync) -> Result<Directory, Error> {
    let body = Body::ChangeSync(ChangeSync { directory: asked.directory, change: Some(SyncChange::Report(report)) });
    let changed = context.change(&asked.caller, &Wanted::default(), "sync.report", &asked.caller.name, body).await?;
    let state = changed.state(context)?;
    own(&state, asked)
}

fn count(outcome: SyncOutcome) {
    let outcome = match outcome {
        SyncOutcome::Applied => "applied",
        SyncOutcome::Held => "held",
        SyncOutcome::Failed => "failed",
    };
    ::metrics::counter!(SYNC_RUNS_TOTAL, "outcome" => outcome).increment(1);
}
