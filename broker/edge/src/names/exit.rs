//! What clients ask about the internet: which exits they may use, DNS queries through one, and why a host is refused.
//!
//! **Invariant:** an exit resolves only names that the caller may reach through it, and assigns no pool address.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use selvedge_broker_audit::clipped;
use selvedge_domain::name::{Host, is_public, reversed};
use selvedge_domain::policy::{Reason, Verdict, sample_hosts};
use selvedge_domain::rows::{ConnectorGroup, Segment, Transport};
use selvedge_domain::segment::Endpoint;
use selvedge_domain::{Id, State, printable};
use selvedge_proto::control::from_broker::Message as Out;
use selvedge_proto::control::{Exit, Open, Query, QueryAnswer, QueryOutcome, Why};

use super::query::{ask_connector, ask_groups, valid_state};
use super::resolve::{PORTS_ASKED_MAX, is_within_limit, reach};
use crate::caller::standing::Caller;
use crate::registry::ends::End;
use crate::session::opens::Denial;
use crate::verdict::judge::{Refusal, how_to_log_in};
use crate::verdict::{approval, first_report};
use crate::{Edge, metrics};

/// The ports that are tried first for a name.
const WEB_PORTS: [u32; 2] = [443, 80];
/// Connectors that are asked, one after the other.
const CONNECTORS_MAX: usize = 2;
/// Programs send this query together with that for IPv4, which has the record of a refusal.
const AAAA: u32 = 28;

/// The exits that a client may use, now or after changing something; and until when that holds, in cluster time.
pub(crate) fn usable(edge: &Edge, end: &End, state: &State) -> (Vec<Exit>, u64) {
    let Some(caller) = end.caller.as_ref().filter(|it| it.behind.is_none()) else { return (Vec::new(), u64::MAX) };
    let mut recorded = BTreeMap::<String, bool>::new();
    let mut until_ms = u64::MAX;
    for (group, id) in edge.decider.indexes(state).segments.exits() {
        let (Some(row), Some(segment)) = (state.by_id::<ConnectorGroup>(group), state.by_id::<Segment>(id)) else {
            continue;
        };
        let caller = Caller { exit: Some(group), ..caller.clone() };
        for endpoint in sample_hosts(&segment).iter().flat_map(|host| endpoints(&segment, host)).take(PORTS_ASKED_MAX) {
            let outcome = edge.decide(state, &caller, &endpoint);
            let Some(verdict) = verdict_of(&outcome) else { continue };
            until_ms = until_ms.min(verdict.good_until_ms);
            if verdict.allowed && verdict.segment == Some(id) {
                *recorded.entry(row.name).or_default() |= !segment.hide_destinations;
                break;
            }
        }
    }
    (recorded.into_iter().map(|(group, records_destinations)| Exit { group, records_destinations }).collect(), until_ms)
}

/// Answers a `Query` with `exit`.
pub(crate) async fn resolve(edge: Arc<Edge>, end: Arc<End>, ask: Query) {
    let caller = end.caller.clone().map(|caller| caller.through_exit(&edge.ground.state(), &ask.exit));
    let is_admitted = is_within_limit(&edge, &end, caller.as_ref(), Instant::now()) && edge.ground.lease_open();
    let answer = match caller {
        _ if !is_admitted => QueryAnswer { busy: true, ..QueryAnswer::default() },
        Some(caller) => look_up(&edge, &end, &caller, &ask).await.unwrap_or_default(),
        None => QueryAnswer::default(),
    };
    metrics::query(match answer.outcome() {
        QueryOutcome::Found => "found",
        QueryOutcome::NoSuchName => "no_such_name",
        QueryOutcome::Failed => "failed",
    });
    end.send(Out::QueryAnswer(QueryAnswer { request: ask.request, ..answer }));
}

/// `None` if the caller is no longer valid, or there is no connector.
async fn look_up(edge: &Edge, end: &End, caller: &Caller, ask: &Query) -> Option<QueryAnswer> {
    let no_such_name = QueryAnswer { outcome: QueryOutcome::NoSuchName.into(), ..QueryAnswer::default() };
    let Ok(Host::Name(name)) = Host::parse(&ask.name) else { return Some(no_such_name) };
    let host = match reversed(&name) {
        Some(address) if !is_public(address) => return Some(no_such_name),
        Some(address) => Host::Address(address),
        None => Host::Name(name.clone()),
    };
    let is_refused = |_: &Caller| best(edge, &edge.ground.state(), caller, &host, None).1.is_err();
    first_report::await_report(edge, end, is_refused).await;
    let state = valid_state(edge, caller)?;
    let (Endpoint { port, transport, .. }, outcome) = best(edge, &state, caller, &host, None);
    let open = Open { host: host.to_string(), port: port.into(), transport: transport as u32, ..Open::default() };
    let denial = || Denial::new(edge, caller, &open, "", Instant::now()).ok().filter(|_| ask.dns_type != AAAA);
    if let Err(Refusal::Policy(verdict)) = &outcome {
        if let Some(denial) = denial() {
            denial.by_policy(&state, verdict).await;
        }
        return Some(no_such_name);
    }
    let query = Query { name, exit: ask.exit.clone(), dns_type: ask.dns_type, ..Query::default() };
    let answer = ask_exit(edge, &state, caller.exit?, query).await?;
    if let Some(denial) = denial().filter(|_| !answer.blocked_by.is_empty()) {
        denial.by_block_list(&state, &answer.blocked_by).await;
    }
    Some(answer)
}

