//! Enforces a change: affected sessions are re-evaluated, and refused ones are cut, before the position advances.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use selvedge_cluster::{Confirmation, Enforcer};
use selvedge_domain::affected::Affected;
use selvedge_domain::command::Subject;
use selvedge_domain::event::{Envelope, Event};
use selvedge_domain::policy::Principal;
use selvedge_domain::revoking::revokes;
use selvedge_domain::rows::{Connector, Gateway};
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
use crate::verdict::accounts::has_server_keys;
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
        self.edge()?.enforce_touched(state, &Touched { all: true, ..Touched::default() }, true, &[])
    }

    fn is_idle(&self) -> bool {
        // This is Raft's thread, which must not wait for a lock that the console may hold at low priority.
        self.edge().is_none_or(|edge| {
            // A later session may use a credential from before a change.
            edge.sessions.is_surely_empty() && edge.ends.is_surely_empty() && !has_server_keys(&edge.ground.state())
        })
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
        let is_ignored = |envelope: &Envelope| {
            matches!(envelope.event, Some(Event::MembersChanged(_)))
                && selvedge_cluster::planted::is("group-change-cuts-nothing")
        };
        let events = Vec::from_iter(events);
        self.offline.floor.lock().follow(state, &events);
        let affected = self.affected(state, events.iter().copied().filter(|envelope| !is_ignored(envelope)));
        if let Some(groups) = &affected.connector_groups {
            self.wake_machines(state, groups);
        }
        let ends = affected.revokes;
        self.enforce_touched(state, &self.touched(affected), ends, &events)
    }

    fn affected<'a>(&self, state: &State, events: impl IntoIterator<Item = &'a Envelope>) -> Affected {
        let mut affected = Affected::by(state, events);
        if affected.needs_indexes() {
            let indexes = self.decider.indexes(state);
            affected.complete(state, &indexes.segments, &indexes.policies);
        }
        affected
    }

    fn touched(&self, Affected { all, principals, identities, certificates, .. }: Affected) -> Touched {
        let mut touched = Touched { all, principals, presenters: certificates, connectors: BTreeSet::new() };
        for identity in identities {
            if let Subject::Connector(id) = identity {
                touched.connectors.insert(id);
            } else if let Some(kind) = standing::certificate_kind(identity.kind()) {
                let id = SpiffeId::new(self.anchors.trust_domain(), kind, &identity.id_text());
                touched.presenters.extend(id.map(|id| id.to_string()));
            }
        }
        touched
    }

    /// For each session that one of these changes may have ended, the position of the first such change.
    fn causes(&self, state: &State, events: &[&Envelope]) -> BTreeMap<u128, Id> {
        let mut causes = BTreeMap::new();
        let reads_attributes = self.decider.indexes(state).policies.reads_attributes();
        for command in events.split_inclusive(|envelope| envelope.last) {
            if let Some(position) = command.last().and_then(|last| last.id)
                && revokes(state, command, reads_attributes)
            {
                let touched = self.touched(self.affected(state, command.iter().copied()));
                for session in self.sessions.touched(&touched) {
                    causes.entry(session.id).or_insert(position);
                }
            }
        }
        causes
    }

    fn enforce_touched(
        self: &Arc<Self>,
        state: &Arc<State>,
        touched: &Touched,
        ends: bool,
        events: &[&Envelope],
    ) -> Confirmation {
        self.recent_states.push(state, &self.decider, touched, self.ground.now_ms());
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
        let causes = LazyCell::new(|| self.causes(state, events));
        let mut cut = Vec::new();
        for session in sessions {
            let Some(code) = self.refusal(&session, &newest, false) else { continue };
            // A snapshot does not say which change it was.
            if !events.is_empty() && !session.cut.is_cancelled() {
                session.cut_by.get_or_init(|| causes.get(&session.id).copied().unwrap_or(newest.position()));
            }
            session.cut_for(code);
            cut.push(session);
        }
        // Sessions that are not carried yet check for a cut between setting `carried` and their first byte.
        cut.retain(|session| session.carried.load(Ordering::Acquire));
        if cut.is_empty() {
            return None;
        }
        tracing::info!(sessions = cut.len(), position = %state.position(), "terminating sessions after a change");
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
            if let Err(unfit) = standing::check_stream(state, &end.peer, now_ms) {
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
            if let Err(unfit) = standing::check_stream(&state, &end.peer, now_ms) {
                self.expel(&end, unfit);
            }
        }
    }

    /// Closes the control stream of an end that is no longer valid, and discards its tickets and parked hops.
    pub(crate) fn expel(&self, end: &End, unfit: Unfit) {
        tracing::info!(
            end = %end.peer.id, reason = unfit.as_str(),
            "closing a control stream: the machine's identity is no longer valid"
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
                    "connector did not confirm a session termination before the fencing deadline"
                );
            }
            drop(owing);
        }))
    }
}

/// Interval between attempts to tell a connector of a cut.
const CUT_RETRY: Duration = Duration::from_millis(200);
