//! A user's phones on the account page.

use std::sync::Arc;

use askama::Template;
use axum::extract::{Form, State};
use axum::response::{Redirect, Response};
use selvedge_broker_context::Problem;
use selvedge_broker_context::change::{By, may_have_changed};
use selvedge_domain::command::{Retire, Subject};
use selvedge_domain::phone::PhoneStatus;
use selvedge_domain::rows::Device;
use selvedge_domain::{Asker, Body, Id};
use serde::Deserialize;

use super::groups_for;
use crate::IdentityContext;
use crate::login::account::{self, SignedIn, about, failed};

#[derive(Template)]
#[template(path = "phones.html")]
pub(in crate::login) struct Phones {
    items: Vec<Item>,
    /// The user may add a phone.
    is_offered: bool,
}

struct Item {
    id: Id,
    name: String,
    status: &'static str,
    missing_networks: Vec<String>,
    /// Set if the endpoint has changed since the phone was added.
    new_endpoint: Option<String>,
    detail: String,
    is_removable: bool,
}

impl Phones {
    pub(in crate::login) fn of(context: &IdentityContext, own: &SignedIn) -> Self {
        let state = &own.state;
        let now_ms = context.cluster.now_ms();
        let item = |device: Device| Item {
            id: device.id(),
            status: match state.phone_status(&device, now_ms) {
                PhoneStatus::SignedIn => "Signed in",
                PhoneStatus::SignedOut => "Signed out",
                PhoneStatus::NeedsConfiguration => "Needs a new configuration: remove it, and add it again.",
                PhoneStatus::Excluded | PhoneStatus::Refused => "No access: ask your administrator.",
            },
            missing_networks: state.phone_missing_networks(&context.decider.indexes(state).policies, &device),
            new_endpoint: device.phone.as_ref().and_then(|phone| {
                Some(state.phone_access(phone.group)?.endpoint).filter(|endpoint| *endpoint != phone.endpoint)
            }),
            detail: about(state, &device, now_ms),
            is_removable: !device.disabled,
            name: device.name,
        };
        Self {
            items: state.devices_of(own.user.id()).filter(is_listed).map(item).collect(),
            is_offered: !groups_for(state, &own.user).is_empty(),
        }
    }
}

#[derive(Deserialize)]
pub(super) struct Chosen {
    device: Id,
}

pub(super) async fn remove(
    State(context): State<Arc<IdentityContext>>,
    own: SignedIn,
    Form(chosen): Form<Chosen>,
) -> Result<Redirect, Response> {
    if own.state.by_id::<Device>(chosen.device).is_some_and(|device| device.user == own.user.id && is_listed(&device)) {
        // The change must get its audit record even if the browser disconnects.
        let task = selvedge_proto::spawn(async move { retire(&context, &own, Subject::Device(chosen.device)).await });
        task.await.map_err(|error| failed(Problem::internal(&error)))?.map_err(failed)?;
    }
    Ok(Redirect::to(account::PATH))
}

fn is_listed(device: &Device) -> bool {
    device.phone.is_some() && !device.revoked
}

async fn retire(context: &IdentityContext, own: &SignedIn, subject: Subject) -> Result<(), Problem> {
    let body = Body::Retire(Retire { serial: String::new(), subject: Some(subject) });
    let result = context.propose_checked(Asker::BROKER, body, None).await;
    if may_have_changed(&result) {
        let actor = format!("user/{}", own.user.id());
        let by = By { actor: &actor, name: &own.user.user_name, source: &own.source.0.to_string() };
        // A restore looks for `revoke` in audit records.
        context.record(by, "revoke", &subject.to_string(), &own.state, &result).await;
    }
    result?;
    Ok(())
}
