//! SRV, TXT and PTR records of private names: a connector looks them up, and the caller gets those that it may see.
//!
//! **Invariant:** a name has records only for callers who may reach it, and no record points to a name that does not
//! exist for the caller.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use selvedge_broker_core::routing::Via;
use selvedge_domain::name::{Host, reversed};
use selvedge_domain::rows::Transport;
use selvedge_domain::segment::Endpoint;
use selvedge_domain::{Id, State};
use selvedge_proto::control::from_broker::Message as Out;
use selvedge_proto::control::{Query, QueryAnswer, QueryOutcome, Record, RecordType};
use selvedge_proto::relay::QueryRequest;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::{canonical, resolve};
use crate::caller::standing::Caller;
use crate::limits::REFUSAL_FLOOR;
use crate::registry::ends::End;
use crate::verdict::judge::Refusal;
use crate::{Edge, metrics};

/// How long a connector has to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Connectors that are asked, one after the other.
const CONNECTORS_MAX: usize = 2;
/// Unanswered queries at one connector; further ones fail. Well below its control stream's queue, so that queries cannot
/// get that stream closed.
const WAITING_MAX: usize = 64;
/// Records in one answer; each costs a decision.
const RECORDS_MAX: usize = 64;
/// PTR records in one answer; each costs a decision per port range.
const POINTERS_MAX: usize = 4;

/// Pings are numbered from here and counted apart, so that waiting for dead hosts cannot crowd out DNS queries.
pub(crate) const FIRST_PING: u64 = 1 << 63;

/// Unanswered queries, by connector and number.
#[derive(Default)]
pub(crate) struct Queries {
    next: AtomicU64,
    waiting: Mutex<BTreeMap<(Id, u64), oneshot::Sender<QueryAnswer>>>,
}

impl Queries {
    pub(crate) fn for_pings() -> Self {
        Self { next: FIRST_PING.into(), ..Self::default() }
    }

    /// Delivers an answer. It counts only if it comes from the connector that was asked.
    pub(crate) fn answered(&self, connector: Id, answer: QueryAnswer) {
        if let Some(waiting) = self.waiting.lock().remove(&(connector, answer.request)) {
            // The caller may have given up.
            let _ = waiting.send(answer);
        }
    }

    fn expect(&self, connector: Id, waiting_max: usize) -> Option<(u64, oneshot::Receiver<QueryAnswer>)> {
        let mut waiting = self.waiting.lock();
        waiting.retain(|_, sender| !sender.is_closed());
        if waiting.range((connector, 0)..=(connector, u64::MAX)).count() >= waiting_max {
            metrics::limited("queries");
            return None;
        }
        let (request, (sender, answer)) = (self.next.fetch_add(1, Ordering::Relaxed), oneshot::channel());
        waiting.insert((connector, request), sender);
        Some((request, answer))
    }
}

/// Answers a client's `Query`.
pub(crate) async fn answer(edge: Arc<Edge>, end: Arc<End>, ask: Query) {
    let begun = Instant::now();
    let caller = edge.lookup_caller(&end, &ask.source, &ask.grant);
    let busy = QueryAnswer { busy: true, ..QueryAnswer::default() };
    let answer = if resolve::is_within_limit(&edge, &end, caller.as_ref(), begun) {
        let no_such_name = QueryAnswer { outcome: QueryOutcome::NoSuchName.into(), ..QueryAnswer::default() };
        resolve::await_report(&edge, &end, subjects(&ask.name)).await;
        look_up(&edge, caller.clone(), &ask).await.unwrap_or_else(|| {
            let caller = caller.map(|caller| edge.asker(caller, subjects(&ask.name)));
            if resolve::needs_lease(&edge, caller.as_ref(), subjects(&ask.name)) { busy } else { no_such_name }
        })
    } else {
        busy
    };
    metrics::query(match answer.outcome() {
        QueryOutcome::Found => "found",
        QueryOutcome::NoSuchName => "no_such_name",
        QueryOutcome::Failed => "failed",
    });
    if answer.outcome() != QueryOutcome::Found {
        tokio::time::sleep_until((begun + REFUSAL_FLOOR).into()).await;
    }
    end.send(Out::QueryAnswer(QueryAnswer { request: ask.request, ..answer }));
}

