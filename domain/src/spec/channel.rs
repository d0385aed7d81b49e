//! Notification channels: the mail server, and the URLs that receive alerts or heartbeats.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Named, SecretText, is_default};

/// A notification channel: a destination for alerts. A mail server also sends invitations and access requests.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct Channel {
    /// Unique name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// How notifications are sent. It cannot be changed.
    #[serde(rename = "type", with = "Named::<ChannelType>")]
    #[schema(value_type = ChannelType)]
    #[prost(enumeration = "ChannelType", tag = "2")]
    pub channel_type: i32,
    /// For every type but `mail`: the whole URL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[prost(message, optional, tag = "3")]
    pub url: Option<SecretText>,
    /// For `mail`: the SMTP server, as `host:port`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "4")]
    pub server: String,
    /// For `mail`: how the connection is encrypted; `auto` if omitted.
    #[serde(default, with = "Named::<MailTls>", skip_serializing_if = "is_default")]
    #[schema(value_type = MailTls)]
    #[prost(enumeration = "MailTls", tag = "5")]
    pub tls: i32,
    /// PEM certificate of the server's certificate authority (CA); the broker's system CAs if omitted.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "6")]
    pub tls_ca: String,
    /// For `mail`: the user that brokers authenticate as. Removing it deletes the stored password.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "7")]
    pub user: String,
    /// For `mail`: the user's password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[prost(message, optional, tag = "8")]
    pub password: Option<SecretText>,
    /// For `mail`: the sender, as `address` or `Name <address>`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "9")]
    pub from: String,
    /// For `mail`: the addresses that receive alerts, and access requests for applications without owners.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "10")]
    pub to: Vec<String>,
}

impl Channel {
    /// The secret fields, by name.
    pub fn secrets(&mut self) -> [(&'static str, &mut Option<SecretText>); 2] {
        [("url", &mut self.url), ("password", &mut self.password)]
    }

    /// The name of the secret field that this channel needs, if any.
    pub fn secret_field(&self) -> Option<&'static str> {
        if self.is_mail() { (!self.user.is_empty()).then_some("password") } else { Some("url") }
    }

    /// Returns true for the mail server.
    pub fn is_mail(&self) -> bool {
        self.channel_type() == ChannelType::Mail
    }

    /// Returns true if secrets entered for one of the two could end up elsewhere with the other.
    pub fn leads_elsewhere(&self, other: &Self) -> bool {
        (&self.server, self.tls, &self.tls_ca) != (&other.server, other.tls, &other.tls_ca)
    }
}

/// How a channel sends notifications.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema, prost::Enumeration)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum ChannelType {
    /// Through an SMTP server. A cluster has at most one.
    Mail = 0,
    /// To a Slack incoming webhook.
    Slack = 1,
    /// To a Microsoft Teams workflow.
    Teams = 2,
    /// As JSON in a POST request.
    Webhook = 3,
    /// No alerts, but regular GET requests, so that an outside monitor notices when they stop.
    Heartbeat = 4,
}

/// How the connection to a mail server is encrypted. There is never a fallback to plain text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema, prost::Enumeration)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum MailTls {
    /// `implicit` on port 465, otherwise `starttls`.
    Auto = 0,
    /// Upgraded with STARTTLS.
    Starttls = 1,
    /// TLS from the first byte.
    Implicit = 2,
    /// Unencrypted.
    #[serde(rename = "none")]
    Unencrypted = 3,
}
