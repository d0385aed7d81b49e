//! Log receivers: how delivery is going, tests, and their secrets.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use selvedge_api::Open;
use selvedge_api::receivers::{ReceiverList, ReceiverView, RejectedRecords, TestRequest, Tested};
use selvedge_broker_audit as audit;
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::input::Input;
use selvedge_broker_core::secrets::Secrets;
use selvedge_domain::State as Applied;
use selvedge_domain::command::SealedField;
use selvedge_domain::rows::{Receiver, SecretScope};
use selvedge_domain::spec::{self, SecretText};
use selvedge_domain::state::{IndexKey, Table};

use crate::Context;
use crate::api::policy::sealing::Owner;

/// Lists log receivers with the delivery status of this broker's audit records.
#[utoipa::path(get, operation_id = "list_receivers", path = "/api/v1/receivers", tag = "audit",
    responses((status = 200, body = ReceiverList)))]
pub(crate) async fn list(State(context): State<Arc<Context>>) -> Result<Json<ReceiverList>, Problem> {
    // Reads the oldest waiting record of each.
    let views = tokio::task::spawn_blocking(move || views(&context)).await;
    Ok(Json(ReceiverList { receivers: views.map_err(|error| Problem::internal(&error))? }))
}

fn views(context: &Context) -> Vec<ReceiverView> {
    let (state, exporter) = (context.cluster.state(), &context.exporter);
    let broker = broker_name(context);
    let view = |row: Receiver| {
        let (id, spec, delivered) = (row.id(), row.spec(), exporter.delivered(row.id()));
        let error = delivered.error.or(delivered.rejecting);
        ReceiverView {
            protocol: spec.protocol().into(),
            format: Open::Known(match spec.format() {
                spec::Format::Unspecified => spec::Format::Json,
                format => format,
            }),
            tls: spec.uses_tls(),
            name: spec.name,
            address: spec.address,
            broker: broker.clone(),
            waiting: exporter.waiting(&state, id),
            waiting_since_ms: exporter.waiting_since_ms(&state, id),
            connected_ms: delivered.connected_ms,
            error_ms: error.as_ref().map(|(_, at_ms)| *at_ms),
            error: error.map(|(error, _)| error),
            rejected: delivered.rejected,
            set_aside: exporter.set_aside(&row).ok(),
        }
    };
    let mut views: Vec<ReceiverView> = state.rows::<Receiver>().map(view).collect();
    views.sort_by(|one, other| one.name.cmp(&other.name));
    views
}

/// Sends one record of each kind to a receiver, from this broker.
#[utoipa::path(post, operation_id = "test_receiver", path = "/api/v1/receivers/test", tag = "audit",
    request_body = TestRequest, responses((status = 200, body = Tested), (status = 404, body = Problem)))]
pub(crate) async fn test(
    State(context): State<Arc<Context>>,
    caller: Caller,
    Input(TestRequest { name }): Input<TestRequest>,
) -> Result<Json<Tested>, Problem> {
    let receiver = find(&context, &name)?;
    let tested = context.exporter.test(&receiver).await;
    let (reading, row) = (context.clone(), receiver.clone());
    let warnings = tokio::task::spawn_blocking(move || warnings(&reading, &row)).await;
    let warnings = warnings.map_err(|error| Problem::internal(&error))?;
    let outcome = if tested.is_ok() { "done" } else { "failed" };
    context.record_direct(&caller, "receiver.test", &format!("Receiver/{}", receiver.name), outcome).await;
    let broker = broker_name(&context);
    Ok(Json(match tested {
        Ok(kinds) => Tested { ok: true, broker, kinds, error: None, warnings },
        Err(error) => Tested { ok: false, broker, kinds: Vec::new(), error: Some(error), warnings },
    }))
}

/// Describes the real records that a receiver lacks. Blocks.
fn warnings(context: &Context, receiver: &Receiver) -> Vec<String> {
    let now_ms = context.cluster.now_ms();
    let broker = broker_name(context);
    let findings = selvedge_broker_jobs::health::of_receiver(
        &context.cluster.state(),
        &context.exporter,
        receiver,
        &broker,
        now_ms,
    );
    let mut warnings: Vec<String> = findings.into_iter().map(|finding| finding.message).collect();
    if let Some((error, _)) = context.exporter.delivered(receiver.id()).error
        && context.exporter.waiting(&context.cluster.state(), receiver.id()) > 0
    {
        warnings.push(format!("the last attempt to send real records failed: {error}"));
    }
    warnings
}

