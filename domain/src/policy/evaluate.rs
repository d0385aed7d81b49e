//! Decides a request: finds the policies that can apply, and has Cedar evaluate them.

use std::cell::OnceCell;
use std::collections::{BTreeSet, HashSet};
use std::sync::{Arc, LazyLock};

use cedar_policy::{Authorizer, Effect, Entities, Entity, EntityId, EntityUid, PolicySet, RestrictedExpression};

use super::accounts::{self, Account};
use super::cautious::{WIDER, folded};
use super::context::{Approval, Reads, texts};
use super::entity::EntityKind;
use super::loaded::{Body, Loaded, Scope};
use super::reads::Tags;
use super::subject::Subject;
use super::{ClosedServer, Context, PolicyIndex, PolicyRef, Reason, Request, claims, clock};
use crate::end_date::has_passed;
use crate::id::Id;
use crate::name::Host;
use crate::segment::{Endpoint, Fate, Matched, SegmentIndex};
use crate::state::State;

/// Longest validity of a verdict that depends on the current time or the age of a login, in milliseconds.
pub const TIMED_VERDICT_MS_MAX: u64 = 60_000;

/// The policy decision, and the reason for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// True if access is allowed.
    pub allowed: bool,
    /// Whether enforcing simulated policies would change the verdict; none if no simulated policy was evaluated.
    pub simulated_differs: Option<bool>,
    /// The most specific matched segment that a deciding permit reaches. Its connectors, health and timeouts apply.
    pub segment: Option<Id>,
    /// Segments that the endpoint matched, most specific first.
    pub matched: Vec<Matched>,
    /// Other segments that contain the endpoint or its address. They count where a policy takes access away.
    pub covering: Vec<Matched>,
    /// Other hosts of the same server. They count where an administrator's deny compares the host.
    pub aliases: Vec<Host>,
    /// Set if the server is closed whatever policies say.
    pub closed_server: Option<ClosedServer>,
    /// The policies that determined the verdict.
    pub deciding: Vec<PolicyRef>,
    /// Why access is allowed or denied.
    pub reason: Reason,
    /// The policy revision that the verdict is based on.
    pub revision: u64,
    /// The time that the verdict is for, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// When to evaluate again, in milliseconds since the Unix epoch; `u64::MAX` if the verdict does not depend on time.
    pub good_until_ms: u64,
}

/// A permit that applies to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permit {
    /// The policy.
    pub policy: Id,
    /// It is evaluated, but not enforced.
    pub is_simulated: bool,
}

/// Decides a request. Denies by default.
///
/// `segments` and `policies` must be built from the state's policy revision; otherwise the verdict is
/// [`Reason::Stale`].
pub fn decide(state: &State, segments: &SegmentIndex, policies: &PolicyIndex, request: &Request) -> Verdict {
    let revision = super::revision(state);
    let subject = if segments.revision() == revision && policies.revision() == revision {
        Subject::standing(state, request.principal, &request.context)
            .map(|subject| subject.with_tags(state, &request.context, Some(&policies.tags().attributes)))
    } else {
        Err(Reason::Stale)
    };
    judged(segments, policies, request, subject)
}

/// Decides about a principal, or denies for the given reason.
pub(super) fn judged(
    segments: &SegmentIndex,
    policies: &PolicyIndex,
    request: &Request,
    subject: Result<Subject, Reason>,
) -> Verdict {
    let mut verdict = Verdict::denial(segments, policies, request);
    match subject.and_then(|subject| prepare(subject, segments, policies.tags(), request, &verdict)) {
        Ok(asked) => drop(asked.judge(policies, &mut verdict, &[])),
        Err(reason) => verdict.reason = reason,
    }
    verdict
}

/// Decides like [`judged`], and finds every permit that applies, including simulated ones.
pub(super) fn permitted(
    segments: &SegmentIndex,
    policies: &PolicyIndex,
    request: &Request,
    subject: Result<Subject, Reason>,
) -> (Verdict, Vec<Permit>) {
    let mut verdict = Verdict::denial(segments, policies, request);
    let asked = subject.and_then(|subject| prepare(subject, segments, policies.tags(), request, &verdict));
    let outcomes = match asked {
        Ok(asked) => asked.judge(policies, &mut verdict, &[]),
        Err(reason) => {
            verdict.reason = reason;
            Vec::new()
        }
    };
    let permit = |(loaded, outcome): (&Arc<Loaded>, Outcome)| {
        let applies = outcome == Outcome::Satisfied && loaded.body().is_ok_and(|body| body.effect == Effect::Permit);
        applies.then(|| Permit { policy: loaded.row.id(), is_simulated: loaded.is_simulated() })
    };
    (verdict, outcomes.into_iter().filter_map(permit).collect())
}

