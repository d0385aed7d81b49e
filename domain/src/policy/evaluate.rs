use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::{Arc, LazyLock};

use cedar_policy::{
    Authorizer, Effect, Entities, Entity, EntityId, EntityTypeName, EntityUid, PolicySet, RestrictedExpression,
};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use super::accounts::{self, Account};
use super::cautious::{WIDER, folded};
use super::context::{Approval, Reads, texts};
use super::index::{Body, KINDS, Loaded, Scope};
use super::template::Tags;
use super::{ClosedServer, Context, PolicyIndex, PolicyRef, Principal, Request, claims, clock};
use crate::end_date::has_passed;
use crate::id::Id;
use crate::name::Host;
use crate::rows;
use crate::segment::{Endpoint, Fate, Matched, SegmentIndex};
use crate::state::{IndexKey, State, Table};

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

/// Why a request is allowed or denied: a closed set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "code", rename_all = "snake_case")]
pub enum Reason {
    /// An allow rule applies and no deny rule does.
    Allowed,
    /// No application matches the host.
    NoSegment,
    /// An application matches the host, but none includes the port.
    WrongPort,
    /// The application is disabled. Explanations report this as `no_permit`.
    ApplicationDisabled,
    /// Phone access does not include the user, phone or application. Explanations report this as `no_permit`.
    NotForPhones,
    /// The server trusts identity headers, so only portals may reach it. Explanations report this as `no_permit`.
    PortalOnly,
    /// No allow rule applies.
    NoPermit,
    /// A deny rule applies.
    Forbidden {
        /// The policy that denies access.
        policy: PolicyRef,
    },
    /// A relevant policy could not be evaluated.
    PolicyError {
        /// The policy.
        policy: PolicyRef,
        /// What failed.
        message: String,
    },
    /// The principal does not exist, or was deleted.
    PrincipalUnknown,
    /// The user was disabled by their directory or an administrator, or has expired.
    PrincipalInactive,
    /// The workload or device is revoked.
    PrincipalRevoked,
    /// The device that the principal uses is revoked, disabled or unknown.
    DeviceRevoked,
    /// The device is waiting for approval. Explanations report this as `device_revoked`.
    DeviceUnapproved,
    /// The principal or its device is quarantined after a restore.
    Restored,
    /// The current policies are still being loaded.
    Stale,
    /// The request could not be evaluated.
    Unanswerable {
        /// What failed.
        message: String,
    },
}

impl Reason {
    /// The code alone, for records and metrics.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Allowed => "allowed",
            Self::NoSegment => "no_segment",
            Self::WrongPort => "wrong_port",
            Self::ApplicationDisabled => "application_disabled",
            Self::NotForPhones => "not_for_phones",
            Self::PortalOnly => "portal_only",
            Self::NoPermit => "no_permit",
            Self::Forbidden { .. } => "forbidden",
            Self::PolicyError { .. } => "policy_error",
            Self::PrincipalUnknown => "principal_unknown",
            Self::PrincipalInactive => "principal_inactive",
            Self::PrincipalRevoked => "principal_revoked",
            Self::DeviceRevoked => "device_revoked",
            Self::DeviceUnapproved => "device_unapproved",
            Self::Restored => "restored",
            Self::Stale => "stale",
            Self::Unanswerable { .. } => "unanswerable",
        }
    }
}

