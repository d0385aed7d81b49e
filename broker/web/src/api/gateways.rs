//! Gateways.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use selvedge_api::machines::{GatewayList, GatewayView};
use selvedge_domain::rows::{Gateway, Site};

use super::machines::Attached;
use crate::Context;
use crate::read::Seen;

/// Lists gateways.
#[utoipa::path(get, path = "/api/v1/gateways", tag = "identity", responses((status = 200, body = GatewayList)))]
pub(super) async fn list(State(context): State<Arc<Context>>, Seen(state): Seen) -> Json<GatewayList> {
    let attached = Attached::now(&context);
    let view = |row: Gateway| GatewayView {
        site: state.by_id::<Site>(row.site).map(|site| site.name).unwrap_or_default(),
        machine: attached.view(&state, is_up(&context, &row), row.enrolled_ms, row.into()),
    };
    Json(GatewayList { gateways: state.rows::<Gateway>().map(view).collect() })
}

pub(super) fn is_up(context: &Context, gateway: &Gateway) -> bool {
    let spiffe = format!("spiffe://{}/gateway/{}", context.anchors.trust_domain(), gateway.id());
    context.routing.as_ref().is_some_and(|routing| routing.is_attached(&spiffe))
}
