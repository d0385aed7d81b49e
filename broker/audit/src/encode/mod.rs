//! Turns a record into the text that a receiver gets: selects, redacts and formats.
//!
//! **Invariant:** the same record always gives the same text, so that a receiver can recognise duplicates.

mod layout;
mod lss;
mod message;
mod ocsf;
mod redact;
mod select;
mod template;

use selvedge_domain::spec::{Format, Protocol, Receiver};
use selvedge_storage::audit::Record as Stored;
use serde_json::Value;

use lss::LogType;
use redact::Redaction;
use select::Selection;
use template::Template;

pub(super) use message::awaits_answer;
pub(super) use select::{check_kind, is_verdict, matches};

/// A record as a receiver gets it.
pub(super) struct Message {
    /// `stream/seq`.
    pub(super) id: String,
    /// The record's kind.
    pub(super) kind: String,
    pub(super) time_ms: u64,
    /// One line, without a newline.
    pub(super) text: String,
}

/// A record in a journal, with its place there.
pub(super) struct Entry<'a> {
    /// `stream/seq`.
    pub(super) id: String,
    pub(super) stream: String,
    pub(super) seq: u64,
    pub(super) time_ms: u64,
    /// Hash of the previous record, in hexadecimal digits.
    pub(super) prev: String,
    pub(super) hash: String,
    /// The record as JSON text.
    pub(super) body: std::borrow::Cow<'a, str>,
}

impl<'a> From<&'a Stored> for Entry<'a> {
    fn from(stored: &'a Stored) -> Self {
        let stream = stored.stream.to_string();
        Self {
            id: format!("{stream}/{}", stored.seq),
            stream,
            seq: stored.seq,
            time_ms: stored.time_ms,
            prev: hex_digits(&stored.prev_hash),
            hash: hex_digits(&stored.hash),
            // The strict check is several times faster.
            body: str::from_utf8(stored.body()).map_or_else(|_| String::from_utf8_lossy(stored.body()), Into::into),
        }
    }
}

/// Several times faster than `hex::encode`.
fn hex_digits(hash: &[u8; 32]) -> String {
    let mut digits = vec![0; 2 * hash.len()];
    hex::encode_to_slice(hash, &mut digits).expect("there are two digits for each byte");
    String::from_utf8(digits).expect("hexadecimal digits are ASCII")
}

/// Why an encoder cannot be built from a receiver's settings.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

/// Encodes records for one receiver.
pub(super) struct Encoder {
    selection: Selection,
    redaction: Redaction,
    format: Format,
    protocol: Protocol,
    start_ms: u64,
    /// Templates of the format `lss`.
    templates: Vec<Template>,
    host: String,
}

impl Encoder {
    /// Creates an encoder; `pseudonyms` is the key of the hashes that replace fields, `host` the name of this broker.
    pub(super) fn new(receiver: &Receiver, host: &str, pseudonyms: &[u8]) -> Result<Self, Error> {
        Ok(Self {
            selection: Selection::new(receiver)?,
            redaction: Redaction::new(receiver, pseudonyms)?,
            format: receiver.format(),
            protocol: receiver.protocol(),
            start_ms: receiver.start_ms().ok_or_else(|| {
                Error("`start` must be a day or a time, such as `2030-03-31` or `2030-03-31T18:00:00+02:00`".to_owned())
            })?,
            templates: templates(receiver)?,
            host: if host.is_empty() { "-".to_owned() } else { host.to_owned() },
        })
    }

    /// Returns true if the record is older than the receiver's `start`.
    pub(super) fn is_before_start(&self, record: &Stored) -> bool {
        record.time_ms < self.start_ms
    }

    /// Returns true if skipping the record leaves a gap. Reports of gaps do not count: with a `start` in the future, each
    /// would cause another.
    pub(super) fn would_miss(&self, record: &Stored) -> bool {
        let kind = kind_of(&String::from_utf8_lossy(record.body()));
        kind != "export.gap" && self.selection.takes_kind(&kind)
    }

    /// Returns the message for a record, unless the receiver does not want it.
    pub(super) fn encode(&self, mut entry: Entry<'_>) -> Option<Message> {
        let kind = kind_of(&entry.body);
        if entry.time_ms < self.start_ms || !self.selection.takes_kind(&kind) {
            return None;
        }
        let is_json = matches!(self.format, Format::Unspecified | Format::Json);
        let text = if is_json && !self.selection.reads_fields() && self.redaction.is_empty() {
            json(&entry, &entry.body)
        } else {
            let mut record: Value = serde_json::from_str(&entry.body).ok()?;
            if !self.selection.takes(&record) {
                return None;
            }
            if !self.redaction.is_empty() {
                self.redaction.apply(&mut record);
                // Whoever guesses a hidden value could confirm it with these.
                (entry.prev, entry.hash) = (String::new(), String::new());
            }
            self.format(&entry, &record)?
        };
        Some(Message { id: entry.id, kind, time_ms: entry.time_ms, text })
    }

