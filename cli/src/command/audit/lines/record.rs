//! Tells what a broker sent from what a collector added.
//!
//! **Invariant:** a field is set aside only if no broker sends one of its name in that place.

use selvedge_proto::seal::{JSON_FIELDS, OCSF_FIELDS, OCSF_METADATA_FIELDS, Signed};
use serde::Deserialize as _;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use super::search::Fields;

/// A record or seal in the format `json` or `ocsf`.
pub(super) struct Record {
    /// `stream/seq`; for a seal, `stream/from-upto`.
    pub id: String,
    /// The fields that brokers send.
    pub sealed: Value,
    /// Names of the other fields.
    pub added: Vec<String>,
    /// Why a reader may see something else than `sealed`.
    pub doubt: Option<String>,
    /// The JSON as it was found.
    text: String,
}

impl Record {
    /// Takes the record out of an object, if it is one, and also returns the remaining fields.
    pub fn take<'a>(text: &str, fields: Fields<'a>) -> (Option<Self>, Fields<'a>) {
        let Some((id, names)) = identify(&fields) else { return (None, fields) };
        let (own, others): (Vec<_>, Vec<_>) = fields.0.into_iter().partition(|(name, _)| names.contains(&&**name));
        let mut added: Vec<String> = others.iter().map(|(name, _)| name.clone()).collect();
        let mut sealed = Map::new();
        let mut doubt = None;
        for (name, raw) in own {
            let mut value: Value = serde_json::from_str(raw.get()).unwrap_or_default();
            // Programs disagree on which of two such fields counts.
            if sealed.contains_key(&name) || written_fields(raw) != parsed_fields(&value) {
                doubt = Some(format!("`{name}`, or a field in it, appears twice"));
            }
            if let ("metadata", Value::Object(metadata)) = (name.as_str(), &mut value) {
                let is_own = |name: &str| OCSF_METADATA_FIELDS.contains(&name);
                added.extend(metadata.keys().filter(|name| !is_own(name)).map(|name| format!("metadata.{name}")));
                metadata.retain(|name, _| is_own(name));
            }
            sealed.insert(name, value);
        }
        (Some(Self { id, sealed: sealed.into(), added, doubt, text: text.to_owned() }), Fields(others))
    }

    /// Returns true if text starts the way a broker starts a record.
    pub fn may_begin(text: &str) -> bool {
        text.starts_with("{\"category_uid\":")
            || text.strip_prefix("{\"id\":\"").is_some_and(|id| id.split('"').next().is_some_and(|id| id.contains('/')))
    }

    /// Cluster time in milliseconds; 0 if the record has none.
    pub fn time_ms(&self) -> u64 {
        self.sealed["time_ms"].as_u64().or(self.sealed["time"].as_u64()).unwrap_or_default()
    }

    /// The seal, if this is one.
    pub fn seal(&self) -> Option<Signed> {
        let (kind, seal) = match self.sealed.get("record") {
            Some(record) => (&record["kind"], record),
            None => (&self.sealed["metadata"]["event_code"], &self.sealed["unmapped"]["record"]),
        };
        Signed::deserialize(seal).ok().filter(|_| kind == "seal")
    }

    /// Returns true for the record of a lost quorum, which a broker sends ahead of those that wait for its lease.
    pub fn is_sent_ahead(&self) -> bool {
        let record = self.sealed.get("record").unwrap_or(&self.sealed["unmapped"]["record"]);
        record["object"] == selvedge_api::record::AvailabilityChange::QUORUM && record["status"] == "down"
    }

    /// Returns true if the other record is only text in this one, such as the reason for a request.
    pub fn quotes(&self, other: &Self) -> bool {
        fn has(value: &Value, wanted: &str) -> bool {
            match value {
                Value::String(text) => text.contains(wanted),
                Value::Array(items) => items.iter().any(|item| has(item, wanted)),
                Value::Object(fields) => fields.values().any(|field| has(field, wanted)),
                _ => false,
            }
        }
        // What no seal covers could hide anything.
        let is_covered =
            self.id.split_once('/').is_some_and(|(stream, seq)| stream != "test" && seq.parse::<u64>().is_ok());
        is_covered && has(&self.sealed, &other.text)
    }
}

/// The ID of a record, and the fields of its format.
fn identify(fields: &Fields<'_>) -> Option<(String, &'static [&'static str])> {
    let named =
        |wanted: &'static str| fields.0.iter().filter(move |(name, _)| name == wanted).map(|(_, raw)| raw.get());
    let parsed = |wanted| named(wanted).filter_map(|text| serde_json::from_str::<Value>(text).ok());
    let id = |id: &Value| id.as_str().filter(|id| id.contains('/')).map(str::to_owned);
    if named("record").any(|record| record.starts_with('{'))
        && let Some(id) = parsed("id").find_map(|value| id(&value))
    {
        return Some((id, JSON_FIELDS));
    }
    // An export may also have the events of other products.
    let is_ours = |metadata: &Value| {
        let stream = metadata["uid"].as_str().and_then(|id| Some(id.split_once('/')?.0));
        let is_stream = |text: &str| text.contains('-') && text.chars().all(|c| c == '-' || c.is_ascii_hexdigit());
        metadata["product"]["name"] == "Selvedge" || stream.is_some_and(is_stream)
    };
    parsed("metadata").filter(is_ours).find_map(|metadata| id(&metadata["uid"])).map(|id| (id, OCSF_FIELDS))
}

/// Counts the fields of all objects in JSON text: each has one colon outside strings.
fn written_fields(json: &RawValue) -> usize {
    let mut bytes = json.get().bytes();
    let mut is_in_string = false;
    let mut count = 0;
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_in_string = !is_in_string,
            b':' if !is_in_string => count += 1,
            _ => {}
        }
    }
    count
}

fn parsed_fields(value: &Value) -> usize {
    match value {
        Value::Array(items) => items.iter().map(parsed_fields).sum(),
        Value::Object(fields) => fields.len() + fields.values().map(parsed_fields).sum::<usize>(),
        _ => 0,
    }
}
