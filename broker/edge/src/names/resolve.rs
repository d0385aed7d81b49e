//! Name resolution: which names exist for which caller.
//!
//! **Invariant:** a denied name and a name without a segment get the same bytes at the same time. Only a caller who may use
//! a name learns that it has no connector.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv6Addr;
use std::sync::Arc;
use std::time::Instant;

use aws_lc_rs::digest;
use selvedge_broker_core::overload::Work;
use selvedge_domain::command::AssignAddress;
use selvedge_domain::name::Host;
use selvedge_domain::policy::Principal;
use selvedge_domain::rows::{Address, Device, PortRange, Segment, Transport};
use selvedge_domain::segment::Endpoint;
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Body, Id, State};
use selvedge_proto::control::from_broker::Message as Out;
use selvedge_proto::control::{Open, Resolve, ResolveAnswer, Why, WhyAnswer};

use super::canonical;
use crate::caller::standing::Caller;
use crate::limits::REFUSAL_FLOOR;
use crate::registry::ends::End;
use crate::session::opens::{self, Denial};
use crate::verdict::approval;
use crate::verdict::first_report;
use crate::verdict::judge::Refusal;
use crate::verdict::judge::how_to_log_in;
use crate::{Edge, metrics, trace};

/// How often a name's use is noted.
const DAY_MS: u64 = 24 * 3_600_000;
/// A site's resolvers may ask as often as this many workloads.
const RESOLVER_SHARES: u32 = 10;
/// Maximum number of a host's port ranges that are evaluated when a name is resolved.
pub const PORTS_ASKED_MAX: usize = 64;

/// Answers a `Resolve`.
pub(crate) async fn resolve(edge: Arc<Edge>, end: Arc<End>, ask: Resolve) {
    let begun = Instant::now();
    let caller = edge.lookup_caller(&end, &ask.source, &ask.grant);
    let numbered = |number| edge.ground.state().find::<Address>(IndexKey::Number(number)).map(|row| row.name);
    let host = ask.number.checked_sub(1).map_or(Some(ask.host), numbered).unwrap_or_default();
    let is_within = is_within_limit(&edge, &end, caller.as_ref(), begun);
    let caller = caller.filter(|_| is_within).map(|caller| edge.asker(caller, Host::parse(&host)));
    await_report(&edge, &end, Host::parse(&host).ok().filter(|_| is_within)).await;
    let mut answer = ResolveAnswer { request: ask.request, busy: !is_within, ..ResolveAnswer::default() };
    let mut found = match caller.as_ref().map(|caller| (address(&edge, caller, &host, ask.wants_number), caller)) {
        Some((Lookup::Found(address, port, groups), caller)) => Some(((address, port, groups), caller)),
        Some((Lookup::Unavailable, _)) => {
            answer.unavailable = true;
            None
        }
        Some((Lookup::NoSuchName, _)) | None => None,
    };
    if let (None, Some(asker)) = (&found, &caller)
        && needs_lease(&edge, Some(asker), Host::parse(&host))
    {
        // Without an address, the program opens no session that could be recorded instead.
        edge.record_no_quorum(asker, &Open { host: host.clone(), ..Open::default() }, "");
        answer.busy = true;
    }
    let mut pending = None;
    // A name that has a number has existed, and a connection to it finds out more.
    if let (Some(((.., groups), _)), Ok(host), 0) = (&found, Host::parse(&host), ask.number) {
        pending = Some((canonical::start_chain(&edge, &host, groups), host.clone()));
        let exists = edge.exists(&host, groups).await;
        answer.busy = exists.is_none();
        found = found.filter(|_| exists == Some(true));
    }
    if let Some(((address, port, _), caller)) = found {
        let number = if ask.wants_number { number(&edge, caller, &host).await } else { None };
        if let Some((pending, alias)) = pending {
            let chain = pending.names().await;
            answer.chain = canonical::visible_chain(&edge, caller, &alias, chain);
        }
        let host = if ask.number == 0 { String::new() } else { host };
        answer = ResolveAnswer { address, number: number.map_or(0, |number| number + 1), port, host, ..answer };
    } else {
        tokio::time::sleep_until((begun + REFUSAL_FLOOR).into()).await;
    }
    metrics::resolve(if answer.address.is_empty() { "no_such_name" } else { "found" });
    end.send(Out::ResolveAnswer(answer));
}

