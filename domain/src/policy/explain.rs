//! Explains a verdict: which policies applied, and the unmet conditions of the others.

use std::collections::BTreeSet;

use cedar_policy::{Effect, Entities, Policy, PolicySet};

use super::cautious::{facts_in, granting, rewrite};
use super::entity::EntityKind;
use super::evaluate::{Asked, Outcome, resource_scopes};
use super::fact::attribute_path;
use super::loaded::{Loaded, id_text, namesakes};
use super::names::name_now;
use super::parts::{Part, PartOf, parts};
use super::reads::{Tags, is_about_accounts, profiles_in};
use super::subject::Subject;
use super::tree::Tree;
use super::{
    Explanation, PolicyIndex, PolicyOutcome, PolicyTrace, Principal, ProfileTrace, Reason, Request, SegmentTrace,
    Unmet, Verdict, decide,
};
use crate::id::Id;
use crate::rows::{self, AUTH_TIME};
use crate::segment::{SegmentIndex, transport_name};
use crate::spec::Conditions;
use crate::state::{IndexKey, State};

/// Policies listed in one explanation; the others are only counted.
pub const EXPLAINED_POLICIES_MAX: usize = 200;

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
    explanation.change = super::remedy::change(&explanation, found.as_ref(), &traced);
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
    for clause in traced.iter().flat_map(|traced| &traced.tree.clauses) {
        read.extend(facts_in(&clause.body));
        tags.scan(&clause.body);
        profiles_in(&clause.body, &mut profiles);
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

pub(super) struct Traced {
    pub trace: PolicyTrace,
    /// Every condition that is not met, for finding the smallest change.
    pub unmet: Vec<(Part, Unmet)>,
    /// Posture profiles that the policy asks for, if it stands in the way.
    pub profiles: BTreeSet<String>,
    /// Has no clauses if the policy is broken.
    tree: Tree,
}

impl Traced {
    pub fn is_enforced_deny(&self) -> bool {
        self.trace.effect == "forbid" && !self.trace.simulated
    }

    pub fn permits(&self) -> bool {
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
    let failure = |message: &String| Unmet {
        part: "policy".into(),
        text: String::new(),
        words: None,
        error: Some(message.clone()),
    };
    let first = match &outcome {
        _ if asked.has_expired(loaded) => {
            let text = format!("before its end date, {}", crate::end_date::text(loaded.row.expires_ms));
            Some(Unmet { part: "when".into(), text, words: None, error: None })
        }
        Outcome::Failed(message) => {
            let failed = unmet.iter().find(|(_, unmet)| unmet.error.is_some()).map(|(_, unmet)| unmet.clone());
            Some(failed.unwrap_or_else(|| failure(message)))
        }
        _ => unmet.first().map(|(_, unmet)| unmet.clone()).or_else(|| {
            let (part, text) = match asked.is_egress {
                true if asked.subject.kind == EntityKind::User => {
                    ("action", "action == Action::\"egress\", for a user or group")
                }
                true => ("action", "action == Action::\"egress\", for a workload"),
                false if asked.subject.kind == EntityKind::Workload => ("principal", "principal is Workload"),
                false => ("principal", "principal is Anonymous"),
            };
            let is_left_out = loaded.body().is_ok_and(|body| !asked.counts(body));
            is_left_out.then_some(Unmet { part: part.into(), text: text.into(), words: None, error: None })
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
    let tree = loaded.bound(id_text).unwrap_or_else(|_| Tree::permit());
    if (trace.effect == "forbid") == (outcome == Outcome::Satisfied) {
        granting(&tree).into_iter().for_each(|asks| profiles_in(asks, &mut profiles));
    }
    Traced { trace, unmet, profiles, tree }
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
fn unmet_parts(state: &State, asked: &Asked<'_>, loaded: &Loaded, entities: &Entities) -> Option<Vec<(Part, Unmet)>> {
    let by_id = parts(&loaded.bound(id_text).ok()?);
    let by_name = parts(&loaded.bound(|reference| name_now(state, reference)).ok()?);
    let mut unmet = Vec::<(Part, Unmet)>::new();
    for (part, named) in by_id.into_iter().zip(by_name) {
        let part_alone = rewrite(&part.alone, loaded.forbids(), &namesakes(&loaded.row));
        let error = match asked.ask_alone(&alone(&part_alone)?, entities) {
            Outcome::Satisfied => continue,
            Outcome::Unsatisfied => None,
            Outcome::Failed(message) => Some(message),
        };
        // After the first unmet clause, later ones may fail because they rely on it: ignore those failures.
        if error.is_some() && unmet.iter().any(|(earlier, _)| earlier.of == PartOf::When) {
            continue;
        }
        let text = named.text();
        let is_about_circumstances =
            part.condition().is_some_and(|condition| super::entitlement::can_vary(condition, true));
        let words = match loaded.row.allow.as_ref().or(loaded.row.deny.as_ref()) {
            Some(rule) if is_about_accounts(&part.alone) && !rule.accounts.is_empty() => {
                Some(format!("the account is {}", rule.accounts.join(" or ")))
            }
            _ if is_about_circumstances => in_words(asked, loaded, part.of, entities),
            _ => None,
        };
        unmet.push((named, Unmet { part: part.of.to_string(), text, words, error }));
    }
    Some(unmet)
}

/// The conditions of a rule that are not met, or its exception. None for a policy in Cedar.
fn in_words(asked: &Asked<'_>, loaded: &Loaded, part: PartOf, entities: &Entities) -> Option<String> {
    let rule = loaded.row.allow.as_ref().or(loaded.row.deny.as_ref())?;
    if part == PartOf::Unless {
        return Some(rule.unless.as_ref()?.in_words());
    }
    let is_met = |condition: &Conditions| {
        let text = super::short::all_of(condition, loaded.forbids()).ok()?.join(" && ");
        let policy = Policy::parse(None, format!("permit(principal, action, resource) when {{ {text} }};")).ok()?;
        let cautious = rewrite(&Tree::of(policy).ok()?, loaded.forbids(), &namesakes(&loaded.row));
        Some(asked.ask_alone(&alone(&cautious)?, entities) == Outcome::Satisfied)
    };
    let unmet = rule.when.as_ref()?.each().into_iter().filter(|condition| is_met(condition) == Some(false));
    let words = Vec::from_iter(unmet.map(|condition| condition.in_words()));
    (!words.is_empty()).then(|| words.join(", and "))
}

fn alone(part: &Tree) -> Option<PolicySet> {
    PolicySet::from_policies([part.to_policy("part").ok()?]).ok()
}
