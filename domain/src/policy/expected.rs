//! Expected verdicts that are stored with policies: a change that would break one is not made.

use std::cell::LazyCell;

use super::{Claimed, Context, ELSEWHERE, PolicyIndex, Principal, Request, TalkPolicies, decide};
use crate::id::Id;
use crate::name::Host;
use crate::rows::{self, HolderKind, Transport, Workload};
use crate::segment::{Endpoint, SegmentIndex};
use crate::spec::Expected;
use crate::state::{IndexKey, State};

/// Results of the expectations in a state.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Checked {
    /// Number of those that are met.
    pub met: usize,
    /// Those that are not.
    pub unmet: Vec<TestFailure>,
    /// Those about somebody who does not exist or is disabled, so that they say nothing about policies.
    pub skipped: Vec<String>,
}

/// An expectation that is not met.
#[derive(Clone, Debug, PartialEq)]
pub struct TestFailure {
    /// The policy and its test.
    pub test: String,
    /// The actual verdict, or what is wrong with the test.
    pub why: String,
    /// Name of the policy.
    pub policy: String,
    /// The test as it was written.
    pub expected: Expected,
}

impl std::fmt::Display for TestFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.test, self.why)
    }
}

/// Checks the expectations of every policy in a state.
pub fn check_expected(state: &State, now_ms: u64) -> Checked {
    let indexes = || (SegmentIndex::build(state), PolicyIndex::build(state));
    check_tests_of(state, indexes, state.rows::<rows::Policy>(), now_ms)
}

/// The same, and much faster if there are indexes of a state with mostly the same policies.
pub fn check_expected_with(state: &State, segments: &SegmentIndex, policies: &PolicyIndex, now_ms: u64) -> Checked {
    let policies = policies.rebuild(state);
    let tested: Vec<_> = policies.tested().filter_map(|id| state.by_id(id)).collect();
    check_tests_of(state, || (segments.rebuild(state), policies), tested.into_iter(), now_ms)
}

/// Checks in `after` the denials that the policies of `before` expect.
pub fn check_denials(before: &State, after: &State, now_ms: u64) -> Checked {
    let denials = |mut policy: rows::Policy| {
        policy.tests.retain(|expected| !expected.allowed);
        policy
    };
    let indexes = || (SegmentIndex::build(after), PolicyIndex::build(after));
    check_tests_of(after, indexes, before.rows::<rows::Policy>().map(denials), now_ms)
}

fn check_tests_of(
    state: &State,
    indexes: impl FnOnce() -> (SegmentIndex, PolicyIndex),
    tested: impl Iterator<Item = rows::Policy>,
    now_ms: u64,
) -> Checked {
    let mut checked = Checked::default();
    let indexes = LazyCell::new(indexes);
    let talk = LazyCell::new(|| TalkPolicies::new(state.rows()));
    for policy in
        tested.filter(|policy| !policy.tests.is_empty() && !crate::end_date::has_passed(policy.expires_ms, now_ms))
    {
        let (segments, policies) = &*indexes;
        for expected in &policy.tests {
            let test = format!("policy `{}`: test `{expected}`", policy.name);
            let verdict = match expected.software.is_empty() {
                true => verdict(state, segments, policies, &policy, expected, now_ms),
                false => verdict_on_talk(state, &talk, expected),
            };
            let why = match verdict {
                Ok((allowed, _)) if allowed == expected.allowed => {
                    checked.met += 1;
                    continue;
                }
                Err(Problem::Unclear(why)) => {
                    checked.skipped.push(format!("{test}: {why}"));
                    continue;
                }
                Ok((true, _)) => "expects a denial, but access is allowed".to_owned(),
                Ok((false, why)) => format!("expects access, but it is denied: {why}"),
                Err(Problem::Wrong(why)) => format!("is not valid: {why}"),
            };
            checked.unmet.push(TestFailure { test, why, policy: policy.name.clone(), expected: expected.clone() });
        }
    }
    checked
}

