//! Lists Google's users, and maps their fields.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::Value;

use super::settings::unit_prefix;
use super::{Api, Error, Settings};
use crate::deleted::Accounts;
use crate::listing::{Listing, User};

const FIELDS: [&str; 8] =
    ["id", "primaryEmail", "name", "suspended", "archived", "isGuestUser", "orgUnitPath", "customerId"];

/// Positions in [`Listing::users`], by the IDs that group members have.
#[derive(Default)]
pub(super) struct Index {
    pub by_id: BTreeMap<String, u32>,
    pub by_customer: BTreeMap<String, Vec<u32>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Account {
    id: String,
    primary_email: String,
    customer_id: String,
    org_unit_path: String,
    suspended: bool,
    #[serde(default)]
    archived: bool,
    #[serde(default)]
    is_guest_user: bool,
}

pub(super) async fn list(api: &Api, settings: &Settings, listing: &mut Listing) -> Result<Index, Error> {
    let fields = requested_fields(settings);
    let projection = if fields.contains("customSchemas") { "full" } else { "basic" };
    let query = [("customer", "my_customer"), ("maxResults", "500"), ("projection", projection)];
    let mut pages = api.pages(&[], "users", &fields, &query);
    let mut index = Index::default();
    let mut empty_units = settings.org_units.clone();
    let mut accounts = Accounts::default();
    let mut malformed = None;
    while let Some(page) = api.next_page::<Value>(&mut pages).await? {
        for resource in &page {
            // This holds for accounts that are not selected, repeated or malformed, too.
            let id = resource["id"].as_str().map(str::to_owned);
            if resource["suspended"] == true || resource["archived"] == true {
                listing.disabled.extend(id.clone());
            }
            accounts.add(id, resource["primaryEmail"].as_str().unwrap_or_default());
            let account = match Account::deserialize(resource) {
                Ok(account) => account,
                // Suspensions of the remaining users must still take effect.
                Err(error) => {
                    malformed = Some(Error::Malformed(format!("user {}: {error}", resource["primaryEmail"])));
                    continue;
                }
            };
            let unit = unit_prefix(&account.org_unit_path);
            let contains_user = |prefix: &String| unit.starts_with(prefix.as_str());
            let is_selected = !account.is_guest_user && settings.org_units.iter().any(contains_user);
            if !is_selected || index.by_id.contains_key(&account.id) {
                continue;
            }
            empty_units.retain(|prefix| !contains_user(prefix));
            let position = listing.users.len() as u32;
            index.by_id.insert(account.id.clone(), position);
            index.by_customer.entry(account.customer_id.clone()).or_default().push(position);
            listing.users.push(user(account, resource, settings));
        }
    }
    listing.find_deleted(&accounts);
    listing.warnings.extend(empty_units.iter().map(|unit| format!("`org_units`: no user is in `{unit}`")));
    malformed.map_or(Ok(index), Err)
}

fn requested_fields(settings: &Settings) -> String {
    let mut fields = BTreeSet::from(FIELDS);
    fields.extend(settings.attributes.values().filter_map(|field| field.split('.').next()));
    Vec::from_iter(fields).join(",")
}

fn user(account: Account, resource: &Value, settings: &Settings) -> User {
    let mapped = settings.attributes.iter().filter_map(|(path, field)| Some((path.clone(), text(resource, field)?)));
    User {
        active: !account.suspended && !account.archived,
        id: account.id,
        user_name: account.primary_email,
        display_name: text(resource, "name.fullName").unwrap_or_default(),
        attributes: mapped.collect(),
    }
}

/// Follows a path such as `organizations.title`. Of a list, it takes the primary entry, or else the first.
fn text(resource: &Value, field: &str) -> Option<String> {
    let mut value = resource;
    for name in field.split('.') {
        value = value.get(name)?;
        if let Value::Array(entries) = value {
            value = entries.iter().find(|entry| entry["primary"] == true).or(entries.first())?;
        }
    }
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    }
}
