//! Turns a channel's stored settings into something to send to.

use std::net::IpAddr;

use selvedge_broker_core::secrets::Field;
use selvedge_domain::rows::{Channel, Sealed};
use selvedge_domain::spec::{self, ChannelType};
use selvedge_domain::state::Table;
use selvedge_domain::{Id, State};

use super::Error;
use super::smtp::MailServer;
use super::webhook::Webhook;
use crate::JobsContext;

/// Everything stored that a delivery depends on.
#[derive(Clone, PartialEq)]
pub(super) struct Settings {
    pub row: Channel,
    secret: Option<(&'static str, Sealed)>,
}

impl Settings {
    pub fn new(state: &State, row: Channel) -> Self {
        let stored = |field: &'static str| Some((field, state.secret(Table::Channel, row.id(), field)?.value));
        let secret = row.spec.secret_field().and_then(stored);
        Self { row, secret }
    }

    pub fn by_id(state: &State, id: Id) -> Option<Self> {
        Some(Self::new(state, state.by_id(id)?))
    }

    pub fn of_type(state: &State, wanted: ChannelType) -> Vec<Self> {
        let rows = state.rows::<Channel>().filter(|row| row.spec.channel_type() == wanted);
        rows.map(|row| Self::new(state, row)).collect()
    }

    /// Decrypts the channel's secret.
    pub fn open(&self, context: &JobsContext) -> Result<Destination, Error> {
        let channel = &self.row.spec;
        let Some((field, sealed)) = &self.secret else { return Destination::new(channel, None) };
        let of = Field { kind: &Table::Channel.name(), name: &channel.name, field };
        let secret = context.secrets.open(&context.cluster.state(), of, sealed)?;
        Destination::new(channel, Some(&*String::from_utf8_lossy(&secret)))
    }
}

/// A channel whose settings are valid.
#[allow(missing_docs)]
pub enum Destination {
    Mail(Box<MailServer>),
    Webhook(Box<Webhook>),
}

impl Destination {
    /// Checks the settings without connecting. `secret` is the value of [`spec::Channel::secret_field`].
    pub fn new(channel: &spec::Channel, secret: Option<&str>) -> Result<Self, Error> {
        if channel.is_mail() {
            if channel.url.is_some() {
                return Err(Error::setting("url", "is not for `type: mail`: use `server`"));
            }
            return Ok(Self::Mail(Box::new(MailServer::new(channel, secret)?)));
        }
        let mail_fields = [
            ("server", !channel.server.is_empty()),
            ("tls", channel.tls != 0),
            ("user", !channel.user.is_empty()),
            ("password", channel.password.is_some()),
            ("from", !channel.from.is_empty()),
            ("to", !channel.to.is_empty()),
        ];
        if let Some((field, _)) = mail_fields.into_iter().find(|(_, is_set)| *is_set) {
            return Err(Error::setting(field, "is only for `type: mail`"));
        }
        let url = secret.ok_or_else(|| Error::setting("url", "is required"))?;
        Ok(Self::Webhook(Box::new(Webhook::new(channel, url)?)))
    }
}

/// Returns true if a secret that is sent to this host stays on the broker's machine.
pub(super) fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost")
        || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn mistake(channel: Value, secret: Option<&str>) -> String {
        let channel: spec::Channel = serde_json::from_value(channel).unwrap();
        Destination::new(&channel, secret).err().map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn mail_settings_that_cannot_work_are_rejected_with_their_field() {
        let valid =
            json!({ "name": "m", "type": "mail", "server": "mail.test:25", "tls": "none", "from": "IT <it@a.test>" });
        assert_eq!(mistake(valid.clone(), None), "");
        for (field, value, secret, expected) in [
            ("server", json!("mail.test"), None, "`server` must be"),
            ("server", json!("smtp://mail.test:25"), None, "`server` must be"),
            ("server", json!("169.254.169.254:25"), None, "`server` has a link-local"),
            ("from", json!(""), None, "`from` must be"),
            ("from", json!("it@a.test\r\nBcc: x@b.test"), None, "`from` must be"),
            ("to", json!(["a@a.test; b@a.test"]), None, "`to` has"),
            ("user", json!("it"), None, "`password` is required"),
            ("user", json!("it"), Some("x"), "`password` would be sent unencrypted"),
            ("password", json!("x"), None, "`user` is required"),
            ("tls_ca", json!("x"), None, "`tls_ca` is not used"),
            ("url", json!("x"), None, "`url` is not for"),
        ] {
            let mut channel = valid.clone();
            channel[field] = value;
            let said = mistake(channel, secret);
            assert!(said.starts_with(expected), "{field}: {said}");
        }
    }

    #[test]
    fn a_url_with_a_forbidden_address_is_rejected_however_it_is_written() {
        for kind in ["slack", "teams", "webhook", "heartbeat"] {
            for host in ["169.254.169.254", "0xa9fea9fe", "[::ffff:169.254.169.254]", "[fd00:ec2::254]", "0.0.0.0"] {
                let said = mistake(json!({ "name": "c", "type": kind }), Some(&format!("https://{host}/")));
                assert!(said.starts_with("`url` has a link-local"), "{kind} {host}: {said}");
            }
        }
    }

    #[test]
    fn a_url_is_encrypted_unless_it_is_local_and_is_never_quoted() {
        let slack = json!({ "name": "s", "type": "slack" });
        assert_eq!(mistake(slack.clone(), Some(" http://[::1]:8080/hush\n")), "");
        assert_eq!(mistake(slack.clone(), None), "`url` is required");
        for url in ["http://a.test/hush", "http://localhost@a.test/hush", "file:///hush", "a.test/hush"] {
            let said = mistake(slack.clone(), Some(url));
            assert!(said.starts_with("`url` must") && !said.contains("hush"), "{said}");
        }
    }
}
