//! Lists the users and groups of Active Directory or another LDAP server.
//!
//! A listing comes from one server over one TLS connection. It succeeds only if every search ran to its end.

mod account;
mod connection;
mod dn;
mod entry;
mod error;
mod lockout;
mod members;
mod schema;
mod settings;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

pub use error::Error;
pub use settings::Settings;

use crate::deleted::Accounts;
use crate::listing::{Group, Listing};
use account::State;
use connection::Connection;
use members::Members;
use schema::Schema;

/// How long a server gets to update the groups of a renamed member.
const RENAME_GRACE: Duration = Duration::from_secs(1);

/// Reads the directory into `listing`, from the first server that is available.
///
/// **Errors:** the listing is incomplete, and only its disabled and deleted accounts count.
pub async fn list(settings: &Settings, listing: &mut Listing) -> Result<(), Error> {
    let (last, preferred) =
        settings.urls().split_last().ok_or_else(|| settings::invalid("url", "must name a server"))?;
    for url in preferred {
        match list_from(url, settings, listing).await {
            Err(error) if error.is_outage() => listing.warnings.push(format!("skipped `{url}`: {error}")),
            result => return result,
        }
    }
    list_from(last, settings, listing).await
}

async fn list_from(url: &str, settings: &Settings, listing: &mut Listing) -> Result<(), Error> {
    let earlier_warnings = listing.warnings.len();
    let mut connection = Connection::open(url, settings).await?;
    let schema = Schema::new(settings, &connection.root, jiff::Timestamp::now().as_second());
    let mut result = read(&mut connection, &schema, listing).await;
    if matches!(result, Err(Error::Changed { .. })) {
        listing.warnings.truncate(earlier_warnings);
        result = read(&mut connection, &schema, listing).await;
    }
    connection.close().await;
    result
}

async fn read(connection: &mut Connection, schema: &Schema<'_>, listing: &mut Listing) -> Result<(), Error> {
    // Of an earlier attempt, only the leavers count.
    listing.disabled.extend(listing.users.drain(..).filter(|user| !user.active).map(|user| user.id));
    listing.groups.clear();
    // A search of its own finds leavers who were moved out of the selection, or who lie beyond a size limit.
    let disabled = connection
        .search(&schema.restricted_accounts(), |entry| {
            if schema.state(&entry) == State::Disabled {
                listing.disabled.extend(schema.id(&entry));
            }
            Ok(())
        })
        .await;
    if matches!(disabled, Err(Error::Interrupted(_))) {
        return disabled;
    }
    let mut members = Members::default();
    let users = read_users(connection, schema, &mut members, listing).await;
    // `user_base` may have been deleted together with its users.
    if !matches!(users, Err(Error::Interrupted(_))) && listing.lacks_users() {
        match read_accounts(connection, schema).await {
            Ok(accounts) => listing.find_deleted(&accounts),
            Err(error @ Error::Interrupted(_)) => return Err(error),
            Err(error) => listing.warnings.push(format!("cannot check whether absent users were deleted: {error}")),
        }
    }
    users?;
    listing.finish_users();
    if let Err(error) = disabled {
        listing.warnings.push(format!("cannot list disabled accounts outside the selection: {error}"));
    }
    read_groups(connection, schema, &mut members, listing).await?;
    members.link_groups(&mut listing.groups);
    if members.has_unresolved() {
        check_renames(connection, schema, &members, listing).await?;
        if !schema.is_active_directory {
            find_missing_members(connection, schema, &mut members, listing).await?;
            check_stale_names(connection, schema, &mut members, listing).await?;
        }
    }
    Ok(())
}

async fn read_users(
    connection: &mut Connection,
    schema: &Schema<'_>,
    members: &mut Members,
    listing: &mut Listing,
) -> Result<(), Error> {
    let mut unreadable = Vec::new();
    connection
        .search(&schema.users(), |entry| {
            match schema.user(&entry) {
                Some(user) => {
                    members.add_user(listing.users.len() as u32, &entry);
                    listing.users.push(user);
                }
                None => unreadable.push(entry.dn),
            }
            Ok(())
        })
        .await?;
    if let Some(first) = unreadable.first() {
        listing.warnings.push(format!(
            "cannot read the ID or account status of {} users, who count as absent, such as `{first}`; check the \
             permissions of `bind_dn` and the attribute `id`",
            unreadable.len()
        ));
    }
    Ok(())
}

