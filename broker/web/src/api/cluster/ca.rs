//! The routes of the certificate authority (CA). The operations are in [`selvedge_broker_jobs::ca`].

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use selvedge_api::ca::{CaExport, CaRequest, CaStatus, EndRotation, NewAuthority, RenewedAuthority};
use selvedge_api::ca_import::{CaCsrs, CaImport};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::input::Input;
use selvedge_broker_jobs::ca::{self, Operator};
use serde_json::Value;

use crate::Context;

type Shared = State<Arc<Context>>;
type Answer = Result<Json<Value>, Problem>;

/// Shows each CA, the machines that depend on it, and the progress of a rotation.
#[utoipa::path(get, operation_id = "show_ca", path = "/api/v1/ca", tag = "ca",
    responses((status = 200, body = CaStatus)))]
pub(crate) async fn show(State(context): Shared) -> Result<Json<CaStatus>, Problem> {
    ca::status(&context.jobs).await.map(Json)
}

/// Returns the public certificates and the history of the CA.
#[utoipa::path(get, operation_id = "export_ca", path = "/api/v1/ca/export", tag = "ca",
    responses((status = 200, body = CaExport)))]
pub(crate) async fn export(State(context): Shared, caller: Caller) -> Answer {
    answer(&context, caller, CaRequest::Export).await
}

/// Returns signing requests for your own CA.
#[utoipa::path(get, operation_id = "show_ca_requests", path = "/api/v1/ca/csr", tag = "ca",
    responses((status = 200, body = CaCsrs), (status = 409, body = Problem)))]
pub(crate) async fn csr(State(context): Shared, caller: Caller) -> Answer {
    answer(&context, caller, CaRequest::Csr).await
}

/// Imports the certificates that your own CA has signed.
#[utoipa::path(post, operation_id = "import_ca", path = "/api/v1/ca/import", tag = "ca", request_body = CaImport,
    responses((status = 200, body = CaStatus), (status = 409, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn import(State(context): Shared, caller: Caller, Input(request): Input<CaImport>) -> Answer {
    answer(&context, caller, CaRequest::Import(request)).await
}

/// Extends the validity of a CA.
#[utoipa::path(post, operation_id = "renew_ca", path = "/api/v1/ca/renew", tag = "ca", request_body = RenewedAuthority,
    responses((status = 200, body = CaStatus), (status = 409, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn renew(State(context): Shared, caller: Caller, Input(request): Input<RenewedAuthority>) -> Answer {
    answer(&context, caller, CaRequest::Renew(request)).await
}

/// Starts a rotation. Brokers continue it until the old CA can be dropped.
#[utoipa::path(post, operation_id = "rotate_ca", path = "/api/v1/ca/rotate", tag = "ca", request_body = NewAuthority,
    responses((status = 200, body = CaStatus), (status = 409, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn rotate(State(context): Shared, caller: Caller, Input(request): Input<NewAuthority>) -> Answer {
    answer(&context, caller, CaRequest::Rotate(request)).await
}

/// Starts the next phase of a rotation. In the phase `sign_new`, that drops the old CA for good.
#[utoipa::path(post, operation_id = "finish_ca_rotation", path = "/api/v1/ca/finish", tag = "ca",
    request_body = EndRotation, responses((status = 200, body = CaStatus), (status = 409, body = Problem)))]
pub(crate) async fn finish(State(context): Shared, caller: Caller, Input(request): Input<EndRotation>) -> Answer {
    answer(&context, caller, CaRequest::Finish(request)).await
}

/// Returns to the old CA. Brokers discard the new one once no connected machine depends on it.
#[utoipa::path(post, operation_id = "roll_back_ca_rotation", path = "/api/v1/ca/rollback", tag = "ca",
    request_body = EndRotation, responses((status = 200, body = CaStatus), (status = 409, body = Problem)))]
pub(crate) async fn roll_back(State(context): Shared, caller: Caller, Input(request): Input<EndRotation>) -> Answer {
    answer(&context, caller, CaRequest::RollBack(request)).await
}

async fn answer(context: &Arc<Context>, caller: Caller, request: CaRequest) -> Answer {
    ca::answer(&context.jobs, &Operator::Api(Box::new(caller)), request).await.map(Json)
}
