//! Access policies.

use super::{Row, by_id};
use crate::id::Id;
use crate::spec::{Expected, Rule};
use crate::state::{IndexKey, Shared, Table};

/// Whether a policy is enforced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum PolicyMode {
    /// Enforced.
    Enforce = 0,
    /// Evaluated alongside the others, and recorded if it would have changed the verdict.
    Simulate = 1,
}

/// An access policy.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Policy {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// Unique name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Cedar text as written by the user.
    #[prost(string, tag = "3")]
    pub source: String,
    /// Cedar's JSON form, in which the n-th reference to an object has the entity ID `$n`.
    #[prost(string, tag = "4")]
    pub template: String,
    /// What `$0`, `$1`, ... refer to.
    #[prost(message, repeated, tag = "5")]
    pub references: Vec<Reference>,
    /// Mode.
    #[prost(enumeration = "PolicyMode", tag = "6")]
    pub mode: i32,
    /// The short form from which `source` was generated, if it was written in that.
    #[prost(message, optional, boxed, tag = "7")]
    pub allow: Option<Box<Rule>>,
    /// The same for policies that deny.
    #[prost(message, optional, boxed, tag = "8")]
    pub deny: Option<Box<Rule>>,
    /// Expected verdicts.
    #[prost(message, repeated, tag = "9")]
    pub tests: Vec<Expected>,
    /// End date; 0 for none.
    #[prost(uint64, tag = "40")]
    pub expires_ms: u64,
    /// The log has recorded that the end date has passed.
    #[prost(bool, tag = "41")]
    pub expired: bool,
    /// If a lead wrote it: the segment group outside which it never applies.
    #[prost(message, optional, tag = "30")]
    pub scope: Option<Id>,
    /// Former names of the users in its tests, which files and earlier revisions may still have.
    #[prost(message, repeated, tag = "31")]
    pub renamed_users: Vec<Reference>,
}
by_id!(Policy, Table::Policy, |r| {
    let mut keys = vec![IndexKey::name(&r.name)];
    for reference in &r.references {
        let shared = match reference.id {
            Some(id) => Shared::Named(id),
            None => Shared::awaited(&reference.kind, reference.awaited()),
        };
        keys.push(IndexKey::Shared(shared, r.id()));
        let denied = reference.denied_names().map(|name| Shared::awaited(&reference.kind, name));
        let namesakes = reference.namesakes.iter().copied().map(Shared::Named);
        keys.extend(namesakes.chain(denied).map(|shared| IndexKey::Shared(shared, r.id())));
    }
    let tested = r.tests.iter().filter(|test| !test.user.is_empty());
    keys.extend(tested.map(|test| IndexKey::Shared(Shared::awaited(Policy::TESTED, &test.user), r.id())));
    keys
});

impl Policy {
    /// In the index, the kind of a user's name in a test.
    pub(crate) const TESTED: &str = "Tested";

    /// The objects that it refers to, with their namesakes.
    pub(crate) fn into_named(self) -> impl Iterator<Item = Id> {
        self.references.into_iter().flat_map(|reference| reference.id.into_iter().chain(reference.namesakes))
    }
}

/// A reference from a policy to an object. It stays bound to the object even if that is renamed.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Reference {
    /// Cedar entity type (`User`, `Group`, `Workload`, `Segment`, `SegmentGroup`, `Software`).
    #[prost(string, tag = "1")]
    pub kind: String,
    /// The object, which may have been deleted; none while the reference waits for an object of this name.
    #[prost(message, optional, tag = "2")]
    pub id: Option<Id>,
    /// The name as written.
    #[prost(string, tag = "3")]
    pub name: String,
    /// The directory from which the object was deleted; only a new object there can replace it.
    #[prost(message, optional, tag = "4")]
    pub directory: Option<Id>,
    /// Name of the object when it was deleted; empty if that is the name as written.
    #[prost(string, tag = "5")]
    pub last_name: String,
    /// It names a user or group, and can take access away.
    #[prost(bool, tag = "6")]
    pub denies: bool,
    /// The other users or groups that have had the name since it was written. They lose access too, but gain none.
    #[prost(message, repeated, tag = "7")]
    pub namesakes: Vec<Id>,
    /// Earlier names of the object, which files may still have; the oldest first.
    #[prost(string, repeated, tag = "8")]
    pub former_names: Vec<String>,
    /// In a list of users: the end date of the membership; 0 for none.
    #[prost(uint64, tag = "40")]
    pub expires_ms: u64,
}

impl Reference {
    /// Former names that a reference remembers.
    const FORMER_NAMES_MAX: usize = 10;

    /// Makes a name the newest of the former names.
    pub(crate) fn remember(&mut self, name: &str) {
        self.former_names.retain(|former| IndexKey::name(former) != IndexKey::name(name));
        self.former_names.push(name.to_owned());
        self.former_names.drain(..self.former_names.len().saturating_sub(Self::FORMER_NAMES_MAX));
    }

    /// The name that the reference waits for, or that its object had when it was deleted.
    pub fn awaited(&self) -> &str {
        if self.last_name.is_empty() { &self.name } else { &self.last_name }
    }

    /// Every name by which it is known.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        let all = [&self.name, &self.last_name].into_iter().chain(&self.former_names);
        all.map(String::as_str).filter(|name| !name.is_empty())
    }

    /// In a policy, the names that lose access: the written one, and those that the object has had since. `get` has
    /// printed them in its place, and applying them has changed nothing.
    pub(crate) fn denied_names(&self) -> impl Iterator<Item = &str> {
        let since = self.former_names.iter().skip_while(|name| IndexKey::name(name) != IndexKey::name(&self.name));
        std::iter::once(&self.name).chain(since.skip(1)).map(String::as_str).filter(|_| self.denies)
    }
}
