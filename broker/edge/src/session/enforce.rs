//! Enforces a change: affected sessions are re-evaluated, and refused ones are cut, before the position advances.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use selvedge_cluster::{Confirmation, Enforcer};
use selvedge_domain::command::Subject;
use selvedge_domain::event::{Deleted, Envelope, Event};
use selvedge_domain::policy::{Edits, Principal};
use selvedge_domain::rows::{Connector, Gateway, User};
use selvedge_domain::state::{IndexKey, Table};
use selvedge_domain::{Id, State};
use selvedge_proto::clock::boot_ms;
use selvedge_proto::frame::SessionCode;
use selvedge_proto::identity::{Kind, SpiffeId};
use tokio::task::JoinHandle;

use super::dial;
use crate::caller::standing;
use crate::caller::standing::Unfit;
use crate::registry::ends::End;
use crate::registry::sessions::{Session, Touched};
use crate::{Edge, metrics};

/// Stands in for the edge, which the cluster has to be given before it exists. Until [`Hook::set`] there is nothing to
/// enforce and nothing to relay.
#[derive(Clone, Default)]
pub struct Hook(Arc<OnceLock<Arc<Edge>>>);

impl Hook {
    /// Creates a hook without an edge.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sends all further calls to this edge. Only the first call has an effect.
    pub fn set(&self, edge: Arc<Edge>) {
        let _ = self.0.set(edge);
    }

    pub(crate) fn edge(&self) -> Option<&Arc<Edge>> {
        self.0.get()
    }
}

impl Enforcer for Hook {
    fn enforce(&self, state: &Arc<State>, events: &mut dyn Iterator<Item = &Envelope>) -> Confirmation {
        self.edge()?.enforce(state, events)
    }

    fn replaced(&self, state: &Arc<State>) -> Confirmation {
        self.edge()?.enforce_touched(state, &Touched { all: true, ..Touched::default() }, true)
    }

    fn is_idle(&self) -> bool {
        // This is Raft's thread, which must not wait for a lock that the console may hold at low priority.
        self.edge().is_none_or(|edge| edge.sessions.is_surely_empty() && edge.ends.is_surely_empty())
    }
}