/// Returns true if this broker has no lease, and its state lets the caller reach one of these hosts.
///
/// "No such name" would then send a private name to public DNS, while `busy` sends it to another broker. Other names keep
/// their response, so that the public ones of a `pass` zone survive a loss of quorum.
pub(super) fn needs_lease(edge: &Edge, caller: Option<&Caller>, hosts: impl IntoIterator<Item = Host>) -> bool {
    let Some(caller) = caller.filter(|_| !edge.ground.lease_open()) else { return false };
    let state = edge.ground.state();
    edge.check_caller(caller, &state).is_ok()
        && hosts.into_iter().any(|host| reach(edge, &state, caller, &host).segments().next().is_some())
}

/// Before a device that has just attached is told that it reaches none of these hosts, waits for its posture.
pub(super) async fn await_report(edge: &Edge, end: &End, hosts: impl IntoIterator<Item = Host>) {
    let is_refused = |caller: &Caller| {
        hosts.into_iter().all(|host| reach(edge, &edge.ground.state(), caller, &host).allowed.is_empty())
    };
    first_report::await_report(edge, end, is_refused).await;
}

/// Counts a question about a name against the caller's limit.
pub(crate) fn is_within_limit(edge: &Edge, end: &End, caller: Option<&Caller>, now: Instant) -> bool {
    let taken = end.resolves.take(edge.account(caller), now, edge.resolves_per_second(caller));
    taken.inspect_err(|_| metrics::limited("resolves")).is_ok()
}

impl Edge {
    /// Returns false if a ping or a `why` is shed. DNS queries never are: every program on the machine waits for them.
    pub(super) fn admits_lookup(&self, caller: Option<&Caller>) -> bool {
        self.overload.admit(Work::Lookup, caller.map(Caller::counted_as)).is_ok()
    }

    /// How often a caller may ask about names.
    pub(super) fn resolves_per_second(&self, caller: Option<&Caller>) -> u32 {
        let is_resolver = caller
            .filter(|caller| caller.behind.is_some())
            .is_some_and(|caller| caller.resolver_of(&self.decider.indexes(&self.ground.state())).is_some());
        self.limits().resolves_per_second.saturating_mul(if is_resolver { RESOLVER_SHARES } else { 1 })
    }
}

/// The number of a name's IPv4 address, which it gets if it has none. Keeps it for as long as somebody asks for it.
async fn number(edge: &Edge, caller: &Caller, host: &str) -> Option<u32> {
    let name = Host::parse(host).ok()?.to_string();
    let find = || edge.ground.state().find::<Address>(IndexKey::name(&name));
    let is_fresh = |row: &Address| edge.ground.now_ms() < row.used_ms + DAY_MS;
    if let Some(row) = find().filter(is_fresh) {
        return Some(row.number);
    }
    if !edge.ground.lease_open() {
        return find().map(|row| row.number);
    }
    let principal = caller.principal.id();
    if let Err(error) = edge.ground.propose(Body::AssignAddress(AssignAddress { name: name.clone(), principal })).await
    {
        tracing::debug!(%error, name, "no IPv4 address");
    }
    find().map(|row| row.number)
}

/// What a name is for a caller.
enum Lookup {
    /// Its address, the first TCP port that the caller may use there, and the connector groups that serve it.
    Found(Vec<u8>, u32, Vec<Id>),
    /// The caller may use it, but no connector serves it.
    Unavailable,
    /// It is denied or unknown.
    NoSuchName,
}

