//! PATCH requests, as the RFC and the common directories write them.
//!
//! **Source** RFC 7644, section 3.5.2.

mod group;
mod user;

use selvedge_domain::limits::{MEMBERS_CHANGE_MAX, SCIM_BYTES_MAX};
use serde_json::{Map, Value, json};

use super::attributes::{ENTERPRISE, Form, Named, Resource};
use super::error::Error;
use super::filter::Filter;
use super::resource::{field, flag};
pub(super) use group::{GroupChange, group_change};
pub(super) use user::apply_to_user;

/// Most operations in one request that each read a whole attribute: any on a user, and searches of a group's members.
/// The others cost no more than the members that they name, and so have the limit for members.
pub(super) const OPERATIONS_MAX: usize = 1_000;

/// Largest PATCH body for a user, in bytes. A larger one holds more than a user can have.
pub(super) const USER_BYTES_MAX: usize = 2 * SCIM_BYTES_MAX;

/// What an operation does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Adds to the current value.
    Add,
    /// Replaces the current value.
    Replace,
    /// Removes the current value.
    Remove,
}

/// One operation on one target.
#[derive(Clone, Debug)]
pub(super) struct Operation {
    kind: Kind,
    target: Target,
    value: Value,
}

#[derive(Clone, Debug)]
enum Target {
    /// An attribute or a part of it; with a filter, only in matching elements.
    At { named: Named, filter: Option<Filter> },
    /// The enterprise extension as a whole.
    Enterprise,
}

impl Target {
    /// The ID in `members[value eq "ID"]`; none for any other target.
    fn member(&self) -> Option<Value> {
        let Self::At { named, filter: Some(filter) } = self else { return None };
        let mut equalities = filter.equalities()?;
        if named.attribute.name == "members" && equalities.len() == 1 { equalities.remove("value") } else { None }
    }
}

/// A parsed PATCH body.
#[derive(Clone, Debug, Default)]
pub(super) struct Patch {
    /// Operations, in order.
    pub operations: Vec<Operation>,
    /// Unknown attributes, and operations that lack their value. They are skipped so that they do not hold up the
    /// others.
    pub ignored: Vec<String>,
}

/// Parses a PATCH body.
///
/// **Errors** `invalidSyntax`, `invalidPath`, `invalidFilter`, `noTarget`.
pub(super) fn parse(body: Value, resource: Resource) -> Result<Patch, Error> {
    let Value::Object(body) = body else { return Err(Error::syntax("the body is not a JSON object")) };
    let operations = if resource == Resource::Group && is_scim_1(&body) {
        scim_1_operations(body)
    } else {
        match body.into_iter().find(|(key, _)| key.eq_ignore_ascii_case("operations")) {
            Some((_, Value::Array(operations))) => operations,
            _ => return Err(Error::syntax("a PATCH must have a list of `Operations`")),
        }
    };
    let operations_max = match resource {
        Resource::User => OPERATIONS_MAX,
        Resource::Group => MEMBERS_CHANGE_MAX,
    };
    if operations.is_empty() || operations.len() > operations_max {
        return Err(Error::syntax(format!("a PATCH must have 1 to {operations_max} operations")));
    }
    let mut parsed = Patch::default();
    for operation in operations {
        parse_one(operation, resource, &mut parsed)?;
    }
    Ok(parsed)
}

/// Returns true if a body is a partial group, as in SCIM 1.1. The schema or a member's `operation` must show that: a
/// complete group sent by mistake would otherwise succeed without removing the members that it leaves out.
fn is_scim_1(body: &Map<String, Value>) -> bool {
    let is_old = |schema: &Value| schema == "urn:scim:schemas:core:1.0";
    let has_operation = |member: &Value| member.as_object().is_some_and(|member| field(member, "operation").is_some());
    field(body, "operations").is_none()
        && (elements(body, "schemas").iter().any(is_old) || elements(body, "members").iter().any(has_operation))
}

/// In SCIM 1.1, the attributes in `meta.attributes` are removed, and then the body is merged into the resource.
fn scim_1_operations(body: Map<String, Value>) -> Vec<Value> {
    let meta = field(&body, "meta").and_then(Value::as_object);
    let removed = meta.map(|meta| elements(meta, "attributes")).unwrap_or_default();
    let mut operations: Vec<Value> = removed.iter().map(|path| json!({ "op": "remove", "path": path })).collect();
    operations.push(json!({ "op": "add", "value": body }));
    operations
}

