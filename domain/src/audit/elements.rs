//! The elements in which two long values differ, for records that have no room for the values themselves.

use serde_json::{Value, json};

use crate::document::diff;

/// Longer lists, objects and lines are taken apart.
const ELEMENT_BYTES_MAX: usize = 400;

/// The elements that only `old` has at their place, and those that only `new` has.
pub(super) fn removed_and_added(old: Option<&Value>, new: Option<&Value>) -> [Vec<Value>; 2] {
    let sides = [old, new].map(|value| value.map(of).unwrap_or_default());
    let texts = sides.each_ref().map(|elements| Vec::from_iter(elements.iter().map(Value::to_string)));
    let [old, new] = texts.each_ref().map(|texts| Vec::from_iter(texts.iter().map(String::as_str)));
    let parse = |text| serde_json::from_str(text).expect("it was written as JSON above");
    diff::removed_and_added(&old, &new).map(|texts| texts.into_iter().map(parse).collect())
}

/// The items of a list, the lines of a text, or the entries of an object.
///
/// An entry stays under its key, so that a receiver's `drop` and `hash` find it by the same path.
fn of(value: &Value) -> Vec<Value> {
    let whole_or_parts = |value: &Value| match value.to_string().len() {
        ..=ELEMENT_BYTES_MAX => vec![value.clone()],
        _ => of(value),
    };
    match value {
        Value::Null => Vec::new(),
        Value::Array(items) => items.iter().flat_map(whole_or_parts).collect(),
        Value::Object(fields) => {
            let entries = fields.iter().map(|(key, value)| (key, whole_or_parts(value)));
            entries.flat_map(|(key, parts)| parts.into_iter().map(move |part| json!({ key: part }))).collect()
        }
        Value::String(text) => text.lines().flat_map(pieces).map(Value::from).collect(),
        Value::Bool(_) | Value::Number(_) => vec![value.clone()],
    }
}

/// A line without its indentation. A long one is usually a list, and is divided at its commas and brackets.
fn pieces(line: &str) -> Vec<&str> {
    let is_long = line.len() > ELEMENT_BYTES_MAX;
    let mut pieces = Vec::new();
    for mut rest in line.split(|letter| is_long && matches!(letter, ',' | '[' | ']')).map(str::trim) {
        while !rest.is_empty() {
            let (piece, later) = rest.split_at(rest.floor_char_boundary(ELEMENT_BYTES_MAX));
            pieces.push(piece);
            rest = later;
        }
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_texts_and_objects_differ_by_their_elements() {
        let long = |last: &str| Vec::from_iter((0..200).map(|number| format!("u{number}")).chain([last.to_owned()]));
        let line = |last| format!("in [{}]", long(last).join(", "));
        for (old, new, expected) in [
            (json!(long("a")), json!(long("b")), json!([["a"], ["b"]])),
            (json!(line("a")), json!(line("b")), json!([["a"], ["b"]])),
            (
                json!({ "to": long("a"), "n": 1 }),
                json!({ "to": long("b"), "n": 1 }),
                json!([[{ "to": "a" }], [{ "to": "b" }]]),
            ),
            (
                json!("permit\n ann\n bob\nforbid\n cy"),
                json!("permit\n bob\nforbid\n cy\n ann"),
                json!([["ann"], ["ann"]]),
            ),
            (json!(null), json!("€".repeat(134)), json!([[], ["€".repeat(133), "€"]])),
        ] {
            assert_eq!(json!(removed_and_added(Some(&old), Some(&new))), expected);
        }
    }
}
