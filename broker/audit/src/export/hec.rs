//! Splunk's HTTP Event Collector, with and without indexer acknowledgements.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use reqwest::StatusCode;
use reqwest::header::{HeaderName, HeaderValue};
use selvedge_domain::spec::{Hec as Settings, HecKind, Protocol, Receiver};
use serde::Deserialize;
use serde_json::{Value, json};

use super::dial::Dialer;
use super::headers::Headers;
use super::http::{Answer, Http};
use super::{Error, Transport};
use crate::encode::{Message, check_kind, matches};

const EVENTS: &str = "/services/collector/event";
const ACKS: &str = "/services/collector/ack";
const JSON: &str = "application/json";
/// After this long without an acknowledgement, events are sent again.
const ACK_TIMEOUT: Duration = Duration::from_secs(120);
/// Most batches in one question about acknowledgements.
const ACKS_MAX: usize = 1_000;
/// Splunk's codes for events that it will never accept: their data, not the request, is wrong.
const WRONG_EVENT: [u32; 4] = [6, 12, 13, 15];
/// Its code for an event whose index the token may not use.
const WRONG_INDEX: u32 = 7;

/// A channel to Splunk.
pub(super) struct Hec {
    http: Http,
    host: String,
    settings: Settings,
    /// Batches that the delivery does not know to be acknowledged, oldest first.
    waiting: VecDeque<Batch>,
}

struct Batch {
    /// Splunk's number for it, or none once it is acknowledged.
    number: Option<u64>,
    sent: Instant,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Reply {
    text: String,
    code: u32,
    ack_id: Option<u64>,
    /// Splunk has kept the events before this one.
    #[serde(rename = "invalid-event-number")]
    invalid: Option<usize>,
    acks: serde_json::Map<String, Value>,
}

impl Reply {
    fn of(answer: &Answer) -> Self {
        serde_json::from_slice(&answer.body).unwrap_or_default()
    }
}

impl Hec {
    pub(super) async fn connect(
        receiver: &Receiver,
        dialer: &Dialer,
        token: Option<&str>,
        host: &str,
        mut headers: Headers,
    ) -> Result<Self, Error> {
        let token = token.ok_or_else(|| Error::settings("`token` is required for `protocol: hec`"))?;
        let settings = receiver.hec.clone().unwrap_or_default();
        if settings.acknowledge {
            let channel = HeaderValue::try_from(channel_id()?).map_err(|_| Error::settings("invalid channel"))?;
            headers.push((HeaderName::from_static("x-splunk-request-channel"), channel));
        }
        Ok(Self {
            http: Http::connect(dialer, &receiver.address, Some(format!("Splunk {token}")), headers).await?,
            host: host.to_owned(),
            settings,
            waiting: VecDeque::new(),
        })
    }

    /// Formats a message with its metadata.
    fn event(&self, message: &Message) -> String {
        let Settings { index, source, sourcetype, kinds, .. } = &self.settings;
        let special = kinds.iter().find(|special| matches(&special.kind, &message.kind)).cloned();
        let HecKind { index: i, source: s, sourcetype: t, .. } = special.unwrap_or_default();
        let first = |texts: [&str; 3]| texts.into_iter().find(|text| !text.is_empty()).map(str::to_owned);
        let mut event = json!({
            "time": message.time_ms as f64 / 1_000.0,
            "host": self.host,
            "source": first([&s, source, "selvedge"]),
            "sourcetype": first([&t, sourcetype, "_json"]),
        });
        if let Some(index) = first([&i, index, ""]) {
            event["index"] = index.into();
        }
        let mut text = event.to_string();
        text.pop();
        let record = as_event(&message.text);
        format!("{text},\"event\":{record}}}")
    }

    /// Takes note of a batch that Splunk has taken.
    fn sent(&mut self, number: Option<u64>) -> Result<(), Error> {
        // Each indexer has its own numbers, so another one could confirm what it never got.
        if number.is_some() && self.waiting.iter().any(|batch| batch.number >= number) {
            return Err(Error::settings("a different indexer responded: the load balancer needs sticky sessions"));
        }
        self.waiting.push_back(Batch { number, sent: Instant::now() });
        Ok(())
    }

    /// How many events of a rejected batch Splunk has certainly kept.
    fn kept(&self, batch: &[Message], reply: &Reply) -> usize {
        let before = &batch[..reply.invalid.unwrap_or_default().min(batch.len())];
        let index =
            |message: &Message| self.settings.kinds.iter().position(|special| matches(&special.kind, &message.kind));
        let kept = match before.split_last() {
            // For this error, the events may be counted from 1.
            Some((last, earlier))
                if reply.code == WRONG_INDEX && earlier.iter().all(|one| index(one) != index(last)) =>
            {
                earlier
            }
            _ => before,
        };
        kept.len().min(batch.len() - 1)
    }

