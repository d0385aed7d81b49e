//! Matches listed groups with stored ones, and flattens nesting.

use std::collections::{BTreeMap, BTreeSet};

use super::Withheld;
use super::names::{self, Claim, Naming};
use super::users::UserPlan;
use crate::listing::{Group, Listing};
use crate::stored::{Stored, StoredGroup};

/// A group of the cluster, the source or both. Members are ordered indices into the plan's users.
#[derive(Debug, Default)]
pub(crate) struct GroupPlan<'a> {
    pub stored: Option<&'a StoredGroup>,
    pub listed: Option<&'a Group>,
    pub naming: Naming,
    pub add: Vec<usize>,
    pub remove: Vec<usize>,
    /// True if a policy may take access away from its members.
    pub is_denied: bool,
    /// A direct or indirect member that does not exist in the source.
    pub missing_member: Option<&'a str>,
    /// True if its members, or those of a nested group, could not be read.
    pub is_incomplete: bool,
}

impl GroupPlan<'_> {
    /// The name after the run; empty for a group that is skipped.
    pub fn name(&self) -> &str {
        self.naming.name.as_deref().unwrap_or_default()
    }

    /// The members before the run.
    pub fn members(&self) -> &[usize] {
        self.stored.map_or(&[][..], |group| group.members.as_slice())
    }

    /// Returns true if its removals are withheld.
    pub fn keeps_members(&self, withheld: &Withheld) -> bool {
        withheld.removals || self.stored.is_some_and(|it| withheld.groups.contains(&it.revision.id))
    }

    /// Returns true if another group may take its name.
    fn yields(&self, withheld: &Withheld) -> bool {
        self.is_absent() && (!self.keeps_members(withheld) || self.remove.is_empty())
    }

    pub fn is_absent(&self) -> bool {
        self.listed.is_none() && self.stored.is_some_and(|group| !group.external_id.is_empty())
    }
}

/// Returns the stored groups in their order, followed by the new ones.
pub(super) fn plan<'a>(
    stored: &'a Stored,
    listing: &'a Listing,
    users: &[UserPlan<'_>],
    withheld: &Withheld,
    warnings: &mut Vec<String>,
) -> Vec<GroupPlan<'a>> {
    let selected = listing.groups.iter().filter(|group| group.selected && !group.id.is_empty());
    let mut listed: BTreeMap<_, _> = selected.map(|group| (group.id.as_str(), group)).collect();
    let mut groups = Vec::new();
    for group in &stored.groups {
        let listed = listed.remove(group.external_id.as_str());
        let is_denied = stored.denied.contains(&group.revision.id);
        groups.push(GroupPlan { stored: Some(group), listed, is_denied, ..GroupPlan::default() });
    }
    groups.extend(listed.into_values().map(|group| GroupPlan { listed: Some(group), ..GroupPlan::default() }));

    let nesting = Nesting::new(listing, users);
    for group in &mut groups {
        if let Some(listed) = group.listed {
            let entries = nesting.expand(&listed.id);
            let wanted = nesting.members(&entries);
            group.missing_member = entries.iter().find_map(|entry| entry.missing_member.as_deref());
            group.add = wanted.iter().copied().filter(|user| group.members().binary_search(user).is_err()).collect();
            group.is_incomplete = entries.iter().any(|entry| entry.unreadable.is_some());
            // Absent users keep their groups, and with them any deny.
            let has_left = |user: &usize| {
                !group.is_incomplete && users[*user].listed.is_some() && wanted.binary_search(user).is_err()
            };
            group.remove = group.members().iter().copied().filter(has_left).collect();
        } else if group.is_absent() {
            let is_synchronised = |user: &usize| users[*user].listed.is_some() || users[*user].is_absent();
            group.remove = group.members().iter().copied().filter(is_synchronised).collect();
        }
    }
    assign_names(&mut groups, withheld, warnings);
    groups
}