/// `None` if the name does not exist for the caller.
async fn look_up(edge: &Arc<Edge>, caller: Option<Caller>, ask: &Query) -> Option<QueryAnswer> {
    let Host::Name(name) = Host::parse(&ask.name).ok()? else { return None };
    if matches!(ask.r#type(), RecordType::A | RecordType::Cname) {
        return None;
    }
    let caller = &edge.asker(caller?, subjects(&name));
    if ask.r#type() == RecordType::Reverse {
        return canonical::reverse(edge, caller, Host::Name(name)).await;
    }
    let groups = {
        let state = valid_state(edge, caller)?;
        let groups = |host: Host| -> Vec<Id> {
            let reach = resolve::reach(edge, &state, caller, &host);
            reach.allowed.into_iter().flat_map(|(_, segment)| segment.connector_groups).collect()
        };
        subjects(&name).map(groups).find(|groups| !groups.is_empty())?
    };
    let query = Query { name: name.clone(), r#type: ask.r#type, ..Query::default() };
    let mut answer = QueryAnswer { busy: false, ..ask_groups(edge, &groups, query).await? };
    let state = valid_state(edge, caller)?;
    answer.records.truncate(if ask.r#type() == RecordType::Ptr { POINTERS_MAX } else { RECORDS_MAX });
    answer.records.retain(|record| is_visible(edge, &state, caller, ask, record));
    // Without the right to see a record, the caller cannot tell whether there is one.
    let is_empty = answer.records.is_empty() && answer.outcome() != QueryOutcome::Failed;
    if is_empty && !resolve::reach(edge, &state, caller, &Host::Name(name)).allowed.is_empty() {
        answer.set_outcome(QueryOutcome::Found);
    } else if is_empty {
        return None;
    }
    Some(answer)
}

pub(super) fn valid_state(edge: &Edge, caller: &Caller) -> Option<Arc<State>> {
    let state = edge.ground.state();
    (edge.ground.lease_open() && edge.check_caller(caller, &state).is_ok()).then_some(state)
}

/// What a name is about: itself, the domain of a service (`corp.example` for `_ldap._tcp.dc._msdcs.corp.example`), or an
/// address.
fn subjects(name: &str) -> impl Iterator<Item = Host> {
    let labels: Vec<&str> = name.split('.').collect();
    let service = labels.iter().rposition(|label| label.starts_with('_'));
    let domain = service.and_then(|at| Host::parse(&labels[at + 1..].join(".")).ok());
    [Some(Host::Name(name.to_owned())), domain, reversed(name).map(Host::Address)].into_iter().flatten()
}

fn is_visible(edge: &Edge, state: &State, caller: &Caller, ask: &Query, record: &Record) -> bool {
    match (ask.r#type(), Host::parse(&record.target), u16::try_from(record.port)) {
        (RecordType::Txt, ..) => record.target.is_empty(),
        (RecordType::Ptr, Ok(host), _) => resolve::reach(edge, state, caller, &host).segments().next().is_some(),
        (RecordType::Srv, Ok(host), Ok(port)) => {
            let is_udp = ask.name.split('.').nth(1).is_some_and(|label| label.eq_ignore_ascii_case("_udp"));
            let transport = if is_udp { Transport::Udp } else { Transport::Tcp };
            let verdict = edge.decide(state, caller, &Endpoint { host, port, transport });
            !matches!(verdict, Err(Refusal::Policy(_) | Refusal::Caller(_) | Refusal::Removed))
        }
        _ => false,
    }
}

/// Asks connectors of these groups until one succeeds; none if there is no connector.
pub(super) async fn ask_groups(edge: &Edge, groups: &[Id], query: Query) -> Option<QueryAnswer> {
    edge.routing.await_return(&edge.ground.state(), groups).await;
    let connectors = edge.routing.healthy(&edge.ground.state(), groups, CONNECTORS_MAX);
    let mut answer = None;
    for connector in connectors {
        let answered = answer.insert(ask_connector(edge, connector, query.clone()).await.unwrap_or_default());
        if answered.outcome() != QueryOutcome::Failed {
            break;
        }
    }
    answer
}

pub(super) async fn ask_connector(edge: &Edge, connector: Id, query: Query) -> Option<QueryAnswer> {
    match edge.routing.via(connector)? {
        Via::Here => ask_here(edge, connector, query).await,
        Via::Broker(node) => {
            let request =
                QueryRequest { node: edge.ground.node(), connector: connector.to_string(), query: Some(query) };
            let mut relay = edge.ground.relay(node)?;
            Some(timeout(ANSWER_TIMEOUT, relay.query(request)).await.ok()?.ok()?.into_inner())
        }
    }
}

/// Sends a query to a connector that is attached here, and waits for its answer.
pub(crate) async fn ask_here(edge: &Edge, connector: Id, query: Query) -> Option<QueryAnswer> {
    let end = edge.ends.connector(connector)?;
    // Anybody can make up names under a wildcard. That must leave room for records, without which nobody logs in to a domain.
    let waiting_max = match query.r#type() {
        _ if query.echo.is_some() => WAITING_MAX / 2,
        _ if !query.exit.is_empty() && !end.is_exit() => {
            return Some(QueryAnswer::default());
        }
        _ if !query.exit.is_empty() => WAITING_MAX * 3 / 4,
        RecordType::A => WAITING_MAX * 3 / 4,
        // Lookups succeed without these, so they give way first.
        RecordType::Cname | RecordType::Reverse => WAITING_MAX / 4,
        _ => WAITING_MAX,
    };
    let queries = if query.echo.is_some() { &edge.pings } else { &edge.queries };
    let (request, answer) = queries.expect(connector, waiting_max)?;
    end.send(Out::Query(Query { request, ..query })).then_some(())?;
    timeout(ANSWER_TIMEOUT, answer).await.ok()?.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_about_itself_and_the_domain_or_address_in_it() {
        let about = |name| subjects(name).skip(1).map(|host| host.to_string()).collect::<Vec<_>>();
        assert_eq!(about("_ldap._tcp.dc._msdcs.corp.example"), ["corp.example"]);
        assert_eq!(about("4.3.2.10.in-addr.arpa"), ["10.2.3.4"]);
        assert!(about("a.corp.example").is_empty() && about("a._tcp").is_empty());
    }

    #[test]
    fn a_connector_gets_a_limited_number_of_queries_at_a_time() {
        let (queries, connector) = (Queries::default(), Id::new(1, 1));
        let mut waiting: Vec<_> = (0..WAITING_MAX).map(|_| queries.expect(connector, WAITING_MAX).unwrap()).collect();
        assert!(queries.expect(connector, WAITING_MAX).is_none());
        assert!(queries.expect(Id::new(1, 2), WAITING_MAX).is_some());
        let (request, mut answer) = waiting.remove(0);
        queries.answered(Id::new(1, 2), QueryAnswer { request, ..QueryAnswer::default() });
        assert!(answer.try_recv().is_err(), "another connector cannot answer");
        drop(answer);
        assert!(queries.expect(connector, WAITING_MAX).is_some());
    }
}
