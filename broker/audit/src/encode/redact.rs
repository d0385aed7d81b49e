//! Fields that a receiver must not get, or only as a pseudonym.

use std::borrow::Cow;

use aws_lc_rs::hmac;
use selvedge_domain::spec::Receiver;
use serde_json::Value;

use super::Error;
use crate::journal::samples;

/// Fields without which a record says nothing.
const NEEDED: [&str; 1] = ["kind"];
/// Fields whose content depends on the record.
const OPEN: [&str; 7] = ["old", "new", "added", "removed", "inputs", "candidates", "claims"];
/// Fields, each with those that identify the same thing in the same way in other records.
const EQUIVALENTS: [(&str, &[&str]); 9] = [
    ("callers.principal", &["party", "party.principal", "actor"]),
    ("callers.name", &["party", "party.name", "actor_name"]),
    ("callers.source", &["party", "party.source", "source"]),
    ("object_id", &["connector", "agent", "segment"]),
    ("object_name", &["connector_name", "agent_name", "segment_name"]),
    ("principals.id", &["party", "party.principal", "actor", "changes", "changes.user"]),
    ("principals.name", &["party", "party.name", "actor_name", "changes", "changes.name"]),
    ("permits", &["policies"]),
    ("denies", &["policies"]),
];
/// The same for `access.change` alone: other kinds have a `target` that means something else.
const ACCESS_EQUIVALENTS: [(&str, &[&str]); 2] = [("target", &["segment_name"]), ("target_id", &["segment"])];
/// Bytes of a hash that are kept.
const HASH_BYTES: usize = 16;

/// The fields to leave out and those to replace by a hash, as paths.
pub(super) struct Redaction {
    drop: Vec<Vec<String>>,
    hash: Vec<Vec<String>>,
    key: hmac::Key,
}

impl Redaction {
    pub(super) fn new(receiver: &Receiver, key: &[u8]) -> Result<Self, Error> {
        let samples: Vec<Value> = if receiver.drop.is_empty() && receiver.hash.is_empty() {
            Vec::new()
        } else {
            samples(0).iter().map(|sample| serde_json::json!(sample)).collect()
        };
        let paths = |name: &str, fields: &[String]| {
            let path = |field: &String| {
                let field = field.strip_prefix("record.").unwrap_or(field);
                let parts: Vec<String> = field.split('.').map(str::to_owned).collect();
                if NEEDED.contains(&field) {
                    return Err(Error(format!("`{name}`: `{field}` is required")));
                }
                match samples.iter().any(|sample| exists(sample, &parts)) {
                    true => Ok(parts),
                    false => Err(Error(format!("`{name}`: no record has a field `{field}`"))),
                }
            };
            fields
                .iter()
                .map(path)
                .collect::<Result<Vec<_>, _>>()
                .map(|paths| with_elements(with_equivalents(paths, &EQUIVALENTS)))
        };
        let key = hmac::Key::new(hmac::HMAC_SHA256, key);
        Ok(Self { drop: paths("drop", &receiver.drop)?, hash: paths("hash", &receiver.hash)?, key })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.drop.is_empty() && self.hash.is_empty()
    }

    pub(super) fn apply(&self, record: &mut Value) {
        let is_access_change = record["kind"] == "access.change";
        let [dropped, hashed] = [&self.drop, &self.hash].map(|paths| match is_access_change {
            true => Cow::Owned(with_equivalents(paths.clone(), &ACCESS_EQUIVALENTS)),
            false => Cow::Borrowed(&paths[..]),
        });
        for path in dropped.iter() {
            at(record, path, &mut |parent, name| drop(parent.remove(name)));
        }
        for path in hashed.iter() {
            at(record, path, &mut |parent, name| {
                if let Some(value) = parent.get_mut(name) {
                    self.replace(value);
                }
            });
        }
    }

    /// Replaces each text and number by its hash; nothing else has anything to hide.
    fn replace(&self, value: &mut Value) {
        let text = match value {
            Value::Array(items) => return items.iter_mut().for_each(|item| self.replace(item)),
            Value::Object(fields) => return fields.values_mut().for_each(|field| self.replace(field)),
            Value::Null | Value::Bool(_) => return,
            Value::String(text) => text.clone(),
            Value::Number(number) => number.to_string(),
        };
        let tag = hmac::sign(&self.key, text.as_bytes());
        *value = format!("hash:{}", hex::encode(&tag.as_ref()[..HASH_BYTES])).into();
    }
}

/// Extends paths to equivalent fields, so that a receiver does not learn there what is hidden from it elsewhere.
fn with_equivalents(mut paths: Vec<Vec<String>>, table: &[(&str, &[&str])]) -> Vec<Vec<String>> {
    for (field, equivalents) in table {
        let implied: Vec<String> = field.split('.').map(str::to_owned).collect();
        let is_hidden = paths.iter().any(|path| equivalents.contains(&path.join(".").as_str()));
        if is_hidden && !paths.iter().any(|path| implied.starts_with(path)) {
            paths.push(implied);
        }
    }
    paths
}

