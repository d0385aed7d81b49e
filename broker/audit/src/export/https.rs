//! POST requests with one record per line, or with one message to people. Any `2xx` status acknowledges the whole request.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use reqwest::StatusCode;
use selvedge_domain::spec::{Protocol, Receiver};
use zeroize::Zeroizing;

use super::dial::Dialer;
use super::http::Http;
use super::{Error, Transport};
use crate::encode::Message;

/// The part of a path that stands for the token. Addresses of webhooks contain their secret.
const TOKEN: &str = "{token}";

/// A connection to a web server that stores records.
pub(super) struct Https {
    http: Http,
    path: Zeroizing<String>,
    content_type: &'static str,
    acknowledged: usize,
}

impl Https {
    pub(super) async fn connect(
        receiver: &Receiver,
        dialer: &Dialer,
        token: Option<&str>,
        password: Option<Zeroizing<String>>,
    ) -> Result<Self, Error> {
        let path = if receiver.path.is_empty() { "/" } else { &receiver.path };
        let in_path = path.contains(TOKEN);
        let authorization = match token.filter(|_| !in_path) {
            Some(token) => Some(format!("Bearer {token}")),
            None if !receiver.user.is_empty() => {
                let pair = Zeroizing::new(format!("{}:{}", receiver.user, password.as_deref().map_or("", |text| text)));
                Some(format!("Basic {}", STANDARD.encode(pair.as_bytes())))
            }
            None => None,
        };
        let path = Zeroizing::new(path.replace(TOKEN, token.unwrap_or_default()));
        let http = Http::connect(dialer, &receiver.address, authorization, Vec::new()).await?;
        let is_for_people = receiver.format().is_for_people();
        let content_type = if is_for_people { "application/json" } else { "application/x-ndjson" };
        Ok(Self { http, path, content_type, acknowledged: 0 })
    }
}

impl Transport for Https {
    async fn send(&mut self, batch: &[Message]) -> Result<(), Error> {
        let body: String = batch.iter().flat_map(|message| [message.text.as_str(), "\n"]).collect();
        let answer = self.http.post(&self.path, self.content_type, body.into()).await?;
        match answer.status {
            status if status.is_success() => {
                self.acknowledged += 1;
                Ok(())
            }
            status @ (StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE | StatusCode::UNPROCESSABLE_ENTITY) => {
                Err(Error::Rejected(format!("HTTP status {status}")))
            }
            status => Err(Error::Status(status, String::new())),
        }
    }

    async fn acknowledged(&mut self) -> Result<usize, Error> {
        Ok(std::mem::take(&mut self.acknowledged))
    }
}

/// Checks the settings of a receiver as far as they concern this protocol.
pub(super) fn check(receiver: &Receiver) -> Result<(), String> {
    if receiver.protocol() != Protocol::Https {
        let is_for_people = receiver.format().is_for_people();
        return if is_for_people { Err("this `format` needs `protocol: https`".to_owned()) } else { Ok(()) };
    }
    if !receiver.user.is_empty() && !receiver.uses_tls() && !super::is_loopback(&receiver.address) {
        return Err("`password` would be sent unencrypted: set `tls: true` or `tls_ca`".to_owned());
    }
    Ok(())
}
