//! Directories, and the users and groups that they push.

use super::{AdminRole, Maker, Reference, Row, by_id};
use crate::id::Id;
use crate::spec;
use crate::state::{IndexKey, Shared, Table};

/// A directory, from which users and groups come.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Directory {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// Unique name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// SHA-256 of its SCIM bearer token; empty if the last one was voided.
    #[prost(bytes = "vec", tag = "3")]
    pub token_sha256: Vec<u8>,
    /// Raised when the token is replaced.
    #[prost(uint64, tag = "4")]
    pub generation: u64,
    /// How its users sign in; none if they need one-time codes.
    #[prost(message, optional, boxed, tag = "5")]
    pub login: Option<Box<spec::Directory>>,
    /// Who made its SCIM token; none for those from before rules version 3.
    #[prost(message, optional, tag = "6")]
    pub token_maker: Option<Maker>,
    /// The local directory, whose users administrators invite. There is at most one.
    #[prost(bool, tag = "7")]
    pub is_local: bool,
    /// The SHA-256 hashes of the SCIM tokens that were last replaced or revoked, newest first, so that their use can be recorded.
    #[prost(bytes = "vec", tag = "8")]
    pub former_token_sha256: Vec<u8>,
    /// The GitHub organisation of its users, set by the first sign-in.
    #[prost(message, optional, boxed, tag = "12")]
    pub github: Option<Box<crate::command::GithubOrganisation>>,
    /// Set while `selvedge directory sync` is expected to run.
    #[prost(message, optional, boxed, tag = "15")]
    pub sync: Option<Box<super::DirectorySync>>,
    /// For how many seconds it may send no successful request before that is a finding; 0 for no limit.
    #[prost(uint32, tag = "16")]
    pub silence_limit_s: u32,
}

impl Directory {
    const FORMER_TOKENS_MAX: usize = 8;

    /// Returns true if this is the hash of a SCIM token that it used to have.
    pub fn had_token(&self, sha256: &[u8; 32]) -> bool {
        self.former_token_sha256.as_chunks().0.contains(sha256)
    }

    /// Returns true if it has a SCIM token, or used to.
    pub fn has_had_token(&self) -> bool {
        !(self.token_sha256.is_empty() && self.former_token_sha256.is_empty())
    }

    /// The row after its SCIM token was revoked.
    pub(crate) fn without_token(self) -> Self {
        let mut former_token_sha256 = [self.token_sha256, self.former_token_sha256].concat();
        former_token_sha256.truncate(32 * Self::FORMER_TOKENS_MAX);
        Self { former_token_sha256, token_sha256: Vec::new(), generation: self.generation + 1, ..self }
    }
}

/// The part of a [`Directory`] that each of its commands needs, decoded without the rest.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct DirectoryStanding {
    #[prost(message, optional, tag = "1")]
    pub(crate) id: Option<Id>,
    #[prost(uint64, tag = "4")]
    pub(crate) generation: u64,
}

/// The name and kind of a [`Directory`], decoded without its provider's settings.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct DirectoryLabel {
    #[prost(string, tag = "2")]
    pub(crate) name: String,
    #[prost(bool, tag = "7")]
    pub(crate) is_local: bool,
}

by_id!(Directory, Table::Directory, |r| {
    let mut keys = vec![IndexKey::name(&r.name)];
    if !r.token_sha256.is_empty() {
        keys.push(IndexKey::Secret(r.token_sha256.clone()));
    }
    keys
});

/// A person.
#[derive(Clone, PartialEq, prost::Message)]
pub struct User {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// Dense number, never reused.
    #[prost(uint32, tag = "2")]
    pub number: u32,
    /// Directory.
    #[prost(message, optional, tag = "3")]
    pub directory: Option<Id>,
    /// SCIM `userName`; unique in its directory, ignoring case.
    #[prost(string, tag = "4")]
    pub user_name: String,
    /// SCIM `externalId`; several users may have the same.
    #[prost(string, tag = "5")]
    pub external_id: String,
    /// SCIM `displayName`.
    #[prost(string, tag = "6")]
    pub display_name: String,
    /// SCIM `active`.
    #[prost(bool, tag = "7")]
    pub active: bool,
    /// Numbers of its groups, sorted; numbers of deleted groups are ignored.
    #[prost(uint32, repeated, tag = "8")]
    pub groups: Vec<u32>,
    /// Raised when the user is disabled, deleted or revoked; grants of an older generation are void.
    #[prost(uint64, tag = "9")]
    pub generation: u64,
    /// All other SCIM attributes, as a JSON object.
    #[prost(string, tag = "10")]
    pub attributes: String,
    /// Creation time.
    #[prost(uint64, tag = "11")]
    pub created_ms: u64,
    /// Time of the last change.
    #[prost(uint64, tag = "12")]
    pub modified_ms: u64,
    /// Change counter, used as the ETag.
    #[prost(uint64, tag = "13")]
    pub version: u64,
    /// Last epoch in which somebody vouched for the user; 0 if nobody has had to since it was created.
    #[prost(uint32, tag = "14")]
    pub vouched_epoch: u32,
    /// Disabled by an administrator, whatever the directory says.
    #[prost(bool, tag = "15")]
    pub disabled: bool,
    /// For a disabled administrator: the role of whoever disabled them. Enabling them needs its permissions.
    #[prost(enumeration = "AdminRole", tag = "16")]
    pub disabled_by: i32,
    /// How often `generation` was raised only to sign the user out everywhere.
    #[prost(uint64, tag = "17")]
    pub sign_outs: u64,
    /// `active` is false because of a shut-out that the directory has not repeated since, so an administrator can undo it.
    #[prost(bool, tag = "43")]
    pub suspended: bool,
    /// End date; 0 for none.
    #[prost(uint64, tag = "40")]
    pub expires_ms: u64,
    /// The log has recorded that the end date has passed. Decisions use [`User::at`].
    #[prost(bool, tag = "41")]
    pub expired: bool,
    /// End dates of memberships, including past ones.
    #[prost(message, repeated, tag = "42")]
    pub membership_ends: Vec<MembershipEnd>,
}

