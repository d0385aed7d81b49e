//! Who can reach a segment in any circumstances, for access reviews. No session is admitted by this.
//!
//! Policies are evaluated twice: with every condition on the circumstances (device, address, time, host, port) settled
//! in the caller's favour, and with every one settled against them. Conditions that exclude each other are not noticed,
//! so the result may have too many people in it.

use std::collections::{BTreeMap, BTreeSet};

use cedar_policy::pst::{BinaryOp, Expr, Var};

use super::evaluate::resource_scopes;
use super::expression::{Expression as _, binary, boolean, not};
use super::loaded::Loaded;
use super::reads::reads_account;
use super::{Context, Fact, PolicyIndex, Principal, Reason, Request, decide, might_reach};
use crate::id::Id;
use crate::name::Host;
use crate::rows::{Policy, Segment, Transport, WebApplication};
use crate::segment::{Endpoint, Matched, SegmentIndex, parse_network};
use crate::state::State;

/// Why somebody can reach a segment.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Entitlement {
    /// Names of the permits that can apply.
    pub permits: BTreeSet<String>,
    /// Names of the denies that apply in some circumstances.
    pub denies: BTreeSet<String>,
    /// Access depends on the circumstances, or is to a part of the segment only.
    pub is_conditional: bool,
}

/// The policies about one segment.
pub struct Entitlements<'a> {
    state: &'a State,
    segments: SegmentIndex,
    endpoints: Vec<Endpoint>,
    has_credential: bool,
    /// By the name of the policy.
    end_dates: BTreeMap<String, u64>,
    /// At best and at worst.
    for_users: [PolicyIndex; 2],
    /// The same; a workload's claims differ from one instance to the next.
    for_workloads: [PolicyIndex; 2],
}

impl<'a> Entitlements<'a> {
    /// Prepares the policies about a segment. The indexes must be those of the state.
    pub fn new(state: &'a State, segments: &SegmentIndex, policies: &PolicyIndex, segment: Id) -> Self {
        let exit =
            state.by_id::<Segment>(segment).filter(|it| it.exit).and_then(|it| it.connector_groups.first().copied());
        let segments = &exit.map_or_else(|| segments.clone(), |group| segments.through_exit(group, None));
        let endpoints = endpoints(state, segments, segment);
        let involved: Vec<Matched> = endpoints.iter().flat_map(|it| segments_of(segments, it)).flatten().collect();
        let mut relevant = policies.about(&resource_scopes(&involved));
        relevant.retain(|loaded| !loaded.is_simulated());
        let [for_users, for_workloads] = [false, true].map(|for_workloads| {
            [true, false].map(|at_best| {
                policies.with_only(
                    relevant.iter().map(|it| settled(it, at_best, for_workloads && claims_vary_for_workloads(it))),
                )
            })
        });
        let dated = relevant.iter().filter(|it| it.row.expires_ms != 0);
        let end_dates = dated.map(|it| (it.row.name.clone(), it.row.expires_ms)).collect();
        Self {
            state,
            segments: segments.clone(),
            endpoints,
            has_credential: super::server_kind(state, segment).is_some(),
            end_dates,
            for_users,
            for_workloads,
        }
    }

    /// Returns true if narrower segments took every host and port that was tried.
    pub fn is_shadowed(&self) -> bool {
        self.endpoints.is_empty()
    }

    /// Names of the segments under which its sessions may be recorded, including its own.
    pub fn matched(&self) -> BTreeSet<String> {
        self.endpoints.iter().flat_map(|it| self.segments.matched(it)).map(|it| it.name).collect()
    }

    /// The attributes of users that these policies read.
    pub fn attributes(&self) -> &BTreeSet<String> {
        &self.for_users[0].tags().attributes
    }

    /// Everybody whom a permit may be about.
    pub fn candidates(&self) -> BTreeSet<Principal> {
        self.candidates_in(self.state)
    }

    /// The same in another state with the same policy revision.
    pub(super) fn candidates_in(&self, state: &State) -> BTreeSet<Principal> {
        self.endpoints.iter().flat_map(|it| might_reach(state, &self.segments, &self.for_users[0], it)).collect()
    }

