//! Pings: a connector sends one for a caller who could open a session with some port of the host.
//!
//! **Invariant:** the caller learns only whether the host replied, and only if policy still allows it then, at that address.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use selvedge_broker_audit::{NameUnknown, Record, clipped};
use selvedge_domain::Id;
use selvedge_domain::name::Host;
use selvedge_domain::policy::Principal;
use selvedge_domain::rows::{ConnectorGroup, Segment, Transport};
use selvedge_domain::segment::Endpoint;
use selvedge_proto::control::from_broker::Message as Out;
use selvedge_proto::control::{Echo, Open, Query, QueryAnswer, QueryOutcome};
use selvedge_proto::frame::SessionCode;

use super::query::ask_connector;
use super::resolve::{PORTS_ASKED_MAX, await_report};
use crate::caller::standing::Caller;
use crate::registry::ends::End;
use crate::registry::sessions::{DeniedAddress, Resolved, Session};
use crate::session::opens::Denial;
use crate::verdict::judge::Refusal;
use crate::{Edge, metrics, trace};

/// Pings of one caller.
const PINGS_PER_SECOND_MAX: u32 = 20;
/// Connectors that are asked, one after the other, until one can send the ping.
const CONNECTORS_MAX: usize = 2;
/// As long as a connector waits for a host, so that a denied one looks like one that is down.
const SILENCE_FLOOR: Duration = Duration::from_millis(1_200);
/// How long one record stands for further pings with the same caller, host and verdict.
const RECORD_INTERVAL: Duration = Duration::from_secs(60);
/// Records that are remembered; beyond that, all are forgotten.
const RECORDED_MAX: usize = 65_536;

/// The device or gateway, the principal, the host, and whether the ping was allowed.
type Key = (Id, Principal, String, bool);

/// When pings were last recorded.
#[derive(Default)]
pub(crate) struct Recorded(Mutex<HashMap<Key, Instant>>);

impl Recorded {
    fn is_due(&self, key: &Key) -> bool {
        self.0.lock().get(key).is_none_or(|at| at.elapsed() >= RECORD_INTERVAL)
    }

    fn note(&self, key: Key) {
        let mut recorded = self.0.lock();
        if recorded.len() >= RECORDED_MAX {
            recorded.clear();
        }
        recorded.insert(key, Instant::now());
    }
}

/// Answers a `Query` with `echo`.
pub(crate) async fn answer(edge: Arc<Edge>, end: Arc<End>, ask: Query) {
    let begun = Instant::now();
    let caller = edge.lookup_caller(&end, &ask.source, &ask.grant);
    let mut busy = end.pings.take(edge.account(caller.as_ref()), begun, PINGS_PER_SECOND_MAX).is_err();
    let mut outcome = QueryOutcome::NoSuchName;
    if busy {
        metrics::limited("pings");
    } else if !edge.admits_lookup(caller.as_ref()) {
        busy = true;
    } else if let Some((caller, host)) = caller.zip(Host::parse(&ask.name).ok()) {
        await_report(&edge, &end, Some(host.clone())).await;
        let forwarded = ask.echo.map(|echo| clipped(&echo.forwarded)).filter(|name| !name.is_empty());
        let presenter = caller.phone().unwrap_or(end.subject);
        let ping = Ping { edge: &edge, presenter, caller: Caller { forwarded, ..caller }, host };
        match ping.send().await {
            Some(known) => outcome = known,
            None => tokio::time::sleep_until((begun + SILENCE_FLOOR).into()).await,
        }
    }
    end.send(Out::QueryAnswer(QueryAnswer {
        request: ask.request,
        outcome: outcome.into(),
        busy,
        ..QueryAnswer::default()
    }));
}

struct Ping<'a> {
    edge: &'a Edge,
    presenter: Id,
    caller: Caller,
    host: Host,
}