/// The part of a [`User`] that a list needs of each member, decoded without their groups and attributes.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ListedUser {
    #[prost(uint32, tag = "2")]
    pub(crate) number: u32,
    #[prost(message, repeated, tag = "42")]
    pub(crate) membership_ends: Vec<MembershipEnd>,
}

/// When a user leaves a group.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct MembershipEnd {
    /// The group.
    #[prost(message, required, tag = "1")]
    pub group: Id,
    /// Number of the group.
    #[prost(uint32, tag = "2")]
    pub number: u32,
    /// End date.
    #[prost(uint64, tag = "3")]
    pub expires_ms: u64,
}

impl User {
    /// The primary or first address in the user's SCIM attributes.
    pub fn email(&self) -> Option<String> {
        let attributes: serde_json::Value = serde_json::from_str(&self.attributes).ok()?;
        let emails = attributes["emails"].as_array()?;
        let email = emails.iter().find(|email| email["primary"] == true).or(emails.first())?;
        Some(email["value"].as_str()?.trim().to_owned())
    }

    /// The row's ID.
    pub fn id(&self) -> Id {
        self.id.unwrap_or_default()
    }

    /// Returns true unless the directory or an administrator has disabled the user, or they have expired.
    pub fn is_enabled(&self) -> bool {
        self.active && !self.disabled && !self.expired
    }

    /// Like `generation`, without sign-outs: a restore ends every login anyway, and must not take one for a disabling.
    pub fn revocations(&self) -> u64 {
        self.generation.saturating_sub(self.sign_outs)
    }
}

impl Row for User {
    const TABLE: Table = Table::User;
    const INDEX_TAG_LAST: u32 = 5;

    fn key(&self) -> Vec<u8> {
        self.id().key().to_vec()
    }

    fn index(&self) -> Vec<IndexKey> {
        let directory = self.directory.unwrap_or_default();
        let name = IndexKey::scoped(directory, &self.user_name);
        let mut keys = vec![name, IndexKey::Number(self.number), IndexKey::Listed(directory)];
        if !self.external_id.is_empty() {
            keys.push(IndexKey::Shared(Shared::External(directory, self.external_id.clone()), self.id()));
        }
        keys
    }
}

/// A user whom an administrator had disabled when the directory deleted them. Whoever comes with the same name or
/// `externalId` is disabled too. An end date is passed on in the same way.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Bar {
    /// ID that the user had; another if the user was only renamed.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// Directory.
    #[prost(message, required, tag = "2")]
    pub directory: Id,
    /// SCIM `userName`.
    #[prost(string, tag = "3")]
    pub user_name: String,
    /// SCIM `externalId`.
    #[prost(string, tag = "4")]
    pub external_id: String,
    /// As in [`User`].
    #[prost(enumeration = "AdminRole", tag = "5")]
    pub disabled_by: i32,
    /// End date; 0 for none.
    #[prost(uint64, tag = "6")]
    pub expires_ms: u64,
    /// The user was not disabled, so only the end date is passed on.
    #[prost(bool, tag = "7")]
    pub is_only_date: bool,
}

by_id!(Bar, Table::Bar, |r| {
    let external = (!r.external_id.is_empty()).then(|| Shared::External(r.directory, r.external_id.clone()));
    let shared = [Shared::awaited("User", &r.user_name), Shared::Owner(r.directory)].into_iter().chain(external);
    shared.map(|shared| IndexKey::Shared(shared, r.id())).collect()
});