impl Edge {
    /// Re-evaluates everything that these events affect; when it returns, nothing that is no longer allowed is
    /// forwarded. The returned future completes when the connectors of the cut sessions have confirmed, or their fences
    /// are over.
    ///
    /// Blocks: call it from a thread that may block.
    pub fn enforce<'a>(
        self: &Arc<Self>,
        state: &Arc<State>,
        events: impl IntoIterator<Item = &'a Envelope>,
    ) -> Confirmation {
        let Found { mut touched, ends, edits, .. } = Found::in_events(state, self.anchors.trust_domain(), events);
        if !edits.is_empty() && !touched.all {
            let indexes = self.decider.indexes(state);
            match edits.audience(state, &indexes.segments, &indexes.policies) {
                Some(audience) => {
                    self.wake_machines(state, &audience.connector_groups);
                    touched.principals.extend(audience.principals);
                }
                None => touched.all = true,
            }
        }
        self.enforce_touched(state, &touched, ends)
    }

    fn enforce_touched(self: &Arc<Self>, state: &Arc<State>, touched: &Touched, ends: bool) -> Confirmation {
        if ends {
            // An end may have attached in a later state than the one that is being enforced.
            self.check_ends(&self.ground.state(), touched);
        }
        if touched.is_nothing() {
            return None;
        }
        if touched.all {
            // Here, where it may take a while, and not where sessions are opened.
            self.decider.indexes(&self.ground.state());
        }
        self.check_instances(touched);
        self.wake_ends(state, touched);
        let mut sessions = self.sessions.touched(touched);
        sessions
            .retain(|session| session.leg.resumes.is_none() || !selvedge_cluster::planted::is("moved-sessions-escape"));
        if sessions.is_empty() {
            return None;
        }
        metrics::judged(sessions.len());
        // The newest state is at least as strict as the one that is being enforced.
        let newest = self.ground.state();
        let mut cut: Vec<Arc<Session>> =
            sessions.into_iter().filter(|session| self.judge_again(session, &newest, false)).collect();
        // Sessions that are not carried yet check for a cut between setting `carried` and their first byte.
        cut.retain(|session| session.carried.load(Ordering::Acquire));
        if cut.is_empty() {
            return None;
        }
        tracing::info!(sessions = cut.len(), position = %state.position(), "cutting sessions after a change");
        let confirmed: Vec<_> = cut.iter().filter_map(|session| self.confirmed(session, &newest)).collect();
        // Waits as long as it takes: a broker that cannot stop its own forwarding must lose its lease.
        self.runtime.block_on(futures::future::join_all(cut.iter().map(|session| session.over.cancelled())));
        if confirmed.is_empty() {
            return None;
        }
        Some(Box::pin(async {
            // A panic is a bug, and is logged; the session's hops are reset in any case.
            futures::future::join_all(confirmed).await;
        }))
    }

    /// Wakes the control streams whose ends may have to be told something new.
    fn wake_ends(&self, state: &State, touched: &Touched) {
        if touched.all {
            return self.ends.all().iter().for_each(|end| end.stale.notify_one());
        }
        let spiffe = |kind, id: Id| SpiffeId::new(self.anchors.trust_domain(), kind, &id.to_string()).ok();
        for principal in &touched.principals {
            let ids: Vec<SpiffeId> = match principal {
                Principal::User(id) => {
                    let logins = state.logins_of(*id).into_iter().filter_map(|login| login.device);
                    let devices: BTreeSet<Id> = state.devices_of(*id).map(|device| device.id()).chain(logins).collect();
                    devices.into_iter().filter_map(|device| spiffe(Kind::Client, device)).collect()
                }
                Principal::Workload(id) => spiffe(Kind::Workload, *id).into_iter().collect(),
                Principal::Device(_) | Principal::Anonymous(_) => Vec::new(),
            };
            ids.iter().flat_map(|id| self.ends.of(id)).for_each(|end| end.stale.notify_one());
        }
        self.ends_named(touched).iter().for_each(|end| end.stale.notify_one());
    }

    /// Wakes the connectors of some groups, and all other machines: those speak for many principals.
    fn wake_machines(&self, state: &State, groups: &BTreeSet<Id>) {
        let connectors = groups.iter().flat_map(|group| state.connectors_of(*group));
        let others = self.ends.of_machines().into_iter().filter(|end| end.kind() != Kind::Connector);
        connectors.filter_map(|row| self.ends.connector(row.id())).chain(others).for_each(|end| end.stale.notify_one());
    }

    /// The ends whose own rows or certificates have changed.
    fn ends_named(&self, touched: &Touched) -> Vec<Arc<End>> {
        let presenters = touched.presenters.iter().filter_map(|id| id.parse().ok()).flat_map(|id| self.ends.of(&id));
        presenters.chain(touched.connectors.iter().filter_map(|id| self.ends.connector(*id))).collect()
    }

    /// Closes the control streams of ends that are no longer valid, and with them their tickets and parked hops.
    fn check_ends(&self, state: &State, touched: &Touched) {
        let now_ms = self.ground.now_ms();
        for end in if touched.all { self.ends.all() } else { self.ends_named(touched) } {
            if let Err(unfit) = standing::check(state, &end.peer, now_ms) {
                self.expel(&end, unfit);
            }
        }
    }

    /// The same for the instances of the workloads that a change affects: an ephemeral one can end by itself.
    fn check_instances(&self, touched: &Touched) {
        let (state, now_ms) = (self.ground.state(), self.ground.now_ms());
        let workloads = touched.principals.iter().filter(|principal| matches!(principal, Principal::Workload(_)));
        let spiffe = |id: Id| SpiffeId::new(self.anchors.trust_domain(), Kind::Workload, &id.to_string()).ok();
        for end in workloads.filter_map(|workload| spiffe(workload.id())).flat_map(|id| self.ends.of(&id)) {
            if let Err(unfit) = standing::check(&state, &end.peer, now_ms) {
                self.expel(&end, unfit);
            }
        }
    }

    /// Closes the control stream of an end that is no longer valid, and discards its tickets and parked hops.
    pub(crate) fn expel(&self, end: &End, unfit: Unfit) {
        tracing::info!(
            end = %end.peer.id, reason = unfit.as_str(),
            "closing a control stream: its end is no longer valid"
        );
        // It was known when it attached, so this broker is not merely behind.
        end.close(if unfit.may_pass() { "removed" } else { unfit.as_str() });
        self.tickets.close_stream(end.key);
    }

    /// Tells a session's connector of the cut until it confirms, but no longer than its fence can last. `None` if the
    /// connector was revoked: its confirmation would mean nothing, and it has been cut off itself.
    fn confirmed(self: &Arc<Self>, session: &Arc<Session>, state: &State) -> Option<JoinHandle<()>> {
        // A removed broker lets resumable sessions go.
        let connector = session
            .connector()
            .filter(|_| !session.leg.is_resumable() || session.cut_code() != Some(SessionCode::Drained))?;
        let revoked = state.by_id::<Connector>(connector).map(|row| row.revoked);
        revoked.or_else(|| state.by_id::<Gateway>(connector).map(|row| row.revoked)).filter(|revoked| !revoked)?;
        let owing = self.owed.enter(connector, boot_ms() + self.ground.lease_left_ms());
        let fence = Duration::from_millis(self.ground.lease_told_over_ms());
        let (edge, session) = (self.clone(), session.clone());
        Some(self.runtime.spawn(async move {
            let code = session.cut_code().unwrap_or(SessionCode::Revoked);
            let confirmed = async {
                while !dial::cut(&edge, connector, &session, code).await {
                    tokio::time::sleep(CUT_RETRY).await;
                }
            };
            if tokio::time::timeout(fence, confirmed).await.is_err() {
                metrics::fence_waited_for();
                tracing::warn!(
                    %connector, session = session.name(),
                    "connector did not confirm a cut before its fence was over"
                );
            }
            drop(owing);
        }))
    }
}

