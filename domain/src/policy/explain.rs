use std::collections::BTreeSet;
use std::fmt;

use cedar_policy::{Effect, Entities, Policy, PolicySet};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::cautious::granting;
use super::cautious::{facts_in, rewrite};
use super::evaluate::{Asked, Outcome, Subject, resource_scopes};
use super::fact::attribute_path;
use super::index::{Loaded, bound, id_text, namesakes};
use super::names::name_now;
use super::template::{Part, PartOf, Tags, parts, profiles_in};
use super::{PolicyIndex, PolicyRef, Principal, Reason, Request, Verdict, decide};
use crate::id::Id;
use crate::rows::{self, AUTH_TIME};
use crate::segment::{Fate, SegmentIndex, transport_name};
use crate::state::{IndexKey, State};

/// Policies listed in one explanation; the others are only counted.
pub const EXPLAINED_POLICIES_MAX: usize = 200;

/// Why a request is allowed or denied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Explanation {
    /// True if access is allowed.
    pub allowed: bool,
    /// Why access is allowed or denied.
    pub reason: Reason,
    /// The reason as text.
    pub message: String,
    /// The principal: kind and name, or kind and ID if it does not exist.
    pub principal: String,
    /// Names of the groups that the principal belongs to.
    pub groups: Vec<String>,
    /// Canonical host.
    pub host: String,
    /// Port.
    pub port: u16,
    /// `tcp` or `udp`.
    pub transport: String,
    /// The zone that contains the host.
    pub zone: Option<String>,
    /// Every application that matches the host, most specific first.
    pub segments: Vec<SegmentTrace>,
    /// The application whose connectors, health and timeouts apply.
    pub segment: Option<String>,
    /// Every policy on these applications, in order of creation.
    pub policies: Vec<PolicyTrace>,
    /// Posture checks that these policies require and the device fails.
    #[serde(default)]
    pub posture: Vec<ProfileTrace>,
    /// Claims of the sign-in that the identity provider left out because they have too many values.
    #[serde(default)]
    pub omitted_claims: Vec<String>,
    /// Facts that these policies read and that are unknown, each with the reason. They count against the caller.
    #[serde(default)]
    pub unknown: Vec<String>,
    /// Attributes that these policies read, and that the user is known not to have.
    #[serde(default)]
    pub absent: Vec<String>,
    /// Number of policies on these applications that are left out of `policies`.
    pub policies_left_out: usize,
    /// The policies that determined the verdict.
    pub deciding: Vec<PolicyRef>,
    /// Whether enforcing simulated policies would change the verdict; none if there are none.
    pub simulated_differs: Option<bool>,
    /// The smallest change that would allow a denied request, if one is evident.
    pub change: Option<String>,
    /// The policy revision.
    pub revision: u64,
    /// The log position of the state.
    #[schema(value_type = String)]
    pub position: Id,
}

/// An application that matches the host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SegmentTrace {
    /// Its ID.
    #[schema(value_type = String)]
    pub id: Id,
    /// Its name.
    pub name: String,
    /// The pattern or network that covers the host.
    pub by: String,
    /// Less specific applications are also tried.
    pub inclusive: bool,
    /// Whether it matched, or why not.
    pub fate: Fate,
    /// True if its deny rules apply even though it did not match.
    #[serde(default)]
    pub covers: bool,
}

/// A posture check that the device fails.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProfileTrace {
    /// Its name.
    pub name: String,
    /// Descriptions of the unmet requirements.
    pub lacks: Vec<String>,
}

/// A policy that was evaluated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PolicyTrace {
    /// The policy.
    pub policy: PolicyRef,
    /// `permit` or `forbid`; `broken` if it cannot be loaded.
    pub effect: String,
    /// Evaluated but not enforced.
    pub simulated: bool,
    /// The result of the evaluation.
    pub outcome: PolicyOutcome,
    /// The first condition that is not met, or that failed.
    pub unmet: Option<Unmet>,
    /// True if it determined the verdict.
    pub deciding: bool,
}

