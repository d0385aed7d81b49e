//! OpenTelemetry logs, as JSON over HTTP.
//!
//! **Source** OTLP specification 1.x, "OTLP/HTTP".

use serde_json::{Value, json};

use super::{Answer, Error};
use crate::clipped;
use crate::encode::Message;

pub(super) const PATH: &str = "/v1/logs";
const SEVERITY_INFO: u8 = 9;

/// An `ExportLogsServiceRequest`, in which each log's body is the record's line.
pub(super) fn body(batch: &[Message], host: &str, is_resending: bool) -> String {
    let attribute = |key: &str, value: &str| json!({ "key": key, "value": { "stringValue": value } });
    let log = |message: &Message| {
        json!({
            "timeUnixNano": message.time_ms.saturating_mul(1_000_000).to_string(),
            "severityNumber": SEVERITY_INFO,
            "eventName": format!("selvedge.{}", message.kind),
            "body": { "stringValue": message.text },
            "attributes": [attribute("log.record.uid", &message.id), attribute("selvedge.kind", &message.kind)],
        })
    };
    let mut attributes = vec![attribute("service.name", "selvedge"), attribute("host.name", host)];
    attributes.extend(batch.first().map(|first| attribute("service.instance.id", &instance(first, is_resending))));
    let resource = json!({ "attributes": attributes });
    let logs = json!({ "scope": { "name": "selvedge.audit" }, "logRecords": batch.iter().map(log).collect::<Value>() });
    json!({ "resourceLogs": [{ "resource": resource, "scopeLogs": [logs] }] }).to_string()
}

/// Loki keeps a stream for each instance, and rejects entries that are an hour behind its newest. A backlog must
/// therefore not share an instance with seals, test records or another broker.
fn instance(message: &Message, is_resending: bool) -> String {
    let origin = message.id.split(['-', '/']).next().unwrap_or(&message.id);
    match message.kind.as_str() {
        "seal" => format!("{origin}-seals"),
        _ if is_resending => format!("{origin}-resent"),
        _ => origin.to_owned(),
    }
}

/// What a successful answer says about the batch. After a partial success, the request must not be repeated.
pub(super) fn outcome(answer: &Answer, sent: usize) -> Result<(), Error> {
    let answer: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    let (partial, count) = (&answer["partialSuccess"], &answer["partialSuccess"]["rejectedLogRecords"]);
    let reason = clipped(partial["errorMessage"].as_str().unwrap_or_default());
    match count.as_u64().or_else(|| count.as_str()?.parse().ok()) {
        Some(count) if count >= sent as u64 => Err(Error::Rejected(reason)),
        Some(count @ 1..) => Err(Error::RejectedSome(count, reason)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_messages_in_time_order_share_an_instance() {
        for (id, kind, is_resending, expected) in [
            ("aa-01/7", "session.open", false, "aa"),
            ("aa-01/7", "session.open", true, "aa-resent"),
            ("aa-01/1-7", "seal", false, "aa-seals"),
            ("test/aa-5-1", "session.open", false, "test"),
        ] {
            let message = Message { id: id.to_owned(), kind: kind.to_owned(), time_ms: 0, text: String::new() };
            assert_eq!(instance(&message, is_resending), expected);
        }
    }
}
