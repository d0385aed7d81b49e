//! A notification, and its form as a mail, a chat message or JSON.
//!
//! **Invariant:** whatever its text contains, a message has only its own headers, paragraphs and markup.

use lettre::Address;
use lettre::message::Mailbox;
use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use selvedge_domain::{printable, sha256};
use serde_json::{Value, json};

use super::Link;

const TITLE_CHARS_MAX: usize = 200;
/// Slack accepts 3,000 characters in a block, and escaping can turn one into five.
const CHAT_LINE_CHARS_MAX: usize = 590;
/// Slack accepts 50 blocks.
const CHAT_LINES_MAX: usize = 40;
/// Teams accepts 28 KB, including markup.
const CHAT_BYTES_MAX: usize = 12_000;

/// A notification. Its text needs no escaping.
#[derive(Clone, Debug, Default)]
pub struct Message {
    /// The subject of a mail.
    pub title: String,
    /// Paragraphs.
    pub lines: Vec<String>,
    /// Where to act on it.
    pub link: Option<Link>,
    /// For programs: only the type `webhook` gets them.
    pub details: Value,
    /// SHA-256 of the secret of the invitation that it carries, whose delivery is recorded.
    pub invitation: Option<[u8; 32]>,
}

impl Message {
    /// A plain text mail, with its headers.
    pub(super) fn as_mail(&self, from: &Mailbox, to: &[Address]) -> Result<Vec<u8>, lettre::error::Error> {
        let link = self.link.iter().map(|link| format!("{}:\n{}", link.label, link.url));
        let body = self.paragraphs().chain(link).collect::<Vec<_>>().join("\n\n") + "\n";
        let unique = sha256(&[format!("{} {to:?} {body}", jiff::Timestamp::now()).as_bytes()]);
        // Prevents out-of-office replies (RFC 3834).
        let automatic = HeaderValue::new(HeaderName::new_from_ascii_str("Auto-Submitted"), "auto-generated".to_owned());
        let mut mail = lettre::Message::builder()
            .from(from.clone())
            // Mail programs would decode what follows `=?` (RFC 2047).
            .subject(self.heading().replace("=?", "= ?"))
            .message_id(Some(format!("<{}@{}>", hex::encode(&unique[..16]), from.email.domain())))
            .raw_header(automatic)
            .header(ContentType::TEXT_PLAIN);
        for address in to {
            mail = mail.to(address.clone().into());
        }
        Ok(mail.body(body)?.formatted())
    }

    /// The title, and as many paragraphs as a chat message can hold.
    pub(super) fn as_chat_lines(&self) -> Vec<String> {
        let mut lines = vec![self.heading()];
        let mut bytes = 0;
        for (index, paragraph) in self.paragraphs().enumerate() {
            let line = clip(paragraph, CHAT_LINE_CHARS_MAX);
            bytes += line.len();
            if index == CHAT_LINES_MAX || bytes > CHAT_BYTES_MAX {
                lines.push(format!("And {} more.", self.paragraphs().count() - index));
                break;
            }
            lines.push(line);
        }
        lines
    }

    pub(super) fn as_json(&self) -> Value {
        let text = self.paragraphs().collect::<Vec<_>>().join("\n");
        let link = self.link.as_ref().map(|link| &link.url);
        json!({ "title": self.heading(), "text": text, "link": link, "details": self.details })
    }

    fn heading(&self) -> String {
        clip(self.title.replace(printable::is_control, " "), TITLE_CHARS_MAX)
    }

    fn paragraphs(&self) -> impl Iterator<Item = String> {
        self.lines.iter().map(|line| line.replace(printable::is_control, " ")).filter(|line| !line.trim().is_empty())
    }
}

fn clip(text: String, chars_max: usize) -> String {
    match text.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_adds_no_header_and_no_paragraph_to_a_mail() {
        let message = Message {
            title: "Hi\r\nBcc: x@b.test =?utf-8?q?=0A?=".to_owned(),
            lines: vec!["one\r\n.\r\ntwo".to_owned(), String::new()],
            link: Some(Link { label: "Open", url: "https://a.test/x".to_owned() }),
            ..Message::default()
        };
        let mail = message.as_mail(&"it@a.test".parse().unwrap(), &["ann@a.test".parse().unwrap()]).unwrap();
        let (headers, body) = std::str::from_utf8(&mail).unwrap().split_once("\r\n\r\n").unwrap();
        assert!(!headers.contains("\nBcc") && !headers.contains("=?utf-8?q?"), "{headers}");
        assert_eq!(body, "one  .  two\r\n\r\nOpen:\r\nhttps://a.test/x\r\n");
    }

    #[test]
    fn a_long_chat_message_says_how_much_is_left_out() {
        for (line, last) in [("short".to_owned(), "And 60 more."), ("é".repeat(5_000), "And 90 more.")] {
            let message = Message { title: "Title".to_owned(), lines: vec![line; 100], ..Message::default() };
            assert_eq!(message.as_chat_lines().last().unwrap(), last);
        }
    }
}
