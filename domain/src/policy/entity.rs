//! The entity types and actions of the schema.

use std::sync::LazyLock;

use cedar_policy::EntityTypeName;
use cedar_policy::pst::{EntityType, EntityUID, Name};
use serde::{Deserialize, Serialize};

/// An entity type. Recorded decisions have its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum EntityKind {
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

    pub fn of(cedar: &EntityType) -> Option<Self> {
        cedar.0.namespace.is_empty().then(|| Self::named(cedar.0.id.as_str()))?
    }

    /// Returns true for the types that the name register keeps.
    pub fn is_holder(self) -> bool {
        matches!(self, Self::User | Self::Group | Self::Workload)
    }

    pub fn entity(self, id: &str) -> EntityUID {
        let name = Name::unqualified(Self::ALL[self as usize].1).expect("each name is an identifier");
        EntityUID { ty: EntityType(name), eid: id.into() }
    }

    pub fn type_name(self) -> EntityTypeName {
        // Parsed once: a request has dozens of entities.
        static PARSED: LazyLock<[EntityTypeName; 12]> =
            LazyLock::new(|| EntityKind::ALL.map(|(_, name)| name.parse().expect("each name is an identifier")));
        PARSED[self as usize].clone()
    }
}

/// An action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ActionKind {
    Assume,
    Connect,
    Egress,
    Talk,
}

impl ActionKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Assume => "assume",
            Self::Connect => "connect",
            Self::Egress => "egress",
            Self::Talk => "talk",
        }
    }

    pub fn is(self, uid: &EntityUID) -> bool {
        EntityKind::of(&uid.ty) == Some(EntityKind::Action) && uid.eid == self.name()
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
