//! Requests for access as messages to the people who can approve them.

use selvedge_domain::State;
use selvedge_domain::rows::{AccessRequest, Answer};
use selvedge_domain::spec::Format;
use selvedge_storage::audit::Record as Stored;
use serde_json::{Value, json};

use super::Entry;

const HOUR_MS: u64 = 3_600_000;

/// Returns true if a record is a request for access that still waits for an answer.
pub(crate) fn awaits_answer(state: &State, record: &Stored) -> bool {
    let body: Value = serde_json::from_slice(record.body()).unwrap_or_default();
    let id = body["request"].as_str().and_then(|id| id.parse().ok());
    id.and_then(|id| state.by_id::<AccessRequest>(id)).is_some_and(|row| row.answer() == Answer::Open)
}

/// The body of a request to a webhook; none for records that nobody has to answer.
pub(super) fn text(format: Format, entry: &Entry<'_>, record: &Value) -> Option<String> {
    if record["kind"] != "access.requested" {
        return None;
    }
    let text = |field: &str| record[field].as_str().unwrap_or_default().to_owned();
    let (who, target, reason, link) = (text("actor_name"), text("target"), text("reason"), text("link"));
    let hours = record["life_ms"].as_u64().unwrap_or_default().div_ceil(HOUR_MS);
    let title = format!("{who} asks for access to {target} for {hours} h");
    let body = match format {
        Format::Slack => {
            let reason = if reason.is_empty() { String::new() } else { format!("\n> {}", slack(&reason)) };
            let text = format!("{}{reason}\n<{link}|Approve or refuse>", slack(&title));
            json!({ "text": text })
        }
        Format::Teams => json!({
            "type": "message",
            "attachments": [{
                "contentType": "application/vnd.microsoft.card.adaptive",
                "content": {
                    "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
                    "type": "AdaptiveCard",
                    "version": "1.4",
                    "body": [
                        { "type": "TextBlock", "weight": "Bolder", "wrap": true, "text": title },
                        { "type": "TextBlock", "wrap": true, "text": reason },
                    ],
                    "actions": [{ "type": "Action.OpenUrl", "title": "Approve or refuse", "url": link }],
                },
            }],
        }),
        Format::ServiceNow => json!({
            "short_description": title,
            "description": format!("{reason}\n\nApprove or refuse: {link}"),
            "correlation_id": entry.id,
            "correlation_display": "Selvedge",
        }),
        _ => return None,
    };
    Some(body.to_string())
}

/// Escapes what Slack would take as markup.
fn slack(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('\n', " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(format: Format, kind: &str) -> Option<Value> {
        let record = json!({
            "kind": kind, "actor_name": "ann", "target": "ledger.internal:443", "reason": "<!channel> & year end",
            "life_ms": 8 * HOUR_MS, "link": "https://login.demo.test/console/requests",
        });
        let entry = Entry {
            id: "1/2".to_owned(),
            stream: "1".to_owned(),
            seq: 2,
            time_ms: 0,
            prev: String::new(),
            hash: String::new(),
            body: record.to_string().into(),
        };
        text(format, &entry, &record).map(|text| serde_json::from_str(&text).expect("JSON"))
    }

    #[test]
    fn requests_for_access_become_messages_with_a_link_and_nothing_else_does() {
        for format in [Format::Slack, Format::Teams, Format::ServiceNow] {
            let body = sent(format, "access.requested").expect("a message").to_string();
            assert!(body.contains("ann asks for access to ledger.internal:443 for 8 h"), "{body}");
            assert!(body.contains("https://login.demo.test/console/requests"), "{body}");
            assert!(sent(format, "session.open").is_none());
        }
    }

    #[test]
    fn a_reason_cannot_notify_a_whole_channel() {
        let body = sent(Format::Slack, "access.requested").expect("a message");
        assert!(body["text"].as_str().is_some_and(|text| text.contains("&lt;!channel&gt; &amp; year end")), "{body}");
    }
}