fn address(edge: &Arc<Edge>, caller: &Caller, host: &str, wants_number: bool) -> Lookup {
    let state = edge.ground.state();
    let Ok(host) = Host::parse(host) else { return Lookup::NoSuchName };
    let (Host::Name(name), Ok(())) = (&host, edge.check_caller(caller, &state)) else {
        return Lookup::NoSuchName;
    };
    let has_lease = edge.ground.lease_open();
    let reach = if has_lease { reach(edge, &state, caller, &host) } else { reach_offline(edge, &state, caller, &host) };
    if !has_lease && reach.allowed.is_empty() {
        return Lookup::NoSuchName;
    }
    let groups: Vec<Id> = reach.segments().flat_map(|segment| segment.connector_groups.clone()).collect();
    let healthy = edge.routing.any_healthy(&state, &groups);
    let indexes = edge.decider.indexes(&state);
    let endpoint = Endpoint { host: host.clone(), port: 443, transport: Transport::Tcp };
    let is_private = indexes.segments.in_zone(&host) && !indexes.segments.passes(&host);
    let nearest = indexes.segments.considered(&endpoint).first().and_then(|one| state.by_id::<Segment>(one.segment));
    let has_no_client = caller.behind.is_some() || caller.phone().is_some();
    match nearest.filter(|_| is_private) {
        None if is_private => edge.record_unknown(&state, caller, name),
        Some(segment) if has_no_client && wants_number && reach.segments().next().is_none() => {
            selvedge_proto::spawn(record_denied(edge.clone(), caller.clone(), name.clone(), segment));
        }
        _ => {}
    }
    // "No such name" would send the user to the public address.
    if !healthy && !reach.segments().any(|segment| segment.internet) {
        return if groups.is_empty() { Lookup::NoSuchName } else { Lookup::Unavailable };
    }
    let cluster = state.cluster().map(|row| row.cluster_id).unwrap_or_default();
    let tcp = reach.allowed.iter().find(|(range, _)| range.transport() == Transport::Tcp);
    Lookup::Found(synthetic(&cluster, name).octets().to_vec(), tcp.map_or(0, |(range, _)| range.first), groups)
}

/// Records a lookup like a connection to the segment's first port: a phone, or a workload behind a gateway, gets no further.
async fn record_denied(edge: Arc<Edge>, caller: Caller, host: String, segment: Segment) -> Option<()> {
    let range = segment.ports.first()?;
    let open = Open { host, port: range.first, transport: range.transport() as u32, ..Open::default() };
    let state = edge.ground.state();
    if let Err(Refusal::Policy(verdict)) = edge.decide(&state, &caller, &opens::endpoint_of(&open)?) {
        Denial::new(&edge, &caller, &open, &trace::accept(""), Instant::now()).ok()?.by_policy(&state, &verdict).await;
    }
    Some(())
}

/// What a caller may reach at a host.
pub(crate) struct Reach {
    /// Port ranges, and the segment that each belongs to. Includes those for which the user must log in again first.
    pub(crate) allowed: Vec<(PortRange, Segment)>,
    /// True if the user must log in again for one of them.
    pub(crate) needs_login: bool,
    /// The same for ranges that the user may reach after changing something on the device, and what.
    pub(crate) blocked: Vec<(PortRange, Segment, String)>,
    /// The same for ranges that somebody has to approve, and what the user is told about that.
    pub(crate) unapproved: Vec<(PortRange, Segment, String)>,
    /// When to evaluate again, in milliseconds of cluster time.
    pub(crate) good_until_ms: u64,
}

impl Reach {
    /// Segments that the user may reach, now or after changing something.
    pub(crate) fn segments(&self) -> impl Iterator<Item = &Segment> {
        let blocked = self.blocked.iter().chain(&self.unapproved).map(|(_, segment, _)| segment);
        self.allowed.iter().map(|(_, segment)| segment).chain(blocked)
    }
}