/// Sends the records that a receiver rejected again, from this broker. Continues in the background after 20 seconds.
#[utoipa::path(post, operation_id = "resend_rejected_records", path = "/api/v1/receivers/resend", tag = "audit",
    request_body = TestRequest, responses((status = 200, body = RejectedRecords), (status = 404, body = Problem)))]
pub(crate) async fn resend(
    State(context): State<Arc<Context>>,
    caller: Caller,
    Input(TestRequest { name }): Input<TestRequest>,
) -> Result<Json<RejectedRecords>, Problem> {
    let receiver = find(&context, &name)?;
    let count = || context.exporter.set_aside(&receiver).map_err(|error| Problem::internal(&error));
    let before = count()?;
    // Recorded first, because the resend outlives a caller who disconnects.
    context.record_direct(&caller, "receiver.resend", &format!("Receiver/{}", receiver.name), "done").await;
    let finished = context.exporter.clone().resend(receiver.clone()).await;
    let set_aside = count()?;
    let running = finished == Ok(false);
    let error = finished.err().or_else(|| {
        (!running && set_aside > 0)
            .then(|| format!("{set_aside} records were rejected again or are no longer in the audit log (SE0203)"))
    });
    let cleared = before.saturating_sub(set_aside);
    Ok(Json(RejectedRecords { broker: broker_name(&context), cleared, set_aside, running, error }))
}

/// Stops reporting the records of this broker that a receiver rejected. They can then no longer be resent.
#[utoipa::path(post, operation_id = "dismiss_rejected_records", path = "/api/v1/receivers/dismiss", tag = "audit",
    request_body = TestRequest, responses((status = 200, body = RejectedRecords), (status = 404, body = Problem)))]
pub(crate) async fn dismiss(
    State(context): State<Arc<Context>>,
    caller: Caller,
    Input(TestRequest { name }): Input<TestRequest>,
) -> Result<Json<RejectedRecords>, Problem> {
    let receiver = find(&context, &name)?;
    // Dismissing is also the cure for an unreadable list.
    let cleared = context.exporter.set_aside(&receiver).unwrap_or(0);
    context.exporter.dismiss(&receiver).map_err(|error| Problem::internal(&error))?;
    context.record_direct(&caller, "receiver.dismiss", &format!("Receiver/{}", receiver.name), "done").await;
    Ok(Json(RejectedRecords { broker: broker_name(&context), cleared, set_aside: 0, running: false, error: None }))
}

fn find(context: &Context, name: &str) -> Result<Receiver, Problem> {
    let receiver = context.cluster.state().find::<Receiver>(IndexKey::name(name));
    receiver.ok_or_else(|| Problem::not_found(format!("receiver `{}` not found", audit::clipped(name))))
}

fn broker_name(context: &Context) -> String {
    context.cluster.state().broker(context.cluster.node()).map(|broker| broker.name).unwrap_or_default()
}

/// A receiver as administrators see it, with its secrets sealed.
pub(crate) fn shown(state: &Applied, row: &Receiver) -> spec::Receiver {
    let mut receiver = row.spec();
    for (field, value) in receiver.secrets() {
        *value = state.secret(Table::Receiver, row.id(), field).map(|_| SecretText::SEALED);
    }
    receiver
}

/// Checks a receiver's settings, and seals the secrets that were entered.
pub(crate) fn prepare(
    state: &Applied,
    secrets: &Secrets,
    receiver: &mut spec::Receiver,
) -> Result<Vec<SealedField>, String> {
    let name = receiver.name.clone();
    let wrong = |message: String| format!("receiver `{name}`: {message}");
    let stored = state.find::<Receiver>(IndexKey::name(&name));
    let owner = Owner {
        table: Table::Receiver,
        name: &name,
        id: stored.as_ref().map(Receiver::id),
        is_moved: stored.as_ref().is_none_or(|stored| receiver.leads_elsewhere(&stored.spec())),
        scope: SecretScope::Brokers,
    };
    let stored = |field: &str| owner.stored(state, secrets, field);
    let key = receiver.tls_key.as_ref().and_then(SecretText::text).map(str::to_owned).or_else(|| stored("tls_key"));
    let has_token = receiver.token.is_some() || stored("token").is_some();
    let has_password = receiver.password.is_some() || stored("password").is_some();
    audit::check(receiver, key.as_deref(), has_token, has_password).map_err(&wrong)?;
    owner.seal(state, secrets, receiver.secrets()).map_err(wrong)
}
