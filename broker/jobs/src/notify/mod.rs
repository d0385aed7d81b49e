//! Sends notifications to channels: mail, Slack, Teams, webhooks and heartbeat URLs.
//!
//! It works on every broker, also without the role `web`, a lease or a quorum. Alerts are retried by their caller. Mail
//! to users waits in memory, because invitations contain secrets; the log records which of those were sent.
//!
//! **Invariant:** only a test waits for a channel on behalf of a request, and no channel waits for another.
//! **Invariant:** no error contains a URL, a password or the body of an HTTP response.

mod access_changes;
mod access_requests;
mod destination;
mod device_approvals;
mod error;
mod guard;
mod mailer;
mod message;
mod queue;
mod receipts;
mod smtp;
mod status;
mod webhook;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use selvedge_domain::rows::{Broker, BrokerRole, Channel};
use selvedge_domain::spec::ChannelType;
use selvedge_domain::{Id, State};
use serde_json::json;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::JobsContext;
pub(crate) use access_changes::tell_owners;
pub use destination::Destination;
use destination::Settings;
pub(crate) use error::{Error, QueueError};
pub use lettre::Address;
pub use mailer::{address_of, has_mail, mail};
pub use message::Message;
pub use selvedge_broker_audit::chat::Link;
pub(crate) use status::findings;
pub use status::views;
pub(crate) use webhook::route;

/// Time limit for one attempt; shorter than the CLI waits for a test.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);

/// This broker's mail queue, and what it knows about each channel.
#[derive(Default)]
pub(crate) struct Notifier {
    queue: Mutex<queue::Queue>,
    mail_queued: Notify,
    receipts: receipts::Receipts,
    heartbeat_due: Notify,
    statuses: Mutex<status::Statuses>,
}

/// Sends queued mail and heartbeats until `stop`.
pub async fn run(context: Arc<JobsContext>, stop: CancellationToken) {
    status::describe_metrics();
    let own = context.clone();
    let work = async move {
        tokio::join!(
            mailer::run(&own),
            mailer::probe(&own),
            receipts::run(&own),
            access_requests::run(&own),
            device_approvals::run(&own),
            send_heartbeats(&own)
        );
    };
    stop.run_until_cancelled(work).await;
    let unsent = context.notifier.queue.lock().waiting();
    if unsent > 0 {
        tracing::warn!(unsent, "stopping with unsent mail; resend invitations with `selvedge user resend --unsent`");
    }
}

/// The channels that receive alerts.
pub(crate) fn alert_channels(state: &State) -> Vec<Id> {
    let takes_alerts = |row: &Channel| match row.spec.channel_type() {
        ChannelType::Mail => !row.spec.to.is_empty(),
        ChannelType::Slack | ChannelType::Teams | ChannelType::Webhook => true,
        ChannelType::Heartbeat => false,
    };
    state.rows::<Channel>().filter(takes_alerts).map(|row| row.id()).collect()
}

/// Makes one attempt, and returns true if at least one recipient was accepted. A failure becomes a health finding.
pub(crate) async fn send_alert(context: &JobsContext, channel: Id, message: &Message) -> bool {
    let settings = Settings::by_id(&context.cluster.state(), channel);
    match settings {
        Some(settings) => send(context, &settings, message).await.is_ok(),
        None => false,
    }
}

/// Requests every heartbeat URL once, in the background.
pub(crate) fn heartbeat(context: &JobsContext) {
    context.notifier.heartbeat_due.notify_one();
}

/// Sends a test message. If every recipient is accepted, this broker's findings about the channel end.
pub async fn test(context: &JobsContext, channel: Channel, broker: &str) -> Result<(), Error> {
    let message = Message {
        title: "Selvedge test message".to_owned(),
        lines: vec![format!("Broker {broker} can send to the channel {}. No action is needed.", channel.spec.name)],
        link: Some(Link { label: "Open the console", url: format!("{}/notifications", console_url(context)) }),
        details: json!({ "test": true }),
        invitation: None,
    };
    let settings = Settings::new(&context.cluster.state(), channel);
    if let Some(refusal) = send(context, &settings, &message).await?.pop() {
        return Err(refusal);
    }
    status::note_test_passed(context, &settings);
    Ok(())
}

/// The console's URL, without a final slash.
pub(crate) fn console_url(context: &JobsContext) -> String {
    let state = context.cluster.state();
    let public_url = &context.public_url;
    // By default the public URL is the broker's own, even if it serves no console.
    let is_dead_end = state.broker(context.cluster.node()).is_some_and(|own| {
        let own_url = format!("https://{}", own.web);
        !own.has(BrokerRole::Web) && own_url.trim_end_matches(":443") == public_url.trim_end_matches(":443")
    });
    let other = state.rows::<Broker>().find(|other| is_dead_end && !other.removed && other.has(BrokerRole::Web));
    other.map_or_else(|| format!("{public_url}/console"), |other| format!("https://{}/console", other.web))
}

async fn send_heartbeats(context: &JobsContext) {
    let empty = Message::default();
    loop {
        context.notifier.heartbeat_due.notified().await;
        let monitors = Settings::of_type(&context.cluster.state(), ChannelType::Heartbeat);
        let mut requests = Vec::new();
        for monitor in &monitors {
            requests.push(send(context, monitor, &empty));
        }
        join_all(requests).await;
    }
}

/// Makes one attempt, and notes its outcome. Returns the refusals of single recipients, if others were accepted.
async fn send(context: &JobsContext, settings: &Settings, message: &Message) -> Result<Vec<Error>, Error> {
    let outcome = match settings.open(context) {
        Ok(Destination::Mail(server)) => server.send_once(&context.public_url, message).await,
        Ok(Destination::Webhook(webhook)) => {
            in_time(webhook.send(message, context.providers.proxy_names())).await.map(|()| Vec::new())
        }
        Err(error) => Err(error),
    };
    match &outcome {
        Ok(refusals) => {
            status::note_sent(context, settings);
            status::note_missed(context, settings, refusals);
        }
        Err(error) => status::note_failure(context, settings, error),
    }
    outcome
}

async fn in_time<T>(attempt: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    tokio::time::timeout(ATTEMPT_TIMEOUT, attempt).await.unwrap_or(Err(Error::Timeout))
}

fn is_leader(context: &JobsContext) -> bool {
    context.cluster.status().leader == Some(context.cluster.node())
}
