//! Reads configuration objects in the API's form, `{"Zone": {...}}`, or in that of files, `{"kind": "Zone", ...}`.

use selvedge_domain::document::{self, Wrong};
use selvedge_domain::spec::Object;
use serde::de::value::MapAccessDeserializer;
use serde::de::{DeserializeSeed, Error as _, IntoDeserializer as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

pub(crate) fn either<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Object>, D::Error> {
    Ok(Vec::<Either>::deserialize(deserializer)?.into_iter().map(|it| it.0).collect())
}

struct Either(Object);

impl<'de> Deserialize<'de> for Either {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(ByFirstKey).map(Self)
    }
}

struct ByFirstKey;

impl<'de> Visitor<'de> for ByFirstKey {
    type Value = Object;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("a configuration object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Object, A::Error> {
        let first: String = map.next_key()?.ok_or_else(|| A::Error::missing_field("kind"))?;
        // Kinds begin with a capital letter, and fields do not.
        let is_kind = first.starts_with(char::is_uppercase);
        let map = MapAccessDeserializer::new(Rewound { first: Some(first), map });
        if is_kind {
            return Object::deserialize(map);
        }
        let text = serde_json::Value::deserialize(map)?.to_string();
        // References lead to files and variables of the broker's machine.
        let elsewhere = |how: &str, _: &str| {
            Err(format!(r#"`{how}` works only in files: send a secret as text, in the form {{"KIND": {{...}}}}"#))
        };
        let mut objects = document::parse("", &text, &elsewhere).map_err(|Wrong(_, why)| A::Error::custom(why))?;
        objects.pop().map(|(_, object)| object).ok_or_else(|| A::Error::missing_field("kind"))
    }
}

/// A map whose first key has been read already.
struct Rewound<A> {
    first: Option<String>,
    map: A,
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Rewound<A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, A::Error> {
        match self.first.take() {
            Some(key) => seed.deserialize(key.into_deserializer()).map(Some),
            None => self.map.next_key_seed(seed),
        }
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        self.map.next_value_seed(seed)
    }
}

#[cfg(test)]
mod tests {
    use crate::config::ApplyRequest;

    fn read(object: &str) -> Result<String, String> {
        let request = serde_json::from_str::<ApplyRequest>(&format!(r#"{{"objects": [{object}]}}"#));
        request.map(|it| serde_json::json!(it.objects).to_string()).map_err(|error| error.to_string())
    }

    #[test]
    fn both_forms_mean_the_same_and_report_their_mistakes() {
        let own = read(r#"{"Zone": {"name": "internal"}}"#).unwrap();
        assert_eq!(read(r#"{"kind": "Zone", "name": "internal"}"#).unwrap(), own);
        assert_eq!(read(r#"{"name": "internal", "kind": "zone"}"#).unwrap(), own);
        for (object, cause) in [
            (r#"{"name": "internal"}"#, "`kind` is missing"),
            ("{}", "kind"),
            (r#"{"Zones": {"name": "internal"}}"#, "unknown variant"),
            (r#"{"kind": "Zone", "name": "internal", "nmae": 1}"#, "nmae"),
            (r#"{"Zone": {"name": "a"}, "Region": {"name": "b"}}"#, "line 1"),
            (r#"{"kind": "Directory", "name": "d", "client_secret": {"file": "/etc/hostname"}}"#, "only in files"),
        ] {
            let error = read(object).unwrap_err();
            assert!(error.contains(cause), "{object}: {error}");
        }
    }
}
