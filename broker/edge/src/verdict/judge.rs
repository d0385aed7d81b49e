//! Evaluates a session against a state: the same checks at its `Open`, after a change, and when its verdict expires.

use std::sync::atomic::Ordering;

use selvedge_api::sessions::SessionInfo;
use selvedge_broker_core::decision::Decider;
use selvedge_domain::policy::{self, Context, Fact, Reason, StepUp, Verdict};
use selvedge_domain::rows::{Connector, ConnectorGroup, CutSession, Gateway, Segment};
use selvedge_domain::segment::Endpoint;
use selvedge_domain::{Id, State};
use selvedge_proto::clock::boot_ms;
use selvedge_proto::frame::SessionCode;
use selvedge_proto::identity::{Kind, SpiffeId};

use super::lacking::{Lacking, lacking};
use crate::Edge;
use crate::caller::standing::Caller;
use crate::offline::window::NotOffline;
use crate::registry::sessions::Session;

/// Why a session may not begin or continue.
#[derive(Debug)]
pub(crate) enum Refusal {
    /// A problem with the caller itself, which the caller may be told.
    Caller(SessionCode),
    /// Denied by policy; the reason is only in the audit record.
    Policy(Box<Verdict>),
    /// Policy would allow it after a new login that has at least this; with the verdict in that case.
    OldLogin(Box<Verdict>, StepUp),
    /// Policy would allow it if an owner of the application approved it.
    Unapproved(Box<Unapproved>),
    /// Policy would allow it if the caller's device satisfied other posture profiles.
    Posture(Box<Lacking>),
    /// The portal does not present this endpoint at the host name in the grant.
    NotPresented,
    /// This broker was removed, so it may have no sessions.
    Removed,
    /// This broker has no lease, and does not serve it offline.
    NoQuorum(NotOffline),
}

/// A request that only lacks an approval.
#[derive(Debug)]
pub(crate) struct Unapproved {
    /// The verdict with an approval.
    pub(crate) verdict: Verdict,
    /// The segment whose owners have to approve it.
    pub(crate) segment: Id,
}

impl Edge {
    /// The segments of a caller's exit.
    pub(crate) fn exit_segments(&self, state: &State, caller: &Caller) -> Vec<Segment> {
        let Some(chosen) = caller.exit else { return Vec::new() };
        let indexes = self.decider.indexes(state);
        indexes.segments.exits().filter(|(group, _)| *group == chosen).filter_map(|(_, id)| state.by_id(id)).collect()
    }

    /// Evaluates whether a session is allowed in this state. If it is, sets how long that verdict is valid.
    pub(crate) fn judge(&self, session: &Session, state: &State) -> Result<Verdict, Refusal> {
        if self.is_removed(state) {
            return Err(Refusal::Removed);
        }
        self.check_caller(&session.caller, state).map_err(Refusal::Caller)?;
        if state.row::<CutSession>(&session.id.to_be_bytes()).is_some() {
            return Err(Refusal::Caller(SessionCode::ClosedByAdmin));
        }
        if !session.caller.is_in_place(&self.decider.indexes(state)) {
            return Err(Refusal::Caller(SessionCode::PolicyChanged));
        }
        if !session.caller.is_presented(state, &session.endpoint) {
            return Err(Refusal::NotPresented);
        }
        let context =
            session.caller.context(state, self.ground.now_ms(), self.region_of(session), session.program.clone());
        let mut verdict = self.decide_in(state, &session.caller, &session.endpoint, context)?;
        match self.decide_resolved(session, state, &self.decider.indexes(state)) {
            Some(resolved) if !resolved.allowed => return Err(Refusal::Policy(Box::new(resolved))),
            Some(resolved) => verdict.good_until_ms = verdict.good_until_ms.min(resolved.good_until_ms),
            None => {}
        }
        if let Some(forbidden) = self.forbids_dialled(session, state) {
            return Err(Refusal::Policy(forbidden));
        }
        let accounts_ms = self.check_accounts(session, state).ok_or(Refusal::Caller(SessionCode::PolicyChanged))?;
        let mut good_until_ms = verdict.good_until_ms.min(session.caller.good_until_ms(state)).min(accounts_ms);
        // Once the lease is back, such a leg only waits for the next one.
        if let Some(gate) = session.offline.as_ref().filter(|_| !self.ground.lease_open()) {
            let segment = verdict.segment.and_then(|id| state.by_id(id)).unwrap_or_default();
            let begun_ms = boot_ms();
            let left_ms = self.offline_left_ms(&segment, session.caller.principal).map_err(Refusal::NoQuorum)?;
            gate.until_ms.store(begun_ms + left_ms, Ordering::Release);
            good_until_ms = good_until_ms.min(self.ground.now_ms() + left_ms);
        }
        session.is_good(good_until_ms, state.position());
        Ok(verdict)
    }

    /// The region in which a session is judged: that of the broker that has admitted it.
    pub(crate) fn region_of<'a>(&'a self, session: &'a Session) -> &'a str {
        session.leg.region.as_deref().unwrap_or(&self.region)
    }

