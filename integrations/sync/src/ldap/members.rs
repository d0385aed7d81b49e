//! Resolves the ways in which groups refer to their members to indices into the listing.

use std::collections::{BTreeMap, HashMap};

use super::dn;
use super::entry::Entry;
use crate::listing::Group;

/// The users and groups that have been read so far. All users must be added before the first group.
#[derive(Default)]
pub(super) struct Members {
    users: HashMap<Reference, Vec<u32>>,
    groups: Vec<(Reference, u32)>,
    /// Members that are not listed users, with the groups that contain them.
    unresolved: BTreeMap<Reference, Vec<u32>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Reference {
    Dn(String),
    Uid(String),
    /// A Windows primary group, which does not list these members.
    PrimarySid(Vec<u8>),
    /// The same for POSIX.
    PrimaryGid(String),
}

impl Members {
    pub fn add_user(&mut self, index: u32, entry: &Entry) {
        for reference in names(entry).chain(primary_sid(entry).map(Reference::PrimarySid)).chain(gid(entry)) {
            self.users.entry(reference).or_default().push(index);
        }
    }

    /// Returns the users that are directly in the group.
    pub fn add_group(&mut self, index: u32, entry: &Entry) -> Vec<u32> {
        self.groups.push((distinguished(&entry.dn), index));
        let mut users = self.resolve(index, entry);
        let primary = entry.values("objectSid").map(|sid| Reference::PrimarySid(sid.to_vec())).chain(gid(entry));
        users.extend(primary.filter_map(|reference| self.users.get(&reference)).flatten());
        users
    }

    /// Returns the users that `entry` lists as members, and remembers its other members.
    pub fn resolve(&mut self, group: u32, entry: &Entry) -> Vec<u32> {
        let mut users = Vec::new();
        for reference in listed_members(entry) {
            match self.users.get(&reference) {
                Some(found) => users.extend_from_slice(found),
                None => self.unresolved.entry(reference).or_default().push(group),
            }
        }
        users
    }

    /// Records which groups are nested in which, once all have been added.
    pub fn link_groups(&mut self, groups: &mut [Group]) {
        for (name, index) in &self.groups {
            for parent in self.unresolved.remove(name).into_iter().flatten() {
                groups[parent as usize].groups.push(*index);
            }
        }
    }

    /// Stops looking for members outside `base`, who cannot have been listed under any name.
    pub fn ignore_outside(&mut self, base: &str) {
        self.unresolved.retain(|member, _| !matches!(member, Reference::Dn(name) if !dn::is_within(name, base)));
    }

    /// Stops looking for a member that exists, but is not selected.
    pub fn ignore(&mut self, entry: &Entry) {
        for name in names(entry) {
            self.unresolved.remove(&name);
        }
    }

    /// Gives each group the first of its unresolved members.
    pub fn mark_missing(&self, groups: &mut [Group]) {
        for (member, parents) in &self.unresolved {
            if let Reference::Dn(name) | Reference::Uid(name) = member {
                for &parent in parents {
                    groups[parent as usize].missing_member.get_or_insert_with(|| name.clone());
                }
            }
        }
    }

    /// Ticks off the unresolved members that a group still has when it is read again.
    pub fn confirm_unresolved(&mut self, entry: &Entry) {
        for reference in listed_members(entry) {
            if let Some(groups) = self.unresolved.get_mut(&reference) {
                groups.pop();
            }
        }
    }

    /// Returns a group with an unresolved member that has not been ticked off.
    pub fn unconfirmed_group(&self) -> Option<u32> {
        self.unresolved.values().flatten().copied().min()
    }

    pub fn has_unresolved(&self) -> bool {
        !self.unresolved.is_empty()
    }

    /// Returns true if a group refers to `entry` by a name that was not listed.
    pub fn is_unresolved(&self, entry: &Entry) -> bool {
        names(entry).any(|name| self.unresolved.contains_key(&name))
    }
}

fn listed_members(entry: &Entry) -> impl Iterator<Item = Reference> {
    let names = entry.texts("member").chain(entry.texts("uniqueMember").map(without_unique_id));
    names.map(distinguished).chain(entry.texts("memberUid").map(uid))
}

fn names(entry: &Entry) -> impl Iterator<Item = Reference> {
    entry.texts("uid").map(uid).chain([distinguished(&entry.dn)])
}

fn distinguished(name: &str) -> Reference {
    Reference::Dn(dn::normalise(name))
}

fn uid(name: &str) -> Reference {
    Reference::Uid(name.to_owned())
}

fn gid(entry: &Entry) -> Option<Reference> {
    entry.text("gidNumber").map(|number| Reference::PrimaryGid(number.to_owned()))
}

/// The SID of a user's primary group is the user's own with another last component.
fn primary_sid(user: &Entry) -> Option<Vec<u8>> {
    let relative_id: u32 = user.text("primaryGroupID")?.parse().ok()?;
    let (domain, _) = user.values("objectSid").next()?.split_last_chunk::<4>()?;
    Some([domain, relative_id.to_le_bytes().as_slice()].concat())
}

/// A `uniqueMember` may end with `#'0101'B` (RFC 4517, section 3.3.21).
fn without_unique_id(value: &str) -> &str {
    value.strip_suffix("'B").and_then(|rest| rest.rsplit_once("#'")).map_or(value, |(name, _)| name)
}