async fn read_accounts(connection: &mut Connection, schema: &Schema<'_>) -> Result<Accounts, Error> {
    let mut accounts = Accounts::default();
    connection
        .search(&schema.all_accounts(), |entry| {
            accounts.add(schema.id(&entry), &schema.user_name(&entry));
            Ok(())
        })
        .await?;
    Ok(accounts)
}

async fn read_groups(
    connection: &mut Connection,
    schema: &Schema<'_>,
    members: &mut Members,
    listing: &mut Listing,
) -> Result<(), Error> {
    let mut selected = BTreeMap::new();
    connection
        .search(&schema.selected_groups(), |entry| {
            selected.insert(schema.group_id(&entry)?, entry.dn);
            Ok(())
        })
        .await?;
    let mut large_groups = Vec::new();
    connection
        .search(&schema.groups(), |entry| {
            let index = listing.groups.len() as u32;
            let id = schema.group_id(&entry)?;
            let users = members.add_group(index, &entry);
            let name = schema.group_name(&entry);
            listing.groups.push(Group { selected: selected.contains_key(&id), id, name, users, ..Group::default() });
            large_groups.extend(entry.next_range()?.map(|range| (index, range)));
            Ok(())
        })
        .await?;
    if selected.is_empty() && !listing.groups.is_empty() {
        listing.warnings.push("no group matches `group_base` and `group_filter`".to_owned());
    }
    for group in &listing.groups {
        selected.remove(&group.id);
    }
    if let Some((_, dn)) = selected.pop_first() {
        return Err(Error::Changed { dn });
    }
    for (index, first) in large_groups {
        let mut next = Some(first);
        while let Some(range) = next {
            let entry = connection.entry(&range.dn, &[range.attribute()]).await?;
            let entry = entry.ok_or_else(|| Error::Changed { dn: range.dn.clone() })?;
            next = range.advance(&entry)?;
            listing.groups[index as usize].users.extend(members.resolve(index, &entry));
        }
    }
    Ok(())
}

/// Groups refer to members by name, so a member renamed between two searches would seem to have left every group.
async fn check_renames(
    connection: &mut Connection,
    schema: &Schema<'_>,
    members: &Members,
    listing: &Listing,
) -> Result<(), Error> {
    let listed: HashSet<&str> = listing.users.iter().map(|user| user.id.as_str()).collect();
    connection
        .search(&schema.names_only(schema.users()), |entry| {
            let is_renamed =
                members.is_unresolved(&entry) && schema.id(&entry).is_some_and(|id| listed.contains(id.as_str()));
            if is_renamed { Err(Error::Changed { dn: entry.dn }) } else { Ok(()) }
        })
        .await?;
    connection
        .search(&schema.names_only(schema.groups()), |entry| {
            if members.is_unresolved(&entry) { Err(Error::Changed { dn: entry.dn }) } else { Ok(()) }
        })
        .await
}

/// Without referential integrity, groups keep a member's old name. Tells such names from members who are not selected.
async fn find_missing_members(
    connection: &mut Connection,
    schema: &Schema<'_>,
    members: &mut Members,
    listing: &mut Listing,
) -> Result<(), Error> {
    let query = schema.all_names();
    members.ignore_outside(&query.base);
    if !members.has_unresolved() {
        return Ok(());
    }
    let result = connection
        .search(&query, |entry| {
            members.ignore(&entry);
            Ok(())
        })
        .await;
    members.mark_missing(&mut listing.groups);
    // A size limit only makes more members count as missing.
    if matches!(result, Err(Error::Search { .. })) { Ok(()) } else { result }
}

/// OpenLDAP updates groups in the background after a rename, so an unknown member may be the old name of a listed one.
async fn check_stale_names(
    connection: &mut Connection,
    schema: &Schema<'_>,
    members: &mut Members,
    listing: &Listing,
) -> Result<(), Error> {
    if !members.has_unresolved() {
        return Ok(());
    }
    tokio::time::sleep(RENAME_GRACE).await;
    // Ranges come from a proxy for Active Directory, which renames atomically.
    let mut has_ranges = false;
    connection
        .search(&schema.groups(), |entry| {
            has_ranges |= entry.next_range()?.is_some();
            members.confirm_unresolved(&entry);
            Ok(())
        })
        .await?;
    match members.unconfirmed_group() {
        Some(index) if !has_ranges => Err(Error::Changed { dn: listing.groups[index as usize].name.clone() }),
        _ => Ok(()),
    }
}
