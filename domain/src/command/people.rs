//! Users and groups, as pushed by directories.

use crate::id::Id;

/// A user's fields, as pushed by the directory.
#[derive(Clone, PartialEq, prost::Message)]
pub struct UserFields {
    /// SCIM `userName`.
    #[prost(string, tag = "1")]
    pub user_name: String,
    /// SCIM `externalId`, or empty.
    #[prost(string, tag = "2")]
    pub external_id: String,
    /// SCIM `displayName`, or empty.
    #[prost(string, tag = "3")]
    pub display_name: String,
    /// SCIM `active`.
    #[prost(bool, tag = "4")]
    pub active: bool,
    /// All other attributes, as a JSON object.
    #[prost(string, tag = "5")]
    pub attributes: String,
}

/// See [`super::Body::ReplaceUser`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct ReplaceUser {
    /// User.
    #[prost(message, required, tag = "1")]
    pub id: Id,
    /// Expected version (`If-Match`).
    #[prost(uint64, optional, tag = "2")]
    pub version: Option<u64>,
    /// All fields of the user.
    #[prost(message, required, tag = "3")]
    pub fields: UserFields,
    /// The request did not mention `active`, so it neither confirms nor ends a shut-out.
    #[prost(bool, tag = "4")]
    pub keeps_active: bool,
}

/// See [`super::Body::DeleteUser`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct DeleteUser {
    /// User.
    #[prost(message, required, tag = "1")]
    pub id: Id,
    /// Expected version (`If-Match`).
    #[prost(uint64, optional, tag = "2")]
    pub version: Option<u64>,
}

/// A group's fields, as pushed by the directory.
#[derive(Clone, PartialEq, prost::Message)]
pub struct GroupFields {
    /// SCIM `displayName`.
    #[prost(string, tag = "1")]
    pub display_name: String,
    /// SCIM `externalId`, or empty.
    #[prost(string, tag = "2")]
    pub external_id: String,
    /// Member users.
    #[prost(message, repeated, tag = "3")]
    pub members: Vec<Id>,
}

/// A change to a group.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ChangeGroup {
    /// Group.
    #[prost(message, required, tag = "1")]
    pub id: Id,
    /// Expected version (`If-Match`).
    #[prost(uint64, optional, tag = "2")]
    pub version: Option<u64>,
    /// New `displayName`.
    #[prost(string, optional, tag = "3")]
    pub display_name: Option<String>,
    /// New `externalId`.
    #[prost(string, optional, tag = "4")]
    pub external_id: Option<String>,
    /// New member list, replacing the current one; `add` and `remove` are applied afterwards.
    #[prost(message, optional, tag = "5")]
    pub members: Option<GroupMembers>,
    /// Members to add.
    #[prost(message, repeated, tag = "6")]
    pub add: Vec<Id>,
    /// Members to remove; unknown ones are ignored.
    #[prost(message, repeated, tag = "7")]
    pub remove: Vec<Id>,
    /// The request also added a group, in which the removed users may be. They stay under this group's denies.
    #[prost(bool, tag = "8")]
    pub has_nested_group: bool,
}

/// A complete member list.
#[derive(Clone, PartialEq, prost::Message)]
pub struct GroupMembers {
    /// Users.
    #[prost(message, repeated, tag = "1")]
    pub ids: Vec<Id>,
}

/// See [`super::Body::DeleteGroup`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct DeleteGroup {
    /// Group.
    #[prost(message, required, tag = "1")]
    pub id: Id,
    /// Expected version (`If-Match`).
    #[prost(uint64, optional, tag = "2")]
    pub version: Option<u64>,
}