impl std::fmt::Display for Reason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Allowed => f.write_str("a policy allows it"),
            Self::NoSegment => f.write_str("no application matches this host"),
            Self::WrongPort => f.write_str("no application for this host includes this port"),
            Self::ApplicationDisabled => f.write_str("the application is disabled"),
            Self::NotForPhones => f.write_str("phone access does not include this user, phone or application"),
            Self::PortalOnly => f.write_str("the server trusts identity headers, so only portals may reach it"),
            Self::NoPermit => f.write_str("no policy allows it"),
            Self::Forbidden { policy } => write!(f, "policy `{}` denies it", policy.name),
            Self::PolicyError { policy, message } => write!(f, "policy `{}` failed: {message}", policy.name),
            Self::PrincipalUnknown => f.write_str("the user or workload does not exist"),
            Self::PrincipalInactive => f.write_str("the user is not active"),
            Self::PrincipalRevoked => f.write_str("the workload or device is revoked"),
            Self::DeviceRevoked => f.write_str("the device is revoked, disabled or unknown"),
            Self::DeviceUnapproved => f.write_str("the device is waiting for an administrator's approval"),
            Self::Restored => f.write_str("quarantined after a restore, and not released yet"),
            Self::Stale => f.write_str("the current policies are still being loaded"),
            Self::Unanswerable { message } => write!(f, "the request could not be evaluated: {message}"),
        }
    }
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
    if let Some(first) = verdict.matched.first().filter(|first| first.internet && subject.kind == "User") {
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

/// Name of an entity type. An alias, because `serde` would borrow a plain `&str` from its input.
type KindName = &'static str;

/// The principal, as policies see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Subject {
    #[serde(deserialize_with = "kind")]
    pub kind: KindName,
    pub id: Id,
    pub name: String,
    pub groups: Vec<Id>,
    /// The users or workloads whose restrictions it inherits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub predecessors: Vec<Id>,
    /// Groups whose restrictions it inherits. They count where a policy takes access away.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_groups: Vec<Id>,
    /// IDs and names of the user's disabled groups. They are among `former_groups` instead of `groups`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disabled_groups: Vec<(Id, String)>,
    /// Further values of the attribute `groups`, which count only where it takes access away.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub group_aliases: Vec<String>,
    /// The attributes of a person, or the claims that a workload has joined with.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, Vec<String>>,
    /// Name of a user's directory, in lower case.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub directory: String,
    /// On a phone: the only segments and segment groups that it can reach, if they are limited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phone_applications: Option<Vec<Id>>,
    /// The next end date of the user or one of their memberships.
    #[serde(skip)]
    pub until_ms: Option<u64>,
}

fn kind<'de, D: Deserializer<'de>>(deserializer: D) -> Result<&'static str, D::Error> {
    let written = String::deserialize(deserializer)?;
    let known = ["User", "Workload", "Device", "Anonymous"].into_iter().find(|kind| *kind == written);
    known.ok_or_else(|| D::Error::custom(format!("unknown kind of principal `{written}`")))
}

impl Subject {
    /// Finds the principal, with the reason if it is barred from access.
    pub fn find(state: &State, principal: Principal) -> Option<(Self, Option<Reason>)> {
        Self::find_at(state, principal, state.time_ms())
    }

    /// The same, with the end dates that have passed by this time.
    pub fn find_at(state: &State, principal: Principal, now_ms: u64) -> Option<(Self, Option<Reason>)> {
        let subject = |kind, id, name, groups| Self {
            kind,
            id,
            name,
            groups,
            predecessors: Vec::new(),
            former_groups: Vec::new(),
            disabled_groups: Vec::new(),
            group_aliases: Vec::new(),
            tags: BTreeMap::new(),
            directory: String::new(),
            phone_applications: None,
            until_ms: None,
        };
        let held = |id, vouched_epoch| state.is_held(id, vouched_epoch).then_some(Reason::Restored);
        match principal {
            Principal::User(id) => {
                let user = state.by_id::<rows::User>(id)?.at(now_ms);
                let until_ms = user.end_dates(state).min();
                let directory = directory_name(state, &user);
                let group_of = |number: &u32| state.find_id(Table::Group, &IndexKey::Number(*number));
                let groups: Vec<Id> = user.groups.iter().filter_map(group_of).collect();
                let barred =
                    (!user.is_enabled()).then_some(Reason::PrincipalInactive).or_else(|| held(id, user.vouched_epoch));
                let mut found = Self { directory, until_ms, ..subject("User", id, user.user_name, groups) };
                found.inherit(state);
                found.set_aside_disabled(state);
                Some((found, barred))
            }
            Principal::Workload(id) => {
                let workload: rows::Workload = state.by_id(id)?;
                let barred = workload.revoked.then_some(Reason::PrincipalRevoked);
                let barred = barred.or_else(|| held(id, workload.vouched_epoch));
                let mut found = subject("Workload", id, workload.name, Vec::new());
                found.inherit(state);
                Some((found, barred))
            }
            Principal::Device(id) => {
                let device: rows::Device = state.by_id(id)?;
                let barred =
                    (device.revoked || device.disabled || device.unapproved).then_some(Reason::PrincipalRevoked);
                let barred = barred.or_else(|| held(id, device.vouched_epoch));
                Some((subject("Device", id, device.name, Vec::new()), barred))
            }
            Principal::Anonymous(id) => {
                let application: rows::WebApplication = state.by_id(id)?;
                Some((subject("Anonymous", id, application.spec.name, Vec::new()), None))
            }
        }
    }

