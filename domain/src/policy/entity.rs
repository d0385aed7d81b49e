//! The entity types of the schema.

use std::sync::LazyLock;

use cedar_policy::EntityTypeName;
use serde::{Deserialize, Serialize};

/// An entity type. Recorded decisions have its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum EntityKind {
    Action,
    Anonymous,
    Clocks,
    Device,
    Endpoint,
    Group,
    Process,
    Segment,
    SegmentGroup,
    Software,
    User,
    Workload,
}

impl EntityKind {
    /// In the order of the variants.
    const ALL: [(Self, &str); 12] = [
        (Self::Action, "Action"),
        (Self::Anonymous, "Anonymous"),
        (Self::Clocks, "Clocks"),
        (Self::Device, "Device"),
        (Self::Endpoint, "Endpoint"),
        (Self::Group, "Group"),
        (Self::Process, "Process"),
        (Self::Segment, "Segment"),
        (Self::SegmentGroup, "SegmentGroup"),
        (Self::Software, "Software"),
        (Self::User, "User"),
        (Self::Workload, "Workload"),
    ];

    /// The type with this name in Cedar.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|(_, own)| *own == name).map(|(kind, _)| kind)
    }

    pub fn type_name(self) -> EntityTypeName {
        // Parsed once: a request has dozens of entities.
        static PARSED: LazyLock<[EntityTypeName; 12]> =
            LazyLock::new(|| EntityKind::ALL.map(|(_, name)| name.parse().expect("each name is an identifier")));
        PARSED[self as usize].clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_has_one_name_in_cedar_and_in_records() {
        for (kind, name) in EntityKind::ALL {
            assert_eq!((kind.type_name().to_string(), serde_json::json!(kind)), (name.to_owned(), name.into()));
        }
    }
}