    /// `None` if the principal cannot reach the segment. Of each login, only the claims count.
    pub fn of(&self, principal: Principal, logins: &[Context]) -> Option<Entitlement> {
        self.of_in(self.state, principal, logins)
    }

    /// The same in another state with the same policy revision.
    pub(super) fn of_in(&self, state: &State, principal: Principal, logins: &[Context]) -> Option<Entitlement> {
        self.at(state, principal, logins, state.time_ms())
    }

    /// The accounts that a principal has on the segment's servers at best.
    pub fn accounts(&self, principal: Principal, logins: &[Context]) -> BTreeSet<super::Account> {
        let at_best =
            if matches!(principal, Principal::Workload(_)) { &self.for_workloads[0] } else { &self.for_users[0] };
        let endpoints = self.endpoints.iter().filter(|_| self.has_credential);
        let of = |(endpoint, login): (&Endpoint, &Context)| {
            let context = Context { claims: login.claims.clone(), now_ms: self.state.time_ms(), ..Context::default() };
            super::Accounts::of(
                self.state,
                &self.segments,
                at_best,
                &Request { principal, endpoint: endpoint.clone(), context },
            )
        };
        endpoints
            .flat_map(|it| logins.iter().map(move |login| (it, login)))
            .filter_map(of)
            .flat_map(|it| it.granted)
            .collect()
    }

    /// The first end date at which the principal can no longer reach the segment.
    pub fn end_ms(&self, principal: Principal, logins: &[Context], now: &Entitlement) -> Option<u64> {
        let user = self.state.by_id::<crate::rows::User>(principal.id());
        let permits = now.permits.iter().filter_map(|name| self.end_dates.get(name).copied());
        let dates: BTreeSet<u64> = user.iter().flat_map(|user| user.end_dates(self.state)).chain(permits).collect();
        dates.into_iter().find(|at_ms| self.at(self.state, principal, logins, *at_ms).is_none())
    }

    fn at(&self, state: &State, principal: Principal, logins: &[Context], now_ms: u64) -> Option<Entitlement> {
        let indexes = if matches!(principal, Principal::Workload(_)) { &self.for_workloads } else { &self.for_users };
        let mut found =
            Entitlement { is_conditional: matches!(principal, Principal::Anonymous(_)), ..Default::default() };
        for (endpoint, login) in self.endpoints.iter().flat_map(|it| logins.iter().map(move |login| (it, login))) {
            let context = Context { claims: login.claims.clone(), now_ms, ..Context::default() };
            let mut request = Request { principal, endpoint: endpoint.clone(), context };
            let best = decide(state, &self.segments, &indexes[0], &request);
            request
                .context
                .unknown
                .extend(login.unknown.iter().filter(|fact| matches!(fact, Fact::Attribute(_))).cloned());
            let worst = decide(state, &self.segments, &indexes[1], &request);
            if best.allowed {
                found.permits.extend(best.deciding.into_iter().map(|policy| policy.name));
            }
            if matches!(worst.reason, Reason::Forbidden { .. }) {
                found.denies.extend(worst.deciding.into_iter().map(|policy| policy.name));
            }
            found.is_conditional |= !worst.allowed;
        }
        (!found.permits.is_empty()).then_some(found)
    }
}

/// One endpoint for each way in which other segments overlap this one, and those of its web applications.
fn endpoints(state: &State, index: &SegmentIndex, segment: Id) -> Vec<Endpoint> {
    let all: BTreeMap<Id, Segment> = state.rows::<Segment>().map(|row| (row.id(), row)).collect();
    let is_own = |endpoint: &Endpoint| index.matched(endpoint).iter().any(|it| it.segment == segment);
    let mut by_overlap = BTreeMap::new();
    for host in all.values().flat_map(sample_hosts).collect::<BTreeSet<_>>() {
        let having = index.having(&host);
        if !having.contains(&segment) {
            continue;
        }
        for endpoint in port_edges(&host, having.iter().filter_map(|id| all.get(id))).into_iter().filter(is_own) {
            let overlap = segments_of(index, &endpoint).map(|list| Vec::from_iter(list.iter().map(|it| it.segment)));
            by_overlap.entry(overlap).or_insert(endpoint);
        }
    }
    let open = state.rows::<WebApplication>().filter(|row| !row.spec.open_paths.is_empty());
    by_overlap.into_values().chain(open.filter_map(|row| row.endpoint(state).ok()).filter(is_own)).collect()
}