enum Problem {
    /// The expectation cannot be read.
    Wrong(String),
    /// It is about somebody who left.
    Unclear(String),
}

fn verdict(
    state: &State,
    segments: &SegmentIndex,
    policies: &PolicyIndex,
    policy: &rows::Policy,
    expected: &Expected,
    now_ms: u64,
) -> Result<(bool, String), Problem> {
    let wrong = |why: &str| Problem::Wrong(why.to_owned());
    let endpoint = endpoint(&expected.to).ok_or_else(|| wrong("`to` must be `HOST:PORT`, or `HOST:PORT/udp`"))?;
    let at = expected.at.parse::<jiff::Timestamp>().ok().and_then(|at| u64::try_from(at.as_millisecond()).ok());
    let now_ms = match expected.at.as_str() {
        "" => now_ms,
        _ => at.ok_or_else(|| wrong("`at` must be a time such as `2026-05-31T08:00:00Z`"))?,
    };
    let profiles: Vec<String> = state.rows::<rows::Posture>().map(|row| row.profile.name).collect();
    if let Some(unknown) = expected.lacks.iter().find(|name| !profiles.contains(name)) {
        return Err(Problem::Unclear(format!("posture check `{unknown}` does not exist")));
    }
    let source = match expected.from.as_str() {
        "" => None,
        text => Some(text.parse().map_err(|_| wrong("`from` must be an address such as `192.0.2.7`"))?),
    };
    let platform = Some(expected.platform.to_lowercase()).filter(|platform| !platform.is_empty());
    let claimed = platform.map(|platform| Claimed { platform: Some(platform), program: None });
    let posture = profiles.into_iter().filter(|name| !expected.browser && !expected.lacks.contains(name)).collect();
    let client_type = match (expected.workload.is_empty(), expected.browser) {
        (true, false) => "client",
        (true, true) => "browser",
        (false, false) => "workload",
        (false, true) => return Err(wrong("`browser` is for users, not for workloads")),
    }
    .to_owned();
    let country = if expected.country.is_empty() { ELSEWHERE.to_owned() } else { expected.country.to_uppercase() };
    let (auth_time_ms, country) = (Some(now_ms), Some(country));
    let mut context =
        Context { now_ms, auth_time_ms, source, country, client_type, posture, claimed, ..Context::default() };
    if !expected.claims.is_empty() && expected.workload.is_empty() {
        return Err(wrong("`claims` is for workloads"));
    }
    context.claims = expected.claims.iter().map(|(name, values)| (name.clone(), values.any.clone())).collect();
    context.auth_methods.clone_from(&expected.login_method);
    context.auth_levels.clone_from(&expected.login_level);
    if let Some(segment) = segments.matched(&endpoint).first().filter(|_| expected.approved) {
        context = context.with_approval(segment.segment);
    }
    let mut outcome = (false, String::new());
    for (state, principal) in subjects(state, policy, expected)? {
        let request = Request { principal, endpoint: endpoint.clone(), context: context.clone() };
        let verdict = decide(&state, segments, policies, &request);
        let has_disabled_group = |user: rows::User| state.groups_of(&user).any(|group| group.disabled);
        if expected.allowed
            && !verdict.allowed
            && (segments.matched(&endpoint).iter().any(|segment| segment.disabled)
                || state.by_id(principal.id()).is_some_and(has_disabled_group))
        {
            return Err(Problem::Unclear("the application or one of the groups is disabled".into()));
        }
        outcome = outcome.max((verdict.allowed, verdict.reason.to_string()));
    }
    Ok(outcome)
}

