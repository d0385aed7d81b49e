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
pub(super) fn body(batch: &[Message], host: &str) -> String {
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
    let resource = json!({ "attributes": [attribute("service.name", "selvedge"), attribute("host.name", host)] });
    let logs = json!({ "scope": { "name": "selvedge.audit" }, "logRecords": batch.iter().map(log).collect::<Value>() });
    json!({ "resourceLogs": [{ "resource": resource, "scopeLogs": [logs] }] }).to_string()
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
