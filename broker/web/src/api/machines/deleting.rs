//! Deletes revoked machines and workloads.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::change::ChangedInfo;
use selvedge_api::machines::{Delete, DeleteAgent, DeleteDevice, DeleteGateway, DeletePortal, DeleteWorkload};
use selvedge_broker_audit::clipped;
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::Input;
use selvedge_domain::Body;
use selvedge_domain::rows::EnrolKind;

use super::ends::only;
use crate::Context;

/// One route for each kind, whose body has a field that is named after the kind.
macro_rules! routes {
    ($($(#[doc = $doc:literal])* $handler:ident(path = $path:literal, $body:ident { $field:ident }, $kind:ident);)*) => {$(
        $(#[doc = $doc])*
        #[utoipa::path(post, path = $path, tag = "identity", request_body = $body,
            responses((status = 200, body = ChangedInfo), (status = 404, body = Problem), (status = 409, body = Problem)))]
        pub(crate) async fn $handler(
            State(context): State<Arc<Context>>,
            caller: Caller,
            wanted: Wanted,
            Input(body): Input<$body>,
        ) -> Result<Response, Problem> {
            let action = concat!(stringify!($field), ".delete");
            delete(&context, &caller, &wanted, action, EnrolKind::$kind, &body.$field).await
        }
    )*};
}

routes! {
    /// Deletes a revoked connector. Its certificates stay invalid.
    delete_connector(path = "/api/v1/connectors/delete", Delete { connector }, Connector);
    /// Deletes a revoked gateway. Its certificates stay invalid.
    delete_gateway(path = "/api/v1/gateways/delete", DeleteGateway { gateway }, Gateway);
    /// Deletes a revoked agent. Its certificates stay invalid.
    delete_agent(path = "/api/v1/agents/delete", DeleteAgent { agent }, Agent);
    /// Deletes a revoked portal. Its certificates stay invalid.
    delete_portal(path = "/api/v1/portals/delete", DeletePortal { portal }, Portal);
    /// Deletes a revoked workload, which frees its name. Its certificates stay invalid.
    delete_workload(path = "/api/v1/workloads/delete", DeleteWorkload { workload }, Workload);
    /// Deletes a revoked device. Its certificates stay invalid.
    delete_device(path = "/api/v1/devices/delete", DeleteDevice { device }, Device);
}

async fn delete(
    context: &Arc<Context>,
    caller: &Caller,
    wanted: &Wanted,
    action: &'static str,
    kind: EnrolKind,
    which: &str,
) -> Result<Response, Problem> {
    let target = format!("{}/{which}", kind.as_str());
    // The revocation may have gone through another broker a moment ago.
    let state = context.newest().await?;
    let id = which.parse().or_else(|_| {
        let named = state.enrolled_named(kind, which);
        // If none is revoked, the log explains that.
        let is_any_revoked = named.iter().any(|row| row.revoked);
        only(&clipped(&target), named.iter().filter(|row| row.revoked == is_any_revoked).map(|row| row.id))
    })?;
    let subject = kind.subject(id).expect("machines and workloads have IDs");
    let changed = context.change(caller, wanted, action, &target, Body::delete(subject)).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(context)))
}
