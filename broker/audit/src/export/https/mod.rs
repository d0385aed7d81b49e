//! Receivers that take a batch in one POST request, and confirm it with their answer.

mod datadog;
mod elasticsearch;
mod otlp;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use reqwest::StatusCode;
use reqwest::header::{HeaderName, HeaderValue};
use selvedge_domain::spec::{Format, Protocol, Receiver};
use zeroize::Zeroizing;

use super::dial::Dialer;
use super::headers::Headers;
use super::http::{Answer, Http};
use super::{Error, Transport};
use crate::Log;
use crate::encode::Message;

const JSON: &str = "application/json";
const JSON_LINES: &str = "application/x-ndjson";

/// The broker that sends.
pub(super) struct Sender {
    pub(super) host: String,
    pub(super) log: Log,
}

/// A connection to a web server that stores records.
pub(super) struct Https {
    http: Http,
    path: Zeroizing<String>,
    protocol: Protocol,
    format: Format,
    sender: Sender,
    acknowledged: usize,
    /// The connection carries records that are older than those already delivered.
    pub(super) is_resending: bool,
}

impl Https {
    pub(super) async fn connect(
        receiver: &Receiver,
        dialer: &Dialer,
        token: Option<&str>,
        password: Option<Zeroizing<String>>,
        sender: Sender,
        mut headers: Headers,
    ) -> Result<Self, Error> {
        let (protocol, format) = (receiver.protocol(), receiver.format());
        let path = match protocol {
            Protocol::Elasticsearch => elasticsearch::path(&receiver.path),
            _ if !receiver.path.is_empty() => receiver.path.clone(),
            Protocol::Datadog => datadog::PATH.to_owned(),
            Protocol::Otlp => otlp::PATH.to_owned(),
            _ => "/".to_owned(),
        };
        let is_token_placed = receiver.headers.values().chain([&path]).any(|text| text.contains(Receiver::TOKEN));
        let authorization = match (token.filter(|_| !is_token_placed), protocol) {
            (Some(token), Protocol::Datadog) => {
                let mut key = HeaderValue::from_str(token).map_err(|_| {
                    Error::settings("`token` contains characters that are not allowed in an HTTP header")
                })?;
                key.set_sensitive(true);
                headers.push((HeaderName::from_static(datadog::KEY_HEADER), key));
                None
            }
            (Some(token), Protocol::Elasticsearch) => Some(format!("ApiKey {token}")),
            (Some(token), _) => Some(format!("Bearer {token}")),
            (None, _) if !receiver.user.is_empty() => {
                let pair = Zeroizing::new(format!("{}:{}", receiver.user, password.as_deref().map_or("", |text| text)));
                Some(format!("Basic {}", STANDARD.encode(pair.as_bytes())))
            }
            (None, _) => None,
        };
        let path = Zeroizing::new(path.replace(Receiver::TOKEN, token.unwrap_or_default()));
        let http = Http::connect(dialer, &receiver.address, authorization, headers).await?;
        Ok(Self { http, path, protocol, format, sender, acknowledged: 0, is_resending: false })
    }

    /// Sends a request, and returns the answer if its status is `2xx`.
    async fn post(&mut self, content_type: &'static str, body: String) -> Result<Answer, Error> {
        let answer = self.http.post(&self.path, content_type, body.into()).await?;
        let is_about_records = match answer.status {
            // A sign-in page in front of the receiver says 200 to everything.
            status if status.is_success() && self.protocol != Protocol::Https && !is_json_or_empty(&answer) => {
                return Err(Error::Status(status, "the response is not JSON: check `address` and `path`".to_owned()));
            }
            status if status.is_success() => return Ok(answer),
            StatusCode::PAYLOAD_TOO_LARGE => true,
            // Elasticsearch answers for each record; this is about the settings.
            StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY => self.protocol != Protocol::Elasticsearch,
            _ => false,
        };
        Err(match is_about_records {
            true => Error::Rejected(format!("HTTP status {}", answer.status)),
            false => Error::Status(answer.status, hint(answer.status).to_owned()),
        })
    }
}

impl Transport for Https {
    async fn send(&mut self, batch: &[Message]) -> Result<(), Error> {
        match self.protocol {
            Protocol::Elasticsearch => elasticsearch::send(self, batch).await?,
            Protocol::Datadog => {
                let body = datadog::body(batch, &self.sender.host, self.sender.log.now_ms());
                self.post(JSON, body).await?;
            }
            Protocol::Otlp => {
                let answer = self.post(JSON, otlp::body(batch, &self.sender.host, self.is_resending)).await?;
                let outcome = otlp::outcome(&answer, batch.len());
                self.acknowledged += usize::from(matches!(outcome, Err(Error::RejectedSome(..))));
                outcome?;
            }
            _ => {
                let body = batch.iter().flat_map(|message| [message.text.as_str(), "\n"]).collect();
                self.post(if self.format.is_for_people() { JSON } else { JSON_LINES }, body).await?;
            }
        }
        self.acknowledged += 1;
        Ok(())
    }

    async fn acknowledged(&mut self) -> Result<usize, Error> {
        Ok(std::mem::take(&mut self.acknowledged))
    }
}

fn is_json_or_empty(answer: &Answer) -> bool {
    answer.body.trim_ascii().is_empty() || serde_json::from_slice::<serde::de::IgnoredAny>(&answer.body).is_ok()
}

/// The answer's own text is not shown: it may come from any server that a broker can reach.
fn hint(status: StatusCode) -> &'static str {
    match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => "check `token` or `password`",
        StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED => "check `path`",
        _ => "",
    }
}

/// Checks the settings of a receiver as far as they concern these protocols.
pub(super) fn check(receiver: &Receiver) -> Result<(), String> {
    let protocol = receiver.protocol();
    if protocol != Protocol::Https && receiver.format().is_for_people() {
        return Err("this `format` needs `protocol: https`".to_owned());
    }
    if matches!(protocol, Protocol::Syslog | Protocol::Hec | Protocol::Kafka | Protocol::S3) {
        return Ok(());
    }
    if !receiver.path.is_empty() && !receiver.path.starts_with(['/', '{']) && !receiver.path.contains("://") {
        return Err("`path` must begin with `/`".to_owned());
    }
    if protocol == Protocol::Elasticsearch {
        elasticsearch::check(&receiver.path)?;
    }
    if !receiver.user.is_empty() && !receiver.uses_tls() && !receiver.is_loopback() {
        return Err("`password` would be sent unencrypted: remove `tls: false`".to_owned());
    }
    Ok(())
}