/// `busy` if no connector has room for the query or answers in time, so that the client asks again.
async fn ask_exit(edge: &Edge, state: &State, group: Id, query: Query) -> Option<QueryAnswer> {
    edge.routing.await_return(state, &[group]).await;
    let mut answer = None;
    for connector in edge.routing.healthy(state, &[group], CONNECTORS_MAX) {
        let busy = || QueryAnswer { busy: true, ..QueryAnswer::default() };
        if answer.insert(ask_connector(edge, connector, query.clone()).await.unwrap_or_else(busy)).outcome()
            != QueryOutcome::Failed
        {
            break;
        }
    }
    answer
}

impl Edge {
    /// The block list on a connector of these groups that has a host, one of its aliases or one of its addresses.
    pub async fn block_list_with(&self, host: &Host, groups: &[Id]) -> Option<String> {
        let query = Query { name: host.to_string(), checks_block_lists: true, ..Query::default() };
        let list = clipped(&printable::line(&ask_groups(self, groups, query).await?.blocked_by));
        (!list.is_empty()).then_some(list)
    }
}

/// Explains a host that is behind the caller's exit, or on a block list. `None` leaves it to the usual explanation.
pub(super) async fn why(edge: &Edge, end: &End, ask: &Why) -> Option<String> {
    let (caller, host) = (end.caller.clone()?, Host::parse(&ask.host).ok()?);
    let state = valid_state(edge, &caller)?;
    let blocked = async |groups: &[Id]| {
        Some(format!(
            "a policy allows it, but it is on the block list `{}`",
            edge.block_list_with(&host, groups).await?
        ))
    };
    if ask.exit.is_empty() {
        let allowed = reach(edge, &state, &caller, &host).allowed.into_iter().map(|(_, segment)| segment);
        return blocked(&allowed.into_iter().find(|segment| segment.internet)?.connector_groups).await;
    }
    let (caller, exit) = (caller.through_exit(&state, &ask.exit), clipped(&ask.exit));
    // Without a port, users mean the site, whatever else is open there.
    let is_site_denied =
        matches!(best(edge, &state, &caller, &host, Some(443)).1, Err(Refusal::Policy(it)) if is_forbidden(&it));
    let port = u16::try_from(ask.port).ok().filter(|_| !ask.any_port || is_site_denied);
    Some(match best(edge, &state, &caller, &host, port).1 {
        Ok(_) if !edge.routing.any_healthy(&state, caller.exit.as_slice()) => {
            format!("you may use it through the exit `{exit}`, but that has no connector now")
        }
        Ok(_) => {
            blocked(caller.exit.as_slice()).await.unwrap_or_else(|| format!("you may use it through the exit `{exit}`"))
        }
        Err(Refusal::OldLogin(_, needed)) => {
            format!("you may use it after you sign in again (`{}`)", how_to_log_in(&needed))
        }
        Err(Refusal::Posture(lacking)) => {
            format!("you may use it once this device passes its posture check: {}", lacking.remedy)
        }
        Err(Refusal::Unapproved(it)) => {
            format!(
                "an owner must approve access first: {}",
                approval::remedy(&state, &caller, it.segment, &host.to_string())
            )
        }
        Err(Refusal::Policy(verdict)) if is_forbidden(&verdict) => {
            format!("a policy denies it through the exit `{exit}`")
        }
        Err(_) => format!("no policy allows it through the exit `{exit}`"),
    })
}

fn is_forbidden(verdict: &Verdict) -> bool {
    matches!(verdict.reason, Reason::Forbidden { .. })
}

/// The most favourable outcome for a host: at one TCP port, or at those of the caller's exit.
fn best(
    edge: &Edge,
    state: &State,
    caller: &Caller,
    host: &Host,
    port: Option<u16>,
) -> (Endpoint, Result<Verdict, Refusal>) {
    let first = Endpoint { host: host.clone(), port: port.unwrap_or(443), transport: Transport::Tcp };
    let mut best = (first.clone(), edge.decide(state, caller, &first));
    if port.is_some() || best.1.is_ok() {
        return best;
    }
    let segments = edge.exit_segments(state, caller);
    for endpoint in segments.iter().flat_map(|segment| endpoints(segment, host)).take(PORTS_ASKED_MAX) {
        match edge.decide(state, caller, &endpoint) {
            Ok(verdict) => return (endpoint, Ok(verdict)),
            Err(Refusal::Policy(_)) => {}
            curable => best = (endpoint, curable),
        }
    }
    best
}

/// The web's ports, where the segment has them, and the first of each of its ranges.
fn endpoints<'a>(segment: &'a Segment, host: &'a Host) -> impl Iterator<Item = Endpoint> + 'a {
    segment.ports.iter().flat_map(move |range| {
        let ports =
            WEB_PORTS.into_iter().filter(|port| (range.first + 1..=range.last).contains(port)).chain([range.first]);
        ports.filter_map(move |port| {
            Some(Endpoint { host: host.clone(), port: port.try_into().ok()?, transport: range.transport() })
        })
    })
}

/// The verdict, after the caller has done what a refusal asks for.
fn verdict_of(outcome: &Result<Verdict, Refusal>) -> Option<&Verdict> {
    match outcome {
        Ok(verdict) => Some(verdict),
        Err(Refusal::Policy(verdict) | Refusal::OldLogin(verdict, _)) => Some(verdict),
        Err(Refusal::Posture(lacking)) => Some(&lacking.verdict),
        Err(Refusal::Unapproved(unapproved)) => Some(&unapproved.verdict),
        Err(Refusal::Caller(_) | Refusal::NotPresented | Refusal::Removed | Refusal::NoQuorum(_)) => None,
    }
}
