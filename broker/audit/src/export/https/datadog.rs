//! Datadog's intake for logs.
//!
//! **Source** Datadog API reference, "Send logs" (`POST /api/v2/logs`).

use serde_json::{Value, json};

use crate::encode::Message;

pub(super) const PATH: &str = "/api/v2/logs";
pub(super) const KEY_HEADER: &str = "dd-api-key";
/// Datadog drops logs with a time more than 18 hours ago, and says that it has accepted them.
const AGE_MS_MAX: u64 = 17 * 3_600_000;

/// A JSON array of logs. Datadog takes attributes from a message that is JSON itself.
pub(super) fn body(batch: &[Message], host: &str, now_ms: u64) -> String {
    let log = |message: &Message| {
        let mut log =
            json!({ "ddsource": "selvedge", "service": "selvedge", "hostname": host, "message": message.text });
        if now_ms.saturating_sub(message.time_ms) < AGE_MS_MAX {
            log["timestamp"] = message.time_ms.into();
        }
        log
    };
    batch.iter().map(log).collect::<Value>().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_that_datadog_would_drop_for_its_age_gets_the_time_of_its_arrival() {
        let message = |time_ms| Message { id: String::new(), kind: String::new(), time_ms, text: "{}".to_owned() };
        let now_ms = 100 * 3_600_000;
        let body = body(&[message(now_ms - 1_000), message(now_ms - 18 * 3_600_000)], "b1", now_ms);
        let logs: Value = serde_json::from_str(&body).unwrap();
        assert_eq!([&logs[0]["timestamp"], &logs[1]["timestamp"]], [&json!(now_ms - 1_000), &Value::Null]);
    }
}
