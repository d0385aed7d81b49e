//! Answers a question that leaves circumstances open: allowed, denied, or it depends.
//!
//! **Invariant:** every answer comes from [`decide`], which is asked for each combination of values that the policies can tell
//! apart. No session is admitted by this.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::loaded::Loaded;
use super::subject::Subject;
use super::variation::{self, Variation};
use super::{Context, PolicyIndex, Reason, Request, decide};
use crate::segment::SegmentIndex;
use crate::state::State;

/// Most combinations that one question tries. Beyond that, the answer is that it depends.
const COMBINATIONS_MAX: usize = 4_096;

/// Something about a connection that a question can leave open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Circumstance {
    /// The caller's address.
    Address,
    /// The country of that address.
    Country,
    /// The region of the broker that decides.
    Broker,
    /// The caller's operating system.
    Platform,
    /// The program that connects, and whether its connection is forwarded.
    Program,
    /// The user's device, and its posture.
    Device,
    /// How and when the user has signed in.
    SignIn,
    /// What the identity provider says about a user at the sign-in, or the token about a workload that joins.
    Claims,
}

/// The answer to a question about access.
#[derive(Clone, Debug, PartialEq)]
pub struct Outlook {
    /// Circumstances in which access is allowed; none if it is denied.
    pub allowed_in: Option<Context>,
    /// What the verdict depends on; empty if it is the same in all circumstances.
    pub depends_on: BTreeSet<Circumstance>,
}

impl Circumstance {
    /// `the source address and the way of signing in`.
    pub fn in_words(all: &BTreeSet<Self>) -> String {
        let words = |circumstance: &Self| match circumstance {
            Self::Address => "the source address",
            Self::Country => "the country",
            Self::Platform => "the operating system",
            Self::Program => "the program",
            Self::Device => "the device",
            Self::Broker => "the broker's region",
            Self::SignIn => "the way of signing in",
            Self::Claims => "the identity token's claims",
        };
        match &Vec::from_iter(all.iter().map(words))[..] {
            [others @ .., last] if !others.is_empty() => format!("{} and {last}", others.join(", ")),
            one => one.concat(),
        }
    }
}

impl Outlook {
    /// Decides a request for every value of the `open` circumstances. Those in the request are tried first.
    pub fn of(
        state: &State,
        segments: &SegmentIndex,
        policies: &PolicyIndex,
        request: &Request,
        open: &BTreeSet<Circumstance>,
    ) -> Self {
        let verdict = decide(state, segments, policies, request);
        let is_by_policy = matches!(verdict.reason, Reason::Allowed | Reason::NoPermit | Reason::Forbidden { .. });
        let mut outlook =
            Self { allowed_in: verdict.allowed.then(|| request.context.clone()), depends_on: BTreeSet::new() };
        let subject = Subject::standing(state, request.principal, &request.context).ok();
        let Some(mut subject) = subject.filter(|_| is_by_policy && !open.is_empty()) else { return outlook };
        subject.enable_groups();
        let mut relevant = subject.candidates(policies, &verdict);
        relevant.retain(|policy| !policy.is_simulated());
        let variations_of = |policies: &[&Arc<Loaded>]| {
            let mut variations =
                variation::of(state, request.principal, policies.iter().map(|policy| policy.literals()));
            variations.retain(|variation| open.contains(&variation.circumstance));
            variations
        };
        let needs_device =
            |policy: &&Arc<Loaded>| open.contains(&Circumstance::Device) && policy.literals().reads_device;
        let always_denies = |policy: &&Arc<Loaded>| {
            policy.forbids()
                && verdict.deciding.iter().any(|deciding| deciding.id == policy.row.id())
                && !needs_device(policy)
                && variations_of(&[policy]).is_empty()
        };
        if relevant.iter().any(always_denies) {
            return outlook;
        }
        outlook.depends_on.extend(relevant.iter().any(needs_device).then_some(Circumstance::Device));
        let variations = variations_of(&relevant);

        if variations.is_empty() && outlook.depends_on.is_empty() {
            return outlook;
        }

        let count = variations.iter().fold(1, |count: usize, variation| count.saturating_mul(variation.values.len()));
        let mut verdicts = Vec::new();
        for number in 0..count.min(COMBINATIONS_MAX) {
            let varied = Request { context: combination(&request.context, &variations, number), ..request.clone() };
            let is_allowed = decide(state, segments, policies, &varied).allowed;
            if is_allowed && outlook.allowed_in.is_none() {
                outlook.allowed_in = Some(varied.context);
            }
            verdicts.push(is_allowed);
        }
        let mut stride: usize = 1;
        for Variation { circumstance, values } in &variations {
            // Combinations that differ only in this variation are `stride` apart.
            let flips = |number: usize| {
                !(number / stride).is_multiple_of(values.len()) && verdicts[number] != verdicts[number - stride]
            };
            if count > COMBINATIONS_MAX || (0..verdicts.len()).any(flips) {
                outlook.depends_on.insert(*circumstance);
            }
            stride = stride.saturating_mul(values.len());
        }
        if outlook.depends_on.is_empty() {
            // The request's own values only stand in for the open ones.
            outlook.allowed_in.take_if(|_| !verdicts[0]);
        } else {
            outlook.allowed_in.get_or_insert_with(|| request.context.clone());
        }
        outlook
    }

    /// The most favourable of several ways in, such as a user's devices.
    pub fn best(all: impl IntoIterator<Item = Self>) -> Self {
        let mut best = Self { allowed_in: None, depends_on: BTreeSet::new() };
        for outlook in all {
            if outlook.is_allowed() {
                return outlook;
            }
            best.allowed_in = best.allowed_in.or(outlook.allowed_in);
            best.depends_on.extend(outlook.depends_on);
        }
        best
    }

    /// Returns true if access is allowed in all circumstances.
    pub fn is_allowed(&self) -> bool {
        self.allowed_in.is_some() && self.depends_on.is_empty()
    }
}

/// `number` has one digit for each variation, with the first as the lowest.
fn combination(usual: &Context, variations: &[Variation], mut number: usize) -> Context {
    let mut context = usual.clone();
    for Variation { values, .. } in variations {
        values[number % values.len()].set(&mut context);
        number /= values.len();
    }
    context
}
