//! The list of applications that a user may use.
//!
//! **Invariant:** it has only what `why` would tell the same user about each of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use selvedge_broker_core::overload::Work;
use selvedge_domain::name::{Host, Pattern};
use selvedge_domain::rows::{PortRange, Segment, Transport};
use selvedge_domain::segment::parse_network;
use selvedge_proto::control::from_broker::Message as Out;
use selvedge_proto::control::{Catalogue, CatalogueEntry, WhyAnswer};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::reachable::{ANY_LABEL, own_address};
use super::resolve::{Reach, is_within_limit, reach, reach_offline};
use crate::Edge;
use crate::caller::standing::Caller;
use crate::registry::ends::End;
use crate::verdict::first_report;

/// Most entries in a list, and ports in an entry.
const ENTRIES_MAX: usize = 500;
const PORTS_MAX: usize = 8;
/// Time limit for making a list. Each host costs a decision for each of its port ranges.
const WORK_MAX: Duration = Duration::from_secs(1);
/// How long a question waits for its turn.
const TURN_TIMEOUT: Duration = Duration::from_secs(3);

/// What users read if they exceed their own rate limit.
pub(super) const RATE_LIMITED: &str = "too many requests: try again in a moment";
/// What they read if the broker has no capacity for their request.
pub(super) const OVERLOADED: &str =
    "the broker is overloaded: try again in a few seconds, and tell your administrator if it keeps happening";

/// Answers a `Why` that asks for the list.
pub(super) async fn answer(edge: Arc<Edge>, end: Arc<End>, request: u64) {
    let answer = match list(&edge, &end).await {
        Ok(catalogue) => WhyAnswer { request, catalogue: Some(catalogue), ..WhyAnswer::default() },
        Err(reason) => WhyAnswer { request, text: reason.to_owned(), catalogue: None },
    };
    end.send(Out::WhyAnswer(answer));
}

async fn list(edge: &Arc<Edge>, end: &End) -> Result<Catalogue, &'static str> {
    // One list at a time, so that lists never take more than one core.
    static TURN: Semaphore = Semaphore::const_new(1);
    if !is_within_limit(edge, end, None, Instant::now()) {
        return Err(RATE_LIMITED);
    }
    if edge.overload.admit(Work::List, end.subject).is_err() {
        return Err(OVERLOADED);
    }
    first_report::await_report(edge, end, |_| true).await;
    let is_valid = |caller: &Caller| caller.behind.is_none() && edge.check_caller(caller, &edge.ground.state()).is_ok();
    let caller = end.caller.clone().filter(is_valid).ok_or("this device is not signed in")?;
    if !edge.ground.lease_open() && !edge.is_offline() {
        return Err("this broker has lost contact with the cluster");
    }
    // An end has one place in the queue, however often it asks.
    let turns = async { (end.listing.lock().await, TURN.acquire().await) };
    let (edge, Ok((_own, Ok(turn)))) = (edge.clone(), timeout(TURN_TIMEOUT, turns).await) else {
        return Err(OVERLOADED);
    };
    let work = move || {
        let _turn = turn;
        of(&edge, &caller)
    };
    tokio::task::spawn_blocking(work).await.map_err(|_| "the broker failed to list applications: try again")
}

fn of(edge: &Edge, caller: &Caller) -> Catalogue {
    let (state, begun) = (edge.ground.state(), Instant::now());
    let mut segments: Vec<Segment> = state.rows::<Segment>().filter(Segment::is_for_clients).collect();
    segments.sort_by(|a, b| a.name.cmp(&b.name));
    let networks_of = |segment: &Segment| -> Vec<_> {
        segment.networks.iter().filter_map(|text| Some(parse_network(text)?.trunc())).collect()
    };
    let networks: BTreeSet<_> = segments.iter().flat_map(networks_of).collect();
    let mut catalogue = Catalogue::default();
    let reach = if edge.ground.lease_open() { reach } else { reach_offline };
    for segment in &segments {
        let names = segment.hosts.iter().filter_map(|text| match Pattern::parse(text).ok()? {
            Pattern::Exact(name) => Some((text.clone(), Host::Name(name))),
            Pattern::Below(domain) => Some((text.clone(), Host::Name(format!("{ANY_LABEL}.{domain}")))),
        });
        let addresses =
            networks_of(segment).into_iter().map(|it| (it.to_string(), Host::Address(own_address(it, &networks))));
        for (text, host) in names.chain(addresses) {
            if catalogue.entries.len() >= ENTRIES_MAX || begun.elapsed() > WORK_MAX {
                return Catalogue { is_partial: true, ..catalogue };
            }
            catalogue.entries.extend(entries(segment, &text, &reach(edge, &state, caller, &host)));
        }
    }
    catalogue
}

/// One entry for each thing that access to a segment's ports lacks.
fn entries(segment: &Segment, host: &str, reach: &Reach) -> Vec<CatalogueEntry> {
    let login = if reach.needs_login { "login" } else { "" };
    let allowed = reach.allowed.iter().map(|(range, of)| (login, range, of));
    let blocked = reach.blocked.iter().map(|(range, of, _)| ("posture", range, of));
    let unapproved = reach.unapproved.iter().map(|(range, of, _)| ("approval", range, of));
    let mut by_lack = BTreeMap::<&str, Vec<String>>::new();
    for (lacks, range, _) in allowed.chain(blocked).chain(unapproved).filter(|(.., of)| of.id == segment.id) {
        let (ports, text) = (by_lack.entry(lacks).or_default(), ports(range));
        if ports.len() < PORTS_MAX && !ports.contains(&text) {
            ports.push(text);
        }
    }
    let entry = |(lacks, ports): (&str, _)| CatalogueEntry {
        name: segment.name.clone(),
        host: host.to_owned(),
        ports,
        lacks: lacks.to_owned(),
    };
    by_lack.into_iter().map(entry).collect()
}

fn ports(range: &PortRange) -> String {
    let last = if range.last == range.first { String::new() } else { format!("-{}", range.last) };
    format!("{}{last}{}", range.first, if range.transport() == Transport::Udp { "/udp" } else { "" })
}
