//! The digest of a JSON line, over a form that does not depend on spaces or on the order of fields, which receivers may change.
//!
//! **Invariant:** [`digest`] defines the form, and [`Digester`] gives the same result for the value's text.

use std::fmt;
use std::ops::Range;

use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use crate::identity::sha256;

/// SHA-256 of a value's JSON without spaces, and with the fields of each object sorted by name.
pub fn digest(line: &Value) -> [u8; 32] {
    let mut text = String::new();
    write(line, &mut text);
    sha256(text.as_bytes())
}

fn write(value: &Value, text: &mut String) {
    let mut items = |open, close, items: Vec<(Option<&String>, &Value)>| {
        text.push(open);
        for (at, (name, item)) in items.into_iter().enumerate() {
            if at > 0 {
                text.push(',');
            }
            if let Some(name) = name {
                *text += &Value::from(name.as_str()).to_string();
                text.push(':');
            }
            write(item, text);
        }
        text.push(close);
    };
    match value {
        Value::Array(list) => items('[', ']', list.iter().map(|item| (None, item)).collect()),
        Value::Object(fields) => {
            let mut fields: Vec<_> = fields.iter().map(|(name, item)| (Some(name), item)).collect();
            fields.sort_by_key(|(name, _)| *name);
            items('{', '}', fields);
        }
        other => *text += &other.to_string(),
    }
}

/// Computes digests from text, several times faster than by parsing it into a [`Value`].
#[derive(Default)]
pub struct Digester {
    /// The canonical form so far.
    text: Vec<u8>,
    /// The fields of the objects that are being read, outermost first.
    fields: Vec<Field>,
    /// A copy of the object that is being sorted.
    unsorted: Vec<u8>,
}

/// Places in [`Digester::text`].
struct Field {
    name: Range<usize>,
    /// From the opening quote of the name to the comma after the value.
    all: Range<usize>,
}

impl Digester {
    /// The [`digest`] of the value in a line.
    ///
    /// **Errors:** if the line is not JSON.
    pub fn digest(&mut self, line: &str) -> serde_json::Result<[u8; 32]> {
        self.text.clear();
        self.fields.clear();
        let mut reader = serde_json::Deserializer::from_str(line);
        match self.deserialize(&mut reader).and_then(|()| reader.end()) {
            Ok(()) => Ok(sha256(&self.text)),
            // Also for repeated names and names with escapes, which records do not usually have.
            Err(_) => serde_json::from_str(line).map(|value| digest(&value)),
        }
    }

    fn push<E: de::Error>(&mut self, value: impl serde::Serialize) -> Result<(), E> {
        serde_json::to_writer(&mut self.text, &value).map_err(E::custom)
    }

    /// The text must need no escapes.
    fn push_quoted(&mut self, text: &str) {
        self.text.push(b'"');
        self.text.extend_from_slice(text.as_bytes());
        self.text.push(b'"');
    }

    /// Sorts the last fields, which start at `start` in the text. Returns false if two have the same name.
    fn sort(&mut self, first_field: usize, start: usize) -> bool {
        let Self { text, fields, unsorted } = self;
        let fields = &mut fields[first_field..];
        let name = |field: &Field| &text[field.name.clone()];
        fields.sort_unstable_by(|one, other| name(one).cmp(name(other)));
        if fields.windows(2).any(|pair| name(&pair[0]) == name(&pair[1])) {
            return false;
        }
        unsorted.clear();
        unsorted.extend_from_slice(&text[start..]);
        text.truncate(start);
        for Field { all, .. } in fields {
            text.extend_from_slice(&unsorted[all.start - start..all.end - start]);
        }
        true
    }

    /// Ends a list or an object, whose items each end with a comma.
    fn close(&mut self, bracket: u8) {
        self.text.pop_if(|last| *last == b',');
        self.text.push(bracket);
    }
}

impl<'de> DeserializeSeed<'de> for &mut Digester {
    type Value = ();

    fn deserialize<D: de::Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Digester {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("JSON")
    }

    fn visit_unit<E: de::Error>(self) -> Result<(), E> {
        self.push(())
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<(), E> {
        self.push(value)
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<(), E> {
        self.push(value)
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<(), E> {
        self.push(value)
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<(), E> {
        self.push(value)
    }

    fn visit_str<E: de::Error>(self, value: &str) -> Result<(), E> {
        self.push(value)
    }

    /// Only a string without escapes can be borrowed from the line.
    fn visit_borrowed_str<E: de::Error>(self, value: &'de str) -> Result<(), E> {
        self.push_quoted(value);
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        self.text.push(b'[');
        while items.next_element_seed(&mut *self)?.is_some() {
            self.text.push(b',');
        }
        self.close(b']');
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        self.text.push(b'{');
        let first_field = self.fields.len();
        let start = self.text.len();
        while let Some(name) = fields.next_key::<&str>()? {
            // `Value` gives such a name a meaning of its own.
            if name.starts_with("$serde_json::") {
                return Err(de::Error::custom("reserved name"));
            }
            let at = self.text.len();
            self.push_quoted(name);
            self.text.push(b':');
            fields.next_value_seed(&mut *self)?;
            self.text.push(b',');
            self.fields.push(Field { name: at + 1..at + 1 + name.len(), all: at..self.text.len() });
        }
        if !self.sort(first_field, start) {
            return Err(de::Error::custom("repeated name"));
        }
        self.fields.truncate(first_field);
        self.close(b'}');
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// JSON as text, with repeated and escaped names, needless escapes, and numbers that are not printed as they are written.
    fn json() -> impl Strategy<Value = String> {
        let string = r#""([ab,!é\u{7f}😀]|\\[n/"\\]|\\u00(1f|61)){0,3}""#;
        let number = r"-?(0|[1-9][0-9]{0,22})(\.[0-9]{1,20})?(e-?[0-9]{1,2})?";
        prop_oneof![string, number, "null|true|false"].prop_recursive(4, 48, 6, move |inner| {
            let name = prop_oneof![9 => r#""[ab !é]{0,3}""#, 1 => string];
            let field = (name, inner.clone()).prop_map(|(name, value)| format!("{name} : {value}"));
            prop_oneof![
                prop::collection::vec(inner, 0..4).prop_map(|items| format!("[{}]", items.join(", "))),
                prop::collection::vec(field, 0..6).prop_map(|fields| format!("{{{}}}", fields.join(","))),
            ]
        })
    }

    proptest! {
        #[test]
        fn a_line_has_the_digest_of_its_value(lines in prop::collection::vec(json(), 1..4)) {
            let mut digester = Digester::default();
            for line in lines {
                prop_assert_eq!(digester.digest(&line).unwrap(), digest(&serde_json::from_str(&line).unwrap()));
            }
        }
    }

    #[test]
    fn what_is_not_json_has_no_digest() {
        for line in ["", "{", "{} {}", "[1,]", &"[".repeat(10_000)] {
            assert!(Digester::default().digest(line).is_err(), "{line:.20}");
        }
    }
}
