//! Applies restrictions and allotted networks to the address that a session's name resolves to.

use std::net::IpAddr;

use selvedge_broker_core::decision::Indexes;
use selvedge_domain::State;
use selvedge_domain::name::Host;
use selvedge_domain::policy::{self, Fact, Principal, Request, Verdict};
use selvedge_proto::control::DialAnswer;
use selvedge_proto::frame::SessionCode;

use crate::Edge;
use crate::registry::sessions::{DeniedAddress, Resolved, Session};

impl Edge {
    /// Takes the address that a connector has connected to, and cuts the session if a policy denies that.
    pub(crate) fn judge_resolved(&self, session: &Session, answer: DialAnswer) -> Result<(), SessionCode> {
        let address: Option<IpAddr> = answer.address.parse().ok();
        // Stored before the state is read, so that a change that is not in this state finds it.
        *session.resolved.lock() = Some(address.map_or(Resolved::Unknown, Resolved::Address));
        let state = self.ground.state();
        let indexes = self.decider.indexes(&state);
        let Some(request) = self.resolved_request(session, &state, &indexes) else { return Ok(()) };
        let verdict = policy::decide(&state, &indexes.segments, &indexes.policies, &request);
        if verdict.allowed {
            // Also notes how long this verdict is valid.
            return if self.judge_again(session, &state, false) { Err(SessionCode::Refused) } else { Ok(()) };
        }
        let address = address.map_or("an address that its connector did not report".to_owned(), |it| it.to_string());
        let cause = verdict.same_server_cause().map(|cause| format!(": {cause}")).unwrap_or_default();
        let detail = format!("the name resolves to {address}{cause}");
        let inputs = self.inputs_of(&state, request.principal, &request.context);
        let _ = session.denied_address.set(Box::new(DeniedAddress { verdict, detail, inputs }));
        session.cut_for(SessionCode::Refused);
        Err(SessionCode::Refused)
    }

    /// Returns true if no address would be denied. The session is then judged as if it could have any, until it has one.
    pub(crate) fn admit_any_address(&self, session: &Session) -> bool {
        let state = self.ground.state();
        let indexes = self.decider.indexes(&state);
        let request = self.request_for(session, Some(Resolved::Unknown), &state, &indexes);
        // Only the connector's response shows whether this is a restricted server.
        let is_allowed = !is_user_egress(session, &indexes)
            && (matches!(session.endpoint.host, Host::Address(_))
                || !policy::may_be_restricted_server(&indexes.segments, &indexes.policies, &session.endpoint, None))
            && request.is_none_or(|it| policy::decide(&state, &indexes.segments, &indexes.policies, &it).allowed);
        *session.resolved.lock() = is_allowed.then_some(Resolved::Unknown);
        is_allowed
    }

    /// The verdict with the session's address; none if it has none yet, or it cannot matter.
    pub(crate) fn decide_resolved(&self, session: &Session, state: &State, indexes: &Indexes) -> Option<Verdict> {
        let request = self.resolved_request(session, state, indexes)?;
        Some(policy::decide(state, &indexes.segments, &indexes.policies, &request))
    }

    pub(super) fn resolved_request(&self, session: &Session, state: &State, indexes: &Indexes) -> Option<Request> {
        let resolved = *session.resolved.lock();
        self.request_for(session, resolved, state, indexes)
    }

    fn request_for(
        &self,
        session: &Session,
        resolved: Option<Resolved>,
        state: &State,
        indexes: &Indexes,
    ) -> Option<Request> {
        let (endpoint, segments) = (&session.endpoint, &indexes.segments);
        if matches!(endpoint.host, Host::Address(_)) {
            return None;
        }
        let at_gateway = session.dialled.get().and_then(|dialled| match dialled.host {
            Host::Address(address) => Some(Resolved::Address(address)),
            Host::Name(_) => None,
        });
        let resolved = resolved.or(at_gateway)?;
        let matched = segments.matched(endpoint);
        let covering = match resolved {
            Resolved::Address(address) => segments.covering(endpoint, &Host::Address(address.to_canonical()), &matched),
            Resolved::Unknown => segments.covering_any_address(endpoint, &matched),
        };
        let is_confined = matched.first().is_some_and(|first| !first.confined_to.is_empty());
        let address = if let Resolved::Address(address) = resolved { Some(address) } else { None };
        let is_restricted = || policy::may_be_restricted_server(segments, &indexes.policies, endpoint, address);
        if covering.is_empty() && !is_confined && !is_restricted() && !is_user_egress(session, indexes) {
            return None;
        }
        let mut context =
            session.caller.context(state, self.ground.now_ms(), self.region_of(session), session.program.clone());
        match resolved {
            Resolved::Address(address) => context.resolved = Some(address),
            Resolved::Unknown => drop(context.unknown.insert(Fact::Address)),
        }
        Some(Request { principal: session.caller.principal, endpoint: endpoint.clone(), context })
    }
}

/// Returns true for a session to the internet whose address must not be a private application's.
fn is_user_egress(session: &Session, indexes: &Indexes) -> bool {
    let is_internet = || indexes.segments.matched(&session.endpoint).first().is_some_and(|first| first.internet);
    session.caller.exit.is_some() || (matches!(session.caller.principal, Principal::User(_)) && is_internet())
}
