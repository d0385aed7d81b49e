//! Tells clients, gateways and portals with phones their zones and names, and connectors the targets to check.
//!
//! A change can concern thousands of ends. They take turns, and none is computed on a thread that carries sessions.

use std::sync::Arc;

use futures::future::BoxFuture;
use selvedge_broker_core::background;
use selvedge_domain::policy::Principal;
use selvedge_domain::posture::Standing;
use selvedge_domain::rows::{self, Segment, Zone};
use selvedge_domain::spec::{CheckProtocol, HealthChecks};
use selvedge_domain::{Id, State, offline, policy, sha256};
use selvedge_proto::control::from_broker::Message as Out;
use selvedge_proto::control::{Check, Target, Targets, Zones};
use selvedge_proto::identity::Kind;
use tokio::sync::Mutex;

use crate::Edge;
use crate::names::exit;
use crate::names::reachable::{self, Reachable};
use crate::names::resolve::awaits_approval;
use crate::registry::ends::End;
use crate::roles::phones;

/// Maximum number of targets that one connector is told to check.
const TARGETS_TOLD_MAX: usize = 1_000;

/// Ends that have just attached do not wait behind those that are only being updated, nor clients behind machines.
#[derive(Default)]
pub(crate) struct Turns {
    first: [Mutex<()>; 2],
    later: [Mutex<()>; 2],
}

/// What one end was told, and is about to be.
#[derive(Default)]
pub(super) struct Destinations {
    told: Option<Version>,
    next: Option<BoxFuture<'static, Option<(Out, Version)>>>,
    /// A change has concerned the end since `next` was begun.
    is_stale: bool,
}

struct Version {
    inputs: Inputs,
    /// When the passing of time could change it, in milliseconds of cluster time.
    until_ms: u64,
    hash: [u8; 32],
}

/// The policy revision, a hash of the end's own row, and its posture.
type Inputs = (u64, [u8; 32], Option<Standing>);

impl Destinations {
    /// Determines them again if the policy set or the end's own row has changed.
    pub(super) fn refresh(&mut self, edge: &Arc<Edge>, end: &Arc<End>) {
        if end.kind() == Kind::Agent || (end.kind() == Kind::Web && end.phone_access(&edge.ground.state()).is_none()) {
            return;
        }
        self.is_stale = self.next.is_some();
        if !self.is_stale && self.told.as_ref().is_none_or(|it| it.inputs != inputs(edge, end, &edge.ground.state())) {
            self.begin(edge, end);
        }
    }

    /// Determines them again if time may have changed them: a permit may apply from 9:00 on.
    pub(super) fn expire(&mut self, edge: &Arc<Edge>, end: &Arc<End>) {
        if self.next.is_none() && self.told.as_ref().is_some_and(|told| told.until_ms <= edge.ground.now_ms()) {
            self.begin(edge, end);
        }
    }

    /// Waits for the next version, and sends it if it differs. **Cancel safety**: safe.
    pub(super) async fn deliver(&mut self, edge: &Arc<Edge>, end: &Arc<End>) {
        let Some(next) = &mut self.next else { return std::future::pending().await };
        let next = next.await;
        self.next = None;
        let Some((message, version)) = next else { return end.close("failed") };
        if self.told.as_ref().is_none_or(|told| told.hash != version.hash) {
            end.send(message);
        }
        self.told = Some(version);
        if self.is_stale {
            self.refresh(edge, end);
        }
    }

    fn begin(&mut self, edge: &Arc<Edge>, end: &Arc<End>) {
        let (edge, end, is_first) = (edge.clone(), end.clone(), self.told.is_none());
        self.next = Some(Box::pin(async move {
            let [clients, machines] = if is_first { &edge.turns.first } else { &edge.turns.later };
            let _turn = if end.machine.get().is_some() { machines } else { clients }.lock().await;
            let edge = edge.clone();
            let runtime = if is_first { edge.runtime.clone() } else { background::handle() };
            runtime.spawn_blocking(move || determine(&edge, &end)).await.ok()
        }));
    }
}

fn determine(edge: &Edge, end: &End) -> (Out, Version) {
    let state = &edge.ground.state();
    let (message, until_ms) = if end.kind() == Kind::Connector {
        (
            Out::Targets(crate::roles::locations::with_names(edge, state, end.subject, targets(state, end.subject))),
            u64::MAX,
        )
    } else {
        let zones = |is_meant: fn(&Zone) -> bool| state.rows().filter(is_meant).map(|zone| zone.name).collect();
        let (zones, pass, search) = (zones(|_| true), zones(|zone| zone.pass), zones(|zone| zone.search));
        let (Reachable { names, wildcards, networks, internet }, until_ms) = reachable::of(edge, end, state);
        let (exits, exits_until_ms) = exit::usable(edge, end, state);
        let has_internet = !internet.is_empty() || edge.decider.indexes(state).segments.exits().next().is_some();
        let sign_in_hosts = if has_internet { phones::sign_in_hosts(state, &edge.public_url) } else { Vec::new() };
        let awaits_approval = awaits_approval(state, end.subject);
        let zones =
            Zones { zones, names, pass, wildcards, networks, search, internet, exits, sign_in_hosts, awaits_approval };
        (Out::Zones(zones), until_ms.min(exits_until_ms))
    };
    let mut bytes = Vec::new();
    message.encode(&mut bytes);
    (message, Version { inputs: inputs(edge, end, state), until_ms, hash: sha256(&[&bytes]) })
}

