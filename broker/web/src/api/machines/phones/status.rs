//! The status of phone access and of single phones.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use selvedge_api::phones::{PhoneAccessList, PhoneAccessView, PhoneView};
use selvedge_broker_context::Problem;
use selvedge_broker_context::read::Seen;
use selvedge_broker_jobs::health::phones::{old_endpoint, view};
use selvedge_domain::State as Applied;
use selvedge_domain::rows::{Device, PortalGroup};

use crate::Context;

/// Shows phone access for each portal group. The phones themselves are listed as devices.
#[utoipa::path(get, operation_id = "show_phones", path = "/api/v1/phones", tag = "identity",
    responses((status = 200, body = PhoneAccessList)))]
pub(crate) async fn show(
    State(context): State<Arc<Context>>,
    Seen(state): Seen,
) -> Result<Json<PhoneAccessList>, Problem> {
    Ok(Json(PhoneAccessList { portal_groups: views(&context, state).await?, url: super::url(&context) }))
}

/// `None` unless the device is a phone.
pub(crate) fn of_device(context: &Context, state: &Applied, device: &Device) -> Option<PhoneView> {
    let phone = device.phone.as_ref()?;
    Some(PhoneView {
        portal_group: state.by_id::<PortalGroup>(phone.group).map(|group| group.spec.name),
        status: state.phone_status(device, context.cluster.now_ms()).as_str().to_owned(),
        old_endpoint: old_endpoint(state, device).map(str::to_owned),
        missing_networks: if device.revoked {
            Vec::new()
        } else {
            state.phone_missing_networks(&context.decider.indexes(state).policies, device)
        },
        made_by: phone.maker.as_ref().map(|maker| maker.name.clone()),
    })
}

pub(super) async fn views(context: &Arc<Context>, state: Arc<Applied>) -> Result<Vec<PhoneAccessView>, Problem> {
    let context = context.clone();
    let scan =
        move || Vec::from_iter(state.rows::<PortalGroup>().filter_map(|group| view(&context.jobs, &state, group)));
    tokio::task::spawn_blocking(scan).await.map_err(|error| Problem::internal(&error))
}
