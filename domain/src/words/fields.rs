//! The fields of audit records, for people.

use serde_json::{Map, Value};

use super::{cell, span};

/// Larger numbers of milliseconds are times, and smaller ones durations.
const YEAR_2001_MS: u64 = 1_000_000_000_000;

/// The name of a field or kind in plain words: `invited_until_ms` is `invited until`, `SegmentGroup` is `application group`.
pub fn label(name: &str) -> String {
    let mut words = String::new();
    for letter in name.trim_end_matches("_ms").chars() {
        if letter.is_ascii_uppercase() && !words.is_empty() {
            words.push(' ');
        }
        words.push(if "_.-".contains(letter) { ' ' } else { letter.to_ascii_lowercase() });
    }
    words.replace("segment", "application").replace("made by", "created by")
}

/// The value of the field `name`. Times are written in RFC 3339, in UTC.
pub fn field(name: &str, value: &Value) -> String {
    match (value, value.as_u64().filter(|_| name.ends_with("_ms"))) {
        (Value::Null, _) => "none".to_owned(),
        (_, Some(0)) => "0".to_owned(),
        (_, Some(ms @ YEAR_2001_MS..)) => {
            let at = i64::try_from(ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
            at.map_or_else(|| ms.to_string(), |at| format!("{at:.0}"))
        }
        (_, Some(ms)) => span(ms),
        (Value::Object(fields), _) => inline(fields),
        (Value::Array(items), _) => {
            let separator = if items.iter().any(Value::is_object) { "; " } else { ", " };
            items.iter().map(|item| field(name, item)).collect::<Vec<_>>().join(separator)
        }
        _ => cell(Some(value)),
    }
}

fn inline(fields: &Map<String, Value>) -> String {
    let given = fields.iter().filter(|(_, value)| !value.is_null() && value.as_str() != Some(""));
    given.map(|(name, value)| format!("{}: {}", label(name), field(name, value))).collect::<Vec<_>>().join(", ")
}