fn assign_names(groups: &mut [GroupPlan<'_>], withheld: &Withheld, warnings: &mut Vec<String>) {
    let mut uses: BTreeMap<String, usize> = BTreeMap::new();
    for group in groups.iter().filter(|group| !group.yields(withheld)) {
        if let Some(name) = group.listed.map(|it| &it.name).or(group.stored.map(|it| &it.name)) {
            *uses.entry(names::composed(name).to_lowercase()).or_default() += 1;
        }
    }
    let claims = groups.iter().map(|group| {
        let current = group.stored.map(|group| group.name.as_str());
        let is_own = |name: String| uses.get(&name) == Some(&1) || current.map(str::to_lowercase) == Some(name);
        let wanted = group.listed.map(|Group { id, name, .. }| {
            names::valid(name).filter(|name| is_own(name.to_lowercase())).unwrap_or_else(|| {
                let unique = names::qualified(name, id);
                let problem = if names::valid(name).is_some() { "is not unique" } else { "is not valid" };
                warnings.push(format!(
                    "the group name `{name}` {problem}, so allow rules must use `{unique}`; rename it or filter it out"
                ));
                unique
            })
        });
        Claim { current, wanted, yields: group.yields(withheld), id: group.stored.map(|group| group.revision.id) }
    });
    let namings = names::assign(&claims.collect::<Vec<_>>());
    for (group, naming) in groups.iter_mut().zip(namings) {
        if let Some(Group { name, .. }) = group.listed.filter(|_| !naming.is_granted) {
            let failure = match &naming.name {
                Some(current) => format!("cannot rename group `{current}` to `{name}`"),
                None => format!("cannot create group `{name}`, enable its members or add them to permitted groups"),
            };
            warnings.push(format!("{failure}: the name is used by another group; rename one of them"));
        }
        if let Some(aside) = naming.aside.as_ref().filter(|_| group.is_absent()) {
            warnings.push(format!("a new group replaces `{aside}`; allow rules and roles stay with the old one"));
        }
        group.naming = naming;
    }
}

struct Nesting<'a> {
    listing: &'a Listing,
    /// The entries for each ID: a group that changes during a listing may appear twice.
    entries: BTreeMap<&'a str, Vec<&'a Group>>,
    /// Each listed user's index in the plan; none if the user is skipped.
    users: Vec<Option<usize>>,
}

impl<'a> Nesting<'a> {
    fn new(listing: &'a Listing, users: &[UserPlan<'_>]) -> Self {
        let mut entries: BTreeMap<&str, Vec<&Group>> = BTreeMap::new();
        for group in &listing.groups {
            entries.entry(&group.id).or_default().push(group);
        }
        let named = users.iter().enumerate().filter(|(_, user)| user.naming.name.is_some());
        let by_id: BTreeMap<_, _> = named.filter_map(|(at, user)| Some((user.listed?.id.as_str(), at))).collect();
        Self {
            listing,
            entries,
            users: listing.users.iter().map(|user| by_id.get(user.id.as_str()).copied()).collect(),
        }
    }

    /// The entries of a listed group, and of all groups that are nested in it.
    fn expand(&self, id: &str) -> Vec<&'a Group> {
        let mut entries = Vec::new();
        let mut seen = BTreeSet::new();
        let mut pending = self.entries[id].clone();
        while let Some(group) = pending.pop() {
            entries.push(group);
            let unseen = group.groups.iter().filter(|&&nested| seen.insert(nested));
            pending.extend(unseen.map(|&nested| &self.listing.groups[nested as usize]));
        }
        entries
    }

    /// The users in these entries, in order.
    fn members(&self, entries: &[&Group]) -> Vec<usize> {
        let listed = entries.iter().flat_map(|group| &group.users);
        let mut members: Vec<usize> = listed.filter_map(|&user| self.users[user as usize]).collect();
        members.sort_unstable();
        members.dedup();
        members
    }
}