/// A group of users. Earlier releases used the field numbers 20 and 24.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Group {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// Dense number, never reused.
    #[prost(uint32, tag = "2")]
    pub number: u32,
    /// Directory. A group that was created here has none, or the local one while all its members are local users.
    #[prost(message, optional, tag = "3")]
    pub directory: Option<Id>,
    /// SCIM `displayName`; unique in its directory, ignoring case.
    #[prost(string, tag = "4")]
    pub display_name: String,
    /// SCIM `externalId`.
    #[prost(string, tag = "5")]
    pub external_id: String,
    /// Creation time.
    #[prost(uint64, tag = "6")]
    pub created_ms: u64,
    /// Time of the last change.
    #[prost(uint64, tag = "7")]
    pub modified_ms: u64,
    /// Change counter, used as the ETag.
    #[prost(uint64, tag = "8")]
    pub version: u64,
    /// The administrator's role that its members have.
    #[prost(enumeration = "AdminRole", tag = "9")]
    pub role: i32,
    /// It counts only where a policy takes access away.
    #[prost(bool, tag = "21")]
    pub disabled: bool,
    /// Names and IDs that its directory replaced while a policy denied them in the attribute `groups`.
    #[prost(string, repeated, tag = "22")]
    pub denied_names: Vec<String>,
    /// The members of a group that was created here, including those who were deleted, have expired or do not exist yet.
    #[prost(message, repeated, tag = "10")]
    pub users: Vec<Reference>,
    /// A group of the local directory that an administrator created, and that was never pushed.
    #[prost(bool, tag = "11")]
    pub is_local: bool,
    /// Pruning leaves it alone. A new field must have a lower tag: see `state/long_lists.rs`.
    #[prost(bool, tag = "23")]
    pub is_kept: bool,
}

impl Group {
    /// Returns true if a directory owns it, and false if it was created here.
    pub fn is_pushed(&self) -> bool {
        self.directory.is_some() && !self.is_local
    }

    /// Returns true if its row lists its members, which makes it a configuration object. That holds for every group that
    /// was created here, except in the state of a revision that did not record its members (`migrate::revisions`).
    pub fn has_list(&self) -> bool {
        self.directory.is_none() || (self.is_local && self.is_kept)
    }

    /// Values that count in the attribute `groups` only where it takes access away.
    pub(crate) fn aliases(&self) -> impl Iterator<Item = &str> {
        self.denied_names.iter().map(String::as_str).chain(self.source_name())
    }

    /// `NAME` if the group is called `NAME (EXTERNAL_ID)`, which is how a sync tells groups of the same name apart.
    pub(crate) fn source_name(&self) -> Option<&str> {
        self.display_name.strip_suffix(')')?.strip_suffix(self.external_id.as_str())?.strip_suffix(" (")
    }
}
/// The fields of a [`Group`] that precede its `users`. Reading them takes no longer for a long list.
#[derive(Clone, PartialEq, prost::Message)]
pub struct GroupHead {
    /// As in [`Group`].
    #[prost(uint32, tag = "2")]
    pub number: u32,
    /// As in [`Group`].
    #[prost(message, optional, tag = "3")]
    pub directory: Option<Id>,
    /// As in [`Group`].
    #[prost(string, tag = "4")]
    pub display_name: String,
    /// As in [`Group`].
    #[prost(enumeration = "AdminRole", tag = "9")]
    pub role: i32,
}

impl GroupHead {
    pub(crate) const TAG_LAST: u32 = 9;
}

by_id!(Group, Table::Group, |r| {
    let directory = r.directory.unwrap_or_default();
    let mut keys =
        vec![IndexKey::scoped(directory, &r.display_name), IndexKey::Number(r.number), IndexKey::Listed(directory)];
    keys.extend(r.is_pushed().then(|| IndexKey::Shared(Shared::Owner(directory), r.id())));
    if !r.external_id.is_empty() {
        keys.push(IndexKey::Shared(Shared::External(directory, r.external_id.clone()), r.id()));
    }
    keys.extend(super::transition::disabled_keys(r.id(), r.disabled, &[]));
    keys.extend(r.source_name().map(|name| IndexKey::Shared(Shared::awaited("Group", name), r.id())));
    let namesakes = r.users.iter().flat_map(|user| &user.namesakes).map(|id| Shared::Namesake(*id));
    keys.extend(r.users.iter().flat_map(Reference::index).chain(namesakes).map(|key| IndexKey::Shared(key, r.id())));
    keys
});

/// User numbers of a group's members, from `from` up to the `from` of the group's next row. A row that would exceed
/// [`crate::limits::MEMBERS_ROW_MAX`] is split.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Members {
    /// Number of the group.
    #[prost(uint32, tag = "1")]
    pub group: u32,
    /// The lowest number that this row can contain; 0 in the group's first row.
    #[prost(uint32, tag = "2")]
    pub from: u32,
    /// Sorted user numbers.
    #[prost(uint32, repeated, tag = "3")]
    pub users: Vec<u32>,
}

impl Members {
    /// Row key.
    pub fn key_of(group: u32, from: u32) -> Vec<u8> {
        [group.to_be_bytes(), from.to_be_bytes()].concat()
    }
}

impl Row for Members {
    const TABLE: Table = Table::Members;

    fn key(&self) -> Vec<u8> {
        Self::key_of(self.group, self.from)
    }
}