/// Decides with two sets of segments and policies. Policies that are in both are evaluated once.
pub(super) fn judged_twice(
    sides: [(&SegmentIndex, &PolicyIndex); 2],
    request: &Request,
    subject: Result<Subject, Reason>,
) -> [Verdict; 2] {
    let [mut one, mut other] = sides.map(|(segments, policies)| Verdict::denial(segments, policies, request));
    if !one.has_same_destination(&other) {
        return sides.map(|(segments, policies)| judged(segments, policies, request, subject.clone()));
    }
    let mut tags = sides[0].1.tags().clone();
    tags.extend(sides[1].1.tags());
    match subject.and_then(|subject| prepare(subject, sides[0].0, &tags, request, &one)) {
        Ok(asked) => {
            let known = asked.judge(sides[0].1, &mut one, &[]);
            asked.judge(sides[1].1, &mut other, &known);
        }
        Err(reason) => (one.reason, other.reason) = (reason.clone(), reason),
    }
    [one, other]
}

impl Verdict {
    /// A denial, before anything is evaluated.
    pub(super) fn denial(segments: &SegmentIndex, policies: &PolicyIndex, request: &Request) -> Self {
        let Request { endpoint, context, .. } = request;
        let segments = &*segments.for_request(context);
        let mut matched = segments.matched(endpoint);
        let mut covering = segments.covering(endpoint, &endpoint.host, &matched);
        // A wider application that is disabled counts only where it takes access away.
        if !matched.is_empty() {
            covering.extend(matched.extract_if(1.., |segment| segment.disabled));
        }
        let mut verdict = Self {
            allowed: false,
            simulated_differs: None,
            segment: None,
            deciding: Vec::new(),
            reason: Reason::NoPermit,
            revision: policies.revision(),
            at_ms: request.context.now_ms,
            good_until_ms: u64::MAX,
            matched,
            covering,
            aliases: Vec::new(),
            closed_server: None,
        };
        super::same_server::cover(segments, policies, request, &mut verdict);
        verdict
    }

    /// Returns true if policies see the same applications and hosts in both.
    pub(super) fn has_same_destination(&self, other: &Self) -> bool {
        (&self.matched, &self.covering, &self.aliases, &self.closed_server)
            == (&other.matched, &other.covering, &other.aliases, &other.closed_server)
    }
}

/// Everything that must hold before policies are evaluated.
fn prepare<'a>(
    subject: Subject,
    segments: &SegmentIndex,
    tags: &'a Tags,
    request: &'a Request,
    verdict: &Verdict,
) -> Result<Asked<'a>, Reason> {
    if verdict.matched.first().is_some_and(|segment| segment.disabled) {
        return Err(Reason::ApplicationDisabled);
    }
    match verdict.closed_server {
        Some(ClosedServer::Disabled(_)) => return Err(Reason::ApplicationDisabled),
        Some(ClosedServer::PortalOnly(_)) => return Err(Reason::PortalOnly),
        None => {}
    }
    if verdict.matched.is_empty() {
        let segments = segments.for_request(&request.context);
        let considered = segments.considered(&request.endpoint);
        let is_hidden = segments.is_exit() && considered.iter().any(|it| it.fate == Fate::Hidden);
        return Err(if considered.is_empty() || is_hidden { Reason::NoSegment } else { Reason::WrongPort });
    }
    if let Some(first) = verdict.matched.first().filter(|first| first.internet && subject.kind == EntityKind::User) {
        // Without connectors it leaves from gateways only. And whoever owns a public name decides where that leads.
        let resolved =
            request.context.resolved.map(|it| Endpoint { host: Host::Address(it.to_canonical()), ..request.endpoint });
        if first.connector_groups.is_empty() || resolved.is_some_and(|it| segments.is_private(&it)) {
            return Err(Reason::NoSegment);
        }
    }
    if !subject.can_request(&verdict.matched) {
        return Err(Reason::NotForPhones);
    }
    super::delegated::check_address(request, &verdict.matched)?;
    Asked::new(subject, request, tags, verdict)
}

