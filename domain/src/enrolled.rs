//! What devices, workloads and machines have in common, whichever table holds them.
//!
//! A *machine* is a connector, gateway, agent or portal. [`EnrolKind`] names the kinds, and this module has the
//! conversions between a kind, a [`Subject`], a table and an event. Brokers are enrolled too, but are identified by a
//! node ID and have a life cycle of their own.

use crate::command::Subject;
use crate::event::Event;
use crate::id::Id;
use crate::rows::{self, ConnectorGroup, EnrolKind, PortalGroup, Site};
use crate::state::{IndexKey, State, Table};

/// The fields that the rows of devices, workloads and machines share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Enrolled {
    /// Kind and ID.
    pub subject: Subject,
    /// ID.
    pub id: Id,
    /// Name; unique only for workloads.
    pub name: String,
    /// Raised on revocation.
    pub generation: u64,
    /// True if it was revoked.
    pub revoked: bool,
    /// Last epoch in which somebody vouched for it; 0 if nobody has had to since it was created.
    pub vouched_epoch: u32,
}

impl EnrolKind {
    /// The kinds of machines.
    pub const MACHINES: [Self; 4] = [Self::Connector, Self::Gateway, Self::Agent, Self::Portal];

    /// The kind that [`Self::as_str`] names.
    pub fn named(name: &str) -> Option<Self> {
        [Self::Device, Self::Workload, Self::Broker]
            .into_iter()
            .chain(Self::MACHINES)
            .find(|kind| kind.as_str() == name)
    }

    /// The kind's name in commands, routes and records.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unspecified => "none",
            Self::Connector => "connector",
            Self::Workload => "workload",
            Self::Device => "device",
            Self::Broker => "broker",
            Self::Gateway => "gateway",
            Self::Agent => "agent",
            Self::Portal => "portal",
        }
    }

    /// What a machine of this kind is enrolled into; none for other kinds.
    pub fn home(self) -> Option<Home> {
        match self {
            Self::Connector => Some(Home::ConnectorGroup),
            Self::Gateway | Self::Agent => Some(Home::Site),
            Self::Portal => Some(Home::PortalGroup),
            Self::Unspecified | Self::Workload | Self::Device | Self::Broker => None,
        }
    }
}

/// The kinds of objects that machines belong to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Home {
    /// For connectors.
    ConnectorGroup,
    /// For gateways and agents.
    Site,
    /// For portals.
    PortalGroup,
}

impl Home {
    /// The kind's name in messages.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ConnectorGroup => "connector group",
            Self::Site => "site",
            Self::PortalGroup => "portal group",
        }
    }

    /// The ID of the object of this kind that has a name.
    pub fn find(self, state: &State, name: &str) -> Option<Id> {
        let name = IndexKey::name(name);
        match self {
            Self::ConnectorGroup => state.find::<ConnectorGroup>(name).map(|row| row.id()),
            Self::Site => state.find::<Site>(name).map(|row| row.id()),
            Self::PortalGroup => state.find::<PortalGroup>(name).map(|row| row.id()),
        }
    }

    /// The name of the object of this kind that has an ID.
    pub fn name(self, state: &State, id: Id) -> Option<String> {
        match self {
            Self::ConnectorGroup => state.by_id::<ConnectorGroup>(id).map(|row| row.name),
            Self::Site => state.by_id::<Site>(id).map(|row| row.name),
            Self::PortalGroup => state.by_id::<PortalGroup>(id).map(|row| row.spec.name),
        }
    }
}

impl State {
    /// The devices, workloads or machines of a kind that have a name, including revoked ones.
    pub fn enrolled_named(&self, kind: EnrolKind, name: &str) -> Vec<Enrolled> {
        match kind {
            EnrolKind::Workload => {
                Vec::from_iter(self.find::<rows::Workload>(IndexKey::name(name)).map(Enrolled::from))
            }
            kind => self.all_enrolled(kind).filter(|enrolled| enrolled.name == name).collect(),
        }
    }
}

