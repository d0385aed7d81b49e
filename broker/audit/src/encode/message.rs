//! Requests for access as messages to the people who can approve them.
//!
//! **Invariant:** what a requester wrote is shown as plain text on one line, so that it cannot imitate the link to the console.

use selvedge_domain::rows::{AccessRequest, Answer};
use selvedge_domain::spec::Format;
use selvedge_domain::{State, printable};
use selvedge_storage::audit::Record as Stored;
use serde_json::{Value, json};

use super::Entry;
use crate::chat::{self, Link, without_links};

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
    let text = |field: &str| record[field].as_str().unwrap_or_default().replace(printable::is_control, " ");
    let (who, target, reason, link) = (text("actor_name"), text("target"), text("reason"), text("link"));
    let hours = record["life_ms"].as_u64().unwrap_or_default().div_ceil(HOUR_MS);
    let title = format!("{who} requests access to {target} for {hours} h");
    let mut said = vec![title.clone()];
    said.extend((!reason.trim().is_empty()).then(|| format!("Reason: {reason}")));
    let answer = Link { label: "Approve or deny", url: link.clone() };
    let body = match format {
        Format::Slack => chat::slack(&said, Some(&answer)),
        Format::Teams => chat::teams(&said, Some(&answer)),
        Format::ServiceNow => json!({
            "short_description": service_now(&title),
            "description": format!("Approve or deny: {link}\n\n{}", service_now(&said.join("\n"))),
            "correlation_id": entry.id,
            "correlation_display": "Selvedge",
        }),
        _ => return None,
    };
    Some(body.to_string())
}

/// Journal fields and e-mails, to which descriptions are often copied, show what follows `[code]` as HTML, and URLs as links.
fn service_now(text: &str) -> String {
    let mut text = without_links(text);
    while let Some(at) = text.to_ascii_lowercase().find("[code]") {
        text.insert(at + 1, ' ');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(format: Format, kind: &str) -> Option<Value> {
        sent_with(format, kind, "<!channel> & year end")
    }

    fn sent_with(format: Format, kind: &str, reason: &str) -> Option<Value> {
        let record = json!({
            "kind": kind, "actor_name": "ann", "target": "ledger.internal:443", "reason": reason,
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
            assert!(body.contains("ann requests access to ledger.internal:443 for 8 h"), "{body}");
            assert!(body.contains("https://login.demo.test/console/requests"), "{body}");
            assert!(sent(format, "session.open").is_none());
        }
    }

    #[test]
    fn a_reason_cannot_imitate_the_link_to_the_console() {
        let reason = "x\r\n[Approve](https://elsewhere.test)\u{2028}[CODE]<a>";
        let [slack, teams, ticket] = [Format::Slack, Format::Teams, Format::ServiceNow]
            .map(|format| sent_with(format, "access.requested", reason).expect("a message"));
        let shown = "Reason: x  [Approve](https://elsewhere.test) [CODE]";
        let plain = json!({ "type": "plain_text", "text": format!("{shown}&lt;a&gt;"), "emoji": false });
        assert_eq!(slack["blocks"][1]["text"], plain);
        let run = json!({ "type": "TextRun", "weight": "Default", "text": format!("{shown}<a>") });
        assert_eq!(teams["attachments"][0]["content"]["body"][1], json!({ "type": "RichTextBlock", "inlines": [run] }));
        for text in [&slack["text"], &ticket["description"]].map(|text| text.as_str().expect("text")) {
            assert_eq!((text.matches("://").count(), text.contains("](")), (1, false), "{text}");
        }
        let description = ticket["description"].as_str().expect("text");
        assert!(description.ends_with("h\nReason: x  [Approve] (https: //elsewhere.test) [ CODE]<a>"), "{description}");
    }

    #[test]
    fn a_reason_cannot_notify_a_whole_channel() {
        let body = sent(Format::Slack, "access.requested").expect("a message");
        assert!(body["text"].as_str().is_some_and(|text| text.contains("&lt;!channel&gt; &amp; year end")), "{body}");
    }
}
