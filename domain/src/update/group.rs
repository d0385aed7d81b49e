//! The names and members of update groups.

use std::fmt;

use crate::command::Subject;
use crate::rows::{
    Agent, Connector, ConnectorGroup, Device, EnrolKind, Gateway, Portal, PortalGroup, Site, UpdateGroup, UpdateMachine,
};
use crate::{Id, Rejected, RejectedCode, State};

/// Clients that update at a time, however many there are.
const CLIENT_ATTEMPTS_MAX: usize = 50;

impl UpdateGroup {
    /// All brokers.
    pub const BROKERS: Self = Self { kind: EnrolKind::Broker as i32, home: None };
    /// The clients on all devices.
    pub const CLIENTS: Self = Self { kind: EnrolKind::Device as i32, home: None };

    /// Every group, brokers first and clients last.
    pub fn all(state: &State) -> Vec<Self> {
        let mut all = vec![Self::BROKERS];
        all.extend(state.rows::<ConnectorGroup>().map(|row| Self::new(EnrolKind::Connector, row.id())));
        all.extend(state.rows::<PortalGroup>().map(|row| Self::new(EnrolKind::Portal, row.id())));
        for kind in [EnrolKind::Gateway, EnrolKind::Agent] {
            all.extend(state.rows::<Site>().map(|row| Self::new(kind, row.id())));
        }
        all.push(Self::CLIENTS);
        all
    }

    /// The group with a name such as `connectors/dc`, or all groups of a kind such as `connectors`.
    ///
    /// **Errors** if there is none.
    pub fn named(state: &State, name: &str) -> Result<Vec<Self>, Rejected> {
        let mut groups = Self::all(state);
        groups.retain(|it| name.strip_suffix('s') == Some(it.noun()) || it.name(state).eq_ignore_ascii_case(name));
        if groups.is_empty() {
            let message = format!(
                "update group `{}` not found: use `brokers`, `clients`, `connectors/GROUP`, `portals/GROUP`, \
                 `gateways/SITE` or `agents/SITE`",
                crate::printable::line(name)
            );
            return Err(Rejected::new(RejectedCode::NotFound, message));
        }
        Ok(groups)
    }

    /// A machine's group. None if it was revoked or deleted, or joined by a rule: a restart would end that identity.
    pub fn of(state: &State, subject: Subject) -> Option<Self> {
        let is_enrolled = |key_sha256: &[u8]| state.ephemeral(key_sha256).is_none();
        let home = match subject {
            Subject::Broker(node) => return state.broker(node).map(|_| Self::BROKERS),
            Subject::Device(id) => {
                return state.by_id::<Device>(id).filter(|it| !it.revoked && it.phone.is_none()).map(|_| Self::CLIENTS);
            }
            // All instances of a workload share its ID.
            Subject::Workload(_) => return None,
            Subject::Connector(id) => {
                state.by_id::<Connector>(id).filter(|it| !it.revoked && is_enrolled(&it.key_sha256))?.group?
            }
            Subject::Portal(id) => {
                state.by_id::<Portal>(id).filter(|it| !it.revoked && is_enrolled(&it.key_sha256))?.group
            }
            Subject::Gateway(id) => state.by_id::<Gateway>(id).filter(|it| !it.revoked)?.site,
            Subject::Agent(id) => state.by_id::<Agent>(id).filter(|it| !it.revoked)?.site,
        };
        Some(Self::new(subject.kind(), home))
    }

    pub(crate) fn new(kind: EnrolKind, home: Id) -> Self {
        Self { kind: kind as i32, home: Some(home) }
    }

    /// The group's name, as users write it.
    pub fn name(self, state: &State) -> String {
        let Some(id) = self.home else { return format!("{}s", self.noun()) };
        let home = self.kind().home().and_then(|home| home.name(state, id));
        format!("{}s/{}", self.noun(), home.unwrap_or_else(|| id.to_string()))
    }

    pub(crate) fn key(self) -> Vec<u8> {
        [&self.home.unwrap_or_default().key()[..], &self.kind.to_be_bytes()].concat()
    }

    pub(crate) fn attempts_max(self) -> usize {
        if self == Self::CLIENTS { CLIENT_ATTEMPTS_MAX } else { 1 }
    }

    pub(crate) fn noun(self) -> &'static str {
        if self == Self::CLIENTS { "client" } else { self.kind().as_str() }
    }
}

impl UpdateMachine {
    /// The machine's name, or its kind and ID if it was deleted.
    pub fn name(self, state: &State) -> String {
        let name = self.subject.and_then(|subject| match subject {
            Subject::Broker(node) => state.broker(node).map(|broker| broker.name),
            subject => state.enrolled(subject).map(|row| row.name),
        });
        name.unwrap_or_else(|| self.to_string())
    }

    pub(crate) fn group(self, state: &State) -> Option<UpdateGroup> {
        UpdateGroup::of(state, self.subject?)
    }

    /// Laptops and autoscaled connectors go offline in normal operation.
    pub(super) fn may_be_offline(self, state: &State) -> bool {
        match self.subject {
            Some(Subject::Device(_)) => true,
            Some(Subject::Connector(id)) => state.by_id::<Connector>(id).is_some_and(|row| row.ephemeral),
            _ => false,
        }
    }
}

impl From<Subject> for UpdateMachine {
    fn from(subject: Subject) -> Self {
        Self { subject: Some(subject) }
    }
}

impl fmt::Display for UpdateMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.subject {
            Some(subject) => write!(f, "{subject}"),
            None => f.write_str("unknown"),
        }
    }
}
