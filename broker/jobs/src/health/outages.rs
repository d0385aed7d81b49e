//! What is down, object by object. Findings summarise instead, and cost much more to collect.

use std::collections::BTreeSet;

use selvedge_domain::rows::{Agent, Broker, ConnectorGroup, Gateway, PortalGroup, Segment};
use selvedge_domain::{Id, State};

use super::{Fleet, offline_portals};
use crate::JobsContext;

/// A broker, machine, connector group or application that is down.
pub(crate) struct Outage {
    /// Its kind.
    pub(crate) object: &'static str,
    pub(crate) id: String,
    pub(crate) name: String,
}

impl Outage {
    fn new(object: &'static str, id: impl ToString, name: String) -> Self {
        Self { object, id: id.to_string(), name }
    }
}

/// All current outages.
#[derive(Default)]
pub(crate) struct Outages {
    pub(crate) down: Vec<Outage>,
    /// Applications without a connector online to check them.
    pub(crate) unchecked: Vec<Outage>,
}

impl Outages {
    /// Reads the tables of machines, but none that grows with the number of users.
    pub(crate) fn find(context: &JobsContext, state: &State) -> Self {
        let Some(routing) = context.routing.as_deref() else { return Self::default() };
        let mut down = Vec::new();
        let brokers = state.rows::<Broker>().filter(|row| !row.removed && !routing.alive(row.node));
        down.extend(brokers.map(|row| Outage::new("broker", row.node, row.name)));
        let gateways =
            state.rows::<Gateway>().filter(|row| !row.revoked && !super::machines::is_gateway_up(context, row));
        down.extend(gateways.map(|row| Outage::new("gateway", row.id(), row.name)));
        let portals = state.rows::<PortalGroup>().flat_map(|group| offline_portals(context, state, group.id()));
        down.extend(portals.map(|row| Outage::new("portal", row.id(), row.name)));
        let attached = routing.attached_agents();
        let agents = state.rows::<Agent>().filter(|row| !row.revoked && !attached.contains(&row.id()));
        down.extend(agents.map(|row| Outage::new("agent", row.id(), row.name)));

        let fleet = Fleet::new(state, Some(routing));
        let connectors = fleet.connectors.iter().filter(|one| !one.is_online && !one.row.ephemeral);
        down.extend(connectors.map(|one| Outage::new("connector", one.row.id(), one.row.name.clone())));
        if fleet.connectors.iter().any(|one| !one.down.is_empty()) {
            let unreached = fleet.unreached(&context.decider.indexes(state).segments);
            down.extend(unreached.into_keys().map(|(name, id)| Outage::new("application", id, name)));
        }
        let mut outages = Self { down, unchecked: Vec::new() };
        outages.add_groups(&fleet);
        outages
    }

    /// Kind and subject of the findings that disappear during these outages without being solved.
    pub(crate) fn masked_findings(&self) -> BTreeSet<(String, String)> {
        let mut masked = BTreeSet::new();
        for Outage { object, id, name } in self.down.iter().chain(&self.unchecked) {
            let (by_name, by_name_and_id): (&[&str], &[&str]) = match *object {
                // The last connector to fail replaces the findings of the others with one about their group.
                "connector" => (&["connector_too_old"], &["connector_offline", "machine_not_ready"]),
                "gateway" => (&[], &["machine_not_ready"]),
                "portal" => (&["portal_too_old"], &["portal_certificate"]),
                "agent" => (&["agent_rules_too_large"], &["machine_not_ready"]),
                "broker" => (&["broker_lags"], &[]),
                "application" => (&["application_unreachable"], &[]),
                _ => continue,
            };
            masked.extend(by_name.iter().map(|kind| ((*kind).to_owned(), name.clone())));
            masked.extend(by_name_and_id.iter().map(|kind| ((*kind).to_owned(), format!("{name} ({id})"))));
        }
        masked
    }

    /// Adds the connector groups that serve applications and have no connector online.
    fn add_groups(&mut self, fleet: &Fleet) {
        let online: BTreeSet<Id> =
            fleet.connectors.iter().filter(|one| one.is_online).filter_map(|one| one.row.group).collect();
        let offline = Vec::from_iter(fleet.state.rows::<ConnectorGroup>().filter(|row| !online.contains(&row.id())));
        if offline.is_empty() {
            return;
        }
        let mut serving = BTreeSet::new();
        for segment in fleet.state.rows::<Segment>() {
            serving.extend(segment.connector_groups.iter().copied());
            if !segment.connector_groups.iter().any(|group| online.contains(group)) {
                self.unchecked.push(Outage::new("application", segment.id(), segment.name));
            }
        }
        let groups = offline.into_iter().filter(|row| serving.contains(&row.id()));
        self.down.extend(groups.map(|row| Outage::new("connector_group", row.id(), row.name)));
    }
}