    /// Reads from the name register whose restrictions apply too.
    pub fn inherit(&mut self, state: &State) {
        let inherited = state.inherited(self.id, &self.groups);
        (self.predecessors, self.former_groups) = (inherited.predecessors, inherited.groups);
    }

    fn inherits(&self) -> bool {
        !self.predecessors.is_empty() || !self.former_groups.is_empty()
    }

    /// Adds the attributes that policies read, or all.
    pub fn with_tags(mut self, state: &State, context: &Context, wanted: Option<&BTreeSet<String>>) -> Self {
        if wanted.is_some_and(BTreeSet::is_empty) {
            return self;
        }
        if self.kind == "Workload" {
            self.tags.clone_from(&context.claims);
        } else if let Some(user) = (self.kind == "User").then(|| state.by_id::<rows::User>(self.id)).flatten() {
            let user = user.at(context.now_ms);
            self.tags = claims::of(state, &user, context, wanted);
            let left = state.former_groups_of(self.predecessors.iter().copied().chain([self.id]));
            if !left.is_empty() && wanted.is_none_or(|names| names.iter().any(|name| claims::is_groups(name))) {
                if !self.tags.keys().any(|name| claims::is_groups(name)) {
                    self.tags.insert(claims::GROUPS.to_owned(), Vec::new());
                }
                self.group_aliases.extend(left.into_iter().flat_map(|group| state.attribute_values_of(group)));
            }
            if self.tags.keys().any(|name| claims::is_groups(name)) {
                for group in state.groups_of(&user) {
                    self.group_aliases.extend(group.aliases().map(str::to_owned));
                }
            }
        }
        self
    }

    /// Finds the principal, unless it is barred from access, or its device is.
    pub fn standing(state: &State, principal: Principal, context: &Context) -> Result<Self, Reason> {
        let (subject, barred) = Self::find_at(state, principal, context.now_ms).ok_or(Reason::PrincipalUnknown)?;
        if let Some(reason) = barred {
            return Err(reason);
        }
        let Some(id) = context.device else { return Ok(subject) };
        match state.by_id::<rows::Device>(id).filter(|device| !device.revoked && !device.disabled) {
            None => Err(Reason::DeviceRevoked),
            Some(device) if device.unapproved => Err(Reason::DeviceUnapproved),
            Some(device) if state.is_held(id, device.vouched_epoch) => Err(Reason::Restored),
            Some(device) => subject.on_device(state, &device),
        }
    }

    pub fn scopes(&self) -> Vec<Scope> {
        let own = [Scope::Any, Scope::Kind(self.kind), Scope::Entity(self.id, self.kind)];
        own.into_iter().chain(self.groups.iter().map(|&group| Scope::Entity(group, "Group"))).collect()
    }

    /// The policies that can apply to a request of this principal, ordered by ID.
    pub fn candidates<'i>(&self, policies: &'i PolicyIndex, verdict: &Verdict) -> Vec<&'i Arc<Loaded>> {
        let mut principals = self.scopes();
        let mut found = policies.candidates(&principals, &resource_scopes(&verdict.matched));
        if self.inherits() || !verdict.covering.is_empty() {
            principals.extend(self.predecessors.iter().map(|&id| Scope::Entity(id, self.kind)));
            principals.extend(self.former_groups.iter().map(|&group| Scope::Entity(group, "Group")));
            let resources = resource_scopes(&[&verdict.matched[..], &verdict.covering].concat());
            found.extend(policies.candidates(&principals, &resources).into_iter().filter(|loaded| loaded.forbids()));
            found.sort_by_key(|loaded| loaded.row.id());
            found.dedup_by_key(|loaded| loaded.row.id());
        }
        found.retain(|loaded| super::delegated::is_in_scope(loaded, &verdict.matched));
        found
    }

    /// Gives attributes the names by which policies ask for them, where these differ in case only.
    fn spell_tags_as(&mut self, wanted: &BTreeSet<String>) {
        for name in wanted {
            let other = self.tags.iter().find(|(own, _)| own.eq_ignore_ascii_case(name));
            if let Some(values) = other.filter(|_| !self.tags.contains_key(name)).map(|(_, values)| values.clone()) {
                self.tags.insert(name.clone(), values);
            }
        }
    }
}

/// Empty for the user of a policy's test, who has no directory.
pub(super) fn directory_name(state: &State, user: &rows::User) -> String {
    user.directory.and_then(|id| state.directory_label(id)).map_or_else(String::new, |it| it.name.to_lowercase())
}

