//! The certificate that browsers get.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use selvedge_api::cluster::CertificateView;
use selvedge_broker_jobs::health::certificate::view;

use crate::Context;

/// Shows the source and expiry of the certificate for the cluster's public name.
#[utoipa::path(get, operation_id = "show_certificate", path = "/api/v1/certificate", tag = "cluster",
    responses((status = 200, body = CertificateView)))]
pub(crate) async fn show(State(context): State<Arc<Context>>) -> Json<CertificateView> {
    Json(view(&context.jobs))
}
