//! Holds plans that look like a mistake until an administrator confirms them.

use selvedge_types::sha256;

use super::{Plan, Removals, Step};
use crate::listing::Listing;

/// This many removals are never a mass removal.
const REMOVALS_MAX: usize = 5;
/// Nor is the removal of this share of the users or of a group.
const REMOVALS_PERCENT_MAX: usize = 10;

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
}

impl Hold {
    /// Checks a plan that includes its removals. `accepted` is the scope of the last applied run, or empty.
    pub fn of(plan: &Plan<'_>, listing: &Listing, scope: &str, accepted: &str) -> Option<Self> {
        if !accepted.is_empty() && accepted != scope {
            return Some(Self::Scope);
        }
        let guarded = |members: &[usize]| members.iter().filter(|&&user| plan.users[user].is_guarded()).count();
        let gone = plan.users.iter().filter(|user| user.has_vanished()).count();
        let removes_members = plan.groups.iter().any(|group| guarded(&group.remove) > 0);
        if gone == 0 && !removes_members {
            return Self::of_missing_members(plan).next();
        }
        if plan.users.iter().all(|user| user.listed.is_none()) {
            return Some(Self::Empty("users"));
        }
        if removes_members && plan.groups.iter().all(|group| group.listed.is_none()) {
            return Some(Self::Empty("groups"));
        }
        if removes_members && listing.groups.iter().all(|group| group.users.is_empty()) {
            return Some(Self::Empty("memberships"));
        }
        if accepted.is_empty() {
            return Some(Self::FirstRun);
        }
        let total = plan.users.iter().filter(|user| user.is_guarded()).count();
        if is_mass_removal(gone, total) {
            return Some(Self::Users { gone, total });
        }
        let mass_removal = plan.groups.iter().find_map(|group| {
            let gone = guarded(&group.remove);
            let total = guarded(group.members());
            is_mass_removal(gone, total).then(|| Self::Members { group: group.name().to_owned(), gone, total })
        });
        mass_removal.or_else(|| Self::of_missing_members(plan).next())
    }

    /// A rename must not lift a deny, even for a disabled user, who may be enabled again.
    fn of_missing_members(plan: &Plan<'_>) -> impl Iterator<Item = Self> {
        plan.groups.iter().filter(|group| group.is_denied && !group.remove.is_empty()).filter_map(|group| {
            Some(Self::MissingMember { group: group.name().to_owned(), member: group.missing_member?.to_owned() })
        })
    }

    /// The removals that go ahead with the other changes. None if nothing does, because the listing as a whole is in
    /// doubt: it may admit the wrong people, or lack a denied group.
    pub fn proceeds_with(&self) -> Option<Removals> {
        match self {
            Self::MissingMember { .. } => Some(Removals::KeepDenies),
            Self::Members { .. } => Some(Removals::UsersOnly),
            Self::Users { .. } => Some(Removals::Withhold),
            Self::Scope | Self::Empty(_) | Self::FirstRun => None,
        }
    }

    /// The missing members that this hold does not mention, although its confirmation would lift their denies.
    pub fn warnings(&self, plan: &Plan<'_>) -> Vec<String> {
        Self::of_missing_members(plan).filter(|other| other != self).map(|other| other.to_string()).collect()
    }

    /// The changes that wait, in words.
    pub fn pending(&self, plan: &Plan<'_>) -> impl Iterator<Item = String> {
        let removals = self.proceeds_with().unwrap_or(Removals::Withhold);
        self.steps().into_iter().flat_map(move |step| {
            let waits = move |at: &usize| step.is_about_user() || plan.groups[*at].keeps_members(removals);
            plan.targets(step).into_iter().filter(waits).flat_map(move |at| plan.describe(step, at))
        })
    }

    /// The steps that wait. Removals come first, because administrators see only the start of a long list.
    fn steps(&self) -> Vec<Step> {
        let removals: &[Step] = match self {
            Self::MissingMember { .. } => &[Step::RemoveDeniedMembers],
            Self::Members { .. } => &[Step::RemoveDeniedMembers, Step::RemoveMembers],
            _ => &[Step::Disable, Step::RemoveDeniedMembers, Step::RemoveMembers],
        };
        let others = Step::ORDER.into_iter().filter(|step| self.proceeds_with().is_none() && !removals.contains(step));
        removals.iter().copied().chain(others).collect()
    }
}

/// Identifies what an administrator confirms: the scope and the held removals.
pub(crate) fn digest(plan: &Plan<'_>, scope: &str, hold: Option<&Hold>) -> String {
    let removals = hold.and_then(Hold::proceeds_with).unwrap_or(Removals::Withhold);
    let holds_users = removals == Removals::Withhold;
    let mut hash = sha256(&[scope.as_bytes()]);
    let mut push = |removal: String| hash = sha256(&[&hash, removal.as_bytes()]);
    for user in plan.users.iter().filter(|user| holds_users && user.has_vanished()).filter_map(|user| user.stored) {
        push(user.revision.id.to_string());
    }
    for group in plan.groups.iter().filter(|group| group.keeps_members(removals)) {
        let removed = group
            .remove
            .iter()
            .map(|&user| &plan.users[user])
            .filter(|user| user.is_listed_active() || group.is_denied);
        for (user, group) in removed.filter_map(|user| user.stored.zip(group.stored)) {
            push(format!("{} {}", user.revision.id, group.revision.id));
        }
    }
    hex::encode(&hash[..16])
}

fn is_mass_removal(gone: usize, total: usize) -> bool {
    gone > REMOVALS_MAX && gone * 100 > total * REMOVALS_PERCENT_MAX
}