/// The result of evaluating a policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PolicyOutcome {
    /// It applies.
    Applies,
    /// It does not apply.
    DoesNotApply,
    /// It could not be evaluated, which denies the request.
    Failed,
}

/// A condition that is not met.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Unmet {
    /// `principal`, `action`, `resource`, `when` or `unless`.
    pub part: String,
    /// The condition as Cedar text, with names.
    pub text: String,
    /// The error, if it could not be evaluated.
    pub error: Option<String>,
}

/// Explains the verdict of [`decide`] on the same request.
pub fn explain(state: &State, segments: &SegmentIndex, policies: &PolicyIndex, request: &Request) -> Explanation {
    let verdict = decide(state, segments, policies, request);
    let found = Subject::find_at(state, request.principal, request.context.now_ms)
        .map(|(subject, _)| subject.with_tags(state, &request.context, Some(&policies.tags().attributes)));
    explained(state, segments, policies, request, found, verdict)
}

/// Explains a verdict about this subject.
pub(super) fn explained(
    state: &State,
    segments: &SegmentIndex,
    policies: &PolicyIndex,
    request: &Request,
    found: Option<Subject>,
    verdict: Verdict,
) -> Explanation {
    let mut explanation = Explanation {
        allowed: verdict.allowed,
        message: verdict.reason.to_string(),
        principal: describe(request.principal, found.as_ref()),
        groups: found.iter().flat_map(|subject| &subject.groups).filter_map(|&id| group_name(state, id)).collect(),
        host: request.endpoint.host.to_string(),
        port: request.endpoint.port,
        transport: transport_name(request.endpoint.transport).to_owned(),
        zone: segments.zone_of(&request.endpoint.host).map(str::to_owned),
        segments: segment_traces(segments, request, &verdict),
        segment: verdict.segment.and_then(|id| segments.name_of(id)).map(str::to_owned),
        policies: Vec::new(),
        posture: Vec::new(),
        omitted_claims: request.context.omitted.iter().filter(|name| *name != AUTH_TIME).cloned().collect(),
        unknown: Vec::new(),
        absent: Vec::new(),
        policies_left_out: 0,
        deciding: verdict.deciding.clone(),
        simulated_differs: verdict.simulated_differs,
        change: None,
        revision: verdict.revision,
        position: state.position(),
        reason: verdict.reason.clone(),
    };
    let asked = found.clone().and_then(|subject| Asked::new(subject, request, policies.tags(), &verdict).ok());
    let mut traced = Vec::new();
    if let Some(asked) = asked.filter(|_| !verdict.matched.is_empty() && verdict.reason != Reason::Stale) {
        let mut about = policies.about(&resource_scopes(&verdict.matched));
        about.extend(policies.about(&resource_scopes(&verdict.covering)).into_iter().filter(|loaded| loaded.forbids()));
        about.retain(|loaded| super::delegated::is_in_scope(loaded, &verdict.matched));
        about.sort_by_key(|loaded| loaded.row.id());
        about.dedup_by_key(|loaded| loaded.row.id());
        explanation.policies_left_out = about.len().saturating_sub(EXPLAINED_POLICIES_MAX);
        if let Ok(entities) = asked.entities(&verdict.matched) {
            traced = chosen_for_display(about, &verdict)
                .map(|loaded| trace(state, &asked, loaded, &entities, &verdict))
                .collect();
        }
        (explanation.unknown, explanation.absent) = missing_facts(&asked, request, &traced);
    }
    explanation.posture = profile_traces(state, request, &traced);
    explanation.change = change(&explanation, found.as_ref(), &traced);
    if let Some(subject) = found.as_ref().filter(|_| verdict.reason == Reason::NoPermit)
        && let Some(remedy) = super::expired::remedy(state, segments, policies, request, subject, &verdict)
    {
        explanation.change = Some(remedy);
    }
    if let Some(user) = state.by_id::<rows::User>(request.principal.id())
        && verdict.reason == Reason::PrincipalInactive
        && crate::end_date::has_passed(user.expires_ms, request.context.now_ms)
    {
        explanation.message = format!("the user expired at {}", crate::end_date::text(user.expires_ms));
        explanation.change = Some(format!("extend or remove the end date of `{}`", user.user_name));
    }
    if let Some(device) = request.context.device.and_then(|id| state.by_id::<rows::Device>(id))
        && verdict.reason == Reason::DeviceRevoked
    {
        let name = &device.name;
        explanation.message = format!("device `{name}` is {}", if device.revoked { "revoked" } else { "disabled" });
        explanation.change = Some(match device.revoked {
            true => format!("use another device, or enrol `{name}` again"),
            false => format!("enable device `{name}`"),
        });
    }
    if verdict.reason == Reason::NotForPhones
        && let Some(subject) = &found
        && let Some(device) = request.context.device.and_then(|id| state.by_id::<rows::Device>(id))
    {
        subject.explain_phone(state, &device, &mut explanation);
    }
    if let Some(cause) = verdict.same_server_cause() {
        explanation.message += &format!(": {cause}");
        if let (Some(super::ClosedServer::Disabled(name)), Reason::ApplicationDisabled) =
            (&verdict.closed_server, &verdict.reason)
        {
            explanation.change = Some(format!("enable application `{name}`, or set `shares_address: true` on it"));
        }
    }
    if verdict.allowed && request.context.resolved.is_none() {
        explanation.message += &super::same_server::reservation(segments, policies, request, &verdict, found.as_ref());
    }
    if let Some(subject) = found.as_ref().filter(|_| !verdict.allowed) {
        super::inherited::explain(state, subject, traced.iter().map(|traced| &traced.trace), &mut explanation);
    }
    // Released programs cannot read the new codes.
    match explanation.reason {
        Reason::ApplicationDisabled | Reason::NotForPhones | Reason::PortalOnly => {
            explanation.reason = Reason::NoPermit
        }
        Reason::DeviceUnapproved => explanation.reason = Reason::DeviceRevoked,
        _ => {}
    }
    explanation.policies = traced.into_iter().map(|traced| traced.trace).collect();
    explanation
}