    /// The verdict if a policy forbids the address behind a session's server name.
    pub(crate) fn forbids_dialled(&self, session: &Session, state: &State) -> Option<Box<Verdict>> {
        let dialled = session.dialled.get().filter(|dialled| dialled.host != session.endpoint.host)?;
        if let Some(denied) =
            self.decide_resolved(session, state, &self.decider.indexes(state)).filter(|it| !it.allowed)
        {
            return Some(Box::new(denied));
        }
        match self.decide(state, &session.caller, dialled) {
            Err(Refusal::Policy(verdict)) if matches!(verdict.reason, Reason::Forbidden { .. }) => Some(verdict),
            _ => None,
        }
    }

    /// Evaluates policy for a caller who is valid, and asks about an endpoint without connecting to it.
    pub(crate) fn decide(&self, state: &State, caller: &Caller, endpoint: &Endpoint) -> Result<Verdict, Refusal> {
        self.decide_in(state, caller, endpoint, self.question(state, caller))
    }

    /// The circumstances of a question. A client names the program only when it connects.
    pub(crate) fn question(&self, state: &State, caller: &Caller) -> Context {
        let mut context = caller.context(state, self.ground.now_ms(), &self.region, None);
        if caller.behind.is_none() && caller.visiting.is_none() && caller.phone().is_none() {
            context.unknown.remove(&Fact::Program);
        }
        context
    }

    fn decide_in(
        &self,
        state: &State,
        caller: &Caller,
        endpoint: &Endpoint,
        context: Context,
    ) -> Result<Verdict, Refusal> {
        let decide = |context: &Context| self.decider.decide(state, caller.principal, endpoint, context);
        let mut verdict = decide(&context);
        if let Some(device) = caller.device {
            let posture = state.posture_of(device, context.now_ms);
            verdict.good_until_ms = verdict.good_until_ms.min(posture.good_until_ms);
        }
        if verdict.allowed {
            return Ok(verdict);
        }
        if context.auth_time_ms.is_some() {
            let fresh = context.with_new_login();
            let stronger = policy::step_up(&self.decider.indexes(state).policies, &fresh, decide);
            let found = stronger.or_else(|| Some((StepUp::default(), decide(&fresh))));
            if let Some((needed, verdict)) = found.filter(|(_, verdict)| verdict.allowed) {
                return Err(Refusal::OldLogin(Box::new(verdict), needed));
            }
        }
        // A login is asked for last, because it gets old while the user waits for anything else.
        let strongest = self.decider.indexes(state).policies.strongest_login();
        let context = if context.auth_time_ms.is_some() { context.with_strength(strongest) } else { context };
        let approved = self.approved(state, &context, &verdict);
        if let Some((approved, segment)) = &approved {
            let verdict = decide(approved);
            if verdict.allowed {
                return Err(Refusal::Unapproved(Box::new(Unapproved { verdict, segment: *segment })));
            }
        }
        // A phone cannot report posture, so its user has no remedy and must not learn that the application exists.
        if caller.phone().is_some() {
            return Err(Refusal::Policy(Box::new(verdict)));
        }
        // What the device lacks comes before the approval.
        let context = approved.map_or(context.clone(), |(approved, _)| approved);
        if let Some(lacking) = lacking(state, &context, &verdict, decide) {
            return Err(Refusal::Posture(Box::new(lacking)));
        }
        Err(Refusal::Policy(Box::new(verdict)))
    }

    /// The circumstances if access had just been approved; none if no policy asks for approvals.
    fn approved(&self, state: &State, context: &Context, denied: &Verdict) -> Option<(Context, Id)> {
        let segment = denied.matched.first()?.segment;
        let asks = self.decider.indexes(state).policies.asks_for_approvals();
        asks.then(|| (context.with_approval(segment), segment))
    }

    /// Like [`Edge::judge_again`], once a connector is chosen. If nothing else has changed, checks only that connector.
    pub(crate) fn judge_before_dial(&self, session: &Session, state: &State) -> bool {
        let is_allowed = session.has_current_verdict(state.position(), self.ground.now_ms())
            && session.dialled.get().is_none()
            && self.resolved_request(session, state, &self.decider.indexes(state)).is_none()
            && carrier(session, session.segment(), state, &self.region).is_ok();
        !is_allowed && self.judge_again(session, state, false)
    }

    /// Re-evaluates a session, and cuts it if it is refused. Returns true if it was cut.
    pub(crate) fn judge_again(&self, session: &Session, state: &State, because_of_time: bool) -> bool {
        self.refusal(session, state, because_of_time).map(|code| session.cut_for(code)).is_some()
    }

