//! One principal's access to one endpoint in both states.
//!
//! As in a review, policies are evaluated at best and at worst. What remains of a policy for this principal is a set of
//! conditions on the circumstances, and a policy with fewer conditions covers one with more.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use prost::Message as _;

use super::peers::Question;
use super::{Cause, Certainty, Direction, Effect, Target, at_each_date};
use crate::policy::accounts::{self, Account};
use crate::policy::entitlement::{can_vary, claims_vary_for_workloads, settled};
use crate::policy::entity::EntityKind;
use crate::policy::evaluate::judged;
use crate::policy::expression::Expression as _;
use crate::policy::loaded::{Loaded, Scope};
use crate::policy::reads::{Tags, reads_name};
use crate::policy::subject::Subject;
use crate::policy::{Context, Fact, Principal, Reason, Request, SAME_SERVER, Verdict, profiles_in};
use crate::rows::{Posture, Reference, Segment, User, WebApplication};
use crate::segment::Matched;
use crate::state::IndexKey;
use crate::{Id, State};

/// Policies without their conditions on the circumstances, by state, ID, whether at best, and whether claims vary.
pub(super) type Settled = BTreeMap<(usize, Id, bool, bool), Arc<Loaded>>;

/// The conditions that remain of each policy, by its name.
type Conditions = BTreeMap<String, BTreeSet<Condition>>;

/// Something that must hold for a policy to apply. Equal conditions hold in the same circumstances.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    /// A part of a clause, with what it reads of the principal.
    Clause {
        is_exception: bool,
        expression: String,
        attributes: Vec<(String, Vec<String>)>,
        group_aliases: Vec<String>,
        disabled_groups: Vec<(Id, String)>,
        name: Option<String>,
    },
    /// The encoded requirements of a posture check; none if it does not exist.
    Posture(Option<Vec<u8>>),
    /// The name resolves into one of these networks or servers.
    Resolves(Vec<String>),
    /// The stored form of a policy that cannot be read.
    Unreadable(String),
}

#[derive(Default)]
struct Access {
    is_admitted: bool,
    application: Option<Matched>,
    /// Empty if access is never allowed.
    permits: Conditions,
    denies: Conditions,
    is_unconditional: bool,
    groups: BTreeSet<Id>,
    connector_groups: BTreeSet<Id>,
    /// Encoded.
    open_paths: BTreeSet<Vec<u8>>,
    /// The account in question.
    account: Option<Account>,
    /// Those that its permits list.
    accounts: BTreeSet<Account>,
}

pub(super) fn compare(question: &Question<'_>, principal: Principal, settled: &mut Settled) -> Vec<Effect> {
    let users = question.sides.iter().filter_map(|it| it.state.by_id::<User>(principal.id()));
    let of_user = users.flat_map(|it| it.membership_ends.into_iter().map(|end| end.expires_ms).chain([it.expires_ms]));
    let is_another = |scope: &Scope| matches!(scope, Scope::Entity(id, EntityKind::User | EntityKind::Workload) if *id != principal.id());
    let dated =
        question.policies.values().filter(|it| it.row.expires_ms != 0 && !it.principals().iter().all(is_another));
    let end_dates = of_user.chain(dated.map(|it| it.row.expires_ms));
    at_each_date(question.now_ms, end_dates, |at_ms| {
        let mut effects = Vec::new();
        let mut accounts = BTreeSet::new();
        let mut compare = |account: Option<Account>, accounts: &mut BTreeSet<Account>| {
            let context = Context { now_ms: at_ms, account, ..Context::default() };
            let both = [0, 1].map(|at| access(question, at, principal, context.clone(), settled));
            accounts.extend(both.iter().flat_map(|it| it.accounts.iter().cloned()));
            for (direction, lacking, having) in Direction::SIDES {
                effects.extend(excess(question, direction, &both[having], &both[lacking]));
            }
        };
        compare(None, &mut accounts);
        accounts.into_iter().for_each(|account| compare(Some(account), &mut BTreeSet::new()));
        effects
    })
}