/// The first policies, always including those that determined the verdict.
fn chosen_for_display<'a>(
    about: Vec<&'a std::sync::Arc<Loaded>>,
    verdict: &'a Verdict,
) -> impl Iterator<Item = &'a Loaded> + 'a {
    let decided = |loaded: &Loaded| verdict.deciding.iter().any(|policy| policy.id == loaded.row.id());
    let decided_count = about.iter().filter(|loaded| decided(loaded)).count().min(EXPLAINED_POLICIES_MAX);
    let mut others_left = EXPLAINED_POLICIES_MAX - decided_count;
    about.into_iter().map(AsRef::as_ref).filter(move |loaded| {
        let shown = decided(loaded) || others_left > 0;
        others_left = others_left.saturating_sub(usize::from(!decided(loaded)));
        shown
    })
}

fn describe(principal: Principal, found: Option<&Subject>) -> String {
    let (kind, id) = match principal {
        Principal::User(id) => ("User", id),
        Principal::Workload(id) => ("Workload", id),
        Principal::Device(id) => ("Device", id),
        Principal::Anonymous(id) => ("Anonymous", id),
    };
    found.map_or_else(|| format!("{kind} {id}"), |subject| format!("{kind} {}", subject.name))
}

fn group_name(state: &State, id: Id) -> Option<String> {
    state.group_without_users(id).map(|group| state.unique_name(&group))
}

fn segment_traces(segments: &SegmentIndex, request: &Request, verdict: &Verdict) -> Vec<SegmentTrace> {
    let covers = |id: Id| verdict.covering.iter().any(|one| one.segment == id);
    let considered = segments.for_request(&request.context).considered(&request.endpoint).into_iter();
    considered
        .map(|c| SegmentTrace {
            id: c.segment,
            name: c.name,
            by: c.by,
            inclusive: c.inclusive,
            fate: c.fate,
            covers: covers(c.segment),
        })
        .collect()
}