    /// Asks which batches have been indexed. Splunk says so only once.
    async fn ask(&mut self) -> Result<(), Error> {
        let numbers: Vec<u64> = self.waiting.iter().filter_map(|batch| batch.number).take(ACKS_MAX).collect();
        if numbers.is_empty() {
            return Ok(());
        }
        let answer = self.http.post(ACKS, JSON, json!({ "acks": numbers }).to_string().into()).await?;
        let reply = Reply::of(&answer);
        if matches!(answer.status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
            return Ok(());
        }
        if !answer.status.is_success() {
            return Err(Error::Status(answer.status, reply.text));
        }
        for batch in &mut self.waiting {
            batch.number = batch.number.filter(|number| reply.acks.get(&number.to_string()) != Some(&true.into()));
        }
        Ok(())
    }
}

impl Transport for Hec {
    async fn send(&mut self, batch: &[Message]) -> Result<(), Error> {
        let body: String = batch.iter().map(|message| self.event(message)).collect();
        let answer = self.http.post(EVENTS, JSON, body.into()).await?;
        let reply = Reply::of(&answer);
        let number = match answer.status {
            status if status.is_success() && self.settings.acknowledge => Some(reply.ack_id.ok_or_else(|| {
                Error::settings("Splunk sends no acknowledgements: enable them for the token, or omit `acknowledge`")
            })?),
            status if status.is_success() => None,
            StatusCode::BAD_REQUEST
                if reply.invalid.is_some() && (WRONG_EVENT.contains(&reply.code) || reply.code == WRONG_INDEX) =>
            {
                let kept = self.kept(batch, &reply);
                if kept > 0 && self.settings.acknowledge && reply.ack_id.is_none() {
                    return Err(Error::RejectedAt(kept, reply.text));
                }
                if kept > 0 {
                    self.sent(reply.ack_id.filter(|_| self.settings.acknowledge))?;
                }
                return Err(Error::RejectedAfter(kept, reply.text));
            }
            StatusCode::BAD_REQUEST if WRONG_EVENT.contains(&reply.code) => return Err(Error::Rejected(reply.text)),
            StatusCode::PAYLOAD_TOO_LARGE => return Err(Error::Rejected("larger than Splunk accepts".to_owned())),
            status => return Err(Error::Status(status, reply.text)),
        };
        self.sent(number)
    }

    async fn acknowledged(&mut self) -> Result<usize, Error> {
        self.ask().await?;
        let done = self.waiting.iter().take_while(|batch| batch.number.is_none()).count();
        self.waiting.drain(..done);
        match self.waiting.front() {
            Some(oldest) if oldest.sent.elapsed() > ACK_TIMEOUT => Err(Error::Unacknowledged(ACK_TIMEOUT)),
            _ => Ok(done),
        }
    }
}

/// Checks settings that only this protocol has.
pub(super) fn check(receiver: &Receiver) -> Result<(), String> {
    let Some(settings) = &receiver.hec else { return Ok(()) };
    if receiver.protocol() != Protocol::Hec {
        return Err("`hec` is only for `protocol: hec`".to_owned());
    }
    for special in &settings.kinds {
        check_kind("hec.kinds", &special.kind).map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// A random ID for the channel, in the form that Splunk requires.
fn channel_id() -> Result<String, Error> {
    let mut bytes = [0; 16];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| Error::settings("system random number generator failed"))?;
    let hex = hex::encode(bytes);
    Ok([&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-"))
}

/// A line as the value of `event`. JSON stays as it is. In the format `lss`, a line may only look like JSON, because it
/// starts with a user's name.
fn as_event(line: &str) -> String {
    let is_json = line.starts_with('{') && serde_json::from_str::<serde::de::IgnoredAny>(line).is_ok();
    if is_json { line.to_owned() } else { Value::from(line).to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_that_only_starts_like_json_cannot_add_fields_to_its_event() {
        assert_eq!(as_event(r#"{"a": 1}"#), r#"{"a": 1}"#);
        let line = r#"{},"index":"other"} crm.internal"#;
        assert_eq!(serde_json::from_str::<String>(&as_event(line)).unwrap(), line);
    }

    #[test]
    fn a_channel_id_has_the_form_of_a_guid() {
        let id = channel_id().unwrap();
        assert_eq!(id.split('-').map(str::len).collect::<Vec<_>>(), [8, 4, 4, 4, 12]);
    }
}
