//! Decides how to make the cluster match a complete listing. No I/O.

#[cfg(test)]
mod access_tests;
pub(crate) mod doubts;
mod groups;
pub(crate) mod guard;
pub(crate) mod names;
#[cfg(test)]
mod tests;
mod users;

use std::collections::BTreeSet;

use selvedge_domain::Id;
use selvedge_types::printable;

use crate::listing::Listing;
use crate::stored::Stored;
use groups::GroupPlan;
use users::UserPlan;

/// The changes that a run leaves out; by default none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Withheld {
    /// Absent users stay active, and all groups keep their members.
    pub removals: bool,
    /// These groups keep their members.
    pub groups: BTreeSet<Id>,
    /// Users who would lose one of these attributes are not updated.
    pub attributes: BTreeSet<&'static str>,
    /// Nobody is enabled, because the listing may lack a deny.
    pub activations: bool,
}

/// A kind of change to one user or group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Disable,
    FreeUserName,
    FreeGroupName,
    RenameGroup,
    CreateGroup,
    CreateUser,
    AddDeniedMembers,
    UpdateUser,
    AddMembers,
    RemoveMembers,
    RemoveDeniedMembers,
    Enable,
}

impl Step {
    /// A run may stop anywhere. So users join denied groups first and leave them last, and only then are enabled.
    /// An attribute may permit or deny. Other additions precede removals, so that a move between groups cuts no session.
    /// Groups get their names before users are created, because only then is it known which of them are denied.
    pub const ORDER: [Self; 12] = [
        Self::Disable,
        Self::FreeUserName,
        Self::FreeGroupName,
        Self::RenameGroup,
        Self::CreateGroup,
        Self::CreateUser,
        Self::AddDeniedMembers,
        Self::UpdateUser,
        Self::AddMembers,
        Self::RemoveMembers,
        Self::RemoveDeniedMembers,
        Self::Enable,
    ];

    pub fn is_about_user(self) -> bool {
        matches!(self, Self::Disable | Self::FreeUserName | Self::UpdateUser | Self::CreateUser | Self::Enable)
    }
}

#[derive(Debug)]
pub(crate) struct Plan<'a> {
    /// The stored users at their own indices, then the new ones.
    pub users: Vec<UserPlan<'a>>,
    /// The stored groups at their own indices, then the new ones.
    pub groups: Vec<GroupPlan<'a>>,
    pub warnings: Vec<String>,
    withheld: Withheld,
}

impl<'a> Plan<'a> {
    pub fn new(stored: &'a Stored, listing: &'a Listing, withheld: &Withheld) -> Self {
        let mut warnings = Vec::new();
        let users = users::plan(&stored.users, listing, withheld, &mut warnings);
        let groups = groups::plan(stored, listing, &users, withheld, &mut warnings);
        let unnamed: Vec<usize> = (0..groups.len()).filter(|&at| groups[at].naming.name.is_none()).collect();
        let mut plan = Self { users, groups, warnings, withheld: withheld.clone() };
        plan.fail(Step::CreateGroup, &unnamed);
        plan.mark_denied(|_| false);
        for group in plan.groups.iter_mut().filter(|group| group.keeps_members(withheld)) {
            for user in group.remove.drain(..) {
                plan.users[user].is_blocked = true;
            }
        }
        plan
    }

    /// Adds to the denied groups, by index, and holds back the users who may have to join one.
    pub fn mark_denied(&mut self, is_denied: impl Fn(usize) -> bool) {
        for (at, group) in self.groups.iter_mut().enumerate() {
            group.is_denied |= is_denied(at);
            if group.is_denied {
                group.add.iter().for_each(|&user| self.users[user].joins_denied_group = true);
            }
        }
        // Anybody may have joined it.
        if self.groups.iter().any(|group| group.is_incomplete && (group.is_denied || group.stored.is_none())) {
            self.fail(Step::UpdateUser, &Vec::from_iter(0..self.users.len()));
        }
    }

    /// Cancels the later changes that are unsafe because a step failed for these users or groups.
    pub fn fail(&mut self, step: Step, failed: &[usize]) {
        let mut affected: Vec<usize> = match step {
            Step::Disable | Step::CreateUser | Step::UpdateUser => failed.to_vec(),
            Step::CreateGroup | Step::AddDeniedMembers | Step::AddMembers => {
                failed.iter().flat_map(|&at| &self.groups[at].add).copied().collect()
            }
            Step::RemoveMembers | Step::RemoveDeniedMembers => {
                failed.iter().flat_map(|&at| &self.groups[at].remove).copied().collect()
            }
            // The new name may be denied.
            Step::RenameGroup => {
                let groups = failed.iter().map(|&at| &self.groups[at]);
                groups.flat_map(|group| group.members().iter().chain(&group.add)).copied().collect()
            }
            _ => return,
        };
        affected.sort_unstable();
        for &user in &affected {
            self.users[user].is_blocked = true;
            self.users[user].lacks_deny |= step == Step::AddDeniedMembers;
        }
        // The failed change may have taken access away, so these users gain none. They can still lose it.
        let is_unaffected = |user: &usize| affected.binary_search(user).is_err();
        for group in &mut self.groups {
            if group.is_denied {
                group.remove.retain(is_unaffected);
            }
            if !group.is_denied || step == Step::CreateUser {
                group.add.retain(is_unaffected);
            }
        }
    }

