//! Lists applications.

use axum::Json;
use selvedge_api::config::ApplicationList;
use selvedge_broker_context::Problem;
use selvedge_broker_context::input::Params;
use selvedge_broker_context::read::Seen;
use selvedge_domain::{rows, spec};
use serde::Deserialize;
use utoipa::IntoParams;

use crate::api::{ROWS_MAX, id_of};

/// Which applications to return.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct WhichApplications {
    /// Maximum number of rows; 1,000 by default and at most.
    limit: Option<usize>,
    /// `next` from the previous page.
    after: Option<String>,
}

/// Lists applications. `POST /api/v1/apply` changes them.
#[utoipa::path(get, operation_id = "list_applications", path = "/api/v1/applications", tag = "configuration",
    params(WhichApplications), responses((status = 200, body = ApplicationList)))]
pub(crate) async fn list(
    Seen(state): Seen,
    Params(which): Params<WhichApplications>,
) -> Result<Json<ApplicationList>, Problem> {
    let after = which.after.as_deref().map(id_of).transpose()?;
    let mut rows = state.rows_after::<rows::Segment>(after).filter(|row| !row.is_withdrawn());
    let page = Vec::from_iter(rows.by_ref().take(which.limit.unwrap_or(ROWS_MAX).clamp(1, ROWS_MAX)));
    let next = rows.next().and(page.last()).map(|row| row.id().to_string());
    let view = |row: &rows::Segment| spec::Segment { disabled: Some(row.disabled), ..row.spec(&state) };
    Ok(Json(ApplicationList { applications: page.iter().map(view).collect(), next }))
}
