//! Policies about which software may talk to which.
//!
//! **Invariant:** only a policy whose scope says `action == Action::"talk"` applies to this, and it applies to nothing else.

use std::sync::{Arc, LazyLock};

use cedar_policy::{Context, Effect, Entities, Entity, EntityUid, Request, RestrictedExpression};

use super::entity::{ActionKind, EntityKind};
use super::evaluate::{Outcome, conclude, named, outcome, uid};
use super::loaded::{Loaded, Scope};
use super::template::{Head, Operator};
use super::{PolicyRef, Reason};
use crate::end_date::{given, has_passed};
use crate::id::Id;
use crate::rows::{self, Transport};
use crate::segment::transport_name;

pub(super) static TALK: LazyLock<EntityUid> = LazyLock::new(|| named(EntityKind::Action, "talk"));

/// Returns true if a policy is about the action `talk`.
pub fn is_about_talk(policy: &rows::Policy) -> bool {
    let is_talk = |Head { action, .. }| {
        action.op == Operator::Equals && action.entity.is_some_and(|named| named.id == ActionKind::Talk.name())
    };
    policy.template.contains("\"talk\"") && Head::of(&policy.template).is_some_and(is_talk)
}

/// All policies about `talk`.
#[derive(Debug, Default)]
pub struct TalkPolicies(Vec<Arc<Loaded>>);

/// What policies say about a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Talk {
    /// True if it is allowed.
    pub allowed: bool,
    /// True if it would be allowed with the simulated policies too.
    pub simulated: bool,
    /// The policies that decided.
    pub deciding: Vec<PolicyRef>,
    /// Enforcing one of these enforces the verdict: forbids that apply, and permits that name the destination.
    pub guarding: Vec<Id>,
}

impl Talk {
    /// The reason for the verdict, in words.
    pub fn why(&self) -> String {
        match self.deciding.first() {
            Some(policy) if self.allowed => format!("policy `{}` allows it", policy.name),
            Some(policy) => format!("policy `{}` denies it", policy.name),
            None => "no policy allows it".to_owned(),
        }
    }
}

impl TalkPolicies {
    /// Takes those of the policies that are about `talk`.
    pub fn new(policies: impl IntoIterator<Item = rows::Policy>) -> Self {
        Self(policies.into_iter().filter(is_about_talk).map(|row| Arc::new(Loaded::new(row))).collect())
    }

    /// Decides about a connection between processes that match this software. Denies by default.
    pub fn decide(&self, from: &[Id], to: &[Id], transport: Transport, port: u16) -> Talk {
        self.decide_at(from, to, transport, port, 0)
    }

    /// The end dates of the policies.
    pub fn end_dates(&self) -> impl Iterator<Item = u64> {
        self.0.iter().filter_map(|loaded| given(loaded.row.expires_ms))
    }

    /// Decides without the permits that have ended by this time. Only the log lifts a deny: a host's clock may be wrong.
    pub fn decide_at(&self, from: &[Id], to: &[Id], transport: Transport, port: u16, now_ms: u64) -> Talk {
        self.evaluate(from, to, (transport, port), now_ms, true)
    }

    /// Like [`Self::decide_at`], but without `needs_permit` it allows whatever no policy denies.
    pub(crate) fn evaluate(
        &self,
        from: &[Id],
        to: &[Id],
        (transport, port): (Transport, u16),
        now_ms: u64,
        needs_permit: bool,
    ) -> Talk {
        let fits = |scopes: &[Scope], software: &[Id]| {
            scopes.iter().any(|scope| !matches!(scope, Scope::Entity(id, _) if !software.contains(id)))
        };
        let asked = request(from, to, transport, port);
        let mut guarding = Vec::new();
        let mut outcomes = Vec::new();
        for loaded in self.0.iter().filter(|loaded| fits(loaded.resources(), to)) {
            let result = match (loaded.body(), &asked) {
                _ if loaded.row.expired || (has_passed(loaded.row.expires_ms, now_ms) && !loaded.forbids()) => {
                    Outcome::Unsatisfied
                }
                _ if !fits(loaded.principals(), from) => Outcome::Unsatisfied,
                (Ok(body), Some((request, entities))) => outcome(request, &body.alone, entities),
                (Err(broken), _) => Outcome::Failed(broken.to_string()),
                (_, None) => Outcome::Failed("the request could not be evaluated".to_owned()),
            };
            let is_permit = loaded.body().is_ok_and(|body| body.effect == Effect::Permit);
            let names_it = is_permit && matches!(loaded.resources(), [Scope::Entity(..), ..]);
            if !loaded.is_simulated() && (names_it || result != Outcome::Unsatisfied) {
                guarding.push(loaded.row.id());
            }
            outcomes.push((loaded, result));
        }
        let (reason, deciding) = conclude(outcomes.iter().filter(|(loaded, _)| !loaded.is_simulated()));
        let allows = |reason: Reason| reason == Reason::Allowed || (!needs_permit && reason == Reason::NoPermit);
        Talk {
            allowed: allows(reason),
            simulated: allows(conclude(outcomes.iter()).0),
            deciding: deciding.iter().map(|loaded| loaded.policy_ref()).collect(),
            guarding,
        }
    }
}

fn request(from: &[Id], to: &[Id], transport: Transport, port: u16) -> Option<(Request, Entities)> {
    let process = |name, software: &[Id]| {
        Entity::new_no_attrs(
            named(EntityKind::Process, name),
            software.iter().map(|id| uid(EntityKind::Software, *id)).collect(),
        )
    };
    let (from, to) = (process("from", from), process("to", to));
    let context = Context::from_pairs([
        ("transport".to_owned(), RestrictedExpression::new_string(transport_name(transport).to_owned())),
        ("port".to_owned(), RestrictedExpression::new_long(port.into())),
    ]);
    let request = Request::new(from.uid(), TALK.clone(), to.uid(), context.ok()?, None).ok()?;
    Some((request, Entities::from_entities([from, to], None).ok()?))
}