/// The facts that the policies read and the request lacks: those that are unknown, and the attributes that are absent.
fn missing_facts(asked: &Asked<'_>, request: &Request, traced: &[Traced]) -> (Vec<String>, Vec<String>) {
    let context = &request.context;
    let (mut read, mut tags, mut profiles) = (BTreeSet::new(), Tags::default(), BTreeSet::new());
    for Traced { conditions, .. } in traced {
        read.extend(facts_in(conditions));
        tags.scan(conditions);
        profiles_in(conditions, &mut profiles);
    }
    let why = |path: &String| {
        let why = match path.as_str() {
            "auth_age" | "auth_methods" | "auth_levels" if context.auth_time_ms.is_none() => {
                "sign-in time and strength: not available for a token"
            }
            "auth_age" => {
                "sign-in time: the user signed in with a one-time code, or the identity provider did not report it"
            }
            "auth_methods" => {
                "sign-in method: the user signed in with a one-time code, or the identity provider did not report it"
            }
            "auth_levels" => {
                "sign-in level: the user signed in with a one-time code, or the identity provider did not report it"
            }
            "claimed.program" => "program: not reported by the client",
            "claimed.platform" => "platform: not reported by the client",
            "observed.country" => "country: not known for the source address",
            path => {
                return Some(format!(
                    "`{}`: not reported by the device in the last 24 hours",
                    path.strip_prefix("attested.")?
                ));
            }
        };
        Some(why.to_owned())
    };
    let mut unknown: Vec<String> = read.intersection(&asked.unknown).filter_map(why).collect();
    unknown.dedup();
    let doubtful = context.unknown_profiles().filter(|name| profiles.contains(*name));
    unknown.extend(doubtful.map(|name| format!("posture `{name}`: its facts are missing or too old")));
    let mut absent = Vec::new();
    for name in tags.attributes.into_iter().filter(|name| !asked.subject.tags.contains_key(name)) {
        match (asked.unknown.contains(&attribute_path(&name)), context.omitted.contains(&name)) {
            (true, true) => unknown.push(format!("attribute `{name}`: omitted by the identity provider")),
            (true, false) => {
                unknown.push(format!("attribute `{name}`: not requested from the identity provider at this sign-in"))
            }
            (false, true) => {}
            (false, false) => absent.push(name),
        }
    }
    (unknown, absent)
}

struct Traced {
    trace: PolicyTrace,
    /// Every condition that is not met, for finding the smallest change.
    unmet: Vec<(PartOf, Value, Unmet)>,
    /// Posture profiles that the policy asks for, if it stands in the way.
    profiles: BTreeSet<String>,
    /// Its conditions, in Cedar's JSON form.
    conditions: Value,
}

impl Traced {
    fn is_enforced_deny(&self) -> bool {
        self.trace.effect == "forbid" && !self.trace.simulated
    }

    fn permits(&self) -> bool {
        self.trace.effect == "permit" && !self.trace.simulated && self.trace.outcome == PolicyOutcome::Applies
    }
}

