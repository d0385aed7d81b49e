//! Compares two states: who gains and who loses which application or role, and through which policy or group.
//!
//! **Invariant:** if any request gets another verdict, now or at a known end date, the result has its principal and
//! application, or says that it is incomplete. In doubt, it says "possible".
//!
//! The circumstances of a request are not part of the state: its device, address, sign-in and approvals, and the limits of
//! phones. Nothing in `decide` may call this module.

mod access;
mod concerned;
mod findings;
mod identities;
mod peers;
mod roles;
#[cfg(test)]
mod tests;

use std::cell::OnceCell;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::loaded::{Loaded, Scope};
use super::{PolicyIndex, Principal};
use crate::segment::SegmentIndex;
use crate::state::State;
use concerned::{Audience, Concerned};
use findings::Findings;

/// Principals that are examined between two looks at the clock.
const BATCH: usize = 1_024;

/// A state with its indexes.
pub struct IndexedState<'a> {
    state: &'a State,
    segments: SegmentIndex,
    policies: PolicyIndex,
    by_resource: OnceCell<BTreeMap<Scope, Vec<Arc<Loaded>>>>,
}

/// The differences in access between two states.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    /// Each effect, with those whom it concerns; nobody if the state does not know them. Effects share equal sets.
    pub effects: BTreeMap<Effect, Principals>,
    /// False if the time or memory ran out, so that effects may be missing.
    pub is_complete: bool,
}

/// A set of principals that several effects can share.
pub type Principals = Arc<BTreeSet<Principal>>;

/// One gain or loss.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Effect {
    /// Whether it is gained or lost.
    pub direction: Direction,
    /// What is gained or lost.
    pub target: Target,
    /// In which circumstances.
    pub certainty: Certainty,
    /// The end date from which the states differ; none if they do at once.
    pub from_ms: Option<u64>,
    /// Why.
    pub cause: Cause,
}

/// Whether access is gained or lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = AccessDirection)]
pub enum Direction {
    /// Only the later state has it.
    Gain,
    /// Only the earlier state has it.
    Loss,
}

/// What is gained or lost, by name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// An administrator's role.
    Role(String),
    /// The team lead's role for a delegation.
    Delegation(String),
    /// A private application: the action `connect`.
    Application(String),
    /// An application on the internet: the action `egress`.
    Egress(String),
    /// An account on an application: the action `assume`.
    Account(String, super::Account),
    /// The connections between programs that a policy is about: the action `talk`.
    Talk(String),
    /// The identity that a join rule gives to the holders of matching tokens.
    JoinRule(String),
    /// The identity that a workload gives to the machines at its addresses.
    Workload(String),
    /// The identities that a directory's provider vouches for.
    Directory(String),
}

impl Target {
    /// The kind, as the API and audit records call it.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Role(_) => "role",
            Self::Delegation(_) => "delegation",
            Self::Application(_) => "application",
            Self::Egress(_) => "egress",
            Self::Account(..) => "account",
            Self::Talk(_) => "talk",
            Self::JoinRule(_) => "join_rule",
            Self::Workload(_) => "workload",
            Self::Directory(_) => "directory",
        }
    }

    /// The name of the role or object.
    pub fn name(&self) -> &str {
        let (Self::Role(name)
        | Self::Delegation(name)
        | Self::Application(name)
        | Self::Egress(name)
        | Self::Account(name, _)
        | Self::Talk(name)
        | Self::JoinRule(name)
        | Self::Workload(name)
        | Self::Directory(name)) = self;
        name
    }
}

/// In which circumstances an effect applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = AccessCertainty)]
pub enum Certainty {
    /// One state has no such access, and the other has it without conditions.
    Always,
    /// One state has no such access, and the other has it under conditions.
    Conditional,
    /// Both states have it, but its conditions or its destination differ.
    Possible,
}

/// Why an effect occurs.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[schema(as = AccessCause)]
pub struct Cause {
    /// The policies that give the access, in the state that has it.
    pub permits: BTreeSet<String>,
    /// The policies that take it away, in the other state.
    pub denies: BTreeSet<String>,
    /// The groups that count in only one of the states.
    pub groups: BTreeSet<String>,
    /// A host and port, if the application's destinations or connectors have changed.
    pub destination: Option<String>,
    /// The user or workload is active in only one of the states, or the paths are open in only one.
    pub status: bool,
}

