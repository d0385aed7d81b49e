//! What is down, object by object. Findings summarise instead, and cost much more to collect.

use std::collections::BTreeSet;

use selvedge_api::health::{About, DuringOutage, FindingKind, Subject};
use selvedge_domain::rows::{Agent, Broker, ConnectorGroup, EnrolKind, Gateway, PortalGroup, Segment};
use selvedge_domain::{Id, State};

use super::{Fleet, offline_portals};
use crate::JobsContext;

/// An object that is down.
pub(crate) struct Outage {
    pub(crate) object: Object,
    pub(crate) name: String,
}

impl Outage {
    fn new(object: Object, name: String) -> Self {
        Self { object, name }
    }

    /// The subject of the findings about this object, if it is what they are about.
    fn subject(&self, about: About) -> Option<Subject<'_>> {
        let name = &self.name;
        let is_about = match about {
            About::Broker => matches!(self.object, Object::Broker(_)),
            About::Connector => matches!(self.object, Object::Machine(EnrolKind::Connector, _)),
            About::Gateway => matches!(self.object, Object::Machine(EnrolKind::Gateway, _)),
            About::Portal => matches!(self.object, Object::Machine(EnrolKind::Portal, _)),
            About::Agent => matches!(self.object, Object::Machine(EnrolKind::Agent, _)),
            About::Machine => matches!(self.object, Object::Machine(..)),
            About::Application => matches!(self.object, Object::Application(_)),
            About::Cluster | About::Certificate | About::Policy | About::Receiver | About::Channel => false,
        };
        is_about.then_some(match self.object {
            Object::Broker(_) => Subject::Broker(name),
            Object::Machine(_, id) => Subject::Machine { name, id },
            Object::ConnectorGroup(_) | Object::Application(_) => Subject::Named(name),
        })
    }
}

/// Something that can be down.
#[derive(Clone, Copy)]
pub(crate) enum Object {
    Broker(u64),
    Machine(EnrolKind, Id),
    ConnectorGroup(Id),
    Application(Id),
}

impl Object {
    /// Reads what [`Self::kind`] and [`Self::id`] return.
    pub(crate) fn parse(kind: &str, id: &str) -> Option<Self> {
        Some(match kind {
            "broker" => Self::Broker(id.parse().ok()?),
            "connector_group" => Self::ConnectorGroup(id.parse().ok()?),
            "application" => Self::Application(id.parse().ok()?),
            _ => Self::Machine(EnrolKind::named(kind)?, id.parse().ok()?),
        })
    }

    /// Its kind in metrics, audit records and stored alerts.
    pub(crate) fn kind(self) -> &'static str {
        match self {
            Self::Broker(_) => "broker",
            Self::Machine(kind, _) => kind.as_str(),
            Self::ConnectorGroup(_) => "connector_group",
            Self::Application(_) => "application",
        }
    }

    pub(crate) fn id(self) -> String {
        match self {
            Self::Broker(node) => node.to_string(),
            Self::Machine(_, id) | Self::ConnectorGroup(id) | Self::Application(id) => id.to_string(),
        }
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
        down.extend(brokers.map(|row| Outage::new(Object::Broker(row.node), row.name)));
        let gateways =
            state.rows::<Gateway>().filter(|row| !row.revoked && !super::machines::is_gateway_up(context, row));
        down.extend(gateways.map(|row| Outage::new(Object::Machine(EnrolKind::Gateway, row.id()), row.name)));
        let portals = state.rows::<PortalGroup>().flat_map(|group| offline_portals(context, state, group.id()));
        down.extend(portals.map(|row| Outage::new(Object::Machine(EnrolKind::Portal, row.id()), row.name)));
        let attached = routing.attached_agents();
        let agents = state.rows::<Agent>().filter(|row| !row.revoked && !attached.contains(&row.id()));
        down.extend(agents.map(|row| Outage::new(Object::Machine(EnrolKind::Agent, row.id()), row.name)));

        let fleet = Fleet::new(state, Some(routing));
        let connectors = fleet.connectors.iter().filter(|one| !one.is_online && !one.row.ephemeral);
        down.extend(
            connectors
                .map(|one| Outage::new(Object::Machine(EnrolKind::Connector, one.row.id()), one.row.name.clone())),
        );
        if fleet.connectors.iter().any(|one| !one.down.is_empty()) {
            let unreached = fleet.unreached(&context.decider.indexes(state).segments);
            down.extend(unreached.into_keys().map(|(name, id)| Outage::new(Object::Application(id), name)));
        }
        let mut outages = Self { down, unchecked: Vec::new() };
        outages.add_groups(&fleet);
        outages
    }

    /// Kind and subject of the findings that disappear during these outages without being solved.
    pub(crate) fn masked_findings(&self) -> BTreeSet<(String, String)> {
        let mut masked = BTreeSet::new();
        for &kind in FindingKind::ALL.iter().filter(|kind| kind.during_outage() == DuringOutage::Masked) {
            let subjects = self.down.iter().chain(&self.unchecked).filter_map(|outage| outage.subject(kind.about()));
            masked.extend(subjects.map(|subject| (kind.as_str().to_owned(), subject.text(kind))));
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
                self.unchecked.push(Outage::new(Object::Application(segment.id()), segment.name));
            }
        }
        let groups = offline.into_iter().filter(|row| serving.contains(&row.id()));
        self.down.extend(groups.map(|row| Outage::new(Object::ConnectorGroup(row.id()), row.name)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_masks_only_the_findings_about_its_object() {
        let id = Id::new(1, 7);
        for (object, expected) in [
            (
                Object::Machine(EnrolKind::Connector, id),
                "block_list_unreadable a (1-7), connector_ejected a (1-7), connector_offline a (1-7), \
                 exit_not_enabled a (1-7), machine_not_ready a (1-7)",
            ),
            (
                Object::Machine(EnrolKind::Agent, id),
                "agent_rules_too_large a, block_list_unreadable a (1-7), machine_not_ready a (1-7)",
            ),
            (Object::Broker(7), "broker_lags a, disk_slow a, link_slow a"),
            (Object::Application(id), "application_degraded a, application_unreachable a"),
            (Object::ConnectorGroup(id), ""),
        ] {
            let stored = Object::parse(object.kind(), &object.id()).unwrap();
            let outages = Outages { down: vec![Outage::new(stored, "a".to_owned())], unchecked: Vec::new() };
            let masked = outages.masked_findings().into_iter().map(|(kind, subject)| format!("{kind} {subject}"));
            assert_eq!(Vec::from_iter(masked).join(", "), expected);
        }
    }
}