/// The access that `one` has and `other` may lack.
fn excess(question: &Question<'_>, direction: Direction, one: &Access, other: &Access) -> Option<Effect> {
    let application = one.application.as_ref().filter(|_| !one.permits.is_empty())?;
    let uncovered = |these: &Conditions, by: &Conditions| {
        let is_covered = |own: &BTreeSet<Condition>| by.values().any(|it| it.is_subset(own));
        BTreeSet::from_iter(these.iter().filter(|(_, own)| !is_covered(own)).map(|(name, _)| name.clone()))
    };
    let mut cause =
        Cause { denies: uncovered(&other.denies, &one.denies), status: !other.is_admitted, ..Cause::default() };
    let is_new = other.permits.is_empty();
    // A deny says more than the permits that it has overridden.
    if !other.is_unconditional && (!is_new || cause.denies.is_empty()) {
        cause.permits = uncovered(&one.permits, &other.permits);
    }
    let [old, new] = question.sides.map(|it| it.state.by_id::<Segment>(application.segment));
    let is_rerouted = !one.connector_groups.is_subset(&other.connector_groups)
        || !one.open_paths.is_subset(&other.open_paths)
        || other.application.as_ref().is_some_and(|it| it.confined_to != application.confined_to);
    let has_moved = old
        .zip(new)
        .is_some_and(|(old, new)| (old.hosts, old.networks, old.ports) != (new.hosts, new.networks, new.ports));
    if has_moved || (is_rerouted && !is_new) {
        cause.destination = Some(format!("{}:{}", application.by, question.endpoint.port));
    }
    let certainty = match (is_new, one.is_unconditional) {
        (true, true) => Certainty::Always,
        (true, false) => Certainty::Conditional,
        _ if cause.permits.is_empty() && cause.denies.is_empty() && !is_rerouted => return None,
        _ => Certainty::Possible,
    };
    if other.is_admitted {
        let head = |id: &Id| question.sides.iter().rev().find_map(|it| it.state.group_head(*id));
        let groups = one.groups.symmetric_difference(&other.groups).filter_map(head);
        cause.groups = groups.filter(|it| question.has_group(it.number)).map(|it| it.display_name).collect();
    }
    let name = application.name.clone();
    let target = match &one.account {
        Some(account) => Target::Account(name, account.clone()),
        None if application.internet => Target::Egress(name),
        None => Target::Application(name),
    };
    Some(Effect { direction, target, certainty, from_ms: None, cause })
}

fn access(question: &Question<'_>, at: usize, principal: Principal, context: Context, cache: &mut Settled) -> Access {
    let side = question.sides[at];
    let (state, segments) = (side.state, &side.segments);
    let Ok(subject) = Subject::standing(state, principal, &context) else { return Access::default() };
    let subject = subject.with_tags(state, &context, Some(&question.distinctions.attributes));
    let mut open_paths = BTreeSet::new();
    if let Principal::Anonymous(id) = principal {
        let row = state.by_id::<WebApplication>(id).filter(|it| it.endpoint(state).as_ref() == Ok(&question.endpoint));
        open_paths.extend(row.into_iter().flat_map(|it| it.spec.open_paths).map(|path| path.encode_to_vec()));
        if open_paths.is_empty() {
            return Access::default();
        }
    }
    let user = state.by_id::<User>(principal.id());
    let has_claims = user.is_some_and(|user| question.claims_vary(state, &user, &subject.tags));
    let claims_vary =
        |it: &Loaded| has_claims || (subject.kind == EntityKind::Workload && claims_vary_for_workloads(it));

    let request = Request { principal, endpoint: question.endpoint.clone(), context };
    let mut at_any_address = request.clone();
    at_any_address.context.unknown.insert(Fact::Address);
    // A delegated name is refused outright unless it resolves into its allotment.
    let allotted = segments.matched(&request.endpoint).first().and_then(|it| it.confined_to.first().copied());
    at_any_address.context.resolved = allotted.map(|network| network.addr());
    let widest = Verdict::denial(segments, &side.policies, &at_any_address);
    let mut in_all_groups = subject.clone();
    in_all_groups.enable_groups();
    let mut candidates = in_all_groups.candidates(&side.policies, &widest);
    candidates.retain(|it| !it.is_simulated());
    let [at_best, at_worst] = [true, false].map(|at_best| {
        side.policies.with_loaded(candidates.iter().map(|it| {
            let load = || Arc::new(Loaded::new(settled(it, at_best, claims_vary(it))));
            cache.entry((at, it.row.id(), at_best, claims_vary(it))).or_insert_with(load).clone()
        }))
    });
    let judge = |policies, request| judged(segments, policies, request, Ok(subject.clone()));
    let (best, worst) = (judge(&at_best, &request), judge(&at_worst, &request));
    let remaining = |verdict: &Verdict| -> Conditions {
        let deciding = candidates.iter().filter(|it| verdict.deciding.iter().any(|policy| policy.id == it.row.id()));
        deciding.map(|it| (it.row.name.clone(), conditions(state, it, &subject, &widest, claims_vary(it)))).collect()
    };
    let mut denies = Conditions::new();
    for verdict in [&worst, &judge(&at_worst, &at_any_address)] {
        if matches!(verdict.reason, Reason::Forbidden { .. }) {
            denies.extend(remaining(verdict));
        }
    }
    let reached = best.matched.iter().filter(|it| Some(it.segment) == best.segment);
    let account = request.context.account.clone();
    let kind = best.segment.and_then(|id| accounts::server_kind(state, id));
    let accounts = kind.map(|kind| accounts::listed(kind, candidates.iter().map(|it| &***it))).unwrap_or_default();
    let has_account = account.as_ref().is_none_or(|account| accounts.contains(account));
    Access {
        is_admitted: true,
        account,
        accounts,
        permits: if best.allowed && has_account { remaining(&best) } else { Conditions::new() },
        denies,
        is_unconditional: worst.allowed && has_account,
        groups: subject.groups.iter().copied().collect(),
        connector_groups: reached.flat_map(|it| &it.connector_groups).copied().collect(),
        open_paths,
        // The exits of one connector group are equally specific.
        application: best
            .matched
            .iter()
            .find(|it| segments.is_exit() && Some(it.segment) == best.segment)
            .or(best.matched.first())
            .cloned(),
    }
}