pub(super) fn resource_scopes(matched: &[Matched]) -> Vec<Scope> {
    let mut scopes = vec![Scope::Any, Scope::Kind(EntityKind::Endpoint)];
    scopes.extend(matched.iter().map(|segment| Scope::Entity(segment.segment, EntityKind::Segment)));
    let mut groups: Vec<Id> = matched.iter().flat_map(|segment| segment.groups.iter().copied()).collect();
    groups.sort();
    groups.dedup();
    scopes.extend(groups.into_iter().map(|group| Scope::Entity(group, EntityKind::SegmentGroup)));
    scopes
}

/// The result of evaluating one policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Satisfied,
    Unsatisfied,
    Failed(String),
}

#[derive(Clone, Copy)]
enum Action<'a> {
    Connect,
    Egress,
    Assume(&'a Account),
}

/// A request in Cedar's terms.
#[derive(Clone)]
pub(super) struct Asked<'a> {
    pub subject: Subject,
    /// One for each of [`Reads`], once a policy has needed it.
    requests: [OnceCell<Result<cedar_policy::Request, String>>; 3],
    tags: &'a Tags,
    approval: Option<&'a Approval>,
    endpoint: &'a Endpoint,
    context: &'a Context,
    clocks: Entity,
    pub is_egress: bool,
    /// Names of the facts that are unknown.
    pub unknown: BTreeSet<String>,
    covering: Vec<Matched>,
    aliases: Vec<Host>,
}

impl<'a> Asked<'a> {
    pub fn new(mut subject: Subject, request: &'a Request, tags: &'a Tags, verdict: &Verdict) -> Result<Self, Reason> {
        let unanswerable = |message: String| Reason::Unanswerable { message };
        let is_egress = verdict.matched.first().is_some_and(|segment| segment.internet);
        let approval = request.context.approval(&request.endpoint, &verdict.matched);
        subject.spell_tags_as(&tags.attributes);
        let unknown = request.context.unknown_paths(&subject.tags);
        let local = |zone: &String| Some((zone.clone(), clock::local(request.context.now_ms, zone)?));
        let clocks = tags.zones.iter().filter_map(local);
        let clocks = Entity::new_with_tags(clocks_uid(), [], [], clocks).map_err(|e| unanswerable(e.to_string()))?;
        Ok(Self {
            subject,
            requests: Default::default(),
            tags,
            approval,
            endpoint: &request.endpoint,
            context: &request.context,
            clocks,
            is_egress,
            unknown,
            covering: verdict.covering.clone(),
            aliases: verdict.aliases.clone(),
        })
    }

