//! The console's sections. Those of features that the cluster does not use are folded away.

use selvedge_domain::rows::Directory;
use selvedge_domain::state::Table;
use selvedge_domain::{Permission, State};

use crate::visitor::Visitor;

/// A section's path and name.
type Link = (&'static str, &'static str);
/// The same, and when it is in view.
type Section = (&'static str, &'static str, Shown);

#[derive(Clone, Copy)]
enum Shown {
    Always,
    /// Once this table has a row.
    With(Table),
    If(fn(&State) -> bool),
    /// For occasional tasks.
    Folded,
}

const GROUPS: &[(&str, &[Section])] = &[
    (
        "",
        &[
            ("/console", "Overview", Shown::Always),
            ("/console/sessions", "Sessions", Shown::With(Table::Segment)),
            ("/console/activity", "Activity", Shown::With(Table::Segment)),
            ("/console/why", "Why?", Shown::With(Table::Segment)),
            ("/console/requests", "Requests", Shown::With(Table::AccessRequest)),
        ],
    ),
    (
        "Access",
        &[
            ("/console/applications", "Applications", Shown::Always),
            ("/console/browser-access", "Browser access", Shown::With(Table::PortalGroup)),
            (crate::phones::PATH, "Phones", Shown::With(Table::PhoneAccess)),
            ("/console/policies", "Policies", Shown::Always),
            ("/console/discover", "Discover", Shown::Folded),
            ("/console/flows", "Flows", Shown::With(Table::Agent)),
        ],
    ),
    (
        "Identity",
        &[
            ("/console/people", "Users", Shown::Always),
            (
                "/console/groups",
                "Groups",
                Shown::If(|state| state.count(Table::Group) + state.count(Table::SegmentGroup) > 0),
            ),
            (
                "/console/devices",
                "Devices",
                Shown::If(|state| state.count(Table::Device) + state.count(Table::Posture) > 0),
            ),
            ("/console/directories", "Directories", Shown::If(has_provider)),
            (crate::names::PATH, "Reused names", Shown::Folded),
        ],
    ),
    (
        "Network",
        &[
            ("/console/connectors", "Connectors", Shown::Always),
            ("/console/agents", "Agents", Shown::With(Table::Agent)),
            ("/console/sites", "Sites", Shown::With(Table::Site)),
            ("/console/cluster", "Cluster", Shown::If(|state| state.count(Table::Broker) > 1)),
        ],
    ),
    (
        "Administration",
        &[
            ("/console/audit", "Audit log", Shown::Always),
            ("/console/notifications", "Notifications", Shown::Always),
            ("/console/access-review", "Access review", Shown::Folded),
            ("/console/receivers", "Receivers", Shown::With(Table::Receiver)),
            ("/console/administrators", "Administrators", Shown::With(Table::Delegation)),
            // Every cluster starts with the owner's token.
            ("/console/credentials", "Tokens", Shown::If(|state| state.count(Table::Token) > 1)),
            (crate::updates::PATH, "Updates", Shown::With(Table::UpdatePlan)),
            (crate::ca::PATH, "Certificate authority", Shown::Folded),
            ("/console/organisation", "Organisation", Shown::Folded),
        ],
    ),
];

const TEAM: Link = (crate::team::PATH, "Your applications");

#[derive(Default)]
pub(super) struct Navigation {
    /// Headings, with the sections in view.
    pub groups: Vec<(&'static str, Vec<Link>)>,
    pub folded: Vec<Link>,
}

impl Navigation {
    pub fn of(visitor: &Visitor) -> Self {
        if !visitor.has_role {
            return Self::flat(vec![("/console/requests", "Requests")]);
        }
        if visitor.is_only_lead {
            return Self::flat(vec![
                TEAM,
                ("/console/policies", "Policies"),
                ("/console/sessions", "Sessions"),
                ("/console/why", "Why?"),
                ("/console/audit", "Audit log"),
                ("/console/requests", "Requests"),
            ]);
        }
        let state = visitor.may(Permission::Read).then(|| visitor.ask.context.cluster.state());
        let mut navigation = Self::for_administrator(state.as_deref());
        if visitor.scope.is_some() {
            navigation.groups[0].1.push(TEAM);
        }
        navigation
    }

    /// `state` is `None` for a visitor who must not learn which features are in use.
    fn for_administrator(state: Option<&State>) -> Self {
        let mut navigation = Self::default();
        for &(heading, sections) in GROUPS {
            let mut links = Vec::new();
            for &(path, name, shown) in sections {
                let is_shown = match shown {
                    Shown::Always => true,
                    Shown::With(table) => state.is_some_and(|state| state.count(table) > 0),
                    Shown::If(is_used) => state.is_some_and(is_used),
                    Shown::Folded => false,
                };
                let list = if is_shown { &mut links } else { &mut navigation.folded };
                list.push((path, name));
            }
            navigation.groups.push((heading, links));
        }
        navigation
    }

    fn flat(links: Vec<Link>) -> Self {
        Self { groups: vec![("", links)], folded: Vec::new() }
    }

    pub fn is_folded(&self, section: &str) -> bool {
        self.folded.iter().any(|(path, _)| *path == section)
    }
}

/// The section that an address belongs to; the overview if it is in no other.
pub(super) fn section_of(address: &str) -> &'static str {
    let path = address.split('?').next();
    let sections = GROUPS.iter().flat_map(|(_, sections)| *sections).map(|(path, ..)| *path);
    sections.chain([TEAM.0]).find(|own| Some(*own) == path).unwrap_or("/console")
}

fn has_provider(state: &State) -> bool {
    state.rows::<Directory>().any(|directory| !directory.is_local || directory.login.is_some())
}