/// Extends paths into `changes.old` and `changes.new` to the elements that are listed instead of long values.
fn with_elements(mut paths: Vec<Vec<String>>) -> Vec<Vec<String>> {
    for mut implied in paths.clone() {
        let [first, side, ..] = &mut implied[..] else { continue };
        *side = match (first.as_str(), side.as_str()) {
            ("changes", "old") => "removed".to_owned(),
            ("changes", "new") => "added".to_owned(),
            _ => continue,
        };
        if !paths.iter().any(|path| implied.starts_with(path)) {
            paths.push(implied);
        }
    }
    paths
}

/// Returns true if a path leads to a field of a record.
fn exists(value: &Value, path: &[String]) -> bool {
    match (value, path) {
        (_, []) => true,
        (Value::Array(items), _) => items.iter().any(|item| exists(item, path)),
        (Value::Object(fields), [name, rest @ ..]) => {
            fields.get(name).is_some_and(|value| OPEN.contains(&name.as_str()) || exists(value, rest))
        }
        _ => false,
    }
}

/// Calls `change` with the parent of each field that a path leads to.
fn at(value: &mut Value, path: &[String], change: &mut impl FnMut(&mut serde_json::Map<String, Value>, &str)) {
    match (value, path) {
        (Value::Array(items), _) => items.iter_mut().for_each(|item| at(item, path, change)),
        (Value::Object(fields), [name]) => change(fields, name),
        (Value::Object(fields), [name, rest @ ..]) => {
            if let Some(value) = fields.get_mut(name) {
                at(value, rest, change);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_hidden_name_is_also_hidden_in_availability_records() {
        let receiver = Receiver { drop: vec!["segment_name".to_owned()], ..Receiver::default() };
        let mut record = json!({ "object_name": "payroll", "status": "down" });
        Redaction::new(&receiver, b"").unwrap().apply(&mut record);
        assert_eq!(record, json!({ "status": "down" }));
    }

    #[test]
    fn fields_are_left_out_or_replaced_by_a_hash_that_depends_on_the_key() {
        let receiver = Receiver {
            drop: vec!["party.source".to_owned(), "candidates.broker".to_owned(), "changes.old.hosts".to_owned()],
            hash: vec!["record.party.name".to_owned(), "policies".to_owned()],
            ..Receiver::default()
        };
        let record = json!({
            "kind": "session.open", "party": { "name": "ann", "source": "203.0.113.7:1" },
            "candidates": [{ "broker": 1, "cost_ms": 2 }], "policies": ["sales"],
            "callers": [{ "name": "ann", "source": "203.0.113.7", "count": 2 }],
        });
        let with = |key: &[u8]| {
            let mut record = record.clone();
            Redaction::new(&receiver, key).unwrap().apply(&mut record);
            record
        };
        let redacted = with(b"key");
        assert_eq!(redacted["party"].as_object().unwrap().len(), 1);
        assert_eq!(redacted["candidates"], json!([{ "cost_ms": 2 }]));
        let name = redacted["party"]["name"].as_str().unwrap();
        assert!(name.starts_with("hash:") && name.len() == 5 + 2 * HASH_BYTES, "{name}");
        assert_eq!(redacted["callers"], json!([{ "name": name, "count": 2 }]));
        assert!(redacted["policies"][0].as_str().unwrap().starts_with("hash:"));
        assert_eq!(redacted, with(b"key"));
        assert_ne!(redacted, with(b"another"));
        for wrong in ["kind", "party.sorce", "prty", "party.name.first", ""] {
            let receiver = Receiver { drop: vec![wrong.to_owned()], ..Receiver::default() };
            assert!(Redaction::new(&receiver, b"").is_err(), "{wrong}");
        }
    }

    #[test]
    fn hidden_users_and_applications_stay_hidden_in_changes_of_access() {
        let hash = ["party.name", "party.principal", "segment_name"].map(str::to_owned).to_vec();
        let redaction = Redaction::new(&Receiver { hash, ..Receiver::default() }, b"").unwrap();
        let mut records = [
            json!({ "party": { "principal": "user/1-2", "name": "ann" }, "segment_name": "crm" }),
            json!({ "kind": "access.change", "principals": [{ "id": "user/1-2", "name": "ann" }], "target": "crm" }),
            json!({ "kind": "admin.change", "target": "user/1-2" }),
        ];
        records.iter_mut().for_each(|record| redaction.apply(record));
        let [session, access, admin] = records;
        let party = &session["party"];
        assert_eq!(access["principals"], json!([{ "id": party["principal"], "name": party["name"] }]));
        assert_eq!((&access["target"], &admin["target"]), (&session["segment_name"], &json!("user/1-2")));
    }

    #[test]
    fn a_hidden_field_of_a_change_stays_hidden_when_it_is_long() {
        let drop = ["changes.old", "changes.new.attributes.phone"].map(str::to_owned).to_vec();
        let added = json!({ "attributes": [{ "phone": "1" }, { "title": "boss" }] });
        let mut record = json!({ "changes": [{ "added": added, "removed": { "hosts": ["a"] } }] });
        Redaction::new(&Receiver { drop, ..Receiver::default() }, b"").unwrap().apply(&mut record);
        assert_eq!(record["changes"], json!([{ "added": { "attributes": [{}, { "title": "boss" }] } }]));
    }
}
