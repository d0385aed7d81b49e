//! Reads the users and groups that the cluster has.

use std::collections::BTreeSet;

use selvedge_domain::Id;
use serde::Deserialize;
use serde_json::Value;

use crate::attributes::Profile;
use crate::plan::names::composed;
use crate::scim::{Client, Error};

const USERS_PER_PAGE: usize = 200;
/// Few, because each group may contain every user.
const GROUPS_PER_PAGE: usize = 20;

/// The directory in the cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stored {
    /// Ordered by ID.
    pub users: Vec<StoredUser>,
    pub groups: Vec<StoredGroup>,
    /// The groups whose members a policy may take access from.
    pub denied: BTreeSet<Id>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredUser {
    pub revision: Revision,
    /// Empty for a user who is not synchronised.
    pub external_id: String,
    pub name: String,
    pub active: bool,
    pub profile: Profile,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredGroup {
    pub revision: Revision,
    /// Empty for a group that is not synchronised.
    pub external_id: String,
    pub name: String,
    /// Ordered indices into [`Stored::users`].
    pub members: Vec<usize>,
}

/// One version of a user or group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct Revision {
    pub id: Id,
    pub meta: Meta,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct Meta {
    /// The ETag. A user's is `W/"VERSION-GROUPS"`, or `W/"VERSION"` without groups.
    pub version: String,
    /// Set after a restore, until any write to the user.
    #[serde(default)]
    pub quarantined: bool,
}

impl Stored {
    pub async fn read(client: &Client) -> Result<Self, Error> {
        let mut stored = Self { users: read_users(client).await?, ..Self::default() };
        stored.read_groups(client).await?;
        Ok(stored)
    }

    /// Adds the groups to the users.
    pub async fn read_groups(&mut self, client: &Client) -> Result<(), Error> {
        self.groups = read_groups(client, &self.users).await?;
        self.denied = read_denied(client).await?;
        Ok(())
    }
}

impl Revision {
    /// Returns true if two revisions of a user differ at most in the user's groups.
    pub fn is_same_but_for_groups(&self, other: &Self) -> bool {
        let [own, other] = [self, other].map(|it| it.meta.version.trim_end_matches('"').split('-').next());
        own == other
    }
}

/// Reads all users, ordered by ID.
pub(crate) async fn read_users(client: &Client) -> Result<Vec<StoredUser>, Error> {
    let mut users = Vec::new();
    let mut cursor = Cursor::default();
    loop {
        let page: Page<Value> = client.get(&cursor.path("Users?excludedAttributes=groups", USERS_PER_PAGE)).await?;
        for resource in &page.resources {
            let user = UserResource::deserialize(resource)?;
            cursor.advance(user.id)?;
            users.push(StoredUser {
                revision: Revision { id: user.id, meta: user.meta },
                external_id: user.external_id,
                name: composed(&user.user_name),
                active: user.active,
                profile: Profile::of_resource(resource),
            });
        }
        if page.resources.len() < USERS_PER_PAGE {
            return Ok(users);
        }
    }
}

/// Reads the IDs of the groups whose members a policy may take access from.
pub(crate) async fn read_denied(client: &Client) -> Result<BTreeSet<Id>, Error> {
    client.get("Sync/denied-groups").await
}

/// Finds one of the `Users` or `Groups` by its `externalId`.
pub(crate) async fn find(client: &Client, kind: &str, external_id: &Value) -> Result<Option<Revision>, Error> {
    let filter = String::from_iter(form_urlencoded::byte_serialize(format!("externalId eq {external_id}").as_bytes()));
    let mut page: Page<Revision> = client.get(&format!("{kind}?attributes=meta&filter={filter}")).await?;
    Ok(page.resources.pop())
}

/// The index of a user among users that are ordered by ID.
pub(crate) fn position(users: &[StoredUser], id: Id) -> Option<usize> {
    users.binary_search_by_key(&id, |user| user.revision.id).ok()
}

async fn read_groups(client: &Client, users: &[StoredUser]) -> Result<Vec<StoredGroup>, Error> {
    let mut groups = Vec::new();
    let mut cursor = Cursor::default();
    loop {
        let path = cursor.path("Groups?attributes=displayName,externalId,meta,members.value", GROUPS_PER_PAGE);
        let page: Page<GroupResource> = client.get(&path).await?;
        let is_last = page.resources.len() < GROUPS_PER_PAGE;
        for group in page.resources {
            cursor.advance(group.id)?;
            // Members who were created after the users were read are left to the next run.
            let mut members: Vec<_> = group.members.iter().filter_map(|member| position(users, member.value)).collect();
            members.sort_unstable();
            groups.push(StoredGroup {
                revision: Revision { id: group.id, meta: group.meta },
                external_id: group.external_id,
                name: composed(&group.display_name),
                members,
            });
        }
        if is_last {
            return Ok(groups);
        }
    }
}

/// The last ID read. Unlike `startIndex`, it skips nothing if a row is deleted between two pages.
#[derive(Default)]
struct Cursor(Option<Id>);

impl Cursor {
    fn advance(&mut self, id: Id) -> Result<(), Error> {
        // A server that ignores `after` would repeat the first page for ever.
        if self.0.replace(id) < Some(id) { Ok(()) } else { Err(Error::Unsupported) }
    }

    fn path(&self, query: &str, count: usize) -> String {
        match self.0 {
            Some(id) => format!("{query}&count={count}&after={id}"),
            None => format!("{query}&count={count}&after="),
        }
    }
}

#[derive(Deserialize)]
struct Page<T> {
    #[serde(rename = "Resources")]
    resources: Vec<T>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct UserResource {
    id: Id,
    meta: Meta,
    #[serde(default)]
    external_id: String,
    user_name: String,
    #[serde(default)]
    active: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct GroupResource {
    id: Id,
    meta: Meta,
    #[serde(default)]
    external_id: String,
    display_name: String,
    members: Vec<Member>,
}

#[derive(Deserialize)]
struct Member {
    value: Id,
}