/// Evaluates every port that a segment lists for a host. Only users resolve internet applications through a broker.
pub(crate) fn reach(edge: &Edge, state: &State, caller: &Caller, host: &Host) -> Reach {
    let indexes = edge.decider.indexes(state);
    let asked = Endpoint { host: host.clone(), port: 443, transport: Transport::Tcp };
    let is_user = matches!(caller.principal, Principal::User(_));
    let counts = |segment: &Segment| !segment.internet || (is_user && segment.is_for_clients());
    let mut ranges: Vec<PortRange> = indexes
        .segments
        .considered(&asked)
        .iter()
        .filter_map(|considered| state.by_id::<Segment>(considered.segment))
        .filter(counts)
        .flat_map(|segment| segment.ports)
        .take(PORTS_ASKED_MAX)
        .collect();
    // An unknown name must cost a verdict too.
    if ranges.is_empty() {
        ranges.push(PortRange { transport: Transport::Tcp as i32, first: 443, last: 443 });
    }
    let mut reach = Reach {
        allowed: Vec::new(),
        needs_login: false,
        blocked: Vec::new(),
        unapproved: Vec::new(),
        good_until_ms: u64::MAX,
    };
    for range in ranges {
        let (Ok(transport), Ok(port)) = (Transport::try_from(range.transport), u16::try_from(range.first)) else {
            continue;
        };
        let endpoint = Endpoint { host: host.clone(), port, transport };
        let verdict = match edge.decide(state, caller, &endpoint) {
            Ok(verdict) => verdict,
            Err(Refusal::OldLogin(verdict, _)) => {
                reach.needs_login = true;
                *verdict
            }
            Err(Refusal::Posture(lacking)) => {
                reach.good_until_ms = reach.good_until_ms.min(lacking.verdict.good_until_ms);
                let segment = lacking.verdict.segment.and_then(|id| state.by_id::<Segment>(id));
                reach.blocked.extend(segment.map(|segment| (range, segment, lacking.remedy)));
                continue;
            }
            Err(Refusal::Unapproved(unapproved)) => {
                let segment = unapproved.verdict.segment.and_then(|id| state.by_id::<Segment>(id));
                let remedy = approval::remedy(state, caller, unapproved.segment, &host.to_string());
                reach.unapproved.extend(segment.map(|segment| (range, segment, remedy)));
                continue;
            }
            Err(Refusal::Policy(verdict)) => *verdict,
            Err(Refusal::Caller(_) | Refusal::NotPresented | Refusal::Removed | Refusal::NoQuorum(_)) => continue,
        };
        reach.good_until_ms = reach.good_until_ms.min(verdict.good_until_ms);
        let segment = verdict.segment.filter(|_| verdict.allowed).and_then(|id| state.by_id::<Segment>(id));
        reach.allowed.extend(segment.filter(counts).map(|segment| (range, segment)));
    }
    reach
}

/// The part of [`reach`] that this broker serves without a lease.
pub(crate) fn reach_offline(edge: &Edge, state: &State, caller: &Caller, host: &Host) -> Reach {
    let mut reach = reach(edge, state, caller, host);
    reach.allowed.retain(|(_, segment)| edge.serves_offline(state, segment, caller.principal));
    Reach { blocked: Vec::new(), unapproved: Vec::new(), ..reach }
}

/// The synthetic address of a name: the same at every broker, different for each name, and in one `/48` for the cluster,
/// so that machines can route it.
fn synthetic(cluster: &[u8], name: &str) -> Ipv6Addr {
    let hash = |text: &[u8]| digest::digest(&digest::SHA256, text);
    let (network, host) = (hash(cluster), hash(&[cluster, name.as_bytes()].concat()));
    let mut octets = [0xfd; 16];
    octets[1..6].copy_from_slice(&network.as_ref()[..5]);
    octets[6..].copy_from_slice(&host.as_ref()[..10]);
    octets.into()
}

