//! The delivery of notifications.

use selvedge_domain::spec::ChannelType;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{Open, list};

/// One broker's deliveries to a notification channel, since the broker started or the channel changed.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ChannelView {
    /// Name of the channel.
    pub name: String,
    /// How it sends notifications.
    #[serde(rename = "type")]
    #[schema(value_type = ChannelType)]
    pub channel_type: Open<ChannelType>,
    /// Name of the responding broker.
    pub broker: String,
    /// Messages that the channel has accepted.
    pub sent: u64,
    /// Mails in this broker's queue.
    pub waiting: u64,
    /// Why deliveries fail, or why mail was recently dropped; null if all is well.
    pub error: Option<String>,
}

/// Notification channels, as the responding broker sees them.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ChannelList {
    /// Channels, sorted by name.
    pub channels: Vec<ChannelView>,
}

list!(ChannelList, channels, ChannelView);

/// The channel to test.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TestChannel {
    /// Name of the channel.
    pub name: String,
}

/// Result of a channel's test.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TestedChannel {
    /// True if the channel accepted the test message.
    pub ok: bool,
    /// Name of the broker that sent it.
    pub broker: String,
    /// Why the test failed. Never contains a URL or the body of an HTTP response.
    pub error: Option<String>,
}