fn trace(state: &State, asked: &Asked<'_>, loaded: &Loaded, entities: &Entities, verdict: &Verdict) -> Traced {
    let outcome = asked.ask(loaded, entities);
    let unmet = match outcome {
        Outcome::Satisfied => Vec::new(),
        _ if asked.has_expired(loaded) => Vec::new(),
        _ => unmet_parts(state, asked, loaded, entities).unwrap_or_default(),
    };
    let failure = |message: &String| Unmet { part: "policy".into(), text: String::new(), error: Some(message.clone()) };
    let first = match &outcome {
        _ if asked.has_expired(loaded) => {
            let text = format!("before its end date, {}", crate::end_date::text(loaded.row.expires_ms));
            Some(Unmet { part: "when".into(), text, error: None })
        }
        Outcome::Failed(message) => {
            let failed = unmet.iter().find(|(_, _, unmet)| unmet.error.is_some()).map(|(_, _, unmet)| unmet.clone());
            Some(failed.unwrap_or_else(|| failure(message)))
        }
        _ => unmet.first().map(|(_, _, unmet)| unmet.clone()).or_else(|| {
            let (part, text) = match asked.is_egress {
                true if asked.subject.kind == "User" => ("action", "action == Action::\"egress\", for a user or group"),
                true => ("action", "action == Action::\"egress\", for a workload"),
                false if asked.subject.kind == "Workload" => ("principal", "principal is Workload"),
                false => ("principal", "principal is Anonymous"),
            };
            let is_left_out = loaded.body().is_ok_and(|body| !asked.counts(body));
            is_left_out.then_some(Unmet { part: part.into(), text: text.into(), error: None })
        }),
    };
    let effect = match loaded.body().map(|body| body.effect) {
        Ok(Effect::Permit) => "permit",
        Ok(Effect::Forbid) => "forbid",
        Err(_) => "broken",
    };
    let trace = PolicyTrace {
        policy: loaded.policy_ref(),
        effect: effect.into(),
        simulated: loaded.is_simulated(),
        outcome: match outcome {
            Outcome::Satisfied => PolicyOutcome::Applies,
            Outcome::Unsatisfied => PolicyOutcome::DoesNotApply,
            Outcome::Failed(_) => PolicyOutcome::Failed,
        },
        unmet: first,
        deciding: verdict.deciding.iter().any(|policy| policy.id == loaded.row.id()),
    };
    let mut profiles = BTreeSet::new();
    let conditions = bound(&loaded.row, id_text).map(|mut policy| policy["conditions"].take()).unwrap_or_default();
    if (trace.effect == "forbid") == (outcome == Outcome::Satisfied) {
        granting(&conditions, trace.effect == "forbid").into_iter().for_each(|asks| profiles_in(asks, &mut profiles));
    }
    Traced { trace, unmet, profiles, conditions }
}

/// What the device lacks for the profiles that policies ask for.
fn profile_traces(state: &State, request: &Request, traced: &[Traced]) -> Vec<ProfileTrace> {
    let mut names: BTreeSet<String> = traced.iter().flat_map(|traced| &traced.profiles).cloned().collect();
    names.retain(|name| !request.context.posture.contains(name));
    let trace = |name: String| {
        let profile = state.find::<rows::Posture>(IndexKey::name(&name)).filter(|row| row.profile.name == name);
        let lacks = match (profile, request.context.device) {
            (None, _) => vec!["posture check not found".to_owned()],
            (_, None) => vec!["the device is not known".to_owned()],
            (Some(row), Some(device)) => state.lacks(device, &row.profile, request.context.now_ms),
        };
        ProfileTrace { name, lacks }
    };
    names.into_iter().map(trace).collect()
}

/// Evaluates each part of a policy separately; none if the policy cannot be split.
fn unmet_parts(
    state: &State,
    asked: &Asked<'_>,
    loaded: &Loaded,
    entities: &Entities,
) -> Option<Vec<(PartOf, Value, Unmet)>> {
    let by_id = parts(&bound(&loaded.row, id_text).ok()?);
    let by_name = parts(&bound(&loaded.row, |reference| name_now(state, reference)).ok()?);
    let mut unmet = Vec::new();
    for (part, named) in by_id.into_iter().zip(by_name) {
        let part_alone = rewrite(&part.alone, loaded.forbids(), &namesakes(&loaded.row));
        let error = match asked.ask_alone(&alone(part_alone)?, entities) {
            Outcome::Satisfied => continue,
            Outcome::Unsatisfied => None,
            Outcome::Failed(message) => Some(message),
        };
        // After the first unmet clause, later ones may fail because they rely on it: ignore those failures.
        if error.is_some() && unmet.iter().any(|(of, _, _)| *of == PartOf::When) {
            continue;
        }
        let text = text_of(&named);
        unmet.push((part.of, named.alone, Unmet { part: part.of.to_string(), text, error }));
    }
    Some(unmet)
}

fn alone(json: Value) -> Option<PolicySet> {
    PolicySet::from_policies([Policy::from_json(None, json).ok()?]).ok()
}

impl fmt::Display for PartOf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Principal => "principal",
            Self::Action => "action",
            Self::Resource => "resource",
            Self::When => "when",
            Self::Unless => "unless",
        })
    }
}

