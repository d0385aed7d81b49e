//! Access policies.

use super::{HolderKind, Row, by_id};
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
}
by_id!(Policy, Table::Policy, |r| {
    let mut keys = vec![IndexKey::name(&r.name)];
    let tested = r.tests.iter().flat_map(Expected::names).map(|(kind, name)| Policy::testing(kind, name));
    let shared = r.references.iter().flat_map(Reference::index).chain(tested);
    keys.extend(shared.map(|shared| IndexKey::Shared(shared, r.id())));
    keys
});

impl Policy {
    /// The index key of the policies with a test about a name.
    pub(crate) fn testing(kind: HolderKind, name: &str) -> Shared {
        Shared::written(&format!("Tested {}", kind.as_str()), name)
    }

    /// The objects that it refers to, with their namesakes.
    pub(crate) fn into_named(self) -> impl Iterator<Item = Id> {
        self.references.into_iter().flat_map(|reference| reference.id.into_iter().chain(reference.namesakes))
    }
}

/// A name in a policy, list, delegation or application, and what it is bound to. Earlier releases used the field numbers 4, 5
/// and 8.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Reference {
    /// Cedar entity type (`User`, `Group`, `Workload`, `Segment`, `SegmentGroup`, `Software`).
    #[prost(string, tag = "1")]
    pub kind: String,
    /// The object, which may have been deleted; none while the name waits for its first holder.
    #[prost(message, optional, tag = "2")]
    pub id: Option<Id>,
    /// The name as written.
    #[prost(string, tag = "3")]
    pub name: String,
    /// In a policy: it names a user, group or workload, and can take access away.
    #[prost(bool, tag = "6")]
    pub denies: bool,
    /// Other holders of the name, who lose access too, but gain none. Heirs need not be listed: see [`crate::State::restricted`].
    #[prost(message, repeated, tag = "7")]
    pub namesakes: Vec<Id>,
    /// In a list of users: the end date of the membership; 0 for none.
    #[prost(uint64, tag = "40")]
    pub expires_ms: u64,
    /// The holder who had this place before `id` took it, and gets it back if the two are settled as different.
    #[prost(message, optional, tag = "41")]
    pub taken_from: Option<Id>,
}

impl Reference {
    /// What it names, if that is a user, group or workload.
    pub fn holder_kind(&self) -> Option<HolderKind> {
        HolderKind::of(&self.kind)
    }

    /// Its object and its namesakes.
    pub fn holders(&self) -> impl Iterator<Item = Id> {
        self.id.into_iter().chain(self.namesakes.iter().copied())
    }

    pub(crate) fn replace_holders(&mut self, replace: impl Fn(Id) -> Id) {
        self.taken_from = self.id.filter(|id| replace(*id) != *id).or(self.taken_from);
        self.id = self.id.map(&replace);
        let namesakes = std::collections::BTreeSet::from_iter(self.namesakes.iter().copied().map(replace));
        self.namesakes = namesakes.into_iter().filter(|namesake| Some(*namesake) != self.id).collect();
    }

    /// The keys under which its row is found: its holders, and its name if a new holder of that matters.
    pub(crate) fn index(&self) -> impl Iterator<Item = Shared> {
        let name = (self.id.is_none() || self.denies).then(|| Shared::written(&self.kind, &self.name));
        self.holders().map(Shared::Named).chain(name)
    }
}