    pub fn listed_users(&self) -> u64 {
        self.users.iter().filter(|user| user.listed.is_some()).count() as u64
    }

    pub fn listed_groups(&self) -> u64 {
        self.groups.iter().filter(|group| group.listed.is_some()).count() as u64
    }

    /// The indices of the users or groups that need a step.
    pub fn targets(&self, step: Step) -> Vec<usize> {
        let count = if step.is_about_user() { self.users.len() } else { self.groups.len() };
        (0..count).filter(|&at| self.needs(step, at)).collect()
    }

    pub fn needs(&self, step: Step, at: usize) -> bool {
        let user = || &self.users[at];
        let group = || &self.groups[at];
        match step {
            Step::Disable => user().is_active() && user().is_leaver(&self.withheld),
            Step::FreeUserName => user().naming.aside.is_some(),
            Step::UpdateUser if user().lacks_deny || user().loses_any(&self.withheld.attributes) => false,
            Step::Enable if self.withheld.activations => false,
            // A write would end the quarantine too early. `Enable` updates the user as well.
            Step::UpdateUser => user().is_outdated() && (!user().is_quarantined() || user().is_leaver(&self.withheld)),
            Step::CreateUser => user().stored.is_none() && user().naming.is_granted,
            Step::FreeGroupName => group().naming.aside.is_some(),
            Step::RenameGroup => {
                group().naming.is_granted && group().stored.is_some_and(|it| it.name != group().name())
            }
            Step::CreateGroup => group().stored.is_none() && group().naming.is_granted,
            Step::AddDeniedMembers => group().is_denied && !group().add.is_empty(),
            Step::AddMembers => !group().is_denied && !group().add.is_empty(),
            Step::RemoveMembers => !group().is_denied && !group().remove.is_empty(),
            Step::RemoveDeniedMembers => group().is_denied && !group().remove.is_empty(),
            Step::Enable => {
                let user = user();
                let is_ready = user.is_listed_active() && user.naming.name.is_some() && !user.is_blocked;
                is_ready && (!user.is_active() || user.is_quarantined())
            }
        }
    }

    /// Returns true if a user's creation can enable them too. Their groups then only add access, and this saves a write
    /// that a busy broker could not refuse.
    pub fn starts_active(&self, at: usize) -> bool {
        let user = &self.users[at];
        user.stored.is_none() && !user.joins_denied_group && self.needs(Step::Enable, at)
    }

    /// The changes of some steps in words, with a line for each member.
    pub fn changes(&self, steps: &[Step]) -> impl Iterator<Item = String> {
        steps.iter().flat_map(move |&step| self.targets(step).into_iter().flat_map(move |at| self.describe(step, at)))
    }

    /// One change in words: at least one line.
    pub fn describe(&self, step: Step, at: usize) -> Vec<String> {
        let user = || &self.users[at];
        let group = || &self.groups[at];
        let name = if step.is_about_user() { user().name() } else { group().name() };
        let old =
            if step.is_about_user() { user().stored.map(|it| &it.name) } else { group().stored.map(|it| &it.name) };
        let old = old.map_or(name, String::as_str);
        let added = |member: &usize| format!("add `{}` to group `{name}`", self.users[*member].name());
        let removed = |member: &usize| format!("remove `{}` from group `{name}`", self.users[*member].name());
        let lines: Vec<String> = match step {
            Step::Disable if user().has_vanished() => vec![format!("disable user `{old}` (no longer listed)")],
            Step::Disable => vec![format!("disable user `{old}`")],
            Step::FreeUserName => vec![format!("free the name `{old}` for another user")],
            Step::UpdateUser if old != name => vec![format!("rename user `{old}` to `{name}`")],
            Step::UpdateUser => vec![format!("update user `{name}`")],
            Step::CreateUser => vec![format!("create user `{name}`")],
            Step::FreeGroupName => vec![format!("free the name `{old}` for another group")],
            Step::RenameGroup => vec![format!("rename group `{old}` to `{name}`")],
            Step::CreateGroup => vec![format!("create group `{name}`")],
            Step::AddDeniedMembers | Step::AddMembers => group().add.iter().map(added).collect(),
            Step::RemoveMembers | Step::RemoveDeniedMembers => group().remove.iter().map(removed).collect(),
            Step::Enable => vec![format!("enable user `{name}`")],
        };
        lines.iter().map(|line| printable::line(line)).collect()
    }
}
