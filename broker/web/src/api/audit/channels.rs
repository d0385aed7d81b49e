//! Notification channels: how delivery is going, tests, and their secrets.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use selvedge_api::channels::{ChannelList, TestChannel, TestedChannel};
use selvedge_broker_audit::clipped;
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::input::Input;
use selvedge_broker_core::secrets::Secrets;
use selvedge_broker_jobs::notify;
use selvedge_domain::State as Applied;
use selvedge_domain::command::SealedField;
use selvedge_domain::rows::{Channel, SecretScope};
use selvedge_domain::spec::{self, SecretText};
use selvedge_domain::state::{IndexKey, Table};

use crate::Context;
use crate::api::policy::sealing::Owner;

/// Lists notification channels with the status of this broker's deliveries.
#[utoipa::path(get, operation_id = "list_channels", path = "/api/v1/channels", tag = "cluster",
    responses((status = 200, body = ChannelList)))]
pub(crate) async fn list(State(context): State<Arc<Context>>) -> Json<ChannelList> {
    Json(ChannelList { channels: notify::views(&context.jobs, &own_name(&context)) })
}

/// Sends a test message to a notification channel, from this broker.
#[utoipa::path(post, operation_id = "test_channel", path = "/api/v1/channels/test", tag = "cluster",
    request_body = TestChannel, responses((status = 200, body = TestedChannel), (status = 404, body = Problem)))]
pub(crate) async fn test(
    State(context): State<Arc<Context>>,
    caller: Caller,
    Input(TestChannel { name }): Input<TestChannel>,
) -> Result<Json<TestedChannel>, Problem> {
    let channel = context.newest().await?.find::<Channel>(IndexKey::name(&name));
    let channel = channel.ok_or_else(|| Problem::not_found(format!("channel `{}` not found", clipped(&name))))?;
    let target = format!("Channel/{}", channel.spec.name);
    let broker = own_name(&context);
    let error = notify::test(&context.jobs, channel, &broker).await.err().map(|error| error.to_string());
    context.record_direct(&caller, "channel.test", &target, if error.is_none() { "done" } else { "failed" }).await;
    Ok(Json(TestedChannel { ok: error.is_none(), broker, error }))
}

/// A channel as administrators see it, with its secret sealed.
pub(crate) fn shown(state: &Applied, row: &Channel) -> spec::Channel {
    let mut channel = row.spec.clone();
    for (field, value) in channel.secrets() {
        *value = state.secret(Table::Channel, row.id(), field).map(|_| SecretText::SEALED);
    }
    channel
}

/// Checks a channel's settings, and seals the secret if it was entered.
pub(crate) fn prepare(
    state: &Applied,
    secrets: &Secrets,
    channel: &mut spec::Channel,
) -> Result<Vec<SealedField>, String> {
    let name = channel.name.clone();
    let wrong = |message: String| format!("channel `{name}`: {message}");
    let stored = state.find::<Channel>(IndexKey::name(&name));
    let owner = Owner {
        table: Table::Channel,
        name: &name,
        id: stored.as_ref().map(Channel::id),
        is_moved: stored.as_ref().is_none_or(|stored| channel.leads_elsewhere(&stored.spec)),
        // Any broker can be the leader, which sends alerts.
        scope: SecretScope::Brokers,
    };
    let entered = if channel.is_mail() { &channel.password } else { &channel.url };
    let entered = entered.as_ref().and_then(SecretText::text).map(str::to_owned);
    let secret = entered.or_else(|| owner.stored(state, secrets, channel.secret_field()?));
    notify::Destination::new(channel, secret.as_deref()).map_err(|error| wrong(error.to_string()))?;
    if channel.secret_field().is_none() {
        return Ok(Vec::new());
    }
    owner.seal(state, secrets, channel.secrets()).map_err(wrong)
}

fn own_name(context: &Context) -> String {
    let node = context.cluster.node();
    context.cluster.state().broker(node).map_or_else(|| node.to_string(), |broker| broker.name)
}