fn elements<'o>(object: &'o Map<String, Value>, name: &str) -> &'o [Value] {
    field(object, name).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

fn parse_one(operation: Value, resource: Resource, parsed: &mut Patch) -> Result<(), Error> {
    let Value::Object(operation) = operation else { return Err(Error::syntax("an operation must be an object")) };
    let (mut kind, mut path, mut value) = (None, None, None);
    for (key, given) in operation {
        match key.to_ascii_lowercase().as_str() {
            "op" => kind = given.as_str().map(str::to_ascii_lowercase),
            "path" => path = Some(given),
            "value" => value = Some(given),
            _ => {}
        }
    }
    let kind = match kind.as_deref() {
        Some("add") => Kind::Add,
        Some("replace") => Kind::Replace,
        Some("remove") => Kind::Remove,
        _ => return Err(Error::syntax("`op` must be `add`, `replace` or `remove`")),
    };
    match path {
        Some(Value::String(path)) => match (target(&path, resource)?, value) {
            (Some(target), Some(value)) => parsed.operations.push(Operation { kind, target, value }),
            // Only `remove` needs no value, and `add` if its path names the member, as OneLogin writes it.
            (Some(target), None) if kind == Kind::Remove || (kind == Kind::Add && target.member().is_some()) => {
                parsed.operations.push(Operation { kind, target, value: Value::Null });
            }
            _ => parsed.ignored.push(path),
        },
        Some(Value::Null) | None => {
            let Some(Value::Object(fields)) = value else {
                return match kind {
                    Kind::Remove => Err(Error::bad("noTarget", "`remove` requires a `path`")),
                    _ => Err(Error::value("without a `path`, the value must be an object of attributes")),
                };
            };
            if kind == Kind::Remove {
                return Err(Error::bad("noTarget", "`remove` requires a `path`"));
            }
            for (key, value) in fields {
                match target(&key, resource) {
                    Ok(Some(target)) => parsed.operations.push(Operation { kind, target, value }),
                    _ => parsed.ignored.push(key),
                }
            }
        }
        Some(_) => return Err(Error::path("`path` must be a string")),
    }
    Ok(())
}

/// Resolves a path; none if the attribute is unknown.
fn target(path: &str, resource: Resource) -> Result<Option<Target>, Error> {
    let wrong = || Error::path(format!("`{}` is not a valid path", path.chars().take(64).collect::<String>()));
    let path = path.trim();
    if path.eq_ignore_ascii_case(ENTERPRISE) && resource == Resource::User {
        return Ok(Some(Target::Enterprise));
    }
    let Some((head, rest)) = path.split_once('[') else {
        return Ok(resource.named(path).map(|named| Target::At { named, filter: None }));
    };
    let Some(named) = resource.named(head) else { return Ok(None) };
    if named.attribute.form != Form::Many || named.sub.is_some() {
        return Err(wrong());
    }
    let (filter, rest) = Filter::parse_within(rest, named, resource)?;
    let sub = match rest.strip_prefix('.') {
        Some(sub) => match named.attribute.sub(sub) {
            Some(sub) => Some(sub),
            None => return Ok(None),
        },
        None if rest.is_empty() => None,
        None => return Err(wrong()),
    };
    Ok(Some(Target::At { named: Named { sub, ..named }, filter: Some(filter) }))
}

/// Returns true if a body disables its user, even if the rest of the body is invalid. The last value of `active`
/// decides, in a PATCH or in a whole resource.
pub(super) fn disables(body: &Value) -> bool {
    let Value::Object(body) = body else { return false };
    let Some(Value::Array(operations)) = field(body, "operations") else {
        return field(body, "active").is_some_and(|active| flag(active) == Some(false));
    };
    let mut last = None;
    for operation in operations {
        let mut one = Patch::default();
        if parse_one(operation.clone(), Resource::User, &mut one).is_err() {
            continue;
        }
        for Operation { kind, target, value } in one.operations {
            if let Target::At { named, .. } = target
                && named.attribute.name == "active"
            {
                // Removing `active`, or setting it to null, disables the user.
                let is_gone = kind == Kind::Remove || value.is_null();
                last = if is_gone { Some(false) } else { flag(&value).or(last) };
            }
        }
    }
    last == Some(false)
}

#[cfg(test)]
mod tests {
    use selvedge_domain::Id;

    use super::super::resource::user_fields;
    use super::*;

