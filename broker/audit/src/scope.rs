//! Limits audit records to those that a team lead may read.
//!
//! **Invariant:** a kind of record that is not listed here is hidden.
//! **Invariant:** the name of an application never makes a record visible by itself, because leads choose those names.

use std::collections::BTreeSet;

use selvedge_domain::name::{Host, Pattern};
use selvedge_domain::rows::{Policy, Segment, SegmentGroup};
use selvedge_domain::scope::Scope;
use selvedge_domain::segment::parse_network;
use selvedge_domain::{Id, State};
use serde_json::Value;

/// Selects the records about one lead's applications.
#[derive(Clone, Debug)]
pub struct RecordFilter {
    scope: Scope,
    /// The lead, as records name them: `user/1-42`.
    lead: String,
    /// IDs of their applications, policies and delegations.
    ids: BTreeSet<String>,
    /// IDs of everybody's applications and policies.
    existing: BTreeSet<Id>,
    /// Names of their application groups.
    groups: BTreeSet<String>,
    /// The name of each application and of its first group, which is the only group that records name.
    first_groups: Vec<(String, String)>,
}

impl RecordFilter {
    /// Creates the filter for `lead` (`user/1-42`). Reads all applications and policies.
    pub fn new(state: &State, scope: &Scope, lead: String) -> Self {
        let segments = scope.segments(state);
        let group_name = |id| state.by_id::<SegmentGroup>(id).map(|row| row.name);
        let policies = state.rows::<Policy>().filter(|row| scope.has_policy(row)).map(|row| row.id());
        let ids =
            segments.iter().map(|row| row.id()).chain(policies).chain(scope.delegations.iter().map(|row| row.id()));
        Self {
            scope: scope.clone(),
            lead,
            ids: ids.map(|id| id.to_string()).collect(),
            existing: state
                .rows::<Segment>()
                .map(|row| row.id())
                .chain(state.rows::<Policy>().map(|row| row.id()))
                .collect(),
            groups: scope.delegations.iter().filter_map(|row| group_name(row.segment_group)).collect(),
            first_groups: segments
                .iter()
                .filter_map(|row| Some((row.name.clone(), group_name(*row.groups.first()?)?)))
                .collect(),
        }
    }

    /// The part of a record that the lead may read, if any.
    pub fn visible(&self, record: Value) -> Option<Value> {
        let is_visible = match record["kind"].as_str()? {
            "session.open" | "session.move" | "session.traffic" | "session.close" | "session.lost" => {
                self.has_id(&record["segment"]) || (self.was_in_group(&record) && self.is_allotted(&record["host"]))
            }
            "session.denied" => self.was_in_group(&record) && self.is_allotted(&record["host"]),
            "credential.issued" => self.has_id(&record["segment"]),
            "availability.change" => record["object"] == "application" && self.has_id(&record["object_id"]),
            "access.change" => {
                matches!(record["target_kind"].as_str(), Some("application" | "account" | "delegation"))
                    && self.has_id(&record["target_id"])
            }
            "admin.change" => return self.visible_change(record),
            _ => false,
        };
        is_visible.then_some(record)
    }

    fn has_id(&self, id: &Value) -> bool {
        id.as_str().is_some_and(|id| self.ids.contains(id))
    }

    fn is_deleted(&self, id: &Value) -> bool {
        id.as_str().and_then(|id| id.parse::<Id>().ok()).is_some_and(|id| !self.existing.contains(&id))
    }

    /// Older denials name no application ID, and deleted applications are no longer in the state.
    fn was_in_group(&self, record: &Value) -> bool {
        record["segment_group"].as_str().is_some_and(|group| {
            self.groups.contains(group)
                || self.first_groups.iter().any(|(name, first)| first == group && record["segment_name"] == *name)
        })
    }

    fn is_allotted(&self, host: &Value) -> bool {
        let Some(Ok(host)) = host.as_str().map(Host::parse) else { return false };
        self.scope.delegations.iter().any(|row| match &host {
            Host::Name(name) => row.hosts.iter().any(|text| Pattern::parse(text).is_ok_and(|it| it.matches(name))),
            Host::Address(address) => {
                row.networks.iter().any(|text| parse_network(text).is_some_and(|it| it.contains(address)))
            }
        })
    }

    /// One transaction can change the objects of several teams.
    fn visible_change(&self, mut record: Value) -> Option<Value> {
        let is_own = record["actor"] == self.lead;
        if is_own && (record["outcome"] != "done" || record["action"] == "session.cut") {
            return Some(record);
        }
        let changes = record.get_mut("changes")?.as_array_mut()?;
        changes.retain(|change| {
            matches!(change["kind"].as_str(), Some("Segment" | "Policy" | "Delegation"))
                && (self.has_id(&change["id"])
                    || (is_own && change["kind"] != "Delegation" && self.is_deleted(&change["id"])))
        });
        let key = |change: &Value| Some(format!("{}/{}", change["kind"].as_str()?, change["name"].as_str()?));
        let keys: Vec<String> = changes.iter().filter_map(key).collect();
        record["target"] = keys.join(" ").into();
        if !is_own {
            record["source"] = "".into();
            // The reason may describe the other objects too.
            record["reason"] = "".into();
        }
        (!keys.is_empty()).then_some(record)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_lead_sees_changes_of_access_by_the_id_of_their_target() {
        let mut filter = RecordFilter::new(&State::default(), &Scope { delegations: Vec::new() }, String::new());
        filter.ids.insert("1-5".to_owned());
        let is_visible = |(kind, id)| {
            filter.visible(json!({ "kind": "access.change", "target_kind": kind, "target_id": id })).is_some()
        };
        let targets = [("application", Some("1-5")), ("application", Some("1-6")), ("role", None)];
        assert_eq!(targets.map(is_visible), [true, false, false]);
    }
}