/// The conditions on the circumstances of a policy that can apply, and the facts from the state that they depend on.
fn conditions(
    state: &State,
    policy: &Loaded,
    subject: &Subject,
    verdict: &Verdict,
    claims_vary: bool,
) -> BTreeSet<Condition> {
    let has = |segment: &Matched, id: &Id| segment.segment == *id || segment.groups.contains(id);
    let is_own =
        |id: &Id| subject.id == *id || subject.groups.contains(id) || verdict.matched.iter().any(|it| has(it, id));
    // Only this matters about a user, group or application that a condition names.
    let relation = |reference: &Reference| {
        let ids = || reference.id.iter().chain(&reference.namesakes);
        let wider = verdict.covering.iter().filter(|it| ids().any(|id| has(it, id))).map(|it| &it.by);
        let is_namesake =
            ids().any(|id| is_own(id) || subject.predecessors.contains(id) || subject.former_groups.contains(id));
        serde_json::json!([reference.id.as_ref().is_some_and(is_own), is_namesake, Vec::from_iter(wider)]).to_string()
    };
    let Ok(tree) = policy.bound(relation) else {
        return [Condition::Unreadable(policy.row.template.clone())].into();
    };
    let mut found = BTreeSet::new();
    for clause in &tree.clauses {
        let parts = if clause.is_exception { vec![&clause.body] } else { clause.body.conjuncts() };
        for part in parts.into_iter().filter(|part| can_vary(part, claims_vary)) {
            let mut tags = Tags::default();
            tags.scan(part);
            let is_read = |(name, _): &(&String, _)| tags.attributes.iter().any(|it| it.eq_ignore_ascii_case(name));
            let attributes = subject.tags.iter().filter(is_read).map(|(name, values)| (name.clone(), values.clone()));
            let attributes = Vec::from_iter(attributes);
            let (group_aliases, disabled_groups) = match attributes.is_empty() {
                true => (Vec::new(), Vec::new()),
                false => (subject.group_aliases.clone(), subject.disabled_groups.clone()),
            };
            found.insert(Condition::Clause {
                is_exception: clause.is_exception,
                expression: part.to_string(),
                attributes,
                group_aliases,
                disabled_groups,
                name: reads_name(part).then(|| subject.name.clone()),
            });
        }
    }
    let profile = |name: String| {
        state
            .find::<Posture>(IndexKey::name(&name))
            .map(|row| crate::spec::Posture { help: String::new(), ..row.profile }.encode_to_vec())
    };
    let mut profiles = BTreeSet::new();
    tree.clauses.iter().for_each(|clause| profiles_in(&clause.body, &mut profiles));
    found.extend(profiles.into_iter().map(profile).map(Condition::Posture));
    // A network or an alias covers a name only if that resolves there.
    let names = |segment: &Matched| policy.row.references.iter().filter_map(|it| it.id).any(|id| has(segment, &id));
    if !verdict.matched.iter().any(names) {
        let networks = Vec::from_iter(verdict.covering.iter().filter(|it| names(it)).map(|it| it.by.clone()));
        if !networks.is_empty() && networks.iter().all(|by| by.contains('/') || *by == SAME_SERVER) {
            found.insert(Condition::Resolves(networks));
        }
    }
    found
}
