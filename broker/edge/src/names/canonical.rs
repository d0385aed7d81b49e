//! The canonical and reverse names of a private name, from which Kerberos derives the names of services.
//!
//! **Invariant:** a caller learns only names that exist for it.

use std::sync::Arc;
use std::time::Duration;

use selvedge_domain::name::Host;
use selvedge_domain::rows::Transport;
use selvedge_domain::segment::Endpoint;
use selvedge_domain::{Id, State};
use selvedge_proto::control::{Query, QueryAnswer, QueryOutcome, Record, RecordType};

use super::cache::{Key, Pending};
use super::query::{ask_groups, valid_state};
use super::resolve::reach;
use crate::Edge;
use crate::caller::standing::Caller;

/// How long the first lookup of an address waits for the CNAME chain, and the first reverse lookup for the name.
const CHAIN_WAIT: Duration = Duration::from_millis(250);
const REVERSE_WAIT: Duration = Duration::from_secs(1);
/// Names in one response; each costs a decision per port range.
const NAMES_MAX: usize = 8;

/// Starts to look up the CNAME chain of a name that exists for the caller.
pub(super) fn start_chain(edge: &Arc<Edge>, host: &Host, groups: &[Id]) -> Pending {
    start(edge, Key { groups: groups.to_vec(), name: host.to_string(), kind: RecordType::Cname }, CHAIN_WAIT)
}

/// The part of an alias's chain that the caller gets.
pub(super) fn visible_chain(edge: &Edge, caller: &Caller, alias: &Host, mut chain: Vec<String>) -> Vec<String> {
    let Some(state) = valid_state(edge, caller) else { return Vec::new() };
    let indexes = edge.decider.indexes(&state);
    // These may look up a CNAME's target themselves. Connections to the alias would then get the target's policy and ports.
    let may_follow = caller.resolver_of(&indexes).is_some()
        || caller.phone().is_some()
        || matches!(caller.platform.as_deref(), Some("macos" | "windows"));
    let access = |host: &Host| {
        let endpoint = Endpoint { host: host.clone(), port: 443, transport: Transport::Tcp };
        let segments: Vec<Id> = indexes.segments.considered(&endpoint).iter().map(|one| one.segment).collect();
        (segments, reach(edge, &state, caller, host).allowed)
    };
    chain.retain(|name| {
        let host = Host::Name(name.clone());
        host != *alias && is_visible(edge, &state, caller, &host) && (!may_follow || access(&host) == access(alias))
    });
    chain
}

/// The PTR records of a name's real address; none if the caller may not reach the name.
pub(super) async fn reverse(edge: &Arc<Edge>, caller: &Caller, host: Host) -> Option<QueryAnswer> {
    let allowed = reach(edge, &*valid_state(edge, caller)?, caller, &host).allowed;
    let groups: Vec<Id> = allowed.into_iter().flat_map(|(_, segment)| segment.connector_groups).collect();
    if groups.is_empty() {
        return None;
    }
    // A domain's own name stands for all its controllers, and a ticket is good only at the one that the caller has reached.
    let server = edge.sessions.address_in_use(caller, &host).map_or(host, Host::Address);
    let key = Key { groups, name: server.to_string(), kind: RecordType::Reverse };
    let mut names = start(edge, key, REVERSE_WAIT).names().await;
    let state = valid_state(edge, caller)?;
    names.retain(|name| is_visible(edge, &state, caller, &Host::Name(name.clone())));
    let records = names.iter().map(|name| Record { target: format!("{name}."), ..Record::default() }).collect();
    Some(QueryAnswer { outcome: QueryOutcome::Found.into(), records, ..QueryAnswer::default() })
}

fn start(edge: &Arc<Edge>, mut key: Key, wait: Duration) -> Pending {
    key.groups.sort_unstable();
    key.groups.dedup();
    edge.canonical.start(key.clone(), wait, look_up(edge.clone(), key))
}

/// None if no connector knows.
async fn look_up(edge: Arc<Edge>, key: Key) -> Option<Vec<String>> {
    let query = Query { name: key.name, r#type: key.kind.into(), ..Query::default() };
    let answer = ask_groups(&edge, &key.groups, query).await.filter(|it| it.outcome() != QueryOutcome::Failed)?;
    let name = |record: &Record| match Host::parse(&record.target) {
        Ok(Host::Name(name)) => Some(name),
        _ => None,
    };
    Some(answer.records.iter().filter_map(name).take(NAMES_MAX).collect())
}

fn is_visible(edge: &Edge, state: &State, caller: &Caller, host: &Host) -> bool {
    reach(edge, state, caller, host).segments().next().is_some()
}