/// Whom a test is about, each with a state that has them.
fn subjects(state: &State, policy: &rows::Policy, expected: &Expected) -> Result<Vec<(State, Principal)>, Problem> {
    let named = |kind, name: &str| state.tested(policy, kind, name, expected.allowed);
    match (expected.user.as_str(), &expected.groups[..], expected.workload.as_str()) {
        (name, [], "") if !name.is_empty() => {
            let mut users = named(HolderKind::User, name);
            users.retain(|id| state.by_id::<rows::User>(*id).is_some_and(|user| user.is_enabled()));
            if users.is_empty() {
                return Err(Problem::Unclear("the user does not exist or is disabled".into()));
            }
            Ok(users.into_iter().map(|id| (state.clone(), Principal::User(id))).collect())
        }
        ("", names @ [_, ..], "") => {
            let mut groups = Vec::new();
            for name in names {
                let ids = named(HolderKind::Group, name);
                if ids.is_empty() {
                    return Err(Problem::Unclear(format!("group `{name}` does not exist")));
                }
                groups.push(ids);
            }
            let most = groups.iter().map(Vec::len).max().unwrap_or(0);
            Ok((0..most).map(|nth| member(state, groups.iter().map(|ids| ids[nth % ids.len()]))).collect())
        }
        ("", [], name) if !name.is_empty() => {
            let workload = named(HolderKind::Workload, name)
                .into_iter()
                .filter_map(|id| state.by_id::<Workload>(id))
                .find(|it| !it.revoked);
            let workload = workload.ok_or_else(|| Problem::Unclear("the workload does not exist".into()))?;
            Ok(vec![(state.clone(), Principal::Workload(workload.id()))])
        }
        _ => Err(Problem::Wrong("set `user`, `groups` or `workload`".to_owned())),
    }
}

fn verdict_on_talk(state: &State, policies: &TalkPolicies, expected: &Expected) -> Result<(bool, String), Problem> {
    let Expected { software, to, allowed, .. } = expected.clone();
    if *expected != (Expected { software, to, allowed, ..Expected::default() }) {
        return Err(Problem::Wrong("`software` can only be combined with `to` and `allowed`".to_owned()));
    }
    let wrong = || Problem::Wrong("`to` must be `SOFTWARE:PORT`, or `SOFTWARE:PORT/udp`".to_owned());
    let (to, port, transport) = split(&expected.to).ok_or_else(wrong)?;
    let id = |name: &str| {
        let found = state.find::<rows::Software>(IndexKey::name(name)).map(|row| row.id());
        found.ok_or_else(|| Problem::Wrong(format!("software `{name}` does not exist")))
    };
    let talk = policies.decide(&[id(&expected.software)?], &[id(to)?], transport, port);
    Ok((talk.allowed, talk.why()))
}

/// Adds somebody to the state who is in these groups and no other.
fn member(state: &State, groups: impl Iterator<Item = Id>) -> (State, Principal) {
    let mut state = state.clone();
    let mut numbers: Vec<u32> = groups.filter_map(|id| Some(state.by_id::<rows::Group>(id)?.number)).collect();
    numbers.sort_unstable();
    let (id, vouched_epoch) = (Id::new(0, 1), state.position().epoch);
    let user = rows::User {
        id: Some(id),
        number: u32::MAX,
        active: true,
        groups: numbers,
        vouched_epoch,
        ..rows::User::default()
    };
    state.put(&user);
    (state, Principal::User(id))
}

pub(super) fn endpoint(text: &str) -> Option<Endpoint> {
    let (host, port, transport) = split(text)?;
    Some(Endpoint { host: Host::parse(host.trim_matches(['[', ']'])).ok()?, port, transport })
}

/// Splits `NAME:PORT` or `NAME:PORT/udp`.
fn split(text: &str) -> Option<(&str, u16, Transport)> {
    let (text, transport) = match text.strip_suffix("/udp") {
        Some(text) => (text, Transport::Udp),
        None => (text, Transport::Tcp),
    };
    let (name, port) = text.rsplit_once(':')?;
    Some((name, port.parse().ok().filter(|port| *port != 0)?, transport))
}

impl std::fmt::Display for Expected {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let who = match (self.user.as_str(), self.workload.as_str()) {
            ("", "") => self.groups.join("+") + &self.software,
            (user, workload) => format!("{user}{workload}"),
        };
        write!(f, "{who} to {}", self.to)
    }
}
