//! Gateways.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use selvedge_domain::rows::{Gateway, Site};
use serde::Serialize;
use utoipa::ToSchema;

use crate::Context;
use crate::read::Seen;

/// A gateway.
#[derive(Serialize, ToSchema)]
pub(super) struct GatewayView {
    /// ID of the gateway.
    id: String,
    /// Name given by its operator.
    name: String,
    /// Name of its site.
    site: String,
    /// True if it is connected to a broker that the answering broker hears from.
    up: bool,
    /// Time of enrolment: cluster time in milliseconds.
    enrolled_ms: u64,
    /// True if it was revoked.
    revoked: bool,
    /// True if held since the cluster was restored and not yet released.
    held: bool,
}

/// Gateways.
#[derive(Serialize, ToSchema)]
pub(super) struct GatewayList {
    /// Gateways.
    gateways: Vec<GatewayView>,
}

/// Lists gateways.
#[utoipa::path(get, path = "/api/v1/gateways", tag = "identity", responses((status = 200, body = GatewayList)))]
pub(super) async fn list(State(context): State<Arc<Context>>, Seen(state): Seen) -> Json<GatewayList> {
    let view = |row: Gateway| GatewayView {
        id: row.id().to_string(),
        site: state.by_id::<Site>(row.site).map(|site| site.name).unwrap_or_default(),
        up: is_up(&context, &row),
        enrolled_ms: row.enrolled_ms,
        revoked: row.revoked,
        held: !row.revoked && state.is_held(row.id(), row.vouched_epoch),
        name: row.name,
    };
    Json(GatewayList { gateways: state.rows::<Gateway>().map(view).collect() })
}

pub(super) fn is_up(context: &Context, gateway: &Gateway) -> bool {
    let spiffe = format!("spiffe://{}/gateway/{}", context.anchors.trust_domain(), gateway.id());
    context.routing.as_ref().is_some_and(|routing| routing.is_attached(&spiffe))
}
