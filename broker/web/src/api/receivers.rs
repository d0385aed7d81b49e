//! Log receivers: how delivery is going, tests, and their secrets.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use selvedge_broker_audit as audit;
use selvedge_broker_core::secrets::Secrets;
use selvedge_domain::State as Applied;
use selvedge_domain::command::SealedField;
use selvedge_domain::rows::{Receiver, SecretScope};
use selvedge_domain::spec::{self, SecretText};
use selvedge_domain::state::{IndexKey, Table};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::sealing::Owner;
use crate::auth::Caller;
use crate::input::Input;
use crate::{Context, Problem};

/// The delivery of one broker's records to one receiver.
#[derive(Serialize, ToSchema)]
pub(super) struct ReceiverView {
    /// Name of the receiver.
    name: String,
    /// `host:port`.
    address: String,
    /// `syslog`, `hec`, `https` or `kafka`.
    protocol: spec::Protocol,
    /// `json`, `ocsf` or `lss`.
    format: spec::Format,
    /// Whether the connection uses TLS.
    tls: bool,
    /// Name of the answering broker.
    broker: String,
    /// Records of this broker that the receiver has not acknowledged.
    waiting: u64,
    /// Time of the oldest of them: cluster time in milliseconds.
    waiting_since_ms: Option<u64>,
    /// Since when the broker has been connected: cluster time in milliseconds; null while it is not.
    connected_ms: Option<u64>,
    /// The last error; null once a later connection has delivered something.
    error: Option<String>,
    /// When it occurred: cluster time in milliseconds.
    error_ms: Option<u64>,
    /// Records that the receiver rejected for good since this broker started.
    rejected: u64,
}

/// Log receivers, as the answering broker sees them.
#[derive(Serialize, ToSchema)]
pub(super) struct ReceiverList {
    /// Receivers, sorted by name.
    receivers: Vec<ReceiverView>,
}

/// Lists how the delivery of this broker's audit records is going.
#[utoipa::path(get, operation_id = "list_receivers", path = "/api/v1/receivers", tag = "audit",
    responses((status = 200, body = ReceiverList)))]
pub(super) async fn list(State(context): State<Arc<Context>>) -> Result<Json<ReceiverList>, Problem> {
    // Reads the oldest waiting record of each.
    let views = tokio::task::spawn_blocking(move || views(&context)).await;
    Ok(Json(ReceiverList { receivers: views.map_err(|error| Problem::internal(&error))? }))
}

fn views(context: &Context) -> Vec<ReceiverView> {
    let (state, exporter) = (context.cluster.state(), &context.exporter);
    let broker = state.broker(context.cluster.node()).map(|broker| broker.name).unwrap_or_default();
    let view = |row: Receiver| {
        let (id, spec, delivered) = (row.id(), row.spec(), exporter.delivered(row.id()));
        ReceiverView {
            protocol: spec.protocol(),
            format: match spec.format() {
                spec::Format::Unspecified => spec::Format::Json,
                format => format,
            },
            tls: spec.uses_tls(),
            name: spec.name,
            address: spec.address,
            broker: broker.clone(),
            waiting: exporter.waiting(&state, id),
            waiting_since_ms: exporter.waiting_since_ms(&state, id),
            connected_ms: delivered.connected_ms,
            error_ms: delivered.error.as_ref().map(|(_, at_ms)| *at_ms),
            error: delivered.error.map(|(error, _)| error),
            rejected: delivered.rejected,
        }
    };
    let mut views: Vec<ReceiverView> = state.rows::<Receiver>().map(view).collect();
    views.sort_by(|one, other| one.name.cmp(&other.name));
    views
}

/// Result of a test.
#[derive(Serialize, ToSchema)]
pub(super) struct Tested {
    /// True if the receiver acknowledged the records.
    ok: bool,
    /// Name of the broker that sent them.
    broker: String,
    /// Kinds of the records that were sent.
    kinds: Vec<String>,
    /// Why it failed. Never contains a receiver's answer.
    error: Option<String>,
}

/// The receiver to test.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TestRequest {
    /// Name of the receiver.
    name: String,
}

/// Sends one record of each kind to a receiver, from this broker.
#[utoipa::path(post, operation_id = "test_receiver", path = "/api/v1/receivers/test", tag = "audit",
    request_body = TestRequest, responses((status = 200, body = Tested), (status = 404, body = Problem)))]
pub(super) async fn test(
    State(context): State<Arc<Context>>,
    caller: Caller,
    Input(TestRequest { name }): Input<TestRequest>,
) -> Result<Json<Tested>, Problem> {
    let state = context.cluster.state();
    let receiver = state.find::<Receiver>(IndexKey::name(&name));
    let receiver =
        receiver.ok_or_else(|| Problem::not_found(format!("receiver `{}` not found", audit::clipped(&name))))?;
    let tested = context.exporter.test(&receiver).await;
    let outcome = if tested.is_ok() { "done" } else { "failed" };
    context.record_direct(&caller, "receiver.test", &format!("Receiver/{}", receiver.name), outcome).await;
    let broker = state.broker(context.cluster.node()).map(|broker| broker.name).unwrap_or_default();
    Ok(Json(match tested {
        Ok(kinds) => Tested { ok: true, broker, kinds, error: None },
        Err(error) => Tested { ok: false, broker, kinds: Vec::new(), error: Some(error) },
    }))
}

/// A receiver as administrators see it, with its secrets sealed.
pub(super) fn shown(state: &Applied, row: &Receiver) -> spec::Receiver {
    let mut receiver = row.spec();
    for (field, value) in receiver.secrets() {
        *value = state.secret(Table::Receiver, row.id(), field).map(|_| SecretText::SEALED);
    }
    receiver
}

/// Checks a receiver's settings, and seals the secrets that were entered.
pub(super) fn prepare(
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
    audit::check(receiver, key.as_deref(), has_token).map_err(&wrong)?;
    owner.seal(state, secrets, receiver.secrets()).map_err(wrong)
}
