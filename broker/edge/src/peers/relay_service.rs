//! Serves other brokers' sessions: forwards dials and cuts to the connectors that are attached here.
//!
//! **Invariant:** a dial is forwarded only if this broker's own evaluation allows it, on a state that is at least as
//! new as the caller's.

use std::sync::Arc;
use std::time::Duration;

use selvedge_broker_core::overload::Work;
use selvedge_cluster::Caller;
use selvedge_domain::Id;
use selvedge_domain::name::Host;
use selvedge_domain::policy::{Context, Principal};
use selvedge_domain::rows::{Connector, Segment, Transport};
use selvedge_domain::segment::Endpoint;
use selvedge_proto::control::{Dial, QueryAnswer, SessionReport};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::relay::relay_server::RelayServer;
use selvedge_proto::relay::{
    BuildsReply, BuildsRequest, CheckRequest, CutReply, CutRequest, DialReply, DialRequest, QueryRequest, SoftState,
    relay_server,
};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Request, Response, Status};
use tracing::Instrument as _;

use crate::names::query;
use crate::session::enforce::Hook;
use crate::session::{checks, dial};
use crate::{Edge, ground, trace};

/// How long a relayed dial waits for this broker to apply the state that the caller decided on.
pub const POSITION_WAIT: Duration = Duration::from_secs(1);

/// The service on the peer listener.
pub struct RelayService(Hook);

impl RelayService {
    /// Creates the service for the peer listener, over the edge that the hook will have.
    pub fn new(hook: &Hook) -> RelayServer<Self> {
        RelayServer::new(Self(hook.clone()))
    }

    /// Returns the edge, if the node that the call claims is the one in the caller's certificate.
    fn edge<T>(&self, request: &Request<T>, claimed: u64) -> Result<&Arc<Edge>, Status> {
        if Caller::of(request)?.node != claimed {
            return Err(Status::permission_denied("the caller's node ID does not match its certificate"));
        }
        self.0.edge().ok_or_else(|| Status::unavailable("this broker is starting"))
    }
}

#[tonic::async_trait]
impl relay_server::Relay for RelayService {
    async fn dial(&self, request: Request<DialRequest>) -> Result<Response<DialReply>, Status> {
        let edge = self.edge(&request, request.get_ref().node)?;
        let request = request.into_inner();
        let span = tracing::debug_span!("relay.dial", caller = request.node, connector = request.connector);
        if let Some(dial) = &request.dial {
            trace::follow(&span, &dial.traceparent);
        }
        // Evaluating policy would occupy the peer listener's runtime for too long.
        let (edge, runtime) = (edge.clone(), edge.runtime.clone());
        let dial = async move { relayed(&edge, request).await };
        let dialled = AbortOnDropHandle::new(runtime.spawn(dial.instrument(span))).await;
        let reply = match dialled.unwrap_or(Err(SessionCode::Unavailable)) {
            Ok(reply) => reply,
            Err(code) => DialReply { code: code as u32, app_rtt_us: 0, ..Default::default() },
        };
        Ok(Response::new(reply))
    }

    async fn cut(&self, request: Request<CutRequest>) -> Result<Response<CutReply>, Status> {
        let edge = self.edge(&request, request.get_ref().node)?;
        let CutRequest { connector, cut, .. } = request.into_inner();
        let connector: Id = connector.parse().map_err(|_| Status::invalid_argument("connector"))?;
        let cut = cut.ok_or_else(|| Status::invalid_argument("cut"))?;
        Ok(Response::new(CutReply { confirmed: dial::cut_here(edge, connector, cut).await }))
    }

    async fn check(&self, request: Request<CheckRequest>) -> Result<Response<SessionReport>, Status> {
        let check = request.get_ref().check.clone().ok_or_else(|| Status::invalid_argument("check"))?;
        let edge = self.edge(&request, check.node)?;
        let connector: Id = request.get_ref().connector.parse().map_err(|_| Status::invalid_argument("connector"))?;
        let report = checks::ask_here(edge, connector, check).await;
        report.map(Response::new).ok_or_else(|| Status::unavailable("the connector is not responding"))
    }

