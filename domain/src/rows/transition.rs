//! Recognises and indexes objects that were renamed, disabled or enabled.

use prost::Message as _;

use super::{Group, Segment, SegmentGroup};
use crate::state::{IndexKey, Shared, Table, decoded};
use crate::{Envelope, Event, Id};

/// In the index, the kind under which disabled objects are listed: with an empty name, and with each former one.
pub(crate) const DISABLED: &str = "Disabled";

/// How a change renamed, disabled or enabled an object.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Transition {
    /// The name afterwards.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The name before, if it differs in more than case.
    #[prost(string, optional, tag = "2")]
    pub former_name: Option<String>,
    /// The new value of `disabled`, if that changed.
    #[prost(bool, optional, tag = "3")]
    pub disabled: Option<bool>,
}

impl Transition {
    /// The transition that an event made, if any.
    pub fn of(envelope: &Envelope) -> Option<Self> {
        let before = envelope.before.as_deref().filter(|row| !row.is_empty())?;
        match envelope.event.as_ref()? {
            Event::SegmentPut(row) => Self::between(Table::Segment, before, &row.encode_to_vec()),
            Event::SegmentGroupPut(row) => Self::between(Table::SegmentGroup, before, &row.encode_to_vec()),
            Event::GroupPut(row) => Self::between(Table::Group, before, &row.encode_to_vec()),
            _ => None,
        }
    }

    /// Compares two versions of a stored row.
    pub(crate) fn between(table: Table, before: &[u8], after: &[u8]) -> Option<Self> {
        let (former_name, was_disabled) = name_and_disabled(table, before)?;
        let (name, disabled) = name_and_disabled(table, after)?;
        let former_name = Some(former_name).filter(|former| IndexKey::name(former) != IndexKey::name(&name));
        let disabled = (disabled != was_disabled).then_some(disabled);
        (former_name.is_some() || disabled.is_some()).then_some(Self { name, former_name, disabled })
    }
}

pub(super) fn disabled_keys(id: Id, disabled: bool, former_names: &[String]) -> Vec<IndexKey> {
    let names = former_names.iter().map(String::as_str).chain([""]).filter(|_| disabled);
    names.map(|name| IndexKey::Shared(Shared::awaited(DISABLED, name), id)).collect()
}

fn name_and_disabled(table: Table, row: &[u8]) -> Option<(String, bool)> {
    match table {
        Table::Segment => {
            let row: Segment = decoded(row);
            Some((row.name, row.disabled))
        }
        Table::SegmentGroup => Some((decoded::<SegmentGroup>(row).name, false)),
        Table::Group => {
            let row: Group = decoded(row);
            (!row.is_pushed()).then_some((row.display_name, row.disabled))
        }
        _ => None,
    }
}
