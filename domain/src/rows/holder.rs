//! The rows of the name register.

use super::{Row, by_id};
use crate::id::Id;
use crate::state::{IndexKey, Shared, Table};

/// What can hold a name in the register.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum HolderKind {
    /// A user.
    User = 0,
    /// A group.
    Group = 1,
    /// A workload.
    Workload = 2,
}

/// A user, group or workload that the configuration has named, or that took the name of one. It outlives their deletion.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Holder {
    /// Their ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// The holders whose restrictions they inherit. This comes early, because every decision reads it.
    #[prost(message, repeated, tag = "2")]
    pub predecessors: Vec<Predecessor>,
    /// For a deleted holder: who has taken their place.
    #[prost(message, optional, tag = "3")]
    pub successor: Option<Id>,
    /// The successor is a group that a directory pushed again, and no administrator has confirmed it.
    #[prost(bool, tag = "4")]
    pub is_pushed_again: bool,
    /// What they are.
    #[prost(enumeration = "HolderKind", tag = "5")]
    pub kind: i32,
    /// Name of their directory in lower case, which outlasts its ID; empty for what was created here. None if a release
    /// before 0.5.0 did not record it.
    #[prost(string, optional, tag = "6")]
    pub directory: Option<String>,
    /// The names that they have given up, oldest first. For a deleted holder, that includes the last.
    #[prost(string, repeated, tag = "7")]
    pub names: Vec<String>,
    /// The same for `externalId`.
    #[prost(string, repeated, tag = "8")]
    pub external_ids: Vec<String>,
    /// The holders whom an administrator has settled as different from this one.
    #[prost(message, repeated, tag = "9")]
    pub different: Vec<Id>,
    /// Somebody else had their `externalId` at the same time, so it does not identify them.
    #[prost(bool, tag = "10")]
    pub shared_external_id: bool,
    /// A deleted group that belonged to no directory, so no directory can push it again.
    #[prost(bool, tag = "11")]
    pub had_no_directory: bool,
    /// For a denied group: the users who stay denied, because nobody removed them explicitly. Sorted.
    #[prost(message, repeated, tag = "12")]
    pub former_members: Vec<Id>,
}

/// A holder from whom another inherits.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Predecessor {
    /// Their ID.
    #[prost(message, required, tag = "1")]
    pub id: Id,
    /// Why.
    #[prost(enumeration = "Succession", tag = "2")]
    pub by: i32,
}

/// Why one holder inherits from another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum Succession {
    /// They took the other's name.
    Name = 0,
    /// They took the other's `externalId`.
    ExternalId = 1,
    /// Both are the same.
    Same = 2,
}

by_id!(Holder, Table::Holder, |r| {
    let names = r.names.iter().map(|name| Shared::awaited(r.kind().as_str(), name));
    let external_ids = r.external_ids.iter().map(|external_id| Holder::with_external_id(r.kind(), external_id));
    let predecessors = r.predecessors.iter().map(|predecessor| Shared::Named(predecessor.id));
    let unsettled =
        r.predecessors.iter().any(|predecessor| predecessor.by() != Succession::Same).then(Holder::unsettled);
    let members = r.former_members.iter().map(|user| Shared::Namesake(*user));
    let members = members.chain((!r.former_members.is_empty()).then(Holder::with_former_members));
    names
        .chain(external_ids)
        .chain(predecessors)
        .chain(unsettled)
        .chain(members)
        .map(|key| IndexKey::Shared(key, r.id()))
        .collect()
});

impl Holder {
    /// The field number of `predecessors`.
    pub(crate) const PREDECESSORS_TAG: u32 = 2;
    /// The field number of `is_pushed_again`, which follows `successor`.
    pub(crate) const SUCCESSOR_TAG_LAST: u32 = 4;

    /// The index key of the holders who have given up an `externalId`.
    pub(crate) fn with_external_id(kind: HolderKind, external_id: &str) -> Shared {
        Shared::Awaited(format!("{} externalId", kind.as_str()), external_id.to_owned())
    }

    /// The index key of the holders who inherit from somebody else.
    pub(crate) fn unsettled() -> Shared {
        Shared::awaited("Unsettled", "")
    }

    /// The index key of the groups that have former members.
    pub(crate) fn with_former_members() -> Shared {
        Shared::awaited("Former members", "")
    }

    /// Makes them inherit from another holder.
    pub(crate) fn inherit_from(&mut self, id: Id, by: Succession) {
        self.predecessors.retain(|predecessor| predecessor.id != id);
        self.predecessors.push(Predecessor { id, by: by as i32 });
    }
}

impl HolderKind {
    /// All kinds.
    pub const ALL: [Self; 3] = [Self::User, Self::Group, Self::Workload];

    /// The kind with this Cedar entity type.
    pub fn of(entity_type: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == entity_type)
    }

    /// Its Cedar entity type.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::User => "User",
            Self::Group => "Group",
            Self::Workload => "Workload",
        }
    }

    /// Its name in a sentence.
    pub fn noun(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::Group => "group",
            Self::Workload => "workload",
        }
    }

    pub(crate) fn table(self) -> Table {
        match self {
            Self::User => Table::User,
            Self::Group => Table::Group,
            Self::Workload => Table::Workload,
        }
    }
}
