//! Decisions repeated from their recorded inputs: exactly as they were, or with other policies.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::entity::EntityKind;
use super::evaluate::{judged, judged_twice, permitted};
use super::explain::explained;
use super::subject::Subject;
use super::{Context, Explanation, Fact, Permit, PolicyIndex, Principal, Reason, Request, Verdict, claims};
use crate::id::Id;
use crate::rows::{self, Group, User};
use crate::segment::{Endpoint, SegmentIndex};
use crate::state::State;

/// What a decision was based on besides the time, segments and policies.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Inputs {
    /// The principal with its groups and attributes; none if it did not exist.
    principal: Option<Subject>,
    /// The circumstances, without the time.
    context: Context,
    /// Why the principal was denied whatever policies said.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    barred: Option<Reason>,
}

impl Inputs {
    /// The inputs of a decision about a principal in a state.
    pub fn of(state: &State, principal: Principal, context: &Context) -> Self {
        let (subject, barred) = match Subject::standing(state, principal, context) {
            Ok(subject) => (Some(subject), None),
            Err(barred) => (Subject::find(state, principal).map(|(subject, _)| subject), Some(barred)),
        };
        let subject = subject.map(|subject| subject.with_tags(state, context, None));
        Self { principal: subject, context: Context { now_ms: 0, ..context.clone() }, barred }
    }

    /// The principal; none if it did not exist.
    pub fn principal(&self) -> Option<Principal> {
        self.principal.as_ref().map(|subject| match subject.kind {
            EntityKind::Workload => Principal::Workload(subject.id),
            EntityKind::Device => Principal::Device(subject.id),
            EntityKind::Anonymous => Principal::Anonymous(subject.id),
            _ => Principal::User(subject.id),
        })
    }

    /// Returns true if the request went through an exit.
    pub fn is_through_exit(&self) -> bool {
        self.context.exit.is_some()
    }

    /// Name of the principal.
    pub fn name(&self) -> &str {
        self.principal.as_ref().map_or("", |subject| &subject.name)
    }

    /// The circumstances, without the time.
    pub fn context(&self) -> &Context {
        &self.context
    }

    /// The same inputs for a request for this account.
    pub fn with_account(mut self, account: super::Account) -> Self {
        self.context.account = Some(account);
        self
    }

    /// Decides about an endpoint with these segments and policies.
    pub fn decide(&self, segments: &SegmentIndex, policies: &PolicyIndex, endpoint: &Endpoint, at_ms: u64) -> Verdict {
        judged(segments, policies, &self.request(endpoint, at_ms), self.standing([policies]))
    }

    /// Decides like [`Inputs::decide`], and finds every permit that applies, including simulated ones.
    pub fn permitted(
        &self,
        segments: &SegmentIndex,
        policies: &PolicyIndex,
        endpoint: &Endpoint,
        at_ms: u64,
    ) -> (Verdict, Vec<Permit>) {
        permitted(segments, policies, &self.request(endpoint, at_ms), self.standing([policies]))
    }

    /// Decides about an endpoint with two sets of segments and policies.
    pub fn decide_twice(
        &self,
        sides: [(&SegmentIndex, &PolicyIndex); 2],
        endpoint: &Endpoint,
        at_ms: u64,
    ) -> [Verdict; 2] {
        judged_twice(sides, &self.request(endpoint, at_ms), self.standing(sides.map(|(_, policies)| policies)))
    }

    /// Explains the verdict of [`Inputs::decide`]. `state` has the segments and policies.
    pub fn explain(
        &self,
        state: &State,
        segments: &SegmentIndex,
        policies: &PolicyIndex,
        endpoint: &Endpoint,
        at_ms: u64,
    ) -> Explanation {
        let verdict = self.decide(segments, policies, endpoint, at_ms);
        let is_not_for_phones = verdict.reason == Reason::NotForPhones;
        let request = self.request(endpoint, at_ms);
        let mut explanation = explained(state, segments, policies, &request, self.principal.clone(), verdict);
        // What the device lacked then is not recorded, and advice comes too late.
        explanation.posture.iter_mut().for_each(|profile| profile.lacks = vec!["the facts are not recorded".into()]);
        if is_not_for_phones {
            // Nor are the phone settings, which may have changed since.
            explanation.message = Reason::NotForPhones.to_string();
        }
        explanation.change = None;
        explanation
    }