/// Compares access before and after a change. Stops once `has_time` returns false.
pub fn compare(
    before: &IndexedState<'_>,
    after: &IndexedState<'_>,
    now_ms: u64,
    has_time: &dyn Fn() -> bool,
) -> Comparison {
    let sides = [before, after];
    let concerned = Concerned::between(sides);
    let mut findings = Findings::default();
    concerned
        .talk
        .iter()
        .cloned()
        .chain(identities::compare(sides))
        .for_each(|effect| findings.add_without_principals(effect));
    let mut run = || {
        let mut roles = BTreeMap::<Effect, BTreeSet<Principal>>::new();
        for (nth, user) in concerned.users.iter().enumerate() {
            (nth % BATCH != 0 || has_time()).then_some(())?;
            for effect in roles::compare(sides, *user, now_ms) {
                roles.entry(effect).or_default().insert(Principal::User(*user));
            }
        }
        for (effect, users) in roles {
            let users = findings.share(users)?;
            findings.add(effect, &users);
        }
        let mut settled = access::Settled::default();
        let mut divided = BTreeMap::<_, Vec<Principals>>::new();
        let exits = BTreeSet::from_iter(sides.iter().flat_map(|it| it.segments.exits()).map(|(group, _)| group));
        let views = Vec::from_iter(exits.into_iter().map(|group| sides.map(|it| it.through_exit(group))));
        for sides in std::iter::once(sides).chain(views.iter().map(<[_; 2]>::each_ref)) {
            for (endpoint, audiences) in concerned.endpoints(sides) {
                has_time().then_some(())?;
                let question = peers::Question::new(sides, endpoint, now_ms);
                let audience = question.audience(concerned.audiences(&audiences));
                // Most endpoints' policies tell the same principals apart as those of others.
                let all = match divided.entry((audiences, audience, question.distinctions.clone())) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(new) => {
                        let (audiences, permitted, _) = new.key();
                        let audience =
                            permitted.clone().unwrap_or_else(|| Audience::union(concerned.audiences(audiences)));
                        let all = question.peers(&audience, permitted.is_some(), has_time)?;
                        new.insert(all.into_iter().map(|peers| findings.share(peers)).collect::<Option<_>>()?)
                    }
                };
                for peers in all {
                    has_time().then_some(())?;
                    for effect in access::compare(&question, *peers.first()?, &mut settled) {
                        findings.add(effect, peers);
                    }
                }
            }
        }
        Some(())
    };
    let is_complete = run().is_some();
    findings.finish(is_complete)
}

impl Comparison {
    /// Everybody whom any of some effects concerns.
    pub fn principals(&self, is_wanted: impl Fn(&Effect) -> bool) -> BTreeSet<Principal> {
        let sets = self.effects.iter().filter(|(effect, _)| is_wanted(effect));
        let distinct = BTreeMap::from_iter(sets.map(|(_, set)| (Arc::as_ptr(set).addr(), set)));
        distinct.into_values().flat_map(|set| set.iter().copied()).collect()
    }
}

impl<'a> IndexedState<'a> {
    /// Indexes a state. That is fast if the given indexes are those of a similar one.
    pub fn new(state: &'a State, segments: &SegmentIndex, policies: &PolicyIndex) -> Self {
        Self {
            state,
            segments: segments.rebuild(state),
            policies: policies.rebuild(state),
            by_resource: OnceCell::new(),
        }
    }

    /// The same state as requests through an exit see it.
    fn through_exit(&self, group: crate::Id) -> Self {
        let segments = self.segments.through_exit(group, None);
        Self { state: self.state, segments, policies: self.policies.clone(), by_resource: OnceCell::new() }
    }

    /// Indexes another state, which is similar to this one.
    pub fn similar<'b>(&self, state: &'b State) -> IndexedState<'b> {
        IndexedState::new(state, &self.segments, &self.policies)
    }

    /// The enforced policies about a resource. Faster than [`PolicyIndex::about`] when it is called often.
    fn about(&self, resource: &Scope) -> &[Arc<Loaded>] {
        let by_resource = self.by_resource.get_or_init(|| {
            let mut all = BTreeMap::<_, Vec<_>>::new();
            for loaded in self.policies.all().filter(|it| !it.is_simulated()) {
                loaded.resources().iter().for_each(|scope| all.entry(scope.clone()).or_default().push(loaded.clone()));
            }
            all
        });
        by_resource.get(resource).map_or(&[], Vec::as_slice)
    }
}

/// Compares now, and at each of the end dates. Returns the first effects in each direction.
fn at_each_date(
    now_ms: u64,
    end_dates: impl Iterator<Item = u64>,
    mut compare_at: impl FnMut(u64) -> Vec<Effect>,
) -> Vec<Effect> {
    let future = BTreeSet::from_iter(end_dates.filter(|at_ms| *at_ms > now_ms));
    let mut found = compare_at(now_ms);
    for at_ms in future {
        for effect in compare_at(at_ms) {
            if !found.iter().any(|it| (it.direction, &it.target) == (effect.direction, &effect.target)) {
                found.push(Effect { from_ms: Some(at_ms), ..effect });
            }
        }
    }
    found
}

impl Direction {
    /// The indices of the state that lacks the access, and of the one that has it.
    const SIDES: [(Self, usize, usize); 2] = [(Self::Gain, 0, 1), (Self::Loss, 1, 0)];
}