pub(super) fn resource_scopes(matched: &[Matched]) -> Vec<Scope> {
    let mut scopes = vec![Scope::Any, Scope::Kind("Endpoint")];
    scopes.extend(matched.iter().map(|segment| Scope::Entity(segment.segment, "Segment")));
    let mut groups: Vec<Id> = matched.iter().flat_map(|segment| segment.groups.iter().copied()).collect();
    groups.sort();
    groups.dedup();
    scopes.extend(groups.into_iter().map(|group| Scope::Entity(group, "SegmentGroup")));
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
            "Workload" if body.is_about_users && !self.context.claims.is_empty() => false,
            "User" if self.is_egress => body.names_user_egress,
            kind if self.is_egress => body.names_action && kind == "Workload",
            kind => kind != "Anonymous" || body.names_anonymous,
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
            subject.groups.iter().filter(is_named).map(|&group| uid("Group", group)).collect();
        let name = ("name".to_owned(), RestrictedExpression::new_string(subject.name.clone()));
        let directory = (subject.kind == "User")
            .then(|| ("directory".to_owned(), RestrictedExpression::new_string(subject.directory.clone())));
        let tags = subject
            .tags
            .iter()
            .map(|(name, values)| (name.clone(), texts(values.iter().filter(|value| subject.can_grant(name, value)))));
        let mut entities = vec![
            Entity::new_with_tags(uid(subject.kind, subject.id), directory.into_iter().chain([name]), groups, tags)
                .map_err(|error| failed(error.to_string()))?,
        ];
        let segments = matched.iter().map(|segment| uid("Segment", segment.segment)).collect();
        if any(&|loaded| loaded.body().is_ok_and(|body| body.reads == Reads::All)) {
            entities.push(self.clocks.clone());
        }
        entities.push(Entity::new_no_attrs(endpoint_uid(self.endpoint), segments));
        entities.extend(matched.iter().map(|segment| {
            let groups = segment.groups.iter().map(|&group| uid("SegmentGroup", group)).collect();
            Entity::new_no_attrs(uid("Segment", segment.segment), groups)
        }));
        if !subject.tags.is_empty() || subject.inherits() {
            let groups = subject.former_groups.iter().map(|&group| uid("Group", group));
            let groups = groups.chain(subject.predecessors.iter().map(|&id| uid(subject.kind, id)));
            let tags = subject.tags.iter().map(|(name, values)| {
                let aliases = subject.group_aliases.iter().filter(|_| claims::is_groups(name));
                (name.clone(), texts(values.iter().chain(aliases).map(|value| folded(value))))
            });
            entities.push(
                Entity::new_with_tags(named("User", WIDER), [], groups, tags)
                    .map_err(|error| failed(error.to_string()))?,
            );
        }
        if !self.covering.is_empty() {
            let segments = self.covering.iter().map(|segment| uid("Segment", segment.segment));
            let groups =
                self.covering.iter().flat_map(|segment| &segment.groups).map(|&group| uid("SegmentGroup", group));
            entities.push(Entity::new_no_attrs(named("Endpoint", WIDER), segments.chain(groups).collect()));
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
static CONNECT: LazyLock<EntityUid> = LazyLock::new(|| named("Action", "connect"));
static EGRESS: LazyLock<EntityUid> = LazyLock::new(|| named("Action", "egress"));
static ASSUME: LazyLock<EntityUid> = LazyLock::new(|| named("Action", "assume"));

pub(super) fn uid(kind: &str, id: Id) -> EntityUid {
    named(kind, &id.to_string())
}

/// The entity with the time in each time zone.
pub(super) fn clocks_uid() -> EntityUid {
    named("Clocks", "now")
}

fn endpoint_uid(endpoint: &Endpoint) -> EntityUid {
    named("Endpoint", &endpoint.to_string())
}

/// Parsed once: a request has dozens of entities.
static TYPES: LazyLock<Vec<(&str, EntityTypeName)>> = LazyLock::new(|| {
    let parse = |kind: &&'static str| (*kind, kind.parse().expect("kinds are names of entity types in the schema"));
    KINDS.iter().chain(&["Action", "Clocks"]).map(parse).collect()
});

pub(super) fn named(kind: &str, id: &str) -> EntityUid {
    let known = TYPES.iter().find(|(known, _)| *known == kind).map(|(_, parsed)| parsed.clone());
    EntityUid::from_type_name_and_id(known.expect("the list is complete"), EntityId::new(id))
}