/// Interval between attempts to tell a connector of a cut.
const CUT_RETRY: Duration = Duration::from_millis(200);

/// What a set of events affects.
struct Found<'a> {
    state: &'a State,
    trust_domain: &'a str,
    touched: Touched,
    /// Whether control streams must be checked.
    ends: bool,
    edits: Edits,
}

impl<'a> Found<'a> {
    fn in_events<'e>(state: &'a State, trust_domain: &'a str, events: impl IntoIterator<Item = &'e Envelope>) -> Self {
        let mut found = Self { state, trust_domain, touched: Touched::default(), ends: false, edits: Edits::default() };
        for envelope in events {
            match &envelope.event {
                // Nobody has a session with a new identity yet.
                Some(Event::EphemeralPut(identity)) if identity.id == envelope.id => {}
                Some(event) if found.edits.take(state, event) => {}
                Some(event) => found.take(event),
                None => {}
            }
        }
        found
    }

    fn take(&mut self, event: &Event) {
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
            | Event::WebApplicationPut(_)
            | Event::ClusterPut(_) => self.touched.all = true,
            Event::UserPut(user) => self.user(user.id()),
            Event::MembersChanged(_) if selvedge_cluster::planted::is("group-change-cuts-nothing") => {}
            Event::MembersChanged(changed) => {
                let numbers = changed.added.iter().chain(&changed.removed);
                let users: Vec<Id> = numbers
                    .filter_map(|n| self.state.find::<User>(IndexKey::Number(*n)))
                    .map(|user| user.id())
                    .collect();
                users.into_iter().for_each(|id| self.user(id));
            }
            Event::DevicePut(device) => self.presenter(Kind::Client, device.id()),
            Event::WorkloadPut(workload) => {
                self.touched.principals.insert(Principal::Workload(workload.id()));
                self.presenter(Kind::Workload, workload.id());
            }
            Event::EphemeralPut(identity) => {
                if let Some(Subject::Workload(id)) = identity.subject {
                    self.touched.principals.insert(Principal::Workload(id));
                }
            }
            Event::GatewayPut(gateway) => self.presenter(Kind::Gateway, gateway.id()),
            Event::PortalPut(portal) => self.presenter(Kind::Web, portal.id()),
            Event::AgentPut(agent) => self.presenter(Kind::Agent, agent.id()),
            Event::ConnectorPut(connector) => {
                self.ends = true;
                self.touched.connectors.insert(connector.id());
            }
            Event::CertificatePut(certificate) => {
                // A new certificate revokes nothing.
                if certificate.revoked {
                    self.ends = true;
                    self.touched.presenters.insert(certificate.subject.clone());
                }
            }
            Event::LoginPut(login) if login.browser.is_some() => self.user(login.user.unwrap_or_default()),
            Event::LoginPut(login) => self.on_device(login.device),
            Event::AccessRequestPut(request) => self.user(request.user.unwrap_or_default()),
            Event::DeviceFactsPut(facts) => self.on_device(Some(facts.device)),
            Event::Deleted(deleted) => self.deleted(deleted),
            // Logins, certificates and verdicts may have expired with the new time, and identities ended with a narrower rule.
            Event::TimeSet(_) | Event::JoinRulePut(_) => (self.touched.all, self.ends) = (true, true),
            // The removed broker must lose all its sessions; on the others, re-evaluating changes nothing.
            Event::BrokerPut(broker) if broker.removed => self.touched.all = true,
            Event::BrokerPut(_)
            | Event::RegionPut(_)
            | Event::ReceiverPut(_)
            | Event::TokenPut(_)
            | Event::DirectoryPut(_)
            | Event::AccountPut(_)
            | Event::WebCertificatePut(_)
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
            Some(Table::JoinRule) => (self.touched.all, self.ends) = (true, true),
            Some(Table::PortalToken | Table::Ephemeral) => {
                self.touched.principals.extend(deleted.name.parse::<Principal>())
            }
            Some(Table::Device) => self.presenter(Kind::Client, id),
            Some(Table::Gateway) => self.presenter(Kind::Gateway, id),
            Some(Table::Agent) => self.presenter(Kind::Agent, id),
            Some(Table::Portal) => self.presenter(Kind::Web, id),
            Some(Table::Workload) => {
                self.touched.principals.insert(Principal::Workload(id));
                self.presenter(Kind::Workload, id);
            }
            Some(Table::Connector) => {
                self.ends = true;
                self.touched.connectors.insert(id);
            }
            Some(
                Table::Region
                | Table::Receiver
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
                | Table::Account
                | Table::WebCertificate
                | Table::DeviceFacts
                | Table::AccessRequest,
            ) => {}
            // A group's members, the policy set, or a table that this version does not know.
            _ => self.touched.all = true,
        }
    }

    /// A login on a device began or ended, or its facts changed; the device itself is as valid as before.
    fn on_device(&mut self, device: Option<Id>) {
        let id = device.and_then(|id| SpiffeId::new(self.trust_domain, Kind::Client, &id.to_string()).ok());
        self.touched.presenters.extend(id.map(|id| id.to_string()));
    }

    fn user(&mut self, id: Id) {
        self.touched.principals.insert(Principal::User(id));
    }

    fn presenter(&mut self, kind: Kind, id: Id) {
        self.ends = true;
        if let Ok(id) = SpiffeId::new(self.trust_domain, kind, &id.to_string()) {
            self.touched.presenters.insert(id.to_string());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use selvedge_domain::event::MembersChanged;
    use selvedge_domain::rows;

    use super::*;

    fn touched(event: Event) -> (Touched, bool) {
        let envelope = Envelope { event: Some(event), ..Envelope::default() };
        let state = State::default();
        let found = Found::in_events(&state, "demo.test", &[envelope]);
        (found.touched, found.ends)
    }

    #[test]
    fn a_change_of_a_zone_or_the_cluster_affects_every_session() {
        assert!(touched(Event::ZonePut(rows::Zone::default())).0.all);
        assert!(touched(Event::ClusterPut(rows::Cluster::default())).0.all);
        let deleted = |table: Table| touched(Event::Deleted(Deleted { table: table as u32, ..Deleted::default() }));
        assert!(deleted(Table::Zone).0.all && deleted(Table::Group).0.all);
    }

    #[test]
    fn a_user_change_affects_their_sessions_and_a_device_change_also_its_stream() {
        let id = Some(Id::new(1, 7));
        let (user, ends) = touched(Event::UserPut(rows::User { id, ..Default::default() }));
        assert_eq!(user.principals, BTreeSet::from([Principal::User(Id::new(1, 7))]));
        assert!(!user.all && !ends);
        let (device, ends) = touched(Event::DevicePut(rows::Device { id, ..Default::default() }));
        assert_eq!(device.presenters, BTreeSet::from(["spiffe://demo.test/client/1-7".to_owned()]));
        assert!(ends);
    }

    #[test]
    fn new_permissions_and_soft_state_affect_no_session() {
        for event in [
            Event::CertificatePut(rows::Certificate::default()),
            Event::AvailabilityPut(rows::Availability::default()),
            Event::Enrolled(rows::Enrolment::default()),
            Event::MembersChanged(MembersChanged::default()),
        ] {
            let (touched, ends) = touched(event);
            assert!(touched.is_nothing() && !ends);
        }
    }
}