/// A part as Cedar text: its scope constraint, or the text inside the braces of its clause.
fn text_of(part: &Part) -> String {
    if !matches!(part.of, PartOf::When | PartOf::Unless) {
        let variable = part.of.to_string();
        return scope_text(&variable, &part.alone[&variable]);
    }
    let Ok(policy) = Policy::from_json(None, part.alone.clone()) else { return String::new() };
    let text = policy.to_string();
    let clause = text.find('{').zip(text.rfind('}')).and_then(|(open, close)| text.get(open + 1..close));
    clause.unwrap_or(&text).split_whitespace().collect::<Vec<_>>().join(" ")
}

fn scope_text(variable: &str, scope: &Value) -> String {
    let entity = |entity: &Value| {
        let (kind, id) = (entity["type"].as_str().unwrap_or_default(), entity["id"].as_str().unwrap_or_default());
        format!("{kind}::{id:?}")
    };
    match (scope["op"].as_str(), scope.get("entity"), scope.get("entities").and_then(Value::as_array)) {
        (Some("is"), ..) => {
            let kind = scope["entity_type"].as_str().unwrap_or_default();
            let inside = scope.get("in").and_then(|inside| inside.get("entity"));
            inside.map_or_else(
                || format!("{variable} is {kind}"),
                |inside| format!("{variable} is {kind} in {}", entity(inside)),
            )
        }
        (Some(op), Some(one), _) => format!("{variable} {op} {}", entity(one)),
        (Some(op), None, Some(several)) => {
            format!("{variable} {op} [{}]", several.iter().map(entity).collect::<Vec<_>>().join(", "))
        }
        _ => variable.to_owned(),
    }
}

/// The smallest change that would allow a denied request.
fn change(explanation: &Explanation, subject: Option<&Subject>, traced: &[Traced]) -> Option<String> {
    let (host, port, transport) = (&explanation.host, explanation.port, &explanation.transport);
    match &explanation.reason {
        Reason::Allowed | Reason::Stale | Reason::PrincipalUnknown | Reason::Unanswerable { .. } => None,
        Reason::PortalOnly => {
            Some("open it at its portal, or remove `identity_headers` from the web application".into())
        }
        Reason::NotForPhones => Some("check `selvedge phone status`".into()),
        Reason::NoSegment => Some(format!("add `{host}` to an application")),
        Reason::ApplicationDisabled => {
            let first = explanation.segments.iter().find(|segment| segment.fate == Fate::Matched)?;
            Some(format!("enable application `{}`", first.name))
        }
        Reason::WrongPort => {
            let first = explanation.segments.first()?;
            Some(format!("add {transport} port {port} to application `{}`", first.name))
        }
        Reason::PrincipalInactive => Some(format!("activate `{}` in its directory", subject?.name)),
        Reason::PrincipalRevoked => Some(format!("enrol `{}` again", subject?.name)),
        Reason::Restored => Some(match subject?.kind {
            "User" => {
                format!("have the directory provision `{}` again, or release the device from quarantine", subject?.name)
            }
            _ => format!("release `{}` from quarantine", subject?.name),
        }),
        Reason::DeviceRevoked => Some("enrol the device again".into()),
        Reason::DeviceUnapproved => Some("approve the device with `selvedge device approve`".into()),
        Reason::PolicyError { policy, .. } => Some(format!("correct policy `{}`", policy.name)),
        Reason::Forbidden { .. } | Reason::NoPermit => policy_changes(explanation, subject?, traced),
    }
}

/// One change for a missing permit, and one for each deny that applies: any of them alone denies the request.
fn policy_changes(explanation: &Explanation, subject: &Subject, traced: &[Traced]) -> Option<String> {
    let mut changes = Vec::new();
    let lacks_permit = explanation.policies_left_out == 0 && !traced.iter().any(Traced::permits);
    if explanation.reason == Reason::NoPermit || lacks_permit {
        changes.extend(permit_change(explanation, subject, traced));
    }
    let applies = |it: &PolicyTrace| it.deciding || it.outcome == PolicyOutcome::Applies;
    for deny in traced.iter().filter(|it| it.is_enforced_deny() && applies(&it.trace)) {
        let name = &deny.trace.policy.name;
        let change = repair(explanation, &deny.profiles).unwrap_or_else(|| {
            if explanation.unknown.is_empty() || !explanation.posture.is_empty() {
                format!("narrow or remove policy `{name}`")
            } else {
                format!("provide the unknown facts, or narrow policy `{name}`")
            }
        });
        if !changes.contains(&change) {
            changes.push(change);
        }
    }
    (!changes.is_empty()).then(|| changes.join("; also "))
}

