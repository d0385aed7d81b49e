//! Lists the members of the selected groups, and of the groups nested in them.
//!
//! Groups are named by email address: display names are not unique, and a group's owner can change them.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, stream};
use serde::Deserialize;

use super::settings::matches_group;
use super::users::Index;
use super::{Api, Error, Settings};
use crate::listing::{Group, Listing};

const CONCURRENT_REQUESTS_MAX: usize = 8;
const ATTEMPTS_MAX: u32 = 3;

/// Each group's email addresses, by its ID.
type Addresses = BTreeMap<String, Resource>;

#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct Resource {
    id: String,
    email: String,
    #[serde(default)]
    aliases: Vec<String>,
}

impl Resource {
    fn is_selected(&self, settings: &Settings) -> bool {
        settings.groups.iter().any(|pattern| self.matches(pattern))
    }

    /// A renamed group keeps its old address as an alias, and must stay selected: emptying it could lift a deny rule.
    fn matches(&self, pattern: &str) -> bool {
        self.aliases.iter().chain([&self.email]).any(|email| matches_group(pattern, email))
    }
}

#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(tag = "type", rename_all = "UPPERCASE")]
enum Member {
    /// An address outside Google may have no ID.
    User {
        id: Option<String>,
    },
    Group {
        id: String,
    },
    /// All users of an organisation.
    Customer {
        id: String,
    },
    External,
}

#[derive(Default)]
struct Members {
    users: Vec<u32>,
    group_ids: Vec<String>,
    unreadable: Option<String>,
}

pub(super) async fn list(api: &Api, settings: &Settings, users: &Index, listing: &mut Listing) -> Result<(), Error> {
    if settings.groups.is_empty() {
        return Ok(());
    }
    let mut read = BTreeMap::<String, Members>::new();
    let mut attempts = 0;
    // Groups come and go while members are read. Only the list of groups proves a deletion, a 404 does not.
    loop {
        let addresses = addresses(api).await?;
        read.retain(|id, _| addresses.contains_key(id));
        let mut wanted = unread(settings, &addresses, &read);
        match wanted.first() {
            None => {
                fill(listing, settings, &addresses, read);
                return Ok(());
            }
            Some(id) if attempts == ATTEMPTS_MAX => return Err(Error::Changed(addresses[id].email.clone())),
            Some(_) => attempts += 1,
        }
        while !wanted.is_empty() && read_members(api, users, &wanted, &mut read).await? {
            wanted = unread(settings, &addresses, &read);
        }
    }
}

async fn addresses(api: &Api) -> Result<Addresses, Error> {
    let pages = api.pages(&[], "groups", "id,email,aliases", &[("customer", "my_customer"), ("maxResults", "200")]);
    Ok(api.all::<Resource>(pages).await?.into_iter().map(|group| (group.id.clone(), group)).collect())
}

/// The IDs of selected and nested groups whose members are not known yet.
fn unread(settings: &Settings, addresses: &Addresses, read: &BTreeMap<String, Members>) -> Vec<String> {
    let nested: BTreeSet<&String> = read.values().flat_map(|members| &members.group_ids).collect();
    let needed = addresses.iter().filter(|(id, group)| nested.contains(id) || group.is_selected(settings));
    needed.map(|(id, _)| id).filter(|id| !read.contains_key(*id)).cloned().collect()
}

/// Returns false if a group was not found.
async fn read_members(
    api: &Api,
    users: &Index,
    ids: &[String],
    read: &mut BTreeMap<String, Members>,
) -> Result<bool, Error> {
    let requests: Vec<_> = ids.iter().map(|id| members(api, users, id)).collect();
    let mut responses = stream::iter(requests).buffered(CONCURRENT_REQUESTS_MAX);
    for id in ids {
        if let Some(members) = responses.next().await.transpose()?.flatten() {
            read.insert(id.clone(), members);
        }
    }
    Ok(ids.iter().all(|id| read.contains_key(id)))
}

async fn members(api: &Api, users: &Index, group_id: &str) -> Result<Option<Members>, Error> {
    let pages = api.pages(&["groups", group_id], "members", "id,type", &[("maxResults", "200")]);
    let listed = match api.all::<Member>(pages).await {
        Err(Error::Refused { status: 404, .. }) => return Ok(None),
        Err(error @ Error::Refused { status: 403, .. }) => {
            return Ok(Some(Members { unreadable: Some(error.to_string()), ..Members::default() }));
        }
        listed => listed?,
    };
    let mut members = Members::default();
    for member in listed {
        match member {
            Member::User { id: Some(id) } => members.users.extend(users.by_id.get(&id)),
            Member::Group { id } => members.group_ids.push(id),
            Member::Customer { id } => members.users.extend(users.by_customer.get(&id).into_iter().flatten()),
            Member::User { id: None } | Member::External => {}
        }
    }
    Ok(Some(members))
}

fn fill(listing: &mut Listing, settings: &Settings, addresses: &Addresses, read: BTreeMap<String, Members>) {
    let positions: BTreeMap<String, u32> = read.keys().cloned().zip(0..).collect();
    for (id, members) in read {
        let name = addresses[&id].email.clone();
        let groups: Vec<u32> = members.group_ids.iter().filter_map(|id| positions.get(id).copied()).collect();
        if groups.len() < members.group_ids.len() {
            listing.warnings.push(format!("group `{name}` contains an external group, whose members are left out"));
        }
        listing.groups.push(Group {
            selected: addresses[&id].is_selected(settings),
            id,
            name,
            users: members.users,
            groups,
            missing_member: None,
            unreadable: members.unreadable,
        });
    }
    for pattern in &settings.groups {
        if pattern != "*" && !addresses.values().any(|group| group.matches(pattern)) {
            listing.warnings.push(format!("`groups`: no group matches `{pattern}`"));
        }
    }
}
