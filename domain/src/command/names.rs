//! Settling names.

use crate::id::Id;

/// See [`super::Body::SettleNames`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct SettleNames {
    /// Each later holder takes the earlier one's place, and both share their restrictions.
    #[prost(message, repeated, tag = "1")]
    pub same: Vec<HolderPair>,
    /// Each later holder stops inheriting from the earlier one.
    #[prost(message, repeated, tag = "2")]
    pub different: Vec<HolderPair>,
    /// Names to forget.
    #[prost(message, repeated, tag = "3")]
    pub free: Vec<FreeName>,
    /// Each later holder is a user who stops counting as a former member of the earlier one, a group.
    #[prost(message, repeated, tag = "4")]
    pub released: Vec<HolderPair>,
}

/// Two users, groups or workloads.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct HolderPair {
    /// The earlier holder, who may have been deleted.
    #[prost(message, required, tag = "1")]
    pub earlier: Id,
    /// The later holder.
    #[prost(message, required, tag = "2")]
    pub later: Id,
}

/// A name that a holder has given up.
#[derive(Clone, PartialEq, prost::Message)]
pub struct FreeName {
    /// The holder.
    #[prost(message, required, tag = "1")]
    pub holder: Id,
    /// The name, without a directory.
    #[prost(string, tag = "2")]
    pub name: String,
}

/// What a new user is to the earlier holders of their name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum Settlement {
    /// Not settled: the user inherits their restrictions, and none of their access.
    Open = 0,
    /// The same person as the latest.
    Same = 1,
    /// Somebody else.
    Different = 2,
}