    /// Completes a verdict, and returns the results of the policies. `known` has those that were evaluated before.
    fn judge<'i>(
        &self,
        policies: &'i PolicyIndex,
        verdict: &mut Verdict,
        known: &[(&Arc<Loaded>, Outcome)],
    ) -> Vec<(&'i Arc<Loaded>, Outcome)> {
        let mut entities = None;
        let candidates = self.subject.candidates(policies, verdict);
        let mut outcomes: Vec<(&'i Arc<Loaded>, Outcome)> = Vec::with_capacity(candidates.len());
        for &loaded in &candidates {
            let before = known.iter().find(|(known, _)| Arc::ptr_eq(known, loaded)).map(|(_, outcome)| outcome.clone());
            let outcome = match (before, &entities) {
                (Some(outcome), _) => outcome,
                (None, Some(entities)) => self.ask(loaded, entities),
                (None, None) => match self.entities_for(&verdict.matched, Some(&candidates)) {
                    Ok(built) => self.ask(loaded, entities.insert(built)),
                    Err(reason) => {
                        verdict.reason = reason;
                        return Vec::new();
                    }
                },
            };
            outcomes.push((loaded, outcome));
        }

        let enforced = || outcomes.iter().filter(|(loaded, _)| !loaded.is_simulated());
        let (reason, deciding) = conclude(enforced());
        verdict.allowed = reason == Reason::Allowed;
        if outcomes.iter().any(|(loaded, _)| loaded.is_simulated()) {
            let (with_simulated, _) = conclude(outcomes.iter());
            verdict.simulated_differs = Some((with_simulated == Reason::Allowed) != verdict.allowed);
        }
        verdict.good_until_ms = enforced()
            .map(|(loaded, _)| good_until_ms(loaded, self.context))
            .chain(self.subject.until_ms)
            .min()
            .unwrap_or(u64::MAX);
        if verdict.allowed {
            verdict.segment = self.reached(&verdict.matched, &deciding);
        }
        verdict.deciding = deciding.iter().map(|loaded| loaded.policy_ref()).collect();
        verdict.reason = reason;
        // The permit may be for another application with the same host, which other connectors serve.
        if verdict.matched.iter().any(|it| Some(it.segment) == verdict.segment && !self.subject.can_use(it)) {
            verdict.allowed = false;
            verdict.segment = None;
            verdict.deciding.clear();
            verdict.reason = Reason::NotForPhones;
        }
        // Cedar can ask for the absence of a group in more ways than `cautious` recognises.
        if verdict.allowed && !self.subject.disabled_groups.is_empty() {
            let mut enabled = self.clone();
            enabled.subject.enable_groups();
            let mut other = Verdict { allowed: false, segment: None, ..verdict.clone() };
            enabled.judge(policies, &mut other, &[]);
            verdict.good_until_ms = verdict.good_until_ms.min(other.good_until_ms);
            if !other.allowed {
                *verdict = other;
            }
        }
        outcomes
    }

    /// The most specific segment that alone would satisfy a deciding permit.
    fn reached(&self, matched: &[Matched], deciding: &[&Arc<Loaded>]) -> Option<Id> {
        let first = matched.first()?.segment;
        if matched.len() == 1 {
            return Some(first);
        }
        let reaches = |segment: &&Matched| {
            self.entities(std::slice::from_ref(*segment))
                .is_ok_and(|entities| deciding.iter().any(|loaded| self.ask(loaded, &entities) == Outcome::Satisfied))
        };
        Some(matched.iter().find(reaches).map_or(first, |segment| segment.segment))
    }

    pub fn ask(&self, loaded: &Loaded, entities: &Entities) -> Outcome {
        match loaded.body() {
            _ if self.has_expired(loaded) => Outcome::Unsatisfied,
            Ok(body) if !self.counts(body) => Outcome::Unsatisfied,
            Ok(body)
                if body.effect == Effect::Permit && self.account().is_some_and(|it| !accounts::lists(loaded, it)) =>
            {
                Outcome::Unsatisfied
            }
            Ok(body) => {
                let alone = body.cautious.as_ref().unwrap_or(&body.alone);
                let own = self.evaluate(alone, entities, body.reads);
                let is_denied_as = |host: &Host, action| {
                    let request =
                        self.request(&Endpoint { host: host.clone(), ..self.endpoint.clone() }, action, body.reads);
                    request.ok().is_none_or(|request| outcome(&request, alone, entities) != Outcome::Unsatisfied)
                };
                // Signing in and reaching the internet are connections too.
                let covers_action = body.effect == Effect::Forbid
                    && (self.account().is_some() || (self.is_egress && body.names_action));
                let is_denied = |host: &Host| {
                    (*host != self.endpoint.host && is_denied_as(host, self.action()))
                        || (covers_action && is_denied_as(host, Action::Connect))
                };
                let mut aliases = self.aliases.iter().filter(|host| loaded.denied_hosts().has(host));
                if own == Outcome::Unsatisfied && (is_denied(&self.endpoint.host) || aliases.any(is_denied)) {
                    Outcome::Satisfied
                } else {
                    own
                }
            }
            Err(broken) => Outcome::Failed(broken.to_string()),
        }
    }

    fn account(&self) -> Option<&Account> {
        self.context.account.as_ref()
    }

    fn action(&self) -> Action<'_> {
        match self.account() {
            Some(account) => Action::Assume(account),
            None if self.is_egress => Action::Egress,
            None => Action::Connect,
        }
    }

    pub fn has_expired(&self, loaded: &Loaded) -> bool {
        has_passed(loaded.row.expires_ms, self.context.now_ms)
    }

    /// Returns false for permits that must not open the internet (those for any action, and for users those that do not name users), and
    /// for those that do not name an anonymous caller, or that a workload's claims would meet in place of a user's attributes.
    pub fn counts(&self, body: &Body) -> bool {
        match self.subject.kind {
            _ if body.effect == Effect::Forbid => true,
            EntityKind::Workload if body.is_about_users && !self.context.claims.is_empty() => false,
            EntityKind::User if self.is_egress => body.names_user_egress,
            kind if self.is_egress => body.names_action && kind == EntityKind::Workload,
            kind => kind != EntityKind::Anonymous || body.names_anonymous,
        }
    }

    /// Evaluates the only policy of a set.
    pub fn ask_alone(&self, alone: &PolicySet, entities: &Entities) -> Outcome {
        self.evaluate(alone, entities, Reads::All)
    }

    fn evaluate(&self, alone: &PolicySet, entities: &Entities, reads: Reads) -> Outcome {
        let request = || self.request(self.endpoint, self.action(), reads).map_err(|error| error.to_string());
        match self.requests[reads as usize].get_or_init(request) {
            Ok(request) => outcome(request, alone, entities),
            Err(message) => Outcome::Failed(message.clone()),
        }
    }

    /// `observed` is the endpoint that conditions see.
    fn request(
        &self,
        observed: &Endpoint,
        action: Action<'_>,
        reads: Reads,
    ) -> Result<cedar_policy::Request, Box<dyn std::error::Error>> {
        let (action, name) = match action {
            Action::Assume(account) => (ASSUME.clone(), Some(account.name.as_str())),
            Action::Egress => (EGRESS.clone(), None),
            Action::Connect => (CONNECT.clone(), None),
        };
        let context = self.context.to_cedar(observed, self.tags, self.approval, &self.unknown, name, reads)?;
        let principal = uid(self.subject.kind, self.subject.id);
        Ok(cedar_policy::Request::new(principal, action, endpoint_uid(self.endpoint), context, None)?)
    }

    /// Only the entities of this request: the principal with its groups, the endpoint with its segments and their
    /// groups.
    pub fn entities(&self, matched: &[Matched]) -> Result<Entities, Reason> {
        self.entities_for(matched, None)
    }

    /// Leaves out the groups and clocks that these policies cannot ask about: each entity takes Cedar microseconds.
    fn entities_for(&self, matched: &[Matched], policies: Option<&[&Arc<Loaded>]>) -> Result<Entities, Reason> {
        let failed = |message: String| Reason::Unanswerable { message };
        let any = |needs: &dyn Fn(&Loaded) -> bool| policies.is_none_or(|all| all.iter().any(|loaded| needs(loaded)));
        let is_named = |group: &&Id| {
            any(&|loaded| loaded.row.references.iter().any(|it| it.id == Some(**group) || it.namesakes.contains(group)))
        };
        let subject = &self.subject;
        let groups: HashSet<EntityUid> =
            subject.groups.iter().filter(is_named).map(|&group| uid(EntityKind::Group, group)).collect();
        let name = ("name".to_owned(), RestrictedExpression::new_string(subject.name.clone()));
        let directory = (subject.kind == EntityKind::User)
            .then(|| ("directory".to_owned(), RestrictedExpression::new_string(subject.directory.clone())));
        let tags = subject
            .tags
            .iter()
            .map(|(name, values)| (name.clone(), texts(values.iter().filter(|value| subject.can_grant(name, value)))));
        let mut entities = vec![
            Entity::new_with_tags(uid(subject.kind, subject.id), directory.into_iter().chain([name]), groups, tags)
                .map_err(|error| failed(error.to_string()))?,
        ];
        let segments = matched.iter().map(|segment| uid(EntityKind::Segment, segment.segment)).collect();
        if any(&|loaded| loaded.body().is_ok_and(|body| body.reads == Reads::All)) {
            entities.push(self.clocks.clone());
        }
        entities.push(Entity::new_no_attrs(endpoint_uid(self.endpoint), segments));
        entities.extend(matched.iter().map(|segment| {
            let groups = segment.groups.iter().map(|&group| uid(EntityKind::SegmentGroup, group)).collect();
            Entity::new_no_attrs(uid(EntityKind::Segment, segment.segment), groups)
        }));
        if !subject.tags.is_empty() || subject.inherits() {
            let groups = subject.former_groups.iter().map(|&group| uid(EntityKind::Group, group));
            let groups = groups.chain(subject.predecessors.iter().map(|&id| uid(subject.kind, id)));
            let tags = subject.tags.iter().map(|(name, values)| {
                let aliases = subject.group_aliases.iter().filter(|_| claims::is_groups(name));
                (name.clone(), texts(values.iter().chain(aliases).map(|value| folded(value))))
            });
            entities.push(
                Entity::new_with_tags(named(EntityKind::User, WIDER), [], groups, tags)
                    .map_err(|error| failed(error.to_string()))?,
            );
        }
        if !self.covering.is_empty() {
            let segments = self.covering.iter().map(|segment| uid(EntityKind::Segment, segment.segment));
            let groups = self
                .covering
                .iter()
                .flat_map(|segment| &segment.groups)
                .map(|&group| uid(EntityKind::SegmentGroup, group));
            entities.push(Entity::new_no_attrs(named(EntityKind::Endpoint, WIDER), segments.chain(groups).collect()));
        }
        Entities::from_entities(entities, None).map_err(|error| failed(error.to_string()))
    }
}