/// Answers a `Why`, with the same rate limit and delay as a `Resolve` that finds nothing.
pub(crate) async fn explain(edge: Arc<Edge>, end: Arc<End>, ask: Why) {
    if ask.list {
        return super::catalogue::answer(edge, end, ask.request).await;
    }
    let begun = Instant::now();
    let text = if !is_within_limit(&edge, &end, None, begun) {
        super::catalogue::RATE_LIMITED.into()
    } else if edge.admits_lookup(end.caller.as_ref()) {
        // Some of the host's ports may be open already.
        first_report::await_report(&edge, &end, |_| true).await;
        let answer = match requested(&edge, &end, &ask).await {
            None => super::exit::why(&edge, &end, &ask).await,
            requested => requested,
        };
        match answer {
            Some(answer) => answer,
            None if is_missing(&edge, &end, &ask.host).await => MISSING.to_owned(),
            None => why(&edge, &end, &ask),
        }
    } else {
        super::catalogue::OVERLOADED.into()
    };
    tokio::time::sleep_until((begun + REFUSAL_FLOOR).into()).await;
    end.send(Out::WhyAnswer(WhyAnswer { request: ask.request, text, catalogue: None }));
}

/// Returns true if the user could use a name, but it does not exist.
async fn is_missing(edge: &Edge, end: &End, host: &str) -> bool {
    let (Some(caller), Ok(host)) = (&end.caller, Host::parse(host)) else { return false };
    if !edge.ground.lease_open() || edge.check_caller(caller, &edge.ground.state()).is_err() {
        return false;
    }
    let reach = reach(edge, &edge.ground.state(), caller, &host);
    let groups: Vec<Id> = reach.segments().flat_map(|segment| segment.connector_groups.clone()).collect();
    edge.exists(&host, &groups).await == Some(false)
}

/// Requests the approval that access lacks, if the user wants that. `None` if it lacks something else.
async fn requested(edge: &Edge, end: &End, ask: &Why) -> Option<String> {
    let caller = end.caller.clone().filter(|_| ask.request_approval && edge.ground.lease_open())?;
    let caller = &if ask.exit.is_empty() { caller } else { caller.through_exit(&edge.ground.state(), &ask.exit) };
    edge.check_caller(caller, &edge.ground.state()).ok()?;
    let (host, port) = (Host::parse(&ask.host).ok()?, u16::try_from(ask.port).ok()?);
    approval::request(edge, caller, &Endpoint { host, port, transport: Transport::Tcp }, ask).await
}

/// What a person may be told about a name: no more than trying it would reveal.
fn why(edge: &Edge, end: &End, ask: &Why) -> String {
    let Some(caller) = &end.caller else { return "this device is not signed in: sign in first".into() };
    let state = edge.ground.state();
    if edge.check_caller(caller, &state).is_err() {
        return "sign in again (`selvedge client login`): the sign-in or the device is no longer valid".into();
    }
    if caller.device.is_some_and(|device| awaits_approval(&state, device)) {
        return selvedge_domain::words::AWAITS_APPROVAL.into();
    }
    if !edge.ground.lease_open() {
        let allowed = Host::parse(&ask.host).map(|host| reach_offline(edge, &state, caller, &host).allowed);
        let ports = BTreeSet::from_iter(allowed.iter().flatten().map(|(it, _)| (it.transport, it.first, it.last)));
        return match ports.is_empty() {
            true => "this broker has lost contact with the cluster; try another broker".into(),
            false => {
                format!("the cluster has no quorum, but you may use {} through offline access", ports_text(&ports))
            }
        };
    }
    let (Ok(host), Ok(port)) = (Host::parse(&ask.host), u16::try_from(ask.port)) else {
        return "not a valid host and port".into();
    };
    if ask.any_port {
        return why_any_port(edge, &state, caller, &host);
    }
    let endpoint = Endpoint { host, port, transport: Transport::Tcp };
    let verdict = match edge.decide(&state, caller, &endpoint) {
        Err(Refusal::OldLogin(_, needed)) => {
            return format!("you may use it after you sign in again (`{}`)", how_to_log_in(&needed));
        }
        Err(Refusal::Posture(lacking)) => {
            return format!("you may use it once this device passes its posture check: {}", lacking.remedy);
        }
        Err(Refusal::Unapproved(unapproved)) => {
            let remedy = approval::remedy(&state, caller, unapproved.segment, &endpoint.host.to_string());
            return format!("an application owner must approve access first: {remedy}");
        }
        verdict => verdict.ok(),
    };
    let Some(segment) = verdict.and_then(|verdict| state.by_id::<Segment>(verdict.segment?)) else {
        return NOT_AVAILABLE.into();
    };
    let choice = edge.routing.candidates(&state, segment.id(), &endpoint, Default::default());
    if choice.chosen.is_some() {
        "you may use it, and a connector is available".into()
    } else {
        "you may use it, but no connector can reach it now".into()
    }
}

