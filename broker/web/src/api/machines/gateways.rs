//! Gateways.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use selvedge_api::machines::{GatewayList, GatewayView};
use selvedge_broker_context::read::Seen;
use selvedge_broker_jobs::health::machines::{Attached, is_gateway_up};
use selvedge_domain::rows::{Gateway, Site};

use crate::Context;

/// Lists gateways.
#[utoipa::path(get, path = "/api/v1/gateways", tag = "identity", responses((status = 200, body = GatewayList)))]
pub(crate) async fn list(State(context): State<Arc<Context>>, Seen(state): Seen) -> Json<GatewayList> {
    let attached = Attached::now(&context.jobs);
    let view = |row: Gateway| GatewayView {
        site: state.by_id::<Site>(row.site).map(|site| site.name).unwrap_or_default(),
        machine: attached.view(&state, is_gateway_up(&context.jobs, &row), row.enrolled_ms, row.into()),
    };
    Json(GatewayList { gateways: state.rows::<Gateway>().map(view).collect() })
}
