//! Portals.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use selvedge_api::machines::{PortalList, PortalView};
use selvedge_broker_context::read::Seen;
use selvedge_broker_jobs::health::machines::{Attached, is_portal_up};
use selvedge_domain::rows::{Portal, PortalGroup};

use crate::Context;

/// Lists portals.
#[utoipa::path(get, path = "/api/v1/portals", operation_id = "list_portals", tag = "identity", responses((status = 200, body = PortalList)))]
pub(crate) async fn list(State(context): State<Arc<Context>>, Seen(state): Seen) -> Json<PortalList> {
    let attached = Attached::now(&context.jobs);
    let view = |row: Portal| {
        let group = state.by_id::<PortalGroup>(row.group).map(|group| group.spec);
        PortalView {
            url: group.as_ref().and_then(|group| group.start_page()).unwrap_or_default(),
            group: group.map(|group| group.name).unwrap_or_default(),
            machine: attached.view(&state, is_portal_up(&context.jobs, &row), row.enrolled_ms, row.into()),
        }
    };
    let built_in = context.built_in_portal.lock().clone();
    Json(PortalList { portals: state.rows::<Portal>().map(view).collect(), built_in })
}