/// What to change on the device for one of these profiles.
fn repair(explanation: &Explanation, asked: &BTreeSet<String>) -> Option<String> {
    let profile = explanation.posture.iter().find(|profile| asked.contains(&profile.name))?;
    Some(format!("make the device pass posture check `{}`: {}", profile.name, profile.lacks.join("; ")))
}

fn permit_change(explanation: &Explanation, subject: &Subject, traced: &[Traced]) -> Option<String> {
    if subject.kind == "Anonymous" {
        let segment = &explanation.segments.first()?.name;
        return Some(format!("add or widen a policy with `allow: {{anonymous: true, segments: [{segment}]}}`"));
    }
    let permits = || traced.iter().filter(|traced| traced.trace.effect == "permit");
    let one_short = || {
        permits().filter(|traced| !traced.trace.simulated).filter_map(|traced| match &traced.unmet[..] {
            [(of, named, unmet)] => Some((&traced.trace.policy, *of, named, unmet)),
            _ => None,
        })
    };
    let is_denied = |group: &str| {
        let mut denies = traced.iter().filter(|traced| traced.is_enforced_deny());
        denies.any(|deny| matches!(&deny.unmet[..], [(of, named, _)] if is_met_by_joining(*of, named, group)))
    };
    let into_group = one_short().find_map(|(_, of, named, _)| {
        let group = missing_group(of, named).filter(|group| subject.kind == "User" && !is_denied(group))?;
        if subject.has_disabled_group(group) {
            return Some(format!("enable group `{group}`"));
        }
        Some(format!("add `{}` to group `{group}`", subject.name))
    });
    let enforce = || {
        let simulated = permits().find(|t| t.trace.simulated && t.trace.outcome == PolicyOutcome::Applies)?;
        Some(format!("enforce policy `{}`, which is simulated", simulated.trace.policy.name))
    };
    let meet = || {
        // Another user or application is no remedy.
        let is_remedy = |unmet: &Unmet| !unmet.text.contains("resource ") && !unmet.text.starts_with("principal ");
        one_short().find(|(.., unmet)| is_remedy(unmet)).map(|(policy, of, _, unmet)| match of {
            PartOf::Unless => {
                format!("policy `{}` would allow it if this condition were false: {}", policy.name, unmet.text)
            }
            _ => format!("policy `{}` would allow it if this condition were true: {}", policy.name, unmet.text),
        })
    };
    let meet_posture = || {
        one_short().filter(|(_, of, ..)| *of == PartOf::When).find_map(|(_, _, named, _)| {
            let mut asked = BTreeSet::new();
            profiles_in(&named["conditions"], &mut asked);
            repair(explanation, &asked)
        })
    };
    let write = || {
        let segment = explanation.segments.iter().find(|segment| segment.fate == Fate::Matched)?;
        Some(format!("add a policy that allows `{}` to access application `{}`", subject.name, segment.name))
    };
    let approve = || {
        one_short().find(|(.., unmet)| unmet.text.contains("approval_age"))?;
        let segment = explanation.segments.iter().find(|segment| segment.fate == Fate::Matched)?;
        Some(format!(
            "have `{}` request access, and an owner of application `{}` approve it",
            subject.name, segment.name
        ))
    };
    into_group.or_else(enforce).or_else(meet_posture).or_else(approve).or_else(meet).or_else(write)
}