    fn user() -> Value {
        json!({
            "userName": "anna", "active": true, "name": { "givenName": "Anna", "familyName": "A" },
            "emails": [{ "type": "work", "value": "old@x" }, { "type": "home", "value": "h@x" }],
        })
    }

    fn patched(operations: Value) -> Result<Value, Error> {
        let mut user = user();
        apply_to_user(
            &mut user,
            &parse(json!({ "schemas": [], "Operations": operations }), Resource::User)?.operations,
        )?;
        Ok(user)
    }

    #[test]
    fn a_user_is_disabled_in_every_dialect() {
        for operations in [
            json!([{ "op": "replace", "value": { "active": false } }]),
            json!([{ "op": "Replace", "path": "active", "value": "False" }]),
            json!([{ "op": "replace", "path": "active", "value": false }]),
            json!([{ "op": "Add", "path": "ACTIVE", "value": "false" }]),
            // Keycloak
            json!([
                { "path": "active", "op": "replace", "value": "false" },
                { "path": "userName", "op": "replace", "value": "anna" },
                { "path": "displayName", "op": "replace", "value": "Anna A" },
            ]),
            json!([{ "OP": "replace", "Path": "urn:ietf:params:scim:schemas:core:2.0:User:active", "Value": false }]),
            json!([{ "op": "replace", "path": null, "value": { "id": "9-9", "Active": "False" } }]),
        ] {
            let fields = user_fields(patched(operations.clone()).unwrap(), None).unwrap();
            assert!(!fields.active, "{operations}");
            assert_eq!(fields.user_name, "anna");
        }
    }

    #[test]
    fn paths_reach_what_they_name() {
        let enterprise = "urn:ietf:params:scim:schemas:extension:enterprise:2.0:User";
        for (operations, pointer, expected) in [
            (json!([{ "op": "replace", "path": "name.givenName", "value": "B" }]), "/name/givenName", json!("B")),
            (json!([{ "op": "replace", "value": { "name.givenName": "B" } }]), "/name/givenName", json!("B")),
            (
                json!([{ "op": "replace", "value": { "name": { "GivenName": "B" } } }]),
                "/name",
                json!({ "givenName": "B", "familyName": "A" }),
            ),
            (
                json!([{ "op": "replace", "path": "emails[type eq \"work\"].value", "value": "n@x" }]),
                "/emails/0/value",
                json!("n@x"),
            ),
            (
                json!([{ "op": "Add", "path": "emails[type eq \"other\"].value", "value": "o@x" }]),
                "/emails/2",
                json!({ "type": "other", "value": "o@x" }),
            ),
            (
                json!([{ "op": "add", "path": "phoneNumbers[type eq \"mobile\"].value", "value": "1" }]),
                "/phoneNumbers/0",
                json!({ "type": "mobile", "value": "1" }),
            ),
            (
                json!([{ "op": "remove", "path": "emails[type eq \"work\"]" }]),
                "/emails",
                json!([{ "type": "home", "value": "h@x" }]),
            ),
            (json!([{ "op": "remove", "path": "emails" }]), "/emails", Value::Null),
            (json!([{ "op": "remove", "path": "name.familyName" }]), "/name", json!({ "givenName": "Anna" })),
            (
                json!([{ "op": "add", "path": "emails", "value": [{ "value": "z@x" }] }]),
                "/emails/2",
                json!({ "value": "z@x" }),
            ),
            (json!([{ "op": "add", "path": "emails", "value": [{ "value": "h@x" }] }]), "/emails/2", Value::Null),
            (
                json!([{ "op": "replace", "path": "emails", "value": [{ "value": "z@x" }] }]),
                "/emails",
                json!([{ "value": "z@x" }]),
            ),
            (
                json!([{ "op": "add", "path": format!("{enterprise}:department"), "value": "R" }]),
                "/urn:ietf:params:scim:schemas:extension:enterprise:2.0:User/department",
                json!("R"),
            ),
            (
                json!([{ "op": "add", "path": format!("{enterprise}:manager"), "value": "1-4" }]),
                "/urn:ietf:params:scim:schemas:extension:enterprise:2.0:User/manager",
                json!("1-4"),
            ),
            (
                json!([{ "op": "add", "value": { enterprise: { "Division": "D" } } }]),
                "/urn:ietf:params:scim:schemas:extension:enterprise:2.0:User/division",
                json!("D"),
            ),
            (
                json!([{ "op": "add", "path": "title", "value": "x" }, { "op": "replace", "path": "title", "value": "y" }]),
                "/title",
                json!("y"),
            ),
            (json!([{ "op": "replace", "path": "id", "value": "9-9" }]), "/id", Value::Null),
            (json!([{ "op": "replace", "path": "groups", "value": [{ "value": "1-1" }] }]), "/groups", Value::Null),
        ] {
            let patched = patched(operations.clone()).unwrap_or_else(|error| panic!("{operations}: {error:?}"));
            assert_eq!(patched.pointer(pointer).cloned().unwrap_or_default(), expected, "{operations}");
        }
    }

