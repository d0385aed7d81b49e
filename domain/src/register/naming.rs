//! The objects that name users, groups and workloads.

use std::collections::BTreeSet;

use crate::rows::{Delegation, Group, Policy, Reference, Segment};
use crate::spec::{Key, Kind};
use crate::state::{Shared, Table};
use crate::{Id, State};

/// An object with references to holders.
#[derive(Clone, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "few are in memory at a time")]
pub enum NamingObject {
    /// A policy.
    Policy(Policy),
    /// A group that was created here.
    List(Group),
    /// A delegation, with its leads.
    Delegation(Delegation),
    /// An application, with its owners.
    Segment(Segment),
}

impl NamingObject {
    /// The tables that have such objects.
    pub(crate) const TABLES: [Table; 4] = [Table::Policy, Table::Group, Table::Delegation, Table::Segment];

    /// Its kind and name.
    pub fn key(&self) -> Key {
        let (kind, name) = match self {
            Self::Policy(row) => (Kind::Policy, &row.name),
            Self::List(row) => (Kind::Group, &row.display_name),
            Self::Delegation(row) => (Kind::Delegation, &row.name),
            Self::Segment(row) => (Kind::Segment, &row.name),
        };
        Key { kind, name: name.clone() }
    }

    /// Its references.
    pub fn references(&self) -> &[Reference] {
        match self {
            Self::Policy(row) => &row.references,
            Self::List(row) => &row.users,
            Self::Delegation(row) => &row.leads,
            Self::Segment(row) => &row.owners,
        }
    }

    pub(crate) fn references_mut(&mut self) -> &mut Vec<Reference> {
        match self {
            Self::Policy(row) => &mut row.references,
            Self::List(row) => &mut row.users,
            Self::Delegation(row) => &mut row.leads,
            Self::Segment(row) => &mut row.owners,
        }
    }
}

impl std::fmt::Display for NamingObject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let noun = match self {
            Self::Policy(_) => "policy",
            Self::List(_) => "group",
            Self::Delegation(_) => "delegation",
            Self::Segment(_) => "application",
        };
        write!(f, "{noun} `{}`", self.key().name)
    }
}

impl State {
    /// The objects that hold any of these IDs.
    pub fn objects_naming(&self, ids: impl IntoIterator<Item = Id>) -> Vec<NamingObject> {
        self.objects_with(ids.into_iter().map(Shared::Named))
    }

    /// The objects with any of these index keys. Each is decoded once.
    pub(crate) fn objects_with(&self, keys: impl IntoIterator<Item = Shared>) -> Vec<NamingObject> {
        let tables =
            Vec::from_iter(NamingObject::TABLES.into_iter().filter(|table| self.count(*table) > 0).enumerate());
        let mut found = BTreeSet::new();
        for key in keys {
            for &(order, table) in &tables {
                found.extend(self.ids_sharing(table, &key).map(|id| (order, table, id)));
            }
        }
        found.into_iter().filter_map(|(_, table, id)| self.naming_object(table, id)).collect()
    }

    pub(crate) fn naming_object(&self, table: Table, id: Id) -> Option<NamingObject> {
        match table {
            Table::Policy => self.by_id(id).map(NamingObject::Policy),
            Table::Group => self.by_id(id).map(NamingObject::List),
            Table::Delegation => self.by_id(id).map(NamingObject::Delegation),
            Table::Segment => self.by_id(id).map(NamingObject::Segment),
            _ => None,
        }
    }
}