/// Evaluates the only policy of a set.
pub(super) fn outcome(request: &cedar_policy::Request, alone: &PolicySet, entities: &Entities) -> Outcome {
    let response = AUTHORIZER.is_authorized(request, alone, entities);
    let diagnostics = response.diagnostics();
    if let Some(error) = diagnostics.errors().next() {
        return Outcome::Failed(error.to_string());
    }
    if diagnostics.reason().next().is_some() { Outcome::Satisfied } else { Outcome::Unsatisfied }
}

/// A failure denies, a forbid overrides every permit, and without a permit nothing is allowed.
pub(super) fn conclude<'a>(
    outcomes: impl Iterator<Item = &'a (&'a Arc<Loaded>, Outcome)> + Clone,
) -> (Reason, Vec<&'a Arc<Loaded>>) {
    let failure = outcomes.clone().find_map(|(loaded, outcome)| match outcome {
        Outcome::Failed(message) => Some((*loaded, message)),
        _ => None,
    });
    if let Some((loaded, message)) = failure {
        let reason = Reason::PolicyError { policy: loaded.policy_ref(), message: message.clone() };
        return (reason, vec![loaded]);
    }
    let satisfied = |effect| {
        outcomes
            .clone()
            .filter(move |(loaded, outcome)| {
                *outcome == Outcome::Satisfied && loaded.body().is_ok_and(|body| body.effect == effect)
            })
            .map(|(loaded, _)| *loaded)
            .collect::<Vec<_>>()
    };
    let forbids = satisfied(Effect::Forbid);
    if let Some(first) = forbids.first() {
        return (Reason::Forbidden { policy: first.policy_ref() }, forbids);
    }
    let permits = satisfied(Effect::Permit);
    let reason = if permits.is_empty() { Reason::NoPermit } else { Reason::Allowed };
    (reason, permits)
}