/// Each kind has the same name in `EnrolKind`, `Subject`, `Table` and `rows`.
macro_rules! kinds {
    ($($kind:ident: $put:ident,)*) => {
        impl EnrolKind {
            /// The kinds whose rows have the fields of [`Enrolled`].
            pub const WITH_ID: [Self; [$(Self::$kind,)*].len()] = [$(Self::$kind,)*];

            /// The subject of this kind with an ID; none for brokers.
            pub fn subject(self, id: Id) -> Option<Subject> {
                match self {
                    $(Self::$kind => Some(Subject::$kind(id)),)*
                    Self::Broker | Self::Unspecified => None,
                }
            }
        }

        impl Subject {
            /// Its kind.
            pub fn kind(self) -> EnrolKind {
                match self {
                    $(Self::$kind(_) => EnrolKind::$kind,)*
                    Self::Broker(_) => EnrolKind::Broker,
                }
            }

            /// Its ID; none for a broker.
            pub fn id(self) -> Option<Id> {
                match self {
                    $(Self::$kind(id) => Some(id),)*
                    Self::Broker(_) => None,
                }
            }

            /// Its ID or node ID, as people and certificates write it.
            pub fn id_text(self) -> String {
                match self {
                    $(Self::$kind(id) => id.to_string(),)*
                    Self::Broker(node) => node.to_string(),
                }
            }

            /// The table that holds its row.
            pub fn table(self) -> Table {
                match self {
                    $(Self::$kind(_) => Table::$kind,)*
                    Self::Broker(_) => Table::Broker,
                }
            }
        }

        $(impl From<rows::$kind> for Enrolled {
            fn from(row: rows::$kind) -> Self {
                let id = row.id();
                let rows::$kind { name, generation, revoked, vouched_epoch, .. } = row;
                Self { subject: Subject::$kind(id), id, name, generation, revoked, vouched_epoch }
            }
        })*

        impl Enrolled {
            /// The event that writes these fields into the stored row and keeps its others; none if there is no such row.
            pub(crate) fn into_event(self, state: &State) -> Option<Event> {
                let Self { subject, id, name, generation, revoked, vouched_epoch } = self;
                match subject {
                    $(Subject::$kind(_) => {
                        let stored = state.by_id::<rows::$kind>(id)?;
                        Some(Event::$put(rows::$kind { name, generation, revoked, vouched_epoch, ..stored }))
                    })*
                    Subject::Broker(_) => None,
                }
            }
        }

        impl Event {
            /// The device, workload or machine whose row this event writes.
            pub fn enrolled(&self) -> Option<Enrolled> {
                match self {
                    $(Self::$put(row) => Some(row.clone().into()),)*
                    _ => None,
                }
            }
        }

        impl State {
            /// A device, workload or machine, even if it was revoked.
            pub fn enrolled(&self, subject: Subject) -> Option<Enrolled> {
                match subject {
                    $(Subject::$kind(id) => self.by_id::<rows::$kind>(id).map(Enrolled::from),)*
                    Subject::Broker(_) => None,
                }
            }

            /// All devices, workloads or machines of a kind, including revoked ones.
            pub fn all_enrolled(&self, kind: EnrolKind) -> Box<dyn Iterator<Item = Enrolled> + '_> {
                match kind {
                    $(EnrolKind::$kind => Box::new(self.rows::<rows::$kind>().map(Enrolled::from)),)*
                    EnrolKind::Broker | EnrolKind::Unspecified => Box::new(std::iter::empty()),
                }
            }
        }
    };
}

kinds! {
    Device: DevicePut,
    Workload: WorkloadPut,
    Connector: ConnectorPut,
    Gateway: GatewayPut,
    Agent: AgentPut,
    Portal: PortalPut,
}

/// `gateway/1-42`, as the API takes it and records name it.
impl std::fmt::Display for Subject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.kind().as_str(), self.id_text())
    }
}
