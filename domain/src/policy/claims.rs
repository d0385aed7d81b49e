//! Attributes of a person: from their directory, and from the identity provider at the login.
//!
//! **Invariant:** the directory wins: its data is current, and a login can be days old.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{Context, Fact, Principal};
use crate::rows::{Directory, JoinRule, Login, User};
use crate::state::{State, Unnamed};

/// The claim that has names or IDs of groups.
pub(crate) const GROUPS: &str = "groups";
const ENTERPRISE: &str = "urn:ietf:params:scim:schemas:extension:enterprise:2.0:User";

/// A user's attributes, by name: what the directory has pushed, else what the provider said at the login. `wanted` has the
/// names to look for; all if it is `None`.
pub(super) fn of(
    state: &State,
    user: &User,
    context: &Context,
    wanted: Option<&BTreeSet<String>>,
) -> BTreeMap<String, Vec<String>> {
    let claims = &context.claims;
    let attributes: Value = serde_json::from_str(&user.attributes).unwrap_or_default();
    let own = ["userName", "displayName", "externalId", GROUPS].map(str::to_owned);
    let all = pushed_names(&attributes).chain(claims.keys()).cloned().chain(own);
    // SCIM's names ignore case.
    let is_wanted = |name: &String| wanted.is_none_or(|wanted| wanted.iter().any(|one| one.eq_ignore_ascii_case(name)));
    let names: BTreeSet<String> = all.filter(is_wanted).chain(wanted.into_iter().flatten().cloned()).collect();
    let value = |name: String| {
        let values = match (name.as_str(), claims.get(&name)) {
            (name, _) if is_groups(name) => groups(state, user, context)?,
            (name, None) => pushed(user, &attributes, name)?,
            (name, Some(claim)) => {
                let alike = pushed_names(&attributes).filter(|other| other.eq_ignore_ascii_case(name));
                let mut names = [name].into_iter().chain(alike.map(String::as_str));
                names.find_map(|name| pushed(user, &attributes, name)).unwrap_or_else(|| claim.clone())
            }
        };
        Some((name, values))
    };
    names.into_iter().filter_map(value).collect()
}

/// Returns true if the principal's next sign-in or join can decide what this attribute is.
pub(super) fn is_from_token(state: &State, principal: Principal, name: &str) -> bool {
    if let Principal::Workload(id) = principal {
        return state.rows::<JoinRule>().any(|rule| rule.target == id);
    }
    let Some(user) = state.by_id::<User>(principal.id()) else { return false };
    let Some(directory) = user.directory.and_then(|id| state.by_id::<Directory>(id)) else { return false };
    let is_pushed = || match is_groups(name) {
        true => state.first_pushed_group(directory.id()).is_some(),
        false => !of(state, &user, &Context::default(), Some(&[name.to_owned()].into())).is_empty(),
    };
    let mut claimed = directory.login.iter().flat_map(|provider| provider.claims.keys());
    claimed.any(|claim| claim.eq_ignore_ascii_case(name)) && !is_pushed()
}

/// Names of the attributes that a directory has pushed for `before`, and no longer for `after`.
pub(crate) fn withdrawn(before: &User, after: &User) -> Vec<String> {
    if before.attributes == after.attributes {
        return Vec::new();
    }
    let [old, new] = [before, after].map(|user| serde_json::from_str::<Value>(&user.attributes).unwrap_or_default());
    let is_gone = |name: &&String| pushed(before, &old, name).is_some() && pushed(after, &new, name).is_none();
    pushed_names(&old).filter(is_gone).cloned().collect()
}

/// Names of the pushed attributes that policies can read.
pub(crate) fn pushed_names(attributes: &Value) -> impl Iterator<Item = &String> {
    let fields = attributes.as_object().into_iter().chain(attributes[ENTERPRISE].as_object());
    fields.flat_map(|fields| fields.keys()).filter(|name| !name.starts_with("urn:"))
}

/// The names of a user's groups, for applications: those in the state and, if the directory pushes none, those that the
/// provider named at the login. `None` if those are unknown.
pub fn group_names(state: &State, user: &User, login: Option<&Login>) -> Option<Vec<String>> {
    let mut names: Vec<String> =
        state.groups_of(user).filter(|group| !group.disabled).map(|group| group.display_name).collect();
    let directory = user.directory.unwrap_or_default();
    let provider = state.by_id::<Directory>(directory).and_then(|directory| directory.login);
    if state.first_pushed_group(directory).is_none() && provider.is_some_and(|it| it.claims.contains_key(GROUPS)) {
        let login = login.filter(|login| !login.omitted.iter().chain(&login.unasked).any(|name| name == GROUPS))?;
        let claimed = login.claims.get(GROUPS).into_iter().flat_map(|claim| &claim.values);
        // A provider must not put anybody into a group that administrators or another directory keep.
        names.extend(claimed.filter(|name| matches!(state.group_named(name), Err(Unnamed::Unknown))).cloned());
    }
    Some(names)
}

