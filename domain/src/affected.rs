//! Which open sessions a broker must evaluate again after a change.
//!
//! **Invariant:** a session that is not affected has the same verdict, valid until the same time, as before the change.

use std::collections::BTreeSet;

use crate::command::Subject;
use crate::event::{Deleted, Envelope, Event};
use crate::policy::{Edits, PolicyIndex, Principal, members};
use crate::rows::{Group, PortalToken, User};
use crate::segment::SegmentIndex;
use crate::state::{IndexKey, Table, decoded};
use crate::{Id, State};

/// The sessions that a series of events affects.
#[derive(Default)]
pub struct Affected {
    /// Every session.
    pub all: bool,
    /// The sessions of these principals.
    pub principals: BTreeSet<Principal>,
    /// The sessions that these devices, workloads and machines have opened or carry.
    pub identities: BTreeSet<Subject>,
    /// The sessions of these SPIFFE IDs, of which a certificate was revoked.
    pub certificates: BTreeSet<String>,
    /// Set if policies or segments have changed: the connector groups whose targets may differ.
    pub connector_groups: Option<BTreeSet<Id>>,
    /// An identity may no longer be valid, so control streams must be checked too.
    pub revokes: bool,
    edits: Edits,
    /// Groups whose names may have changed.
    renamed: BTreeSet<Id>,
    /// A directory has begun to push groups, which replace its provider's claim.
    replaces_claim: bool,
    /// Host names whose addresses have changed.
    relocated: BTreeSet<String>,
}

