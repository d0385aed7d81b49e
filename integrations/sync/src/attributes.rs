//! Converts a listed user to a SCIM resource, and compares it with a stored one.

use selvedge_types::sha256;
use serde_json::{Value, json};

use crate::listing::User;

/// The SCIM attributes that a source may set.
pub(crate) const PATHS: &[&str] = &[
    "emails",
    "phoneNumbers",
    "name.givenName",
    "name.familyName",
    "title",
    "userType",
    "locale",
    "preferredLanguage",
    "timezone",
    "nickName",
    "department",
    "division",
    "organization",
    "costCenter",
    "employeeNumber",
];

const CORE: &str = "urn:ietf:params:scim:schemas:core:2.0:User";
const ENTERPRISE: &str = "urn:ietf:params:scim:schemas:extension:enterprise:2.0:User";

/// A digest of a user's display name and attributes, so that stored users take little memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Profile {
    digest: [u8; 32],
    /// A bit for each of [`PATHS`] that has a value.
    present: u32,
}

impl Profile {
    pub fn of_listed(user: &User) -> Self {
        Self::new(&user.display_name, |path| values(user, path))
    }

    pub fn of_resource(resource: &Value) -> Self {
        Self::new(resource["displayName"].as_str().unwrap_or_default(), |path| match Shape::of(path) {
            Shape::Text => Vec::from_iter(resource[path].as_str()),
            Shape::Nested { parent, name } => Vec::from_iter(resource[parent][name].as_str()),
            Shape::List => {
                resource[path].as_array().into_iter().flatten().filter_map(|it| it["value"].as_str()).collect()
            }
        })
    }

    fn new<'a>(display_name: &str, values: impl Fn(&'static str) -> Vec<&'a str>) -> Self {
        let mut bytes = Vec::new();
        let mut push = |text: &str| {
            bytes.extend_from_slice(&text.len().to_be_bytes());
            bytes.extend_from_slice(text.as_bytes());
        };
        push(display_name);
        let mut present = 0;
        for (bit, &path) in PATHS.iter().enumerate() {
            for value in values(path) {
                present |= 1 << bit;
                push(path);
                push(value);
            }
        }
        Self { digest: sha256(&[&bytes]), present }
    }

    /// The attributes that have a value.
    pub fn paths(self) -> impl Iterator<Item = &'static str> {
        PATHS.iter().enumerate().filter(move |(bit, _)| self.present & (1 << bit) != 0).map(|(_, path)| *path)
    }
}

/// The user as a SCIM resource. It has no `active`, so a `PUT` leaves that unchanged.
pub(crate) fn resource(user: &User, user_name: &str) -> Value {
    let mut resource = json!({
        "schemas": [CORE, ENTERPRISE],
        "externalId": user.id,
        "userName": user_name,
        "displayName": user.display_name,
    });
    for &path in PATHS {
        let values = values(user, path);
        let Some(&first) = values.first() else { continue };
        match Shape::of(path) {
            Shape::Text => resource[path] = first.into(),
            Shape::Nested { parent, name } => resource[parent][name] = first.into(),
            Shape::List => {
                let values = values.iter().enumerate();
                resource[path] = values.map(|(at, value)| json!({ "value": value, "primary": at == 0 })).collect();
            }
        }
    }
    resource
}

fn values<'a>(user: &'a User, path: &str) -> Vec<&'a str> {
    let count_max = if matches!(Shape::of(path), Shape::List) { usize::MAX } else { 1 };
    let matching = user.attributes.iter().filter(|(key, value)| key == path && !value.is_empty());
    matching.map(|(_, value)| value.as_str()).take(count_max).collect()
}

/// How a resource holds an attribute.
enum Shape<'a> {
    Text,
    List,
    Nested { parent: &'a str, name: &'a str },
}

impl<'a> Shape<'a> {
    fn of(path: &'a str) -> Self {
        match path {
            "emails" | "phoneNumbers" => Self::List,
            "department" | "division" | "organization" | "costCenter" | "employeeNumber" => {
                Self::Nested { parent: ENTERPRISE, name: path }
            }
            _ => path.strip_prefix("name.").map_or(Self::Text, |name| Self::Nested { parent: "name", name }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_attribute_changes_the_profile_and_survives_a_round_trip() {
        let mut user = User::default();
        for &path in PATHS {
            let before = Profile::of_listed(&user);
            user.attributes.extend(["", "one", "two"].map(|value| (path.to_owned(), value.to_owned())));
            assert_ne!(Profile::of_listed(&user), before, "{path}");
            assert_eq!(Profile::of_listed(&user), Profile::of_resource(&resource(&user, "ann")), "{path}");
        }
    }
}