impl Ping<'_> {
    /// `None` if the host is denied or silent.
    async fn send(&self) -> Option<QueryOutcome> {
        let edge = self.edge;
        let segment = self.authorise(None).await?;
        let mut groups = segment.connector_groups.clone();
        groups.retain(|id| {
            let group = edge.ground.state().by_id::<ConnectorGroup>(*id);
            group.is_some_and(|group| segment.admits(&group.region))
        });
        if edge.pinged.is_due(&self.key(true)) {
            let party = self.caller.party(&edge.ground.state());
            let record = Record::HostPinged(NameUnknown { party, host: self.host.to_string() });
            edge.audit.append_durable(&record).await.ok()?;
            edge.pinged.note(self.key(true));
        }
        edge.routing.await_return(&edge.ground.state(), &groups).await;
        let connectors = edge.routing.healthy(&edge.ground.state(), &groups, CONNECTORS_MAX);
        let mut outcome = None;
        for connector in connectors {
            let query = Query { name: self.host.to_string(), echo: Some(Echo::default()), ..Query::default() };
            let Some(answer) = ask_connector(edge, connector, query).await.filter(|it| !it.busy) else { continue };
            if answer.outcome() == QueryOutcome::Failed {
                outcome = Some(QueryOutcome::Failed);
                continue;
            }
            let address = answer.records.first()?.target.parse().ok()?;
            return self.authorise(Some(address)).await.map(|_| QueryOutcome::Found);
        }
        outcome
    }

    /// The application in which a session would be admitted. Records a refusal as that of the first port.
    async fn authorise(&self, address: Option<IpAddr>) -> Option<Segment> {
        let edge = self.edge;
        edge.ground.lease_open().then_some(())?;
        let state = edge.ground.state();
        let mut first_refusal = None;
        for endpoint in self.endpoints() {
            let now_ms = edge.ground.now_ms();
            let session = Session::new(0, self.caller.clone(), endpoint.clone(), self.program(), now_ms, String::new());
            *session.resolved.lock() = address.map(Resolved::Address);
            match edge.judge(&session, &state) {
                Ok(verdict) => return state.by_id::<Segment>(verdict.segment?).filter(|it| !it.internet),
                Err(refusal) => first_refusal = first_refusal.or(Some((endpoint, refusal))),
            }
        }
        let (endpoint, refusal) = first_refusal?;
        if edge.pinged.is_due(&self.key(false)) {
            edge.pinged.note(self.key(false));
            self.record_refusal(&endpoint, refusal, address).await;
        }
        None
    }

    /// The first port of each range that private applications list for the host.
    fn endpoints(&self) -> Vec<Endpoint> {
        let state = self.edge.ground.state();
        let at = |port, transport| Endpoint { host: self.host.clone(), port, transport };
        let considered = self.edge.decider.indexes(&state).segments.considered(&at(443, Transport::Tcp));
        let segments = considered.iter().filter_map(|one| state.by_id::<Segment>(one.segment));
        let ranges = segments.filter(|it| !it.internet).flat_map(|it| it.ports).take(PORTS_ASKED_MAX);
        ranges.filter_map(|range| Some(at(u16::try_from(range.first).ok()?, range.transport()))).collect()
    }

    async fn record_refusal(&self, endpoint: &Endpoint, refusal: Refusal, address: Option<IpAddr>) {
        let Self { edge, caller, .. } = self;
        let open = Open {
            host: self.host.to_string(),
            port: endpoint.port.into(),
            transport: endpoint.transport as u32,
            claimed: self.program().map(|program| ("program".to_owned(), program)).into_iter().collect(),
            ..Open::default()
        };
        let Ok(denial) = Denial::new(edge, caller, &open, &trace::accept(""), Instant::now()) else { return };
        let reason = match refusal {
            Refusal::Policy(verdict) => {
                let state = edge.ground.state();
                let mut context = caller.context(&state, verdict.at_ms, &edge.region, self.program());
                context.resolved = address;
                let inputs = edge.inputs_of(&state, caller.principal, &context);
                let detail = address.map_or_else(|| "ping".to_owned(), |address| format!("ping to {address}"));
                denial.by_address(&state, &DeniedAddress { verdict: *verdict, detail, inputs }).await;
                return;
            }
            Refusal::Caller(code) => code.as_str(),
            Refusal::OldLogin(..) => SessionCode::Reauthenticate.as_str(),
            Refusal::Unapproved(_) => SessionCode::Approval.as_str(),
            Refusal::Posture(_) => SessionCode::Posture.as_str(),
            Refusal::NotPresented | Refusal::Removed | Refusal::NoQuorum(_) => return,
        };
        denial.no_such_name(reason).await;
    }

    /// The program that policies see. Behind a gateway it is always unknown.
    fn program(&self) -> Option<String> {
        self.caller.behind.is_none().then(|| "ping".to_owned())
    }

    fn key(&self, is_allowed: bool) -> Key {
        (self.presenter, self.caller.counted_as(), self.host.to_string(), is_allowed)
    }
}
