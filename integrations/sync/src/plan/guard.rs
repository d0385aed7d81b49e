//! Holds the changes that look like a mistake until an administrator confirms them.

use std::collections::BTreeSet;

use selvedge_types::sha256;

use super::doubts::{Doubts, Effect, Effects, is_mass_removal};
use super::{Plan, Step, Withheld};
use crate::listing::Listing;

/// Why a plan needs confirmation.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Hold {
    #[error("the source, its filters or its mapping changed since the last applied run")]
    Scope,
    #[error("the source lists no {0}; check the filters and the account's permissions")]
    Empty(&'static str),
    #[error("this is the first run, and the directory has users or memberships that the source does not list")]
    FirstRun,
    #[error("{gone} of {total} active users are no longer listed")]
    Users { gone: usize, total: usize },
    #[error("group `{group}` would lose {gone} of {total} active members")]
    Members { group: String, gone: usize, total: usize },
    #[error(
        "denied group `{group}` would lose members, and it or a nested group lists `{member}`, which does not \
         exist; if that is a member's old name, correct it in the source"
    )]
    MissingMember { group: String, member: String },
    #[error("group `{0}` is no longer listed, and its members may gain access without it")]
    VanishedGroup(String),
    #[error("the attribute `{0}` is no longer listed, and users may gain access without it; check its mapping")]
    VanishedAttribute(&'static str),
}

/// What waits for confirmation, and why.
#[derive(Debug)]
pub(crate) struct Held {
    /// The main reason comes first.
    pub reasons: Vec<Hold>,
    withheld: Withheld,
}

impl Held {
    /// Checks a plan that withholds nothing. `accepted` is the scope of the last applied run, or empty.
    pub fn of(plan: &Plan<'_>, listing: &Listing, scope: &str, accepted: &str, effects: &Effects) -> Option<Self> {
        let mut held = Self {
            reasons: Vec::from_iter(of_whole_run(plan, listing, scope, accepted)),
            withheld: Withheld::default(),
        };
        held.withheld.removals = !held.reasons.is_empty();
        let doubts = Doubts::of(plan);
        for (at, group) in plan.groups.iter().enumerate().filter(|(_, group)| !group.remove.is_empty()) {
            let effects = || group.remove.iter().map(|user| (&plan.users[*user], effects.get(user)));
            let name = group.name().to_owned();
            // A deny without an effect can still matter, if the loss of a permit is held or a member gets one.
            let may_lift_deny = || group.is_denied || effects().any(|(_, it)| it == Some(&Effect::Gain));
            let has_effect = || effects().any(|(user, it)| user.is_guarded() && it != Some(&Effect::Nothing));
            let reason = if doubts.vanished.contains(&at) && may_lift_deny() {
                held.withheld.activations = true;
                Hold::VanishedGroup(name)
            } else if let Some(member) = group.missing_member.filter(|_| group.is_denied) {
                Hold::MissingMember { group: name, member: member.to_owned() }
            } else if let Some(&(gone, total)) = doubts.shrinking.get(&at).filter(|_| has_effect()) {
                Hold::Members { group: name, gone, total }
            } else {
                continue;
            };
            held.reasons.push(reason);
            held.withheld.groups.extend(group.stored.map(|it| it.revision.id));
        }
        // The broker has judged the doubtful removals together, and without the additions.
        let is_other_held = !held.reasons.is_empty();
        let joining = BTreeSet::from_iter(plan.groups.iter().flat_map(|group| &group.add));
        // Nothing tells whether a user who is admitted now would have had a value that is denied.
        let admits = !doubts.attributes.is_empty() && !plan.targets(Step::Enable).is_empty();
        for path in doubts.attributes {
            let mut users = plan
                .users
                .iter()
                .enumerate()
                .filter(|(_, it)| it.is_active() && it.lost_attributes().any(|it| it == path));
            if admits
                || users.any(|(at, _)| {
                    is_other_held || joining.contains(&at) || effects.get(&at).is_none_or(|it| *it == Effect::Gain)
                })
            {
                held.reasons.push(Hold::VanishedAttribute(path));
                held.withheld.attributes.insert(path);
                held.withheld.activations = true;
            }
        }
        (!held.reasons.is_empty()).then_some(held)
    }