/// The group that a scope or a condition `principal in Group::"g"` requires.
fn missing_group(of: PartOf, named: &Value) -> Option<&str> {
    let entity = match of {
        PartOf::Principal => {
            let scope = &named["principal"];
            scope.get("entity").or_else(|| scope.get("in")?.get("entity"))?
        }
        PartOf::When => {
            let membership = named["conditions"][0]["body"].get("in")?;
            let about_principal = membership["left"]["Var"] == "principal";
            about_principal.then(|| membership["right"]["Value"].get("__entity"))??
        }
        _ => return None,
    };
    (entity["type"] == "Group").then(|| entity["id"].as_str())?
}

/// Returns true if a scope or condition holds for every member of a group, also as one of several alternatives.
fn is_met_by_joining(of: PartOf, named: &Value, group: &str) -> bool {
    fn names(expression: &Value, group: &str) -> bool {
        let entity = &expression["Value"]["__entity"];
        let mut elements = expression["Set"].as_array().into_iter().flatten();
        entity["type"] == "Group" && entity["id"] == group || elements.any(|element| names(element, group))
    }
    fn holds(condition: &Value, group: &str) -> bool {
        match condition.get("||") {
            Some(either) => holds(&either["left"], group) || holds(&either["right"], group),
            None => condition["in"]["left"]["Var"] == "principal" && names(&condition["in"]["right"], group),
        }
    }
    missing_group(of, named) == Some(group) || of == PartOf::When && holds(&named["conditions"][0]["body"], group)
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = if self.allowed { "ALLOWED" } else { "DENIED" };
        writeln!(f, "{verdict}: {}", self.message)?;
        writeln!(f, "  principal  {}", self.principal)?;
        if !self.groups.is_empty() {
            writeln!(f, "  groups     {}", self.groups.join(", "))?;
        }
        let host = if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
        writeln!(f, "  target     {}/{host}:{}", self.transport, self.port)?;
        match &self.zone {
            Some(zone) => writeln!(f, "  zone       {zone}")?,
            None => writeln!(f, "  zone       none")?,
        }
        if self.segments.is_empty() {
            writeln!(f, "  app        none matches this host")?;
        }
        for segment in &self.segments {
            let fate = match segment.fate {
                Fate::Matched if self.segment.as_ref() == Some(&segment.name) => "matched, provides the connectors",
                Fate::Matched => "matched",
                Fate::LacksPort => "does not include this port",
                Fate::Hidden if segment.covers => {
                    "overridden by a more specific application, but its deny rules still apply"
                }
                Fate::Hidden => "skipped: overridden by a more specific application",
            };
            writeln!(f, "  app        {} (by {}): {fate}", segment.name, segment.by)?;
        }
        for policy in &self.policies {
            write!(
                f,
                "  policy     {} ({}{}): ",
                policy.policy.name,
                policy.effect,
                if policy.simulated { ", simulated" } else { "" }
            )?;
            match (policy.outcome, &policy.unmet) {
                (PolicyOutcome::Applies, _) => write!(f, "applies")?,
                (_, Some(Unmet { error: Some(error), .. })) => write!(f, "failed: {error}")?,
                (_, Some(unmet)) if unmet.part == "when" || unmet.part == "unless" => {
                    write!(f, "{} {{ {} }} is not met", unmet.part, unmet.text)?;
                }
                (_, Some(unmet)) => write!(f, "{} is not met", unmet.text)?,
                (_, None) => write!(f, "does not apply")?,
            }
            writeln!(f, "{}", if policy.deciding { "  <- decides" } else { "" })?;
        }
        for profile in &self.posture {
            writeln!(f, "  posture    {} is not satisfied: {}", profile.name, profile.lacks.join("; "))?;
        }
        for fact in &self.unknown {
            writeln!(f, "  unknown    {fact}")?;
        }
        for name in &self.absent {
            writeln!(f, "  absent     attribute `{name}`: the caller does not have it")?;
        }
        if self.policies_left_out > 0 {
            writeln!(f, "  policy     and {} more", self.policies_left_out)?;
        }
        if self.simulated_differs == Some(true) {
            writeln!(f, "  simulated  enforcing the simulated policies would change this verdict")?;
        }
        if let Some(change) = &self.change {
            writeln!(f, "  to change  {change}")?;
        }
        write!(f, "  revision   {} at {}", self.revision, self.position)
    }
}
