//! Messages for Slack and Microsoft Teams.
//!
//! **Invariant:** lines are shown as plain text, so that they cannot mention a channel or imitate the message's link.

use selvedge_types::printable::element_text;
use serde_json::{Value, json};

/// The one link of a message. It is not escaped, and must not contain users' text.
#[derive(Clone, Debug)]
pub struct Link {
    /// What it is for, such as "Approve or deny".
    pub label: &'static str,
    /// Where it leads.
    pub url: String,
}

/// The body for a Slack webhook. The first line is the title; none may be empty or contain control characters.
pub fn slack(lines: &[String], link: Option<&Link>) -> Value {
    let escaped = || lines.iter().map(|line| element_text(line));
    let section = |text: Value| json!({ "type": "section", "text": text });
    let mut blocks: Vec<Value> =
        escaped().map(|line| section(json!({ "type": "plain_text", "text": line, "emoji": false }))).collect();
    // For notifications, and for products that take Slack's webhooks but not its blocks. These read Markdown.
    let mut text = escaped().map(|line| without_links(&line)).collect::<Vec<_>>().join("\n> ");
    if let Some(Link { label, url }) = link {
        let link = format!("<{url}|{label}>");
        text = format!("{text}\n{link}");
        blocks.push(section(json!({ "type": "mrkdwn", "text": link })));
    }
    json!({ "text": text, "blocks": blocks })
}

/// The same for a Teams workflow.
pub fn teams(lines: &[String], link: Option<&Link>) -> Value {
    // Unlike a `TextBlock`, a `TextRun` is not read as Markdown. Both expand `{{DATE(..)}}`.
    let block = |(index, line): (usize, &String)| {
        let weight = if index == 0 { "Bolder" } else { "Default" };
        // Twice, because `{{{` leaves a pair behind.
        let text = line.replace("{{", "{ {").replace("{{", "{ {");
        json!({ "type": "RichTextBlock", "inlines": [{ "type": "TextRun", "weight": weight, "text": text }] })
    };
    let action = link.map(|link| json!({ "type": "Action.OpenUrl", "title": link.label, "url": link.url }));
    json!({
        "type": "message",
        "attachments": [{
            "contentType": "application/vnd.microsoft.card.adaptive",
            "content": {
                "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
                "type": "AdaptiveCard",
                "version": "1.4",
                "body": lines.iter().enumerate().map(block).collect::<Value>(),
                "actions": Vec::from_iter(action),
            },
        }],
    })
}

/// Breaks what Markdown, or a program that looks for URLs, would turn into a link.
pub fn without_links(text: &str) -> String {
    text.replace("](", "] (").replace("://", ": //")
}
