//! Reading answers that may contain more than this build knows.

use std::fmt;
use std::ops::Deref;

use selvedge_domain::words;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};

/// A value from a set that newer brokers may extend.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Open<T> {
    /// A value that this build knows.
    Known(T),
    /// Any other value, as it was sent.
    Unknown(Value),
}

impl<T> Open<T> {
    /// Returns the value if this build knows it.
    pub fn known(&self) -> Option<&T> {
        match self {
            Self::Known(value) => Some(value),
            Self::Unknown(_) => None,
        }
    }
}

impl<T> From<T> for Open<T> {
    fn from(value: T) -> Self {
        Self::Known(value)
    }
}

impl<T: Serialize> fmt::Display for Open<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&words::cell(Some(&json!(self))))
    }
}

/// A value with the JSON that it was read from. It is serialised as that JSON, including unknown fields.
#[derive(Clone, Debug)]
pub struct Verbatim<T> {
    typed: T,
    json: Value,
}

impl<T: Serialize> Verbatim<T> {
    /// Wraps a value that was not read from JSON.
    pub fn new(typed: T) -> Self {
        Self { json: json!(typed), typed }
    }

    /// Changes fields of the value. The JSON of all other fields stays as it was.
    pub fn update(&mut self, change: impl FnOnce(&mut T)) {
        let before = json!(self.typed);
        change(&mut self.typed);
        if let (Some(fields), Value::Object(after)) = (self.json.as_object_mut(), json!(self.typed)) {
            fields.retain(|name, _| after.contains_key(name) || before.get(name).is_none());
            fields.extend(after.into_iter().filter(|(name, value)| before.get(name) != Some(value)));
        }
    }
}

impl<T> Verbatim<T> {
    /// Narrows the value to a part of it, and keeps the whole JSON.
    pub fn map<U>(self, part: impl FnOnce(T) -> U) -> Verbatim<U> {
        Verbatim { typed: part(self.typed), json: self.json }
    }

    /// Returns the JSON with an additional field.
    pub fn with(&self, name: &str, value: impl Serialize) -> Value {
        let mut json = self.json.clone();
        if let Some(fields) = json.as_object_mut() {
            fields.insert(name.to_owned(), json!(value));
        }
        json
    }
}

impl<T: List> Verbatim<T> {
    /// Removes the rows, and returns each with its own JSON.
    pub fn take_rows(&mut self) -> Vec<Verbatim<T::Row>> {
        let json = self.json_rows().map(std::mem::take).into_iter().flatten();
        self.typed.rows_mut().drain(..).zip(json).map(|(typed, json)| Verbatim { typed, json }).collect()
    }

    /// Replaces the rows.
    pub fn set_rows(&mut self, rows: Vec<Verbatim<T::Row>>) {
        let (typed, json) = rows.into_iter().map(|row| (row.typed, row.json)).unzip();
        *self.typed.rows_mut() = typed;
        if let Some(rows) = self.json_rows() {
            *rows = json;
        }
    }

    /// Keeps only the wanted rows.
    pub fn retain(&mut self, is_wanted: impl Fn(&T::Row) -> bool) {
        let mut rows = self.take_rows();
        rows.retain(|row| is_wanted(&row.typed));
        self.set_rows(rows);
    }

    fn json_rows(&mut self) -> Option<&mut Vec<Value>> {
        self.json.get_mut(T::FIELD)?.as_array_mut()
    }
}

impl<T> Deref for Verbatim<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.typed
    }
}

impl<T> Serialize for Verbatim<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.json.serialize(serializer)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Verbatim<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = Value::deserialize(deserializer)?;
        Ok(Self { typed: T::deserialize(&json).map_err(D::Error::custom)?, json })
    }
}

/// An answer that consists mainly of rows, which readers filter or join with those of other answers.
pub trait List {
    /// One row.
    type Row;
    /// Name of the field with the rows.
    const FIELD: &'static str;

    /// Returns the rows.
    fn rows(&self) -> &[Self::Row];

    /// Returns the rows, to change them.
    fn rows_mut(&mut self) -> &mut Vec<Self::Row>;
}

/// Implements [`List`] for an answer, given the field with its rows and their type.
macro_rules! list {
    ($answer:ty, $field:ident, $row:ty) => {
        impl $crate::List for $answer {
            type Row = $row;
            const FIELD: &'static str = stringify!($field);

            fn rows(&self) -> &[$row] {
                &self.$field
            }

            fn rows_mut(&mut self) -> &mut Vec<$row> {
                &mut self.$field
            }
        }
    };
}
pub(crate) use list;

/// Finds the variant of an enum by its name in the API.
///
/// **Errors** if no variant has that name.
pub fn named<T: DeserializeOwned>(name: &str) -> serde_json::Result<T> {
    serde_json::from_value(name.into())
}
