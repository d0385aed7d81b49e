//! Configuration objects.

use crate::rows::Sealed;
use crate::spec;

/// A transaction of configuration objects.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Apply {
    /// Objects to create or replace, in any order.
    #[prost(message, repeated, tag = "1")]
    pub puts: Vec<ApplyPut>,
    /// Objects to delete.
    #[prost(message, repeated, tag = "2")]
    pub deletes: Vec<ApplyDelete>,
    /// Reject the transaction if this is not the current policy revision.
    #[prost(uint64, optional, tag = "3")]
    pub expect_revision: Option<u64>,
    /// Why, in the author's words.
    #[prost(string, tag = "4")]
    pub reason: String,
    /// The revision that this returns to: names mean whom they meant then.
    #[prost(uint64, optional, tag = "5")]
    pub restores: Option<u64>,
    /// Marks the objects as managed there; empty text removes their marks.
    #[prost(string, optional, tag = "6")]
    pub managed_by: Option<String>,
    /// It comes from a form or command: a name that an object gains means whoever is called that now.
    #[prost(bool, tag = "7")]
    pub picks_living: bool,
    /// The author has confirmed that omitted fields, deletions and a rollback may loosen restrictions.
    #[prost(bool, tag = "60")]
    pub loosens: bool,
    /// Objects to rename, disable or enable.
    #[prost(message, repeated, tag = "20")]
    pub edits: Vec<spec::Edit>,
}

/// An object to create or replace, with what the proposer prepared for it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ApplyPut {
    /// The object.
    #[prost(oneof = "spec::Object", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 18, 19, 20, 21")]
    pub object: Option<spec::Object>,
    /// Compiled form of a policy; none for other objects.
    #[prost(message, optional, tag = "16")]
    pub compiled: Option<CompiledPolicy>,
    /// Secret values of the object's fields, sealed by the proposer. Fields that are not listed keep their values.
    #[prost(message, repeated, tag = "17")]
    pub secrets: Vec<SealedField>,
}

impl ApplyPut {
    /// An object without secret values.
    pub fn new(object: spec::Object, compiled: Option<CompiledPolicy>) -> Self {
        Self { object: Some(object), compiled, secrets: Vec::new() }
    }
}

/// An object to delete.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ApplyDelete {
    /// `spec::Kind`.
    #[prost(enumeration = "spec::Kind", tag = "1")]
    pub kind: i32,
    /// Name.
    #[prost(string, tag = "2")]
    pub name: String,
}

/// A Cedar policy compiled by the proposer: JSON form with numbered references.
#[derive(Clone, PartialEq, prost::Message)]
pub struct CompiledPolicy {
    /// Cedar's JSON form, in which the n-th reference has the entity ID `$n`.
    #[prost(string, tag = "1")]
    pub template: String,
    /// What `$0`, `$1`, ... refer to.
    #[prost(message, repeated, tag = "2")]
    pub references: Vec<PolicyReference>,
}

/// An entity that a policy refers to.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PolicyReference {
    /// Entity type.
    #[prost(string, tag = "1")]
    pub kind: String,
    /// Name as written.
    #[prost(string, tag = "2")]
    pub name: String,
}

/// The secret value of an object's field.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SealedField {
    /// Field name.
    #[prost(string, tag = "1")]
    pub field: String,
    /// The sealed value.
    #[prost(message, required, tag = "2")]
    pub value: Sealed,
}

impl From<spec::Key> for ApplyDelete {
    fn from(key: spec::Key) -> Self {
        Self { kind: key.kind as i32, name: key.name }
    }
}

/// See [`super::Body::AddServerKey`](super::Body::AddServerKey).
#[derive(Clone, PartialEq, prost::Message)]
pub struct AddServerKey {
    /// Its ID, its time and whether it signs are ignored.
    #[prost(message, required, tag = "1")]
    pub key: crate::rows::ServerKey,
    /// Sealed for the brokers that serve `web`.
    #[prost(message, required, tag = "2")]
    pub private_key: crate::rows::Sealed,
}
