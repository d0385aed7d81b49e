//! PATCH requests, as the RFC, Okta and Entra ID write them.
//!
//! **Source** RFC 7644, section 3.5.2.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use selvedge_domain::Id;
use serde_json::{Map, Value, json};

use super::attributes::{Attribute, ENTERPRISE, Form, Named, Resource};
use super::error::Error;
use super::filter::Filter;
use super::resource::{MemberIds, flag, member_ids, value_of};

/// Most operations in one request.
pub(super) const OPERATIONS_MAX: usize = 1_000;

/// Most elements that a PATCH may leave in one attribute of a user.
const ELEMENTS_MAX: usize = 1_000;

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
    let operations = body.into_iter().find(|(key, _)| key.eq_ignore_ascii_case("operations"));
    let Some((_, Value::Array(operations))) = operations else {
        return Err(Error::syntax("a PATCH must have a list of `Operations`"));
    };
    if operations.is_empty() || operations.len() > OPERATIONS_MAX {
        return Err(Error::syntax(format!("a PATCH must have 1 to {OPERATIONS_MAX} operations")));
    }
    let mut parsed = Patch::default();
    for operation in operations {
        parse_one(operation, resource, &mut parsed)?;
    }
    Ok(parsed)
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
            // Only `remove` makes sense without a value.
            (Some(target), None) if kind == Kind::Remove => {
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
    let field = |object: &Map<String, Value>, name: &str| {
        object.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.clone())
    };
    let Value::Object(body) = body else { return false };
    let Some(Value::Array(operations)) = field(body, "operations") else {
        return field(body, "active").is_some_and(|active| flag(&active) == Some(false));
    };
    let mut last = None;
    for operation in operations {
        let mut one = Patch::default();
        if parse_one(operation, Resource::User, &mut one).is_err() {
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

/// Applies operations to a user's JSON, in order.
///
/// **Errors** `invalidValue` if a value does not fit its attribute.
pub(super) fn apply_to_user(user: &mut Value, operations: &[Operation]) -> Result<(), Error> {
    let Value::Object(object) = user else { return Err(Error::syntax("a user must be a JSON object")) };
    for operation in operations {
        match &operation.target {
            Target::At { named, .. } if named.attribute.name == "userName" && operation.kind == Kind::Remove => {
                return Err(Error::bad("mutability", "`userName` cannot be removed"));
            }
            Target::Enterprise => enterprise(object, operation)?,
            Target::At { named, .. } if named.attribute.read_only => {}
            Target::At { named, filter } => {
                let holder = if named.enterprise { extension(object)? } else { &mut *object };
                at(holder, *named, filter.as_ref(), operation)?;
            }
        }
    }
    Ok(())
}

fn enterprise(object: &mut Map<String, Value>, operation: &Operation) -> Result<(), Error> {
    if operation.kind == Kind::Remove || operation.value.is_null() {
        object.remove(ENTERPRISE);
        return Ok(());
    }
    let Value::Object(fields) = &operation.value else {
        return Err(Error::value("the value of an extension must be an object of its attributes"));
    };
    for (key, value) in fields {
        if let Some(named) = Resource::User.named(&format!("{ENTERPRISE}:{key}")) {
            let one = Operation { kind: operation.kind, target: Target::Enterprise, value: value.clone() };
            at(extension(object)?, named, None, &one)?;
        }
    }
    Ok(())
}

fn extension(object: &mut Map<String, Value>) -> Result<&mut Map<String, Value>, Error> {
    let extension = object.entry(ENTERPRISE).or_insert_with(|| json!({}));
    extension.as_object_mut().ok_or_else(|| Error::value("the enterprise extension must be an object"))
}

fn at(
    holder: &mut Map<String, Value>,
    named: Named,
    filter: Option<&Filter>,
    operation: &Operation,
) -> Result<(), Error> {
    let attribute = named.attribute;
    let before: Vec<Value> = primaries(holder, attribute).map(|element| value_of(element).clone()).collect();
    change(holder, named, filter, operation)?;
    // Only one element can be primary: the newer one.
    if primaries(holder, attribute).count() > 1
        && let Some(elements) = holder.get_mut(attribute.name).and_then(Value::as_array_mut)
    {
        let was = |element: &Value| is_primary(element) && before.contains(value_of(element));
        for element in elements.iter_mut().filter(|element| was(element)).filter_map(Value::as_object_mut) {
            element.retain(|key, _| !key.eq_ignore_ascii_case("primary"));
        }
    }
    Ok(())
}

fn primaries<'h>(holder: &'h Map<String, Value>, attribute: &Attribute) -> impl Iterator<Item = &'h Value> + use<'h> {
    let elements = holder.get(attribute.name).and_then(Value::as_array);
    elements.into_iter().flatten().filter(|element| is_primary(element))
}

fn is_primary(element: &Value) -> bool {
    let fields = element.as_object().into_iter().flatten();
    fields.filter(|(key, _)| key.eq_ignore_ascii_case("primary")).any(|(_, value)| flag(value) == Some(true))
}

fn change(
    holder: &mut Map<String, Value>,
    named: Named,
    filter: Option<&Filter>,
    operation: &Operation,
) -> Result<(), Error> {
    let attribute = named.attribute;
    // Null means unassigned.
    let removes = operation.kind == Kind::Remove || operation.value.is_null();
    match (filter, named.sub) {
        (Some(filter), sub) => {
            let elements = list(holder, attribute)?;
            elements_at(elements, filter, sub, operation, removes)
        }
        (None, Some(sub)) if attribute.form == Form::Many => {
            let elements = list(holder, attribute)?;
            if elements.is_empty() && !removes {
                elements.push(json!({}));
            }
            for element in elements.iter_mut().filter_map(Value::as_object_mut) {
                put_sub(element, sub, operation, removes);
            }
            Ok(())
        }
        (None, Some(sub)) => {
            let object = holder.entry(attribute.name).or_insert_with(|| json!({}));
            if !object.is_object() {
                *object = json!({});
            }
            if let Some(object) = object.as_object_mut() {
                put_sub(object, sub, operation, removes);
            }
            Ok(())
        }
        (None, None) if removes => {
            remove_whole(holder, attribute, operation);
            Ok(())
        }
        (None, None) => put_whole(holder, attribute, operation),
    }
}

/// `remove` with a value removes only those elements of a list, as Entra ID writes it; otherwise the whole attribute.
fn remove_whole(holder: &mut Map<String, Value>, attribute: &Attribute, operation: &Operation) {
    let gone: Vec<&Value> = match &operation.value {
        Value::Array(gone) if attribute.form == Form::Many => gone.iter().map(value_of).collect(),
        _ => Vec::new(),
    };
    match holder.get_mut(attribute.name) {
        Some(Value::Array(elements)) if !gone.is_empty() => {
            elements.retain(|element| !gone.contains(&value_of(element)))
        }
        _ => drop(holder.remove(attribute.name)),
    }
}

fn put_whole(holder: &mut Map<String, Value>, attribute: &Attribute, operation: &Operation) -> Result<(), Error> {
    let value = match (attribute.form, operation.value.clone()) {
        // `manager` may come in a list of one.
        (Form::Complex, Value::Array(mut elements)) if elements.len() == 1 => elements.remove(0),
        (_, value) => value,
    };
    match (attribute.form, value) {
        (Form::Complex, Value::Object(fields)) => {
            let object = holder.entry(attribute.name).or_insert_with(|| json!({}));
            if !object.is_object() {
                *object = json!({});
            }
            if let Some(object) = object.as_object_mut() {
                for (key, value) in fields {
                    // Ignores the case of names, so that no part appears twice.
                    let name = attribute.sub(&key).unwrap_or_default();
                    if !name.is_empty() {
                        object.insert(name.to_owned(), value);
                    }
                }
            }
        }
        (Form::Many, value) => {
            let new = match value {
                Value::Array(elements) => elements,
                one => vec![one],
            };
            let replaces = operation.kind == Kind::Replace;
            let there = if replaces { 0 } else { list(holder, attribute)?.len() };
            if there + new.len() > ELEMENTS_MAX {
                return Err(Error::value(format!("`{}` can have at most {ELEMENTS_MAX} elements", attribute.name)));
            }
            if replaces {
                holder.insert(attribute.name.to_owned(), new.into());
                return Ok(());
            }
            let elements = list(holder, attribute)?;
            for element in new {
                match elements.iter_mut().find(|there| value_of(there) == value_of(&element)) {
                    // The element exists already: replace it to update its other parts.
                    Some(there) => *there = element,
                    None => elements.push(element),
                }
            }
        }
        (_, value) => drop(holder.insert(attribute.name.to_owned(), value)),
    }
    Ok(())
}

fn elements_at(
    elements: &mut Vec<Value>,
    filter: &Filter,
    sub: Option<&'static str>,
    operation: &Operation,
    removes: bool,
) -> Result<(), Error> {
    if removes && sub.is_none() {
        elements.retain(|element| !filter.element(element));
        return Ok(());
    }
    if !removes && !elements.iter().any(|element| filter.element(element)) {
        // Entra ID sets `emails[type eq "work"].value` on users who have no such address yet.
        let made = filter.equalities().ok_or_else(|| Error::bad("noTarget", "no element matches the filter"))?;
        elements.push(Value::Object(made));
    }
    for element in elements.iter_mut().filter(|element| filter.element(element)) {
        let Some(object) = element.as_object_mut() else { continue };
        match (sub, &operation.value) {
            (Some(sub), _) => put_sub(object, sub, operation, removes),
            (None, Value::Object(fields)) => object.extend(fields.clone()),
            (None, other) => drop(object.insert("value".to_owned(), other.clone())),
        }
    }
    Ok(())
}

fn put_sub(object: &mut Map<String, Value>, sub: &str, operation: &Operation, removes: bool) {
    if removes {
        object.remove(sub);
    } else {
        object.insert(sub.to_owned(), operation.value.clone());
    }
}

fn list<'h>(holder: &'h mut Map<String, Value>, attribute: &Attribute) -> Result<&'h mut Vec<Value>, Error> {
    let list = holder.entry(attribute.name).or_insert_with(|| json!([]));
    list.as_array_mut().ok_or_else(|| Error::value(format!("`{}` must be a list", attribute.name)))
}

