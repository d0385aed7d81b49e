//! Which repository a configuration object comes from.

use super::Row;
use crate::spec::{Key, Kind};
use crate::state::{State, Table};

/// Says that an object should be changed somewhere else. It prevents nothing.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Managed {
    /// Kind of the object.
    #[prost(enumeration = "Kind", tag = "1")]
    pub kind: i32,
    /// Its name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Where to change it: a URL or any other text.
    #[prost(string, tag = "3")]
    pub by: String,
}

impl Managed {
    pub(crate) fn new(object: &Key, by: &str) -> Self {
        Self { kind: object.kind as i32, name: object.name.clone(), by: by.to_owned() }
    }
}

impl Row for Managed {
    const TABLE: Table = Table::Managed;
    const INDEX_TAG_LAST: u32 = 0;

    fn key(&self) -> Vec<u8> {
        [&self.kind.to_be_bytes(), self.name.to_lowercase().as_bytes()].concat()
    }
}

impl State {
    /// Where an object should be changed, if a repository manages it.
    pub fn managed_by(&self, object: &Key) -> Option<String> {
        self.row::<Managed>(&Managed::new(object, "").key()).map(|row| row.by)
    }
}
