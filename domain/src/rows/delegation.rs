//! Delegations of application groups to team leads.

use super::{ConnectorGroup, Reference, Row, SegmentGroup, by_id};
use crate::id::Id;
use crate::policy::{is_there, names_now};
use crate::spec;
use crate::state::{IndexKey, Shared, State, Table};

/// The leads of a segment group, and what is allotted to it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Delegation {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// Unique name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// The segment group.
    #[prost(message, required, tag = "3")]
    pub segment_group: Id,
    /// Users and groups. Deleted ones stay for as long as the files name them.
    #[prost(message, repeated, tag = "4")]
    pub leads: Vec<Reference>,
    /// Allotted host patterns, in canonical form.
    #[prost(string, repeated, tag = "5")]
    pub hosts: Vec<String>,
    /// Allotted networks in CIDR form; never empty.
    #[prost(string, repeated, tag = "6")]
    pub networks: Vec<String>,
    /// Allotted connector groups.
    #[prost(message, repeated, tag = "7")]
    pub connector_groups: Vec<Id>,
}
by_id!(Delegation, Table::Delegation, |r| {
    let shared = r.leads.iter().filter_map(|lead| lead.id).map(Shared::Named).chain([Shared::Owner(r.segment_group)]);
    shared.map(|shared| IndexKey::Shared(shared, r.id())).chain([IndexKey::name(&r.name)]).collect()
});

impl Delegation {
    /// The delegation as users write it, without deleted leads.
    pub fn spec(&self, state: &State) -> spec::Delegation {
        let leads = |kind: &str| -> Vec<String> {
            names_now(state, self.leads.iter().filter(|lead| lead.kind == kind && is_there(state, lead)))
        };
        let connector_group = |id: &Id| state.by_id::<ConnectorGroup>(*id).map(|row| row.name);
        let group = state.by_id::<SegmentGroup>(self.segment_group);
        spec::Delegation {
            name: self.name.clone(),
            segment_group: group.map_or_else(|| self.segment_group.to_string(), |row| row.name),
            users: leads("User"),
            groups: leads("Group"),
            hosts: self.hosts.clone(),
            networks: self.networks.clone(),
            connector_groups: self.connector_groups.iter().filter_map(connector_group).collect(),
        }
    }

    /// Returns true if it names this user or group as a lead.
    pub(crate) fn names(&self, id: Id) -> bool {
        self.leads.iter().any(|lead| lead.id == Some(id))
    }
}