    /// Returns true if the decision is the same with both pairs of segments and policies, because it uses nothing that
    /// differs. False says nothing.
    pub fn is_same(
        &self,
        endpoint: &Endpoint,
        [(segments, policies), (other_segments, other_policies)]: [(&SegmentIndex, &PolicyIndex); 2],
    ) -> bool {
        let Some(subject) = &self.principal else { return true };
        let request = self.request(endpoint, 0);
        let (one, other) =
            (Verdict::denial(segments, policies, &request), Verdict::denial(other_segments, other_policies, &request));
        let (candidates, others) = (subject.candidates(policies, &one), subject.candidates(other_policies, &other));
        one.has_same_destination(&other)
            && candidates.iter().map(|loaded| &loaded.row).eq(others.iter().map(|loaded| &loaded.row))
    }

    /// These inputs with what administrators define themselves taken from another state: members of their own groups,
    /// and `profiles`, which are satisfied if the device satisfies them now.
    pub fn within(&self, state: &State, profiles: &BTreeSet<String>, now_ms: u64) -> Self {
        // Records from before rules version 3 do not list what was unknown.
        let mut inputs = Self { context: self.context.clone().with_unreported(), ..self.clone() };
        if let Some(subject) = &mut inputs.principal {
            let local = state.local_directory().and_then(|local| local.id);
            let is_own = |group: &Group| group.directory.is_none() || group.directory == local;
            subject.groups.retain(|id| state.group_without_users(*id).is_some_and(|group| !is_own(&group)));
            let user = state.by_id::<User>(subject.id);
            // Records of earlier releases lack it.
            if let Some(user) = &user {
                subject.directory = super::subject::directory_name(state, user);
            }
            let own = user.iter().flat_map(|user| state.groups_of(user)).filter(is_own);
            subject.groups.extend(own.map(|group| group.id()));
            let pushes = |directory: Id| Some(directory) != local && state.first_pushed_group(directory).is_some();
            if let Some(user) = user.as_ref().filter(|user| !user.directory.is_some_and(pushes)) {
                subject.tags.remove(claims::GROUPS);
                subject.tags.extend(
                    claims::groups(state, user, &inputs.context).map(|names| (claims::GROUPS.to_owned(), names)),
                );
            }
            subject.inherit(state);
            subject.set_aside_disabled(state);
        }
        if let Some(device) = inputs.context.device.filter(|_| !profiles.is_empty()) {
            inputs.context.posture.retain(|name| !profiles.contains(name));
            inputs.context.unknown.retain(|fact| !matches!(fact, Fact::Posture(name) if profiles.contains(name)));
            let now = state.posture_of(device, now_ms);
            inputs.context.posture.extend(now.profiles.into_iter().filter(|name| profiles.contains(name)));
            inputs
                .context
                .unknown
                .extend(now.unknown.into_iter().filter(|name| profiles.contains(name)).map(Fact::Posture));
            inputs.context.posture.sort();
        }
        inputs
    }

    fn request(&self, endpoint: &Endpoint, at_ms: u64) -> Request {
        let principal = self.principal().unwrap_or(Principal::User(Id::default()));
        let context = Context { now_ms: at_ms, ..self.context.clone() };
        Request { principal, endpoint: endpoint.clone(), context }
    }

    fn standing<const N: usize>(&self, policies: [&PolicyIndex; N]) -> Result<Subject, Reason> {
        match (&self.barred, &self.principal) {
            (Some(barred), _) => Err(barred.clone()),
            (None, None) => Err(Reason::PrincipalUnknown),
            (None, Some(subject)) => {
                let mut subject = subject.clone();
                let wanted = || policies.iter().flat_map(|policies| &policies.tags().attributes);
                subject.tags.retain(|name, _| wanted().any(|wanted| wanted.eq_ignore_ascii_case(name)));
                Ok(subject)
            }
        }
    }
}

/// Names of posture profiles that differ between two states.
pub fn changed_profiles(before: &State, after: &State) -> BTreeSet<String> {
    let all = |state: &State| state.rows::<rows::Posture>().map(|row| row.profile).collect::<Vec<_>>();
    let (before, after) = (all(before), all(after));
    let differs = |profile: &&crate::spec::Posture| !(before.contains(profile) && after.contains(profile));
    before.iter().chain(&after).filter(differs).map(|profile| profile.name.clone()).collect()
}