    /// Returns true if the receiver gets messages to people.
    pub(super) fn is_for_people(&self) -> bool {
        self.format.is_for_people()
    }

    /// Returns true if the receiver gets seals.
    pub(super) fn has_seals(&self) -> bool {
        matches!(self.format, Format::Json | Format::Ocsf)
    }

    /// Returns the message for a seal, which no filter removes.
    pub(super) fn encode_seal(&self, entry: Entry<'_>) -> Option<Message> {
        let text = self.format(&entry, &serde_json::from_str(&entry.body).ok()?)?;
        Some(Message { id: entry.id, kind: "seal".to_owned(), time_ms: entry.time_ms, text })
    }

    /// None if the format has no place for the record.
    fn format(&self, entry: &Entry<'_>, record: &Value) -> Option<String> {
        match self.format {
            Format::Unspecified | Format::Json => Some(json(entry, &record.to_string())),
            Format::Ocsf => {
                let mut event = ocsf::event(entry, &self.host, record);
                // Datadog reads any status that starts with `f` as an emergency. `status_id` has the same information.
                if self.protocol == Protocol::Datadog && event["status"] == "Failure" {
                    event.as_object_mut()?.remove("status");
                }
                Some(event.to_string())
            }
            format @ (Format::Slack | Format::Teams | Format::ServiceNow) => message::text(format, entry, record),
            Format::Lss => {
                self.templates.iter().find_map(|template| lss::line(template, entry.time_ms, &self.host, record))
            }
        }
    }
}

/// Returns true if a receiver gets every record in full, so that it can stand in for the journal.
pub(crate) fn is_complete(receiver: &Receiver) -> bool {
    matches!(receiver.format(), Format::Unspecified | Format::Json | Format::Ocsf)
        && receiver.start.is_empty()
        && receiver.drop.is_empty()
        && receiver.hash.is_empty()
        && Selection::new(receiver).is_ok_and(|selection| selection.takes_all())
}

/// The record as it is stored, so that `hash` can be computed from it (see `storage::audit`).
fn json(entry: &Entry<'_>, record: &str) -> String {
    let Entry { id, stream, seq, time_ms, prev, hash, .. } = entry;
    format!(
        "{{\"id\":\"{id}\",\"stream\":\"{stream}\",\"seq\":{seq},\"time_ms\":{time_ms},\"prev\":\"{prev}\",\"hash\":\"{hash}\",\
         \"record\":{record}}}"
    )
}

/// The receiver's templates. A log type without one gets the built-in JSON template, unless the other is not JSON.
fn templates(receiver: &Receiver) -> Result<Vec<Template>, Error> {
    if receiver.format() != Format::Lss {
        return match receiver.lss {
            Some(_) => Err(Error("`lss` is only for `format: lss`".to_owned())),
            None => Ok(Vec::new()),
        };
    }
    let written = receiver.lss.clone().unwrap_or_default();
    let template = |(field, log_type, text): (&str, LogType, String)| {
        let text = if text.is_empty() { log_type.default_template() } else { text };
        Template::parse(log_type, &text).map_err(|error| Error(format!("`lss.{field}`: {error}")))
    };
    let given =
        [("user_activity", LogType::UserActivity, written.user_activity), ("audit", LogType::Audit, written.audit)];
    let is_json = given.iter().all(|(.., text)| text.is_empty() || text.trim_start().starts_with('{'));
    given.into_iter().filter(|(.., text)| is_json || !text.is_empty()).map(template).collect()
}

/// Reads the kind of a record without parsing the rest; `-` if there is none.
fn kind_of(body: &str) -> String {
    #[derive(serde::Deserialize)]
    struct Kind {
        kind: String,
    }
    // It is the first field of all records that brokers write.
    if let Some((kind, _)) = body.strip_prefix(r#"{"kind":""#).and_then(|rest| rest.split_once('"'))
        && !kind.contains('\\')
    {
        return kind.to_owned();
    }
    serde_json::from_str::<Kind>(body).map_or_else(|_| "-".to_owned(), |record| record.kind)
}

#[cfg(test)]
mod tests {
    use selvedge_domain::spec::Lss;

    use super::*;

    #[test]
    fn a_receiver_with_only_a_csv_template_gets_no_json_lines() {
        let log_types = |user_activity: &str| {
            let lss = Some(Lss { user_activity: user_activity.to_owned(), audit: String::new() });
            let receiver = Receiver { format: Format::Lss.into(), lss, ..Receiver::default() };
            templates(&receiver).unwrap().iter().map(Template::log_type).collect::<Vec<_>>()
        };
        assert_eq!(log_types("%s{Username},%s{Host}\\n"), [LogType::UserActivity]);
        assert_eq!(log_types(r#"{"Host": %j{Host}}"#), [LogType::UserActivity, LogType::Audit]);
        assert_eq!(log_types(""), [LogType::UserActivity, LogType::Audit]);
    }
}