/// An endpoint for the first port of each range, and for the first one after it.
pub(super) fn port_edges<'a>(host: &Host, segments: impl IntoIterator<Item = &'a Segment>) -> Vec<Endpoint> {
    let ranges = segments.into_iter().flat_map(|row| &row.ports);
    let ports: BTreeSet<_> = ranges.flat_map(|it| [(it.first, it.transport), (it.last + 1, it.transport)]).collect();
    let endpoint = |(port, transport): (u32, i32)| {
        Some(Endpoint {
            host: host.clone(),
            port: port.try_into().ok()?,
            transport: Transport::try_from(transport).ok()?,
        })
    };
    ports.into_iter().filter_map(endpoint).collect()
}

/// A name for each pattern; for each network, its first address and the first one after it. An exit adds any other name.
pub fn sample_hosts(segment: &Segment) -> Vec<Host> {
    use std::net::IpAddr::{V4, V6};
    let other = segment.exit.then(|| Host::Name("any-other-name.invalid".to_owned()));
    let names = segment.hosts.iter().filter_map(|it| Host::parse(&it.replacen('*', "any-other-name", 1)).ok());
    let addresses = segment.networks.iter().filter_map(|it| parse_network(it)).flat_map(|network| {
        let after = match network.broadcast() {
            V4(last) => V4(last.to_bits().saturating_add(1).into()),
            V6(last) => V6(last.to_bits().saturating_add(1).into()),
        };
        [network.network(), after]
    });
    names.chain(addresses.map(Host::Address)).chain(other).collect()
}

/// The segments that an endpoint matches, and the others that contain it.
pub(super) fn segments_of(index: &SegmentIndex, endpoint: &Endpoint) -> [Vec<Matched>; 2] {
    let matched = index.matched(endpoint);
    let covering = index.covering(endpoint, &endpoint.host, &matched);
    [matched, covering]
}

pub(super) fn claims_vary_for_workloads(loaded: &Loaded) -> bool {
    loaded.forbids() || loaded.body().is_ok_and(|body| !body.is_about_users)
}

/// A policy without conditions on the circumstances.
pub(super) fn settled(loaded: &Loaded, at_best: bool, claims_vary: bool) -> Policy {
    let Ok(written) = loaded.tree() else { return loaded.row.clone() };
    let applies = at_best != loaded.forbids();
    let mut tree = written.clone();
    for clause in &mut tree.clauses {
        clause.body = settle(&clause.body, applies != clause.is_exception, claims_vary);
    }
    match (tree != *written).then(|| tree.to_template()) {
        Some(Ok(template)) => Policy { template, ..loaded.row.clone() },
        _ => loaded.row.clone(),
    }
}

/// Replaces the parts of a condition that can vary, so that it comes out as `wanted` if it can.
fn settle(condition: &Expr, wanted: bool, claims_vary: bool) -> Expr {
    if let Some((op @ (BinaryOp::And | BinaryOp::Or), left, right)) = condition.as_binary() {
        binary(op, settle(left, wanted, claims_vary), settle(right, wanted, claims_vary))
    } else if let Some(negated) = condition.as_negation() {
        not(settle(negated, !wanted, claims_vary))
    } else if can_vary(condition, claims_vary) {
        boolean(wanted)
    } else {
        condition.clone()
    }
}

pub(super) fn can_vary(expression: &Expr, claims_vary: bool) -> bool {
    if let Some(parents) = expression.as_membership(&Var::Resource) {
        return can_vary(parents, claims_vary);
    }
    match expression {
        Expr::Var(variable) => matches!(variable, Var::Context | Var::Resource),
        // The account is part of the question.
        _ if reads_account(expression) => false,
        _ if claims_vary && expression.as_tag().is_some() => true,
        _ => expression.operands().into_iter().any(|operand| can_vary(operand, claims_vary)),
    }
}