/// The attribute `groups`: names and IDs of the user's groups and, unless the directory pushes any, the provider's claim. None
/// if it is absent or unknown.
pub(super) fn groups(state: &State, user: &User, context: &Context) -> Option<Vec<String>> {
    let own =
        state.groups_of(user).flat_map(|group| [group.display_name, group.external_id]).filter(|name| !name.is_empty());
    // Only the user of a policy's test has no directory.
    if user.directory.is_none_or(|directory| state.first_pushed_group(directory).is_some()) {
        return Some(own.collect());
    }
    if context.unknown.iter().any(|fact| matches!(fact, Fact::Attribute(name) if is_groups(name))) {
        return None;
    }
    let claim = context.claims.iter().find(|(name, _)| is_groups(name)).map(|(_, values)| values);
    let names: Vec<String> = own.chain(claim.into_iter().flatten().cloned()).collect();
    (claim.is_some() || !names.is_empty()).then_some(names)
}

pub(super) fn is_groups(name: &str) -> bool {
    name.eq_ignore_ascii_case(GROUPS)
}

/// The values of an attribute that the directory has pushed.
fn pushed(user: &User, attributes: &Value, name: &str) -> Option<Vec<String>> {
    let one = |text: &String| (!text.is_empty()).then(|| vec![text.clone()]);
    match name {
        "userName" => return one(&user.user_name),
        "displayName" => return one(&user.display_name),
        "externalId" => return one(&user.external_id),
        _ => {}
    }
    let value =
        attributes.get(name).or_else(|| attributes.get(ENTERPRISE)?.get(name)).filter(|value| !value.is_null())?;
    let text = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        // Multi-valued attributes, such as `roles`, have objects with a `value`.
        other => other.get("value")?.as_str().map(str::to_owned),
    };
    Some(match value {
        Value::Array(values) => values.iter().filter_map(text).collect(),
        value => text(value).into_iter().collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RowChange;
    use crate::id::Id;
    use crate::rows::{Group, Row};
    use crate::state::Meta;

    #[test]
    fn what_the_directory_pushes_wins_over_the_login() {
        let directory = Some(Id::new(1, 2));
        let group = |seq, name: &str, external_id: &str| Group {
            id: Some(Id::new(1, seq)),
            number: u32::try_from(seq).unwrap(),
            directory,
            display_name: name.into(),
            external_id: external_id.into(),
            ..Group::default()
        };
        let rows = [group(3, "Sales", "id-sales"), group(4, "Admins", "id-admins")].map(|row| RowChange {
            table: Group::TABLE as u8,
            key: row.key(),
            value: Some(prost::Message::encode_to_vec(&row).into()),
        });
        let state = State::load(Meta::default(), rows).unwrap();
        let user = User {
            directory,
            groups: vec![3],
            attributes: format!(
                r#"{{"title": "Buyer", "{ENTERPRISE}": {{"department": "East"}}, "roles": [{{"value": "a"}}]}}"#
            ),
            ..User::default()
        };
        let claims = [
            ("groups", vec!["sales", "id-sales", "ADMINS", "id-admins", "elsewhere"]),
            ("department", vec!["West"]),
            ("roles", vec!["b", "c"]),
            ("country", vec!["DE"]),
        ];
        let owned = |values: Vec<&str>| values.into_iter().map(str::to_owned).collect::<Vec<_>>();
        let claims = Context {
            claims: claims.map(|(name, values)| (name.to_owned(), owned(values))).into(),
            ..Context::default()
        };
        let corrected = of(&state, &user, &claims, None);
        assert_eq!(corrected["groups"], ["Sales", "id-sales"]);
        assert_eq!((&corrected["department"], &corrected["roles"]), (&owned(vec!["East"]), &owned(vec!["a"])));
        assert_eq!((&corrected["country"], &corrected["title"]), (&owned(vec!["DE"]), &owned(vec!["Buyer"])));
        let wanted = ["title".to_owned(), "nothing".to_owned()].into();
        assert_eq!(of(&state, &user, &claims, Some(&wanted)), [("title".to_owned(), owned(vec!["Buyer"]))].into());
    }
}