/// The earliest moment at which the passing of time alone could change a policy's result.
fn good_until_ms(loaded: &Loaded, context: &Context) -> u64 {
    let mut until_ms = if loaded.row.expires_ms > context.now_ms { loaded.row.expires_ms } else { u64::MAX };
    let Ok(body) = loaded.body() else { return until_ms };
    let times = &body.times;
    if times.hour {
        until_ms = until_ms.min(context.hour_end_ms());
    }
    let login_ms = context.auth_time_ms.filter(|_| times.auth_age);
    let approvals = context.approvals.iter().filter(|_| times.approval_age);
    let ages_begin_ms: Vec<u64> = login_ms.into_iter().chain(approvals.clone().map(|one| one.at_ms)).collect();
    if times.now || !ages_begin_ms.is_empty() {
        until_ms = until_ms.min(context.now_ms.saturating_add(TIMED_VERDICT_MS_MAX));
    }
    // A comparison with `n` can change when the age becomes `n`, and when it becomes `n + 1`.
    let ages_s = times.numbers.iter().filter_map(|&number| u64::try_from(number).ok());
    let ages_s = ages_s.flat_map(|age_s| [age_s, age_s.saturating_add(1)]);
    let edges_ms = ages_s.flat_map(|age_s| {
        ages_begin_ms.iter().map(move |begin_ms| begin_ms.saturating_add(age_s.saturating_mul(1_000)))
    });
    let edges_ms = edges_ms.chain(approvals.map(|one| one.until_ms));
    edges_ms.filter(|&edge_ms| edge_ms > context.now_ms).fold(until_ms, u64::min)
}

static AUTHORIZER: LazyLock<Authorizer> = LazyLock::new(Authorizer::new);
static CONNECT: LazyLock<EntityUid> = LazyLock::new(|| named(EntityKind::Action, "connect"));
static EGRESS: LazyLock<EntityUid> = LazyLock::new(|| named(EntityKind::Action, "egress"));
static ASSUME: LazyLock<EntityUid> = LazyLock::new(|| named(EntityKind::Action, "assume"));

pub(super) fn uid(kind: EntityKind, id: Id) -> EntityUid {
    named(kind, &id.to_string())
}

/// The entity with the time in each time zone.
pub(super) fn clocks_uid() -> EntityUid {
    named(EntityKind::Clocks, "now")
}

fn endpoint_uid(endpoint: &Endpoint) -> EntityUid {
    named(EntityKind::Endpoint, &endpoint.to_string())
}

pub(super) fn named(kind: EntityKind, id: &str) -> EntityUid {
    EntityUid::from_type_name_and_id(kind.type_name(), EntityId::new(id))
}