    async fn query(&self, request: Request<QueryRequest>) -> Result<Response<QueryAnswer>, Status> {
        let edge = self.edge(&request, request.get_ref().node)?;
        let QueryRequest { connector, query, .. } = request.into_inner();
        let connector: Id = connector.parse().map_err(|_| Status::invalid_argument("connector"))?;
        let query = query.ok_or_else(|| Status::invalid_argument("query"))?;
        let unanswered = QueryAnswer { busy: true, ..QueryAnswer::default() };
        Ok(Response::new(query::ask_here(edge, connector, query).await.unwrap_or(unanswered)))
    }

    async fn builds(&self, request: Request<BuildsRequest>) -> Result<Response<BuildsReply>, Status> {
        let edge = self.edge(&request, request.get_ref().node)?.clone();
        // Raft's thread must not wait for the locks of ends and sessions.
        let page = tokio::task::spawn_blocking(move || super::fleet::own_page(&edge, request.get_ref()));
        page.await.map(Response::new).map_err(|error| Status::internal(error.to_string()))
    }

    async fn exchange(&self, request: Request<SoftState>) -> Result<Response<SoftState>, Status> {
        let node = request.get_ref().node;
        let edge = self.edge(&request, node)?.clone();
        // Raft's thread must not wait for the routing lock, and an answer that queued behind sessions might come too late.
        let answer = tokio::task::spawn_blocking(move || {
            edge.hear(request.into_inner(), None);
            edge.soft_state(node)
        });
        answer.await.map(Response::new).map_err(|error| Status::internal(error.to_string()))
    }
}

async fn relayed(edge: &Edge, request: DialRequest) -> Result<DialReply, SessionCode> {
    let mut asked = request.dial.ok_or(SessionCode::ProtocolError)?;
    asked.traceparent = trace::onward(&asked.traceparent);
    let position = request.position.map(|p| Id::new(p.epoch, p.seq)).ok_or(SessionCode::ProtocolError)?;
    // Decided at once: the other broker has queued it already, and may know another way to the connector.
    if asked.leg.as_ref().is_none_or(|leg| !leg.resumes) {
        let caller = request.principal.parse::<Principal>().ok();
        edge.overload.admit(Work::Session, caller).map_err(|_| SessionCode::Busy)?;
    }
    if !ground::applied(&*edge.ground, position, POSITION_WAIT).await || !edge.ground.lease_open() {
        return Err(SessionCode::Stale);
    }
    let connector: Id = request.connector.parse().map_err(|_| SessionCode::ProtocolError)?;
    allowed(edge, connector, &request.principal, &request.context, &asked)?;
    let end = edge.ends.connector(connector).ok_or_else(|| dial::absent(edge, connector))?;
    let answer = dial::ask_here(edge, &end, asked).await?;
    let selvedge_proto::control::DialAnswer { code, app_rtt_us, address, taken, blocked_by, .. } = answer;
    Ok(DialReply { code, app_rtt_us, address, taken, blocked_by })
}

/// Repeats the caller's evaluation, and checks that the connector serves the requested segment.
fn allowed(edge: &Edge, connector: Id, principal: &str, context: &[u8], asked: &Dial) -> Result<(), SessionCode> {
    let malformed = SessionCode::ProtocolError;
    let principal = principal.parse().ok().filter(|_| principal == asked.principal).ok_or(malformed)?;
    let endpoint = Endpoint {
        host: Host::parse(&asked.host).map_err(|_| malformed)?,
        port: u16::try_from(asked.port).map_err(|_| malformed)?,
        transport: Transport::try_from(asked.transport as i32).map_err(|_| malformed)?,
    };
    let context: Context = serde_json::from_slice(context).map_err(|_| malformed)?;
    let context = Context { now_ms: edge.ground.now_ms(), ..context };
    let state = edge.ground.state();
    let verdict = edge.decider.decide(&state, principal, &endpoint, &context);
    let segment = verdict.segment.filter(|_| verdict.allowed).and_then(|id| state.by_id::<Segment>(id));
    let group = state.by_id::<Connector>(connector).filter(|row| !row.revoked).and_then(|row| row.group);
    match (segment, group) {
        (Some(segment), Some(group)) if segment.connector_groups.contains(&group) => Ok(()),
        _ => {
            tracing::warn!(reason = verdict.reason.code(), "refused a connection request that another broker allowed");
            Err(SessionCode::Refused)
        }
    }
}