/// Combined effect of the operations on a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct GroupChange {
    /// New `displayName`.
    pub display_name: Option<String>,
    /// New `externalId`.
    pub external_id: Option<String>,
    /// Complete new list of members. `add` and `remove` apply on top of it.
    pub members: Option<BTreeSet<Id>>,
    /// Members to add.
    pub add: BTreeSet<Id>,
    /// Members to remove.
    pub remove: BTreeSet<Id>,
    /// True if the change depends on the current members, and so applies only to the current version.
    pub depends: bool,
    /// Number of members that do not exist.
    pub unknown: usize,
    /// The first new member that is declared to be a group.
    pub nested: Option<String>,
}

/// Combines the operations on a group, in order. `present` returns the current members; it is called only for a filter
/// other than `value eq`.
///
/// **Errors** `invalidValue`, `noTarget`.
pub(super) fn group_change(
    operations: &[Operation],
    present: impl FnOnce() -> Vec<(Id, Value)>,
) -> Result<GroupChange, Error> {
    let mut change = GroupChange::default();
    let present = LazyCell::new(present);
    for operation in operations {
        let Target::At { named, filter } = &operation.target else { continue };
        match (named.attribute.name, filter) {
            ("displayName", _) => match (&operation.value, operation.kind) {
                (Value::String(name), Kind::Add | Kind::Replace) => change.display_name = Some(name.clone()),
                (_, Kind::Remove) => return Err(Error::bad("mutability", "`displayName` cannot be removed")),
                _ => return Err(Error::value("`displayName` must be a string")),
            },
            ("externalId", _) => match (&operation.value, operation.kind) {
                (Value::String(id), Kind::Add | Kind::Replace) => change.external_id = Some(id.clone()),
                (_, Kind::Remove) | (Value::Null, _) => change.external_id = Some(String::new()),
                _ => return Err(Error::value("`externalId` must be a string")),
            },
            ("members", Some(filter)) => {
                let ids =
                    match filter.equalities().filter(|wanted| wanted.len() == 1).and_then(|mut w| w.remove("value")) {
                        Some(id) => change.known(&id, operation.kind)?,
                        None => {
                            change.depends = true;
                            present.iter().filter(|(_, member)| filter.element(member)).map(|(id, _)| *id).collect()
                        }
                    };
                match operation.kind {
                    Kind::Remove => change.take_out(ids),
                    _ => return Err(Error::bad("mutability", "members can only be added or removed")),
                }
            }
            ("members", None) => match operation.kind {
                Kind::Remove if operation.value.is_null() || operation.value == json!([]) => change.replace(Vec::new()),
                kind => {
                    let ids = change.known(&operation.value, kind)?;
                    match kind {
                        Kind::Add => change.put_in(ids),
                        Kind::Remove => change.take_out(ids),
                        Kind::Replace => change.replace(ids),
                    }
                }
            },
            _ => {}
        }
    }
    Ok(change)
}

