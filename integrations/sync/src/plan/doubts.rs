//! Finds the removals that look like mistakes. Whether they matter depends on their effects, which only a broker knows.

use std::collections::{BTreeMap, BTreeSet};

use super::Plan;

/// This many removals are never a mass removal.
const REMOVALS_MAX: usize = 5;
/// Nor is the removal of this share of the users or of a group.
const REMOVALS_PERCENT_MAX: usize = 10;

/// Groups are indices into the plan's.
#[derive(Debug, Default)]
pub(crate) struct Doubts {
    /// The groups that would lose many active members: how many, and of how many.
    pub shrinking: BTreeMap<usize, (usize, usize)>,
    /// The groups that have members, and are no longer listed.
    pub vanished: BTreeSet<usize>,
    /// The attributes that everybody would lose, or many.
    pub attributes: BTreeSet<&'static str>,
}

/// What the doubtful removals together would do to one user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Nothing,
    /// The user only loses access.
    Loss,
    Gain,
}

/// By the index of a user. Those about whom nothing is known are missing.
pub(crate) type Effects = BTreeMap<usize, Effect>;

impl Doubts {
    /// Examines a plan that withholds nothing.
    pub fn of(plan: &Plan<'_>) -> Self {
        let mut doubts = Self::default();
        let guarded = |members: &[usize]| members.iter().filter(|&&user| plan.users[user].is_guarded()).count();
        for (at, group) in plan.groups.iter().enumerate().filter(|(_, group)| !group.remove.is_empty()) {
            let (gone, total) = (guarded(&group.remove), guarded(group.members()));
            doubts.shrinking.extend(is_mass_removal(gone, total).then_some((at, (gone, total))));
            doubts.vanished.extend(group.is_absent().then_some(at));
        }
        let mut counts = BTreeMap::<_, (usize, usize)>::new();
        for user in plan.users.iter().filter(|user| user.listed.is_some()) {
            user.lost_attributes().for_each(|path| counts.entry(path).or_default().0 += 1);
            user.stored
                .iter()
                .flat_map(|it| it.profile.paths())
                .for_each(|path| counts.entry(path).or_default().1 += 1);
        }
        let doubtful = counts.into_iter().filter(|(_, (gone, total))| gone == total || is_mass_removal(*gone, *total));
        doubts.attributes = doubtful.map(|(path, _)| path).collect();
        doubts
    }

    pub fn has_group(&self, group: usize) -> bool {
        self.shrinking.contains_key(&group) || self.vanished.contains(&group)
    }

    /// The active users whom these removals concern, in order.
    pub fn users(&self, plan: &Plan<'_>) -> Vec<usize> {
        let members = self.shrinking.keys().chain(&self.vanished).flat_map(|group| &plan.groups[*group].remove);
        let others = (0..plan.users.len()).filter(|user| plan.users[*user].loses_any(&self.attributes));
        let is_admitted = |user: &usize| plan.users[*user].is_active() && !plan.users[*user].is_quarantined();
        Vec::from_iter(BTreeSet::from_iter(members.copied().chain(others).filter(is_admitted)))
    }
}

pub(crate) fn is_mass_removal(gone: usize, total: usize) -> bool {
    gone > REMOVALS_MAX && gone * 100 > total * REMOVALS_PERCENT_MAX
}
