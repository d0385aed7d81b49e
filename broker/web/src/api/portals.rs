//! Portals.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use selvedge_api::machines::{PortalList, PortalView};
use selvedge_domain::rows::{Portal, PortalGroup};

use super::machines::Attached;
use crate::Context;
use crate::read::Seen;

/// Lists portals.
#[utoipa::path(get, path = "/api/v1/portals", operation_id = "list_portals", tag = "identity", responses((status = 200, body = PortalList)))]
pub(super) async fn list(State(context): State<Arc<Context>>, Seen(state): Seen) -> Json<PortalList> {
    let attached = Attached::now(&context);
    let view = |row: Portal| {
        let group = state.by_id::<PortalGroup>(row.group).map(|group| group.spec);
        PortalView {
            url: group.as_ref().and_then(|group| group.start_page()).unwrap_or_default(),
            group: group.map(|group| group.name).unwrap_or_default(),
            machine: attached.view(&state, is_up(&context, &row), row.enrolled_ms, row.into()),
        }
    };
    let built_in = context.built_in_portal.lock().clone();
    Json(PortalList { portals: state.rows::<Portal>().map(view).collect(), built_in })
}

pub(super) fn is_up(context: &Context, portal: &Portal) -> bool {
    let spiffe = format!("spiffe://{}/web/{}", context.anchors.trust_domain(), portal.id());
    context.routing.as_ref().is_some_and(|routing| routing.is_attached(&spiffe))
}