fn inputs(edge: &Edge, end: &End, state: &State) -> Inputs {
    let own = sha256(&[&own_row(state, end), &own_ties(state, end), &[u8::from(awaits_approval(state, end.subject))]]);
    (policy::revision(state), own, own_posture(state, end, edge.ground.now_ms()))
}

/// The caller's groups, and those whose restrictions they inherit. Both can change without a revision or the caller's row.
fn own_ties(state: &State, end: &End) -> Vec<u8> {
    let Some(id) = end.caller.as_ref().map(|caller| caller.principal.id()) else { return Vec::new() };
    let groups = Vec::from_iter(state.by_id::<rows::User>(id).iter().flat_map(|user| state.group_ids_of(user)));
    format!("{groups:?}{:?}", state.inherited(id, &groups)).into_bytes()
}

fn own_row(state: &State, end: &End) -> Vec<u8> {
    match end.caller.as_ref().map(|caller| caller.principal) {
        Some(Principal::User(id)) => encoded(state.by_id::<rows::User>(id)),
        Some(Principal::Workload(id)) => encoded(state.by_id::<rows::Workload>(id)),
        _ if end.kind() == Kind::Connector => encoded(state.by_id::<rows::Connector>(end.subject)),
        _ if end.kind() == Kind::Web => encoded(end.phone_access(state)),
        _ => Vec::new(),
    }
}

/// What policies may require of a client's device, apart from when it has to be confirmed.
fn own_posture(state: &State, end: &End, now_ms: u64) -> Option<Standing> {
    let standing = (end.kind() == Kind::Client).then(|| state.posture_of(end.subject, now_ms))?;
    Some(Standing { good_until_ms: 0, ..standing })
}

fn encoded<R: rows::Row>(row: Option<R>) -> Vec<u8> {
    row.map(|row| row.encode_to_vec()).unwrap_or_default()
}

/// Exact hosts and single TCP ports of the segments that a connector's group serves, unless they are never checked. The ports of a
/// range are left out: an application such as an FTP server opens one just before it is used.
fn targets(state: &State, connector: Id) -> Targets {
    let group = state.by_id::<rows::Connector>(connector).and_then(|row| row.group);
    let reached =
        state.rows::<Segment>().filter(|segment| group.is_some_and(|g| segment.connector_groups.contains(&g)));
    let reached = Vec::from_iter(reached);
    let serves_offline = offline::served_by(state, connector, &offline::applications(state)).next().is_some();
    let mut all = Targets { offline: serves_offline || offline::has_grant(state, connector), ..Targets::default() };
    if reached.iter().any(|segment| segment.exit) {
        let hosts = reached.iter().filter(|segment| !segment.internet).flat_map(|segment| &segment.hosts);
        all.private_hosts = hosts.filter(|host| !host.starts_with('*')).take(TARGETS_TOLD_MAX).cloned().collect();
    }
    let mut left = TARGETS_TOLD_MAX;
    for segment in reached {
        let targets = match segment.health_checks() {
            // Other people's servers are not ours to probe.
            _ if segment.internet => continue,
            _ if segment.disabled => continue,
            HealthChecks::Always => &mut all.targets,
            HealthChecks::OnAccess => &mut all.on_access,
            HealthChecks::Never => continue,
        };
        for host in segment.checked_hosts() {
            let before = targets.len();
            let ports = segment.checked_ports().take(left);
            targets.extend(ports.map(|port| Target { host: host.clone(), port, check: check(&segment, port) }));
            left -= targets.len() - before;
        }
    }
    all
}

/// With `balance`, even a plain connection is tried at every instance.
fn check(segment: &Segment, port: u32) -> Option<Check> {
    let plain = || Check { confined_to: segment.confined_to.clone(), ..Check::default() };
    let Some(check) = segment.check.as_ref().filter(|check| [0, port].contains(&check.port)) else {
        return segment.balance.then(plain);
    };
    let needs_path = check.path.is_empty() && check.protocol() != CheckProtocol::Tls;
    let path = if needs_path { "/" } else { &check.path }.to_owned();
    Some(Check { tls: check.protocol() != CheckProtocol::Http, path, status: check.status, ..plain() })
}

#[cfg(test)]
mod tests {
    use selvedge_domain::RowChange;
    use selvedge_domain::rows::{PortRange, Row};
    use selvedge_domain::state::Meta;

    use super::*;

    fn stored<R: Row>(row: &R) -> RowChange {
        RowChange { table: R::TABLE as u8, key: row.key(), value: Some(row.encode_to_vec().into()) }
    }

    #[test]
    fn a_connector_is_told_to_check_a_segment_always_or_on_access_or_never() {
        let (group, connector) = (Id::new(1, 3), Id::new(1, 4));
        let segment = |seq, port, checks: HealthChecks| Segment {
            id: Some(Id::new(1, seq)),
            hosts: vec!["db.internal".into()],
            ports: vec![PortRange { transport: 0, first: port, last: port }],
            connector_groups: vec![group],
            health_checks: checks as i32,
            ..Segment::default()
        };
        let mut stored_rows = [
            segment(5, 1, HealthChecks::Always),
            segment(6, 2, HealthChecks::OnAccess),
            segment(7, 3, HealthChecks::Never),
        ]
        .map(|row| stored(&row))
        .to_vec();
        stored_rows.push(stored(&rows::Connector { id: Some(connector), group: Some(group), ..Default::default() }));
        let Targets { targets, on_access, .. } =
            targets(&State::load(Meta::default(), stored_rows).unwrap(), connector);
        let ports = |targets: Vec<Target>| targets.into_iter().map(|target| target.port).collect::<Vec<_>>();
        assert_eq!((ports(targets), ports(on_access)), (vec![1], vec![2]));
    }
}