/// Returns true for a device that has no access until an administrator approves it.
pub(crate) fn awaits_approval(state: &State, device: Id) -> bool {
    state.by_id::<Device>(device).is_some_and(|device| device.unapproved)
}

const MISSING: &str = "a policy allows this name, but it does not exist: the connectors cannot resolve it";

/// The answer for denied and unknown targets.
const NOT_AVAILABLE: &str = "no such application is available to you; if it should be, run \
    `selvedge client ping HOST:PORT` and give an administrator the denial ID that it prints";

fn why_any_port(edge: &Edge, state: &State, caller: &Caller, host: &Host) -> String {
    let (mut served, mut unserved) = (BTreeSet::new(), BTreeSet::new());
    let reach = reach(edge, state, caller, host);
    let mut blocked = BTreeMap::<String, BTreeSet<_>>::new();
    for (range, _, remedy) in reach.blocked {
        blocked.entry(remedy).or_default().insert((range.transport, range.first, range.last));
    }
    for (range, segment) in reach.allowed {
        let is_served = edge.routing.any_healthy(state, &segment.connector_groups);
        let ports = if is_served { &mut served } else { &mut unserved };
        ports.insert((range.transport, range.first, range.last));
    }
    let mut lines = Vec::new();
    if !served.is_empty() {
        lines.push(format!("you may use {}, and a connector is available", ports_text(&served)));
    }
    if !unserved.is_empty() {
        lines.push(format!("you may use {}, but no connector can reach it now", ports_text(&unserved)));
    }
    if reach.needs_login {
        lines.push("some ports require you to sign in again (`selvedge client login`)".to_owned());
    }
    for (remedy, ranges) in blocked {
        lines.push(format!("you may use {} once this device passes its posture check: {remedy}", ports_text(&ranges)));
    }
    let mut unapproved = BTreeMap::<String, BTreeSet<_>>::new();
    for (range, _, remedy) in reach.unapproved {
        unapproved.entry(remedy).or_default().insert((range.transport, range.first, range.last));
    }
    for (remedy, ranges) in unapproved {
        lines.push(format!("an application owner must approve access to {} first: {remedy}", ports_text(&ranges)));
    }
    if lines.is_empty() { NOT_AVAILABLE.into() } else { lines.join("\n") }
}

/// Formats port ranges, such as `port 22, 8000-8010, 53 (udp)`.
fn ports_text(ranges: &BTreeSet<(i32, u32, u32)>) -> String {
    let range = |&(transport, first, last): &(i32, u32, u32)| {
        let ports = if first == last { first.to_string() } else { format!("{first}-{last}") };
        if transport == Transport::Udp as i32 { format!("{ports} (udp)") } else { ports }
    };
    format!("port {}", ranges.iter().map(range).collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_listed_once_and_udp_is_marked() {
        let (tcp, udp) = (Transport::Tcp as i32, Transport::Udp as i32);
        let ranges = [(udp, 53, 53), (tcp, 8_000, 8_010), (tcp, 22, 22), (tcp, 22, 22)].into();
        assert_eq!(ports_text(&ranges), "port 22, 8000-8010, 53 (udp)");
    }

    #[test]
    fn each_name_has_one_address_of_its_own() {
        let address = synthetic(&[1; 16], "crm.internal");
        assert_eq!(address, synthetic(&[1; 16], "crm.internal"));
        assert_ne!(address, synthetic(&[1; 16], "hr.internal"));
        assert_ne!(address, synthetic(&[2; 16], "crm.internal"));
        assert_eq!(address.octets()[0], 0xfd);
    }
}