impl GroupChange {
    /// The members that a value names. Counts entries whose ID no user can have as unknown.
    fn known(&mut self, value: &Value, kind: Kind) -> Result<Vec<Id>, Error> {
        let MemberIds { ids, unknown, nested } = member_ids(value)?;
        self.unknown += unknown;
        if kind != Kind::Remove && self.nested.is_none() {
            self.nested = nested;
        }
        Ok(ids)
    }

    fn put_in(&mut self, ids: Vec<Id>) {
        for id in ids {
            self.remove.remove(&id);
            self.add.insert(id);
        }
    }

    fn take_out(&mut self, ids: Vec<Id>) {
        for id in ids {
            self.add.remove(&id);
            if let Some(members) = &mut self.members {
                members.remove(&id);
            }
            self.remove.insert(id);
        }
    }

    fn replace(&mut self, ids: Vec<Id>) {
        self.members = Some(ids.into_iter().collect());
        self.add.clear();
        self.remove.clear();
    }
}

#[cfg(test)]
mod tests {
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
    fn members_are_added_and_removed_in_every_dialect() {
        let id = |seq| Id::new(1, seq);
        let change = |operations: Value| {
            let operations = parse(json!({ "Operations": operations }), Resource::Group).unwrap().operations;
            let present = || vec![(id(8), json!({ "value": "1-8", "display": "eve" }))];
            group_change(&operations, present).unwrap()
        };
        let sets = |change: &GroupChange| {
            (
                change.add.iter().map(|id| id.seq).collect::<Vec<_>>(),
                change.remove.iter().map(|id| id.seq).collect::<Vec<_>>(),
            )
        };
        for (operations, add, remove) in [
            (
                json!([{ "op": "add", "path": "members", "value": [{ "value": "1-2" }, { "value": "1-3" }] }]),
                vec![2, 3],
                vec![],
            ),
            (json!([{ "op": "Add", "path": "members", "value": { "value": "1-2" } }]), vec![2], vec![]),
            (json!([{ "op": "add", "value": { "members": [{ "value": "1-2" }] } }]), vec![2], vec![]),
            (json!([{ "op": "remove", "path": "members[value eq \"1-2\"]" }]), vec![], vec![2]),
            (json!([{ "op": "Remove", "path": "members", "value": [{ "value": "1-2" }] }]), vec![], vec![2]),
            (json!([{ "op": "remove", "path": "members[display eq \"Eve\"]" }]), vec![], vec![8]),
            (
                json!([{ "op": "add", "path": "members", "value": [{ "value": "1-2" }] },
                { "op": "remove", "path": "members[value eq \"1-2\"]" }]),
                vec![],
                vec![2],
            ),
            (
                json!([{ "op": "remove", "path": "members[value eq \"1-2\"]" },
                { "op": "add", "path": "members", "value": [{ "value": "1-2" }] }]),
                vec![2],
                vec![],
            ),
        ] {
            let change = change(operations.clone());
            assert_eq!(sets(&change), (add, remove), "{operations}");
            assert_eq!(change.members, None, "{operations}");
        }
        let replaced = change(json!([
            { "op": "add", "path": "members", "value": [{ "value": "1-9" }] },
            { "op": "replace", "path": "members", "value": [{ "value": "1-2" }, { "value": "1-3" }] },
            { "op": "remove", "path": "members[value eq \"1-3\"]" },
            { "op": "replace", "value": { "id": "1-77", "displayName": "new" } },
        ]));
        assert_eq!(replaced.members, Some(BTreeSet::from([id(2)])));
        assert_eq!(sets(&replaced), (vec![], vec![3]));
        assert_eq!(replaced.display_name.as_deref(), Some("new"));
        assert_eq!(change(json!([{ "op": "remove", "path": "members" }])).members, Some(BTreeSet::new()));
        assert!(change(json!([{ "op": "remove", "path": "members[display eq \"Eve\"]" }])).depends);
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
