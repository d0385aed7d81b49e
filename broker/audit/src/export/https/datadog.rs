//! Datadog's intake for logs.
//!
//! **Source** Datadog API reference, "Send logs" (`POST /api/v2/logs`).

use serde_json::{Value, json};

use crate::encode::Message;

pub(super) const PATH: &str = "/api/v2/logs";
pub(super) const KEY_HEADER: &str = "dd-api-key";
/// Datadog drops logs with a time more than 18 hours ago, and says that it has accepted them.
const AGE_MS_MAX: u64 = 17 * 3_600_000;
/// OCSF's `status_id` of a failure.
const FAILURE: u8 = 2;

/// A JSON array of logs. Datadog takes attributes from a message that is JSON itself.
pub(super) fn body(batch: &[Message], host: &str, now_ms: u64) -> String {
    let log = |message: &Message| {
        let mut log =
            json!({ "ddsource": "selvedge", "service": "selvedge", "hostname": host, "message": message.text });
        if now_ms.saturating_sub(message.time_ms) < AGE_MS_MAX {
            log["timestamp"] = message.time_ms.into();
        }
        if serde_json::from_str::<Value>(&message.text).is_ok_and(|event| event["status_id"] == FAILURE) {
            log["status"] = "warning".into();
        }
        log
    };
    batch.iter().map(log).collect::<Value>().to_string()
}

#[cfg(test)]
mod tests {
    use selvedge_domain::spec::{Format, Protocol, Receiver};

    use super::*;
    use crate::encode::{Encoder, Entry};

    #[test]
    fn a_failure_in_ocsf_is_a_warning_and_not_an_emergency() {
        let receiver =
            Receiver { protocol: Protocol::Datadog.into(), format: Format::Ocsf.into(), ..Receiver::default() };
        let message = Encoder::new(&receiver, "b1", &[]).unwrap().encode(Entry {
            id: "test/1".to_owned(),
            stream: "test".to_owned(),
            seq: 1,
            time_ms: 0,
            prev: String::new(),
            hash: String::new(),
            body: r#"{"kind":"journal.gap"}"#.into(),
        });
        let body = body(message.as_slice(), "b1", 0);
        assert!(body.contains(r#""status":"warning""#) && !body.contains("Failure"), "{body}");
    }

    #[test]
    fn a_record_that_datadog_would_drop_for_its_age_gets_the_time_of_its_arrival() {
        let message = |time_ms| Message { id: String::new(), kind: String::new(), time_ms, text: "{}".to_owned() };
        let now_ms = 100 * 3_600_000;
        let body = body(&[message(now_ms - 1_000), message(now_ms - 18 * 3_600_000)], "b1", now_ms);
        let logs: Value = serde_json::from_str(&body).unwrap();
        assert_eq!([&logs[0]["timestamp"], &logs[1]["timestamp"]], [&json!(now_ms - 1_000), &Value::Null]);
    }
}