    /// Re-evaluates a session, and returns the reason for which it must be cut.
    pub(crate) fn refusal(&self, session: &Session, state: &State, because_of_time: bool) -> Option<SessionCode> {
        Some(match self.judge(session, state) {
            Ok(verdict) => match carrier(session, verdict.segment, state, &self.region) {
                Ok(()) => {
                    verdict.segment.into_iter().for_each(|segment| session.set_segment(segment));
                    session.leg.judged.notify_one();
                    return None;
                }
                Err(code) => code,
            },
            Err(Refusal::Removed) => SessionCode::Drained,
            Err(Refusal::NoQuorum(NotOffline::Ended | NotOffline::ShutOut)) => SessionCode::ClosedByAdmin,
            Err(Refusal::NoQuorum(_)) => SessionCode::LeaseOver,
            Err(Refusal::Posture(lacking)) => {
                session.lacks(lacking.detail, lacking.remedy);
                SessionCode::Posture
            }
            Err(_) if because_of_time => SessionCode::Expired,
            Err(Refusal::Caller(SessionCode::Reauthenticate) | Refusal::OldLogin(..)) => SessionCode::Expired,
            Err(Refusal::Caller(code)) => code,
            Err(Refusal::Unapproved(_) | Refusal::NotPresented) => SessionCode::PolicyChanged,
            Err(Refusal::Policy(verdict)) => match verdict.reason {
                Reason::PrincipalUnknown
                | Reason::PrincipalInactive
                | Reason::PrincipalRevoked
                | Reason::DeviceRevoked
                | Reason::DeviceUnapproved
                | Reason::Restored => SessionCode::Revoked,
                _ => SessionCode::PolicyChanged,
            },
        })
    }
}

impl Edge {
    /// The circumstances of a device's user or of a workload who is connected to this broker.
    pub fn circumstances(&self, state: &State, end: Id) -> Option<Context> {
        let id = |(kind, id): (Kind, Id)| SpiffeId::new(self.anchors.trust_domain(), kind, &id.to_string()).ok();
        let gateways = state.gateways_of(end).into_iter().map(|gateway| (Kind::Gateway, gateway.id()));
        let ids = [(Kind::Client, end), (Kind::Workload, end)].into_iter().chain(gateways).filter_map(id);
        let mut attached = ids.flat_map(|id| self.ends.of(&id));
        let caller = attached.find_map(|attached| attached.caller.clone())?;
        Some(self.question(state, &caller))
    }

    /// The open sessions that another state would end.
    pub fn would_end(&self, after: &State) -> Vec<SessionInfo> {
        // With indexes of its own: that state's policy revision may later belong to other policies.
        let (decider, now_ms) = (Decider::new(), self.ground.now_ms());
        let ends = |session: &Session| {
            let context = session.caller.context(after, now_ms, &self.region, session.program.clone());
            let verdict = decider.decide(after, session.caller.principal, &session.endpoint, &context);
            let is_in_place = session.caller.is_in_place(&decider.indexes(after))
                && session.caller.is_presented(after, &session.endpoint)
                && (session.caller.token().is_none() || session.caller.check(after, now_ms).is_ok());
            let is_denied = self.decide_resolved(session, after, &decider.indexes(after)).is_some_and(|it| !it.allowed);
            !verdict.allowed
                || is_denied
                || self.would_lose_account(session, after, &decider.indexes(after))
                || !is_in_place
                || carrier(session, verdict.segment, after, &self.region).is_err()
        };
        self.sessions
            .all()
            .iter()
            // An attempt is among the sessions while it is being refused.
            .filter(|session| session.carried.load(Ordering::Acquire) && !session.cut.is_cancelled() && ends(session))
            .map(|session| SessionInfo::from(&**session))
            .collect()
    }
}

/// Checks that a session's connector serves the segment of its verdict, which may be a narrower one than before.
fn carrier(session: &Session, segment: Option<Id>, state: &State, region: &str) -> Result<(), SessionCode> {
    let Some(connector) = session.connector() else {
        // One is being chosen for the segment from before.
        let is_same = session.segment().is_none_or(|before| segment == Some(before));
        return if is_same { Ok(()) } else { Err(SessionCode::PolicyChanged) };
    };
    let segment = segment.and_then(|id| state.by_id::<Segment>(id));
    let is_served = if state.by_id::<Gateway>(connector).is_some() {
        segment.is_some_and(|segment| segment.connector_groups.is_empty())
    } else {
        let connector = state.by_id::<Connector>(connector).filter(|row| !row.revoked).ok_or(SessionCode::Revoked)?;
        // A keeper forwards nothing, so it may be anywhere.
        segment.is_some_and(|it| {
            serves(state, connector.group, &it)
                && session.caller.has_portal_inside(state, &it)
                && (it.admits(region) || session.leg.is_paused())
        })
    };
    if is_served { Ok(()) } else { Err(SessionCode::PolicyChanged) }
}

fn serves(state: &State, group: Option<Id>, segment: &Segment) -> bool {
    let is_admitted = |id| state.by_id::<ConnectorGroup>(id).is_some_and(|group| segment.admits(&group.region));
    group.is_some_and(|id| segment.connector_groups.contains(&id) && (segment.regions.is_empty() || is_admitted(id)))
}

/// How a user gets the login that a policy asks for.
pub(crate) fn how_to_log_in(needed: &StepUp) -> String {
    let methods = needed.methods.iter().map(|method| format!(" --method {method}"));
    let flags: String = methods.chain(needed.levels.iter().map(|level| format!(" --level {level}"))).collect();
    format!("selvedge client login{flags}")
}