    /// What is left out if the other changes go ahead. None if nothing does, because the listing as a whole is in
    /// doubt: it may admit the wrong people, or lack a denied group.
    pub fn proceeds_without(&self) -> Option<&Withheld> {
        (!matches!(self.reasons[0], Hold::Scope | Hold::Empty(_) | Hold::FirstRun)).then_some(&self.withheld)
    }

    pub fn message(&self) -> String {
        self.reasons[0].to_string()
    }

    /// The other reasons, which a confirmation covers too.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.reasons[1..].iter().map(Hold::to_string)
    }

    /// The changes that wait, in words. Removals come first, because administrators see only the start of a long list.
    pub fn pending(&self, plan: &Plan<'_>) -> impl Iterator<Item = String> {
        let first = [Step::Disable, Step::RemoveDeniedMembers, Step::RemoveMembers];
        let steps = first.into_iter().chain(Step::ORDER.into_iter().filter(move |step| !first.contains(step)));
        steps.flat_map(move |step| {
            let waits = move |at: &usize| match (self.proceeds_without(), step) {
                (None, _) => true,
                (Some(withheld), Step::Disable) => withheld.removals,
                (Some(withheld), Step::RemoveDeniedMembers | Step::RemoveMembers) => {
                    plan.groups[*at].keeps_members(withheld)
                }
                (Some(withheld), Step::UpdateUser) => plan.users[*at].loses_any(&withheld.attributes),
                (Some(withheld), Step::Enable) => withheld.activations,
                _ => false,
            };
            plan.targets(step).into_iter().filter(waits).flat_map(move |at| plan.describe(step, at))
        })
    }
}

/// The reasons that hold all removals.
fn of_whole_run(plan: &Plan<'_>, listing: &Listing, scope: &str, accepted: &str) -> Option<Hold> {
    if !accepted.is_empty() && accepted != scope {
        return Some(Hold::Scope);
    }
    let gone = plan.users.iter().filter(|user| user.has_vanished()).count();
    let removes_members = plan.groups.iter().flat_map(|group| &group.remove).any(|user| plan.users[*user].is_guarded());
    if gone == 0 && !removes_members {
        return None;
    }
    if plan.users.iter().all(|user| user.listed.is_none()) {
        return Some(Hold::Empty("users"));
    }
    if removes_members && plan.groups.iter().all(|group| group.listed.is_none()) {
        return Some(Hold::Empty("groups"));
    }
    if removes_members && listing.groups.iter().all(|group| group.users.is_empty()) {
        return Some(Hold::Empty("memberships"));
    }
    if accepted.is_empty() {
        return Some(Hold::FirstRun);
    }
    let total = plan.users.iter().filter(|user| user.is_guarded()).count();
    is_mass_removal(gone, total).then_some(Hold::Users { gone, total })
}

/// Identifies what an administrator confirms: the scope and the held removals.
pub(crate) fn digest(plan: &Plan<'_>, scope: &str, held: Option<&Held>) -> String {
    let all = Withheld { removals: true, ..Withheld::default() };
    let withheld = held.map_or(&all, |it| &it.withheld);
    let mut hash = sha256(&[scope.as_bytes()]);
    let mut push = |removal: String| hash = sha256(&[&hash, removal.as_bytes()]);
    for user in plan.users.iter().filter(|user| withheld.removals && user.has_vanished()).filter_map(|user| user.stored)
    {
        push(user.revision.id.to_string());
    }
    for group in plan.groups.iter().filter(|group| group.keeps_members(withheld)) {
        let removed = group
            .remove
            .iter()
            .map(|&user| &plan.users[user])
            .filter(|user| user.is_listed_active() || group.is_denied);
        for (user, group) in removed.filter_map(|user| user.stored.zip(group.stored)) {
            push(format!("{} {}", user.revision.id, group.revision.id));
        }
    }
    for (user, stored) in plan.users.iter().filter_map(|user| Some((user, user.stored?))) {
        let lost = user.lost_attributes().filter(|path| withheld.attributes.contains(path));
        lost.for_each(|path| push(format!("{} {path}", stored.revision.id)));
    }
    hex::encode(&hash[..16])
}
