//! Renaming, disabling and enabling, on their own or as fields of an object.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Key, Kind, Named, Object};

/// Renames, disables or enables an object, and leaves the rest of it as it is.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct Edit {
    /// `Segment`, `Group` or, to rename it, `SegmentGroup`.
    #[serde(with = "Named::<Kind>")]
    #[schema(value_type = Kind)]
    #[prost(enumeration = "Kind", tag = "1")]
    pub kind: i32,
    /// The current name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// The name from now on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[prost(string, optional, tag = "3")]
    pub new_name: Option<String>,
    /// True disables the object, and false enables it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[prost(bool, optional, tag = "4")]
    pub disabled: Option<bool>,
}

impl Edit {
    /// Renames an object.
    pub fn rename(kind: Kind, name: &str, new_name: &str) -> Self {
        Self { kind: kind as i32, name: name.to_owned(), new_name: Some(new_name.to_owned()), disabled: None }
    }

    /// Disables or enables an object.
    pub fn disable(kind: Kind, name: &str, disabled: bool) -> Self {
        Self { kind: kind as i32, name: name.to_owned(), new_name: None, disabled: Some(disabled) }
    }
}

impl Object {
    /// The object that `renamed_from` names.
    pub fn renamed_from(&self) -> Option<Key> {
        let name = match self {
            Self::Segment(it) => &it.renamed_from,
            Self::SegmentGroup(it) => &it.renamed_from,
            Self::Group(it) => &it.renamed_from,
            _ => return None,
        };
        (!name.is_empty()).then(|| Key { kind: self.key().kind, name: name.clone() })
    }

    /// Sets `renamed_from`, if this kind has it.
    pub fn set_renamed_from(&mut self, name: String) {
        match self {
            Self::Segment(it) => it.renamed_from = name,
            Self::SegmentGroup(it) => it.renamed_from = name,
            Self::Group(it) => it.renamed_from = name,
            _ => {}
        }
    }

    /// The field `disabled`, if it is written.
    pub fn disabled(&self) -> Option<bool> {
        match self {
            Self::Segment(it) => it.disabled,
            Self::Group(it) => it.disabled,
            _ => None,
        }
    }

    /// Sets `disabled`, if this kind has it.
    pub fn set_disabled(&mut self, disabled: Option<bool>) {
        match self {
            Self::Segment(it) => it.disabled = disabled,
            Self::Group(it) => it.disabled = disabled,
            _ => {}
        }
    }
}