    #[test]
    fn invalid_patches_are_refused() {
        for (body, scim_type) in [
            (json!([]), "invalidSyntax"),
            (json!({}), "invalidSyntax"),
            (json!({ "Operations": [] }), "invalidSyntax"),
            (json!({ "Operations": [{ "op": "move", "path": "title" }] }), "invalidSyntax"),
            (json!({ "Operations": [{ "op": "remove" }] }), "noTarget"),
            (json!({ "Operations": [{ "op": "replace", "value": "x" }] }), "invalidValue"),
            (json!({ "Operations": [{ "op": "replace", "path": "userName[", "value": "x" }] }), "invalidPath"),
            (json!({ "Operations": [{ "op": "replace", "path": "emails[type pr]x", "value": "x" }] }), "invalidPath"),
            (json!({ "Operations": [{ "op": "replace", "path": "emails[type eq", "value": "x" }] }), "invalidFilter"),
            (json!({ "Operations": [{ "op": "replace", "path": 7, "value": "x" }] }), "invalidPath"),
        ] {
            assert_eq!(parse(body.clone(), Resource::User).unwrap_err().scim_type, Some(scim_type), "{body}");
        }
    }

    #[test]
    fn unknown_attributes_are_skipped_and_reported() {
        let operations = json!([
            { "op": "add", "path": "colour", "value": "x" },
            { "op": "add", "path": "emails[type eq \"x\"].colour", "value": "x" },
            { "op": "replace", "path": "title" },
            { "op": "add", "value": { "urn:x:y": {}, "title": "t" } },
        ]);
        let patch = parse(json!({ "Operations": operations }), Resource::User).unwrap();
        assert_eq!(patch.ignored, ["colour", "emails[type eq \"x\"].colour", "title", "urn:x:y"]);
        assert_eq!(patch.operations.len(), 1);
    }

    #[test]
    fn the_last_value_of_active_decides_whether_a_user_is_disabled() {
        let off = json!({ "op": "replace", "path": "active", "value": "False" });
        let on = json!({ "op": "replace", "value": { "Active": true } });
        let wrong = json!({ "op": "jump", "path": 7 });
        for (body, expected) in [
            (json!({ "Operations": [wrong, off] }), true),
            (json!({ "operations": [on, off, wrong] }), true),
            (json!({ "Operations": [off, on] }), false),
            (json!({ "Operations": [on, { "op": "remove", "path": "active" }, wrong] }), true),
            (json!({ "Operations": [{ "op": "replace", "path": "active", "value": null }] }), true),
            (json!({ "userName": 7, "ACTIVE": "false" }), true),
            (json!({ "userName": "x" }), false),
            (json!([]), false),
        ] {
            assert_eq!(disables(&body), expected, "{body}");
        }
    }

    #[test]
    fn fuzz_scim_patches() {
        let seeds = [
            json!([{ "op": "Replace", "value": { "active": "False", "name.givenName": "A", ENTERPRISE: { "manager": "1-2" } } }]),
            json!([{ "op": "add", "path": "emails[type eq \"work\"].value", "value": "x" }, { "op": "remove", "path": "name" }]),
            json!([{ "op": "add", "path": "members", "value": [{ "value": "1-7" }] }, { "op": "remove", "path": "members[value pr]" }]),
        ];
        selvedge_fuzz::run(&seeds.map(|seed| json!({ "Operations": seed }).to_string()), |input| {
            let Ok(body) = serde_json::from_slice::<Value>(input) else { return };
            disables(&body);
            let mut user = user();
            if parse(body.clone(), Resource::User).and_then(|patch| apply_to_user(&mut user, &patch.operations)).is_ok()
            {
                drop(user_fields(user, None));
            }
            let present = || vec![(Id::new(1, 7), json!({ "value": "1-7" }))];
            if let Ok(change) = parse(body, Resource::Group).and_then(|patch| group_change(&patch.operations, present))
            {
                assert!(change.add.is_disjoint(&change.remove), "{change:?}");
            }
        });
    }
}
