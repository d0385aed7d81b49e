//! The history of the configuration.

use axum::Json;
use selvedge_api::config::{ObjectChange, RevisionList, RevisionView};
use selvedge_broker_context::input::Params;
use selvedge_broker_context::read::Seen;
use selvedge_broker_context::{Problem, names};
use selvedge_domain::rows::{Replaced, Revision};
use selvedge_domain::{State, policy};
use serde::Deserialize;
use utoipa::IntoParams;

use super::objects::kind_of_table;
use crate::api::ROWS_MAX;

/// Which revisions to return.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct Which {
    /// Only revisions before this one.
    before: Option<u64>,
    /// Maximum number of revisions; 100 by default, at most 1,000.
    limit: Option<usize>,
}

/// Lists changes of the configuration, newest first. The last 1,000 are kept, up to 32 MiB.
#[utoipa::path(get, operation_id = "list_revisions", path = "/api/v1/revisions", tag = "configuration", params(Which),
    responses((status = 200, body = RevisionList)))]
pub(crate) async fn list(Seen(state): Seen, Params(which): Params<Which>) -> Json<RevisionList> {
    let mut rows: Vec<Revision> = state.rows::<Revision>().collect();
    rows.retain(|row| which.before.is_none_or(|before| row.number < before));
    let limit = which.limit.unwrap_or(100).min(ROWS_MAX);
    let more = rows.len() > limit;
    let revisions = rows.into_iter().rev().take(limit).map(|row| view(&state, row)).collect();
    Json(RevisionList { revisions, more })
}

fn view(state: &State, row: Revision) -> RevisionView {
    let change = |replaced: Replaced| {
        let change = match (replaced.row.is_empty(), replaced.deleted) {
            (true, _) => "created",
            (_, true) => "deleted",
            _ => "changed",
        };
        let change = ObjectChange::new(kind_of_table(replaced.table)?, replaced.name, change);
        Some(super::lifecycle::described(change, replaced.transition))
    };
    let mut changed: Vec<ObjectChange> = row.replaced.into_iter().filter_map(change).collect();
    changed.sort_by_cached_key(ObjectChange::key);
    RevisionView {
        revision: row.number,
        time_ms: row.time_ms,
        actor_name: row.actor_id.and_then(|id| names::name_of(state, id)).unwrap_or_default(),
        actor: row.actor,
        reason: row.reason,
        changed,
    }
}

/// A state with the configuration of an earlier revision.
///
/// **Errors** if the revision is not kept, or does not exist yet.
pub(crate) fn at(state: &State, number: u64) -> Result<State, Problem> {
    state.at_revision(number).ok_or_else(|| {
        let newest = policy::revision(state);
        let oldest = state.rows::<Revision>().next().map_or(newest, |row| row.number - 1);
        Problem::not_found(format!("revision {number} is not in the retained history ({oldest} to {newest})"))
    })
}