impl Affected {
    /// Reads the events that led to a state. The result is incomplete while it [needs indexes](Self::needs_indexes).
    pub fn by<'a>(state: &State, events: impl IntoIterator<Item = &'a Envelope>) -> Self {
        let mut affected = Self::default();
        let mut changes_roles = false;
        for envelope in events {
            changes_roles |= envelope.event.as_ref().is_some_and(may_take_role);
            match &envelope.event {
                // Nobody has a session with a new identity yet.
                Some(Event::EphemeralPut(identity)) if identity.id == envelope.id => {}
                Some(Event::ClusterPut(cluster)) if cluster.rolled_back_ms != 0 => {
                    (affected.all, affected.revokes) = (true, true);
                }
                Some(Event::GroupPut(group)) => affected.group(state, group, envelope),
                Some(event) if affected.edits.take(state, event) => {}
                Some(event) => affected.take(state, event),
                None => {}
            }
        }
        affected.add_heirs(state);
        if changes_roles {
            affected.principals.extend(state.suspended_portal_tokens().iter().map(PortalToken::principal));
        }
        affected
    }

    /// Returns true if [`Self::complete`] must be called. Building the indexes of a state can take a while.
    pub fn needs_indexes(&self) -> bool {
        !self.all
            && (!self.edits.is_empty() || !self.renamed.is_empty() || self.replaces_claim || !self.relocated.is_empty())
    }

    /// Adds the sessions that are affected through policies, given the indexes of the same state.
    pub fn complete(&mut self, state: &State, segments: &SegmentIndex, policies: &PolicyIndex) {
        self.all |= self.relocated.iter().any(|name| crate::policy::is_near_restriction(segments, policies, name));
        if policies.reads_group_names() {
            self.all |= self.replaces_claim;
            self.principals.extend(self.renamed.iter().flat_map(|group| members(state, *group)).map(Principal::User));
        }
        if !self.edits.is_empty() {
            match std::mem::take(&mut self.edits).audience(state, segments, policies) {
                Some(audience) => {
                    self.principals.extend(audience.principals);
                    let all = state.ids(Table::ConnectorGroup).take_while(|_| audience.has_restrictions);
                    self.connector_groups = Some(all.chain(audience.connector_groups).collect());
                }
                None => self.all = true,
            }
        }
    }

    /// Returns true if access to these applications may have changed. A change of any identity counts.
    pub(crate) fn concerns(&self, state: &State, applications: &BTreeSet<Id>) -> bool {
        self.goes_beyond_edits() || (!self.edits.is_empty() && self.edits.concern(state, applications))
    }

    /// Returns true if no session is affected.
    pub(crate) fn is_empty(&self) -> bool {
        !self.goes_beyond_edits() && self.edits.is_empty()
    }

    fn goes_beyond_edits(&self) -> bool {
        let has_identities = !(self.principals.is_empty() && self.identities.is_empty() && self.renamed.is_empty());
        self.all || self.revokes || self.replaces_claim || !self.relocated.is_empty() || has_identities
    }

    /// Whoever takes a name inherits restrictions, and passes them on to their own heirs.
    fn add_heirs(&mut self, state: &State) {
        let users = self.principals.iter().filter(|principal| matches!(principal, Principal::User(_)));
        let heirs = state.heirs(users.map(|user| user.id()));
        self.principals.extend(heirs.into_iter().map(Principal::User));
        let is_linked = |group: &Id| !(state.predecessors([*group]).is_empty() && state.heirs([*group]).is_empty());
        for group in self.renamed.iter().copied().filter(is_linked) {
            let members =
                Vec::from_iter(state.heirs([group]).into_iter().chain([group]).flat_map(|id| members(state, id)));
            self.principals.extend(state.heirs(members.clone()).into_iter().chain(members).map(Principal::User));
        }
    }

    /// Policies can read the names of groups as an attribute.
    fn group(&mut self, state: &State, group: &Group, envelope: &Envelope) {
        if group.id == envelope.id {
            self.replaces_claim |=
                group.directory.and_then(|directory| state.first_pushed_group(directory)) == group.id;
            // It has taken a deleted group's place, and passes its restrictions on to that one's heirs.
            self.renamed.extend(group.id.filter(|id| state.heirs([*id]).len() > 1));
            return;
        }
        let old = envelope.before.as_deref().map(decoded::<Group>);
        self.replaces_claim |= old.as_ref().is_some_and(|old| old.is_pushed() != group.is_pushed());
        if old.is_none_or(|old| (&old.display_name, &old.external_id) != (&group.display_name, &group.external_id)) {
            self.renamed.insert(group.id());
        }
    }

    fn take(&mut self, state: &State, event: &Event) {
        match event {
            Event::PolicyPut(_)
            | Event::SegmentPut(_)
            | Event::SegmentGroupPut(_)
            | Event::ZonePut(_)
            | Event::ConnectorGroupPut(_)
            | Event::PosturePut(_)
            | Event::SitePut(_)
            | Event::PlacementPut(_)
            | Event::PortalGroupPut(_)
            | Event::PhoneAccessPut(_)
            | Event::WebApplicationPut(_)
            | Event::HolderPut(_)
            | Event::ClusterPut(_) => self.all = true,
            Event::LocationPut(row) => drop(self.relocated.insert(row.name.clone())),
            Event::UserPut(user) => self.user(user.id()),
            Event::MembersChanged(changed) => {
                let numbers = changed.added.iter().chain(&changed.removed);
                let users: Vec<Id> =
                    numbers.filter_map(|n| state.find::<User>(IndexKey::Number(*n))).map(|user| user.id()).collect();
                users.into_iter().for_each(|id| self.user(id));
            }
            Event::DevicePut(device) => self.identity(Subject::Device(device.id())),
            Event::WorkloadPut(workload) => {
                self.principals.insert(Principal::Workload(workload.id()));
                self.identity(Subject::Workload(workload.id()));
            }
            Event::EphemeralPut(identity) => {
                if let Some(Subject::Workload(id)) = identity.subject {
                    self.principals.insert(Principal::Workload(id));
                }
            }
            Event::GatewayPut(gateway) => self.identity(Subject::Gateway(gateway.id())),
            Event::PortalPut(portal) => self.identity(Subject::Portal(portal.id())),
            Event::AgentPut(agent) => self.identity(Subject::Agent(agent.id())),
            Event::ConnectorPut(connector) => self.identity(Subject::Connector(connector.id())),
            Event::CertificatePut(certificate) => {
                // A new certificate revokes nothing.
                if certificate.revoked {
                    self.revokes = true;
                    self.certificates.insert(certificate.subject.clone());
                }
            }
            Event::LoginPut(login) if login.browser.is_some() => self.user(login.user.unwrap_or_default()),
            Event::LoginPut(login) => self.on_device(login.device),
            Event::AccessRequestPut(request) => self.user(request.user.unwrap_or_default()),
            Event::DeviceFactsPut(facts) => self.on_device(Some(facts.device)),
            Event::Deleted(deleted) => self.deleted(deleted),
            // Logins, certificates and verdicts may have expired with the new time, and identities ended with a narrower rule.
            Event::TimeSet(_) | Event::JoinRulePut(_) => (self.all, self.revokes) = (true, true),
            // An authority may have been dropped, or expire at another time.
            Event::CaPut(_) => (self.all, self.revokes) = (true, true),
            // The removed broker must lose all its sessions; on the others, re-evaluating changes nothing.
            Event::BrokerPut(broker) if broker.removed => self.all = true,
            Event::BrokerPut(_)
            | Event::OrganisationPut(_)
            | Event::RegionPut(_)
            | Event::ReceiverPut(_)
            | Event::ChannelPut(_)
            | Event::DelegationPut(_)
            | Event::UpdatePlanPut(_)
            | Event::TokenPut(_)
            | Event::DirectoryPut(_)
            | Event::AccountPut(_)
            | Event::WebCertificatePut(_)
            | Event::ServerKeyPut(_)
            | Event::PortalTokenPut(_)
            | Event::GroupPut(_)
            | Event::EnrolKeyPut(_)
            | Event::Enrolled(_)
            | Event::AvailabilityPut(_)
            | Event::ClientPut(_)
            | Event::JournalCompacted(_)
            | Event::EpochBegan(_)
            | Event::SecretKeyPut(_)
            | Event::SecretKeyGone(_)
            | Event::AddressPut(_)
            | Event::SoftwarePut(_)
            | Event::EnforcementPut(_)
            | Event::SecretPut(_) => {}
        }
    }

    fn deleted(&mut self, deleted: &Deleted) {
        let table = u8::try_from(deleted.table).ok().and_then(Table::from_number);
        let id = deleted.id.unwrap_or_default();
        match table {
            Some(Table::User) => self.user(id),
            Some(Table::Login) => match deleted.name.parse() {
                Ok(Principal::User(user)) => self.user(user),
                _ => self.on_device(deleted.name.parse().ok()),
            },
            Some(Table::JoinRule) => (self.all, self.revokes) = (true, true),
            Some(Table::PortalToken | Table::Ephemeral) => self.principals.extend(deleted.name.parse::<Principal>()),
            Some(Table::Device) => self.identity(Subject::Device(id)),
            Some(Table::Gateway) => self.identity(Subject::Gateway(id)),
            Some(Table::Agent) => self.identity(Subject::Agent(id)),
            Some(Table::Portal) => self.identity(Subject::Portal(id)),
            Some(Table::Workload) => {
                self.principals.insert(Principal::Workload(id));
                self.identity(Subject::Workload(id));
            }
            Some(Table::Connector) => self.identity(Subject::Connector(id)),
            Some(
                Table::Region
                | Table::Receiver
                | Table::Channel
                | Table::Token
                | Table::Directory
                | Table::EnrolKey
                | Table::Enrolment
                | Table::Availability
                | Table::Client
                | Table::Idempotency
                | Table::Cursor
                | Table::LoginCode
                | Table::Bar
                | Table::Location
                | Table::Account
                | Table::WebCertificate
                | Table::ServerKey
                | Table::DeviceFacts
                | Table::AccessRequest,
            ) => {}
            // A group's members, the policy set, or a table that this version does not know.
            _ => self.all = true,
        }
    }

    /// A login on a device began or ended, or its facts changed; the device itself is as valid as before.
    fn on_device(&mut self, device: Option<Id>) {
        self.identities.extend(device.map(Subject::Device));
    }

    fn user(&mut self, id: Id) {
        self.principals.insert(Principal::User(id));
    }

    fn identity(&mut self, subject: Subject) {
        self.revokes = true;
        self.identities.insert(subject);
    }
}

/// Returns true if an administrator may have lost their role, and with it the tokens that they created for workloads.
fn may_take_role(event: &Event) -> bool {
    match event {
        Event::UserPut(_) | Event::MembersChanged(_) | Event::GroupPut(_) | Event::AccountPut(_) => true,
        Event::Deleted(deleted) => [Table::User as u32, Table::Account as u32].contains(&deleted.table),
        _ => false,
    }
}
