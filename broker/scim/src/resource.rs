//! Converts users and groups to JSON and back.

use selvedge_domain::command::UserFields;
use selvedge_domain::rows::{Group, Members, User};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Id, State};
use serde_json::{Map, Value, json};

use super::attributes::{Attribute, ENTERPRISE, Form, Resource, enterprise};
use super::error::Error;

/// A user as the directory sees it.
pub(super) fn user_json(state: &State, user: &User, base: &str) -> Value {
    let mut object: Map<String, Value> = serde_json::from_str(&user.attributes).unwrap_or_default();
    let mut schemas = vec![Resource::User.schema()];
    if object.contains_key(ENTERPRISE) {
        schemas.push(ENTERPRISE);
    }
    object.insert("schemas".to_owned(), json!(schemas));
    object.insert("id".to_owned(), user.id().to_string().into());
    object.insert("userName".to_owned(), user.user_name.clone().into());
    // Null means that `active` was removed.
    if object.remove("active").is_none() {
        object.insert("active".to_owned(), user.active.into());
    }
    put_text(&mut object, "externalId", &user.external_id);
    put_text(&mut object, "displayName", &user.display_name);
    let group = |group: Group| {
        let id = group.id().to_string();
        json!({ "value": id, "display": group.display_name, "type": "direct", "$ref": format!("{base}/Groups/{id}") })
    };
    let groups: Vec<Value> = own_groups(state, user).map(group).collect();
    if !groups.is_empty() {
        object.insert("groups".to_owned(), groups.into());
    }
    let location = format!("{base}/Users/{}", user.id());
    let tag = user_tag(state, user);
    let mut meta = meta("User", user.created_ms, user.modified_ms, &tag, &location);
    if state.is_held(user.id(), user.vouched_epoch) {
        meta["quarantined"] = true.into();
    }
    object.insert("meta".to_owned(), meta);
    Value::Object(object)
}

/// A group as the directory sees it, with its members only if requested.
pub(super) fn group_json(state: &State, group: &Group, base: &str, with_members: bool) -> Value {
    let mut object = Map::new();
    object.insert("schemas".to_owned(), json!([Resource::Group.schema()]));
    object.insert("id".to_owned(), group.id().to_string().into());
    object.insert("displayName".to_owned(), group.display_name.clone().into());
    put_text(&mut object, "externalId", &group.external_id);
    if with_members {
        let members: Vec<Value> = members(state, group).map(|user| member(&user, base)).collect();
        object.insert("members".to_owned(), members.into());
    }
    let location = format!("{base}/Groups/{}", group.id());
    let tag = group_tag(group);
    object.insert("meta".to_owned(), meta("Group", group.created_ms, group.modified_ms, &tag, &location));
    Value::Object(object)
}

/// The members of a group.
pub(super) fn members<'a>(state: &'a State, group: &Group) -> impl Iterator<Item = User> + use<'a> {
    let chunks: Vec<Members> = state.rows_under::<Members>(&group.number.to_be_bytes()).collect();
    let numbers = chunks.into_iter().flat_map(|chunk| chunk.users);
    numbers.filter_map(|number| state.find::<User>(IndexKey::Number(number)))
}

/// A member of a group, as JSON.
pub(super) fn member(user: &User, base: &str) -> Value {
    let id = user.id().to_string();
    let display = if user.display_name.is_empty() { &user.user_name } else { &user.display_name };
    json!({ "value": id, "display": display, "type": "User", "$ref": format!("{base}/Users/{id}") })
}

fn put_text(object: &mut Map<String, Value>, name: &str, text: &str) {
    if !text.is_empty() {
        object.insert(name.to_owned(), text.into());
    }
}

fn meta(kind: &str, created_ms: u64, modified_ms: u64, tag: &str, location: &str) -> Value {
    json!({
        "resourceType": kind,
        "created": timestamp(created_ms),
        "lastModified": timestamp(modified_ms),
        "version": tag,
        "location": location,
    })
}

/// Groups that the user's directory has pushed.
fn own_groups<'a>(state: &'a State, user: &'a User) -> impl Iterator<Item = Group> + 'a {
    state.groups_of(user).filter(|group| group.directory == user.directory)
}

/// The ETag of a user: covers the user's version and the names of the user's groups.
pub(super) fn user_tag(state: &State, user: &User) -> String {
    let mut groups = own_groups(state, user).map(|group| format!("{} {}\n", group.id(), group.display_name)).peekable();
    if groups.peek().is_none() {
        return format!("W/\"{}\"", user.version);
    }
    let digest = selvedge_domain::sha256(&[groups.collect::<String>().as_bytes()]);
    format!("W/\"{}-{}\"", user.version, hex::encode(&digest[..6]))
}

/// The ETag of a group.
pub(super) fn group_tag(group: &Group) -> String {
    format!("W/\"{}\"", group.version)
}

fn timestamp(ms: u64) -> String {
    let at = i64::try_from(ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok()).unwrap_or_default();
    format!("{at:.3}")
}

/// Parses a user. Ignores what only the server sets (`id`, `meta`, `schemas`, `groups`), passwords, and unknown
/// attributes other than those of other extensions.
///
/// `active_otherwise` applies if `active` is missing; with none, `active` stays unassigned and the user has no access.
///
/// **Errors** `invalidValue`, `invalidSyntax`.
pub(super) fn user_fields(body: Value, active_otherwise: Option<bool>) -> Result<UserFields, Error> {
    let mut object = known(body, Resource::User)?;
    let user_name = take_text(&mut object, "userName")?;
    if user_name.trim().is_empty() {
        return Err(Error::value("`userName` is required"));
    }
    let external_id = take_text(&mut object, "externalId")?;
    let display_name = take_text(&mut object, "displayName")?;
    let active = match object.remove("active") {
        None => active_otherwise.unwrap_or_else(|| {
            object.insert("active".to_owned(), Value::Null);
            false
        }),
        Some(value) => flag(&value).ok_or_else(|| Error::value("`active` must be true or false"))?,
    };
    let attributes = Value::Object(object).to_string();
    Ok(UserFields { user_name, external_id, display_name, active, attributes })
}

/// A parsed group.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct GroupBody {
    /// `displayName`.
    pub display_name: String,
    /// `externalId`, or empty.
    pub external_id: String,
    /// IDs of the members.
    pub members: Vec<Id>,
    /// Number of members with an ID that no user can have.
    pub unknown: usize,
    /// The first member that is declared to be a group.
    pub nested: Option<String>,
}

/// Parses a group.
///
/// **Errors** `invalidValue`, `invalidSyntax`.
pub(super) fn group_fields(body: Value) -> Result<GroupBody, Error> {
    let mut object = known(body, Resource::Group)?;
    let display_name = take_text(&mut object, "displayName")?;
    if display_name.trim().is_empty() {
        return Err(Error::value("`displayName` is required"));
    }
    let external_id = take_text(&mut object, "externalId")?;
    let MemberIds { ids: members, unknown, nested, .. } = member_ids(&object.remove("members").unwrap_or_default())?;
    Ok(GroupBody { display_name, external_id, members, unknown, nested })
}

/// A parsed list of members.
#[derive(Debug, Default)]
pub(super) struct MemberIds {
    /// IDs of the members that are not declared to be groups.
    pub ids: Vec<Id>,
    /// IDs that are marked `"operation": "delete"`, as in SCIM 1.1. They are not among `ids`.
    pub deleted: Vec<Id>,
    /// Number of those with an ID that no user can have.
    pub unknown: usize,
    /// The first member that is declared to be a group.
    pub nested: Option<String>,
}

/// Parses `[{"value": "1-2"}, ...]`. Also accepts a single object and bare strings.
pub(super) fn member_ids(members: &Value) -> Result<MemberIds, Error> {
    let elements = match members {
        Value::Array(elements) => elements.as_slice(),
        Value::Null => &[],
        one => std::slice::from_ref(one),
    };
    let mut parsed = MemberIds::default();
    for element in elements {
        let operation = element.as_object().and_then(|member| field(member, "operation")).and_then(Value::as_str);
        let is_deleted = operation.is_some_and(|operation| operation.eq_ignore_ascii_case("delete"));
        if let Some(group) = declared_group(element) {
            if !is_deleted {
                parsed.nested.get_or_insert_with(|| group.to_owned());
            }
            continue;
        }
        let id = value_of(element).as_str();
        let id = id.ok_or_else(|| Error::value("a member must be an object with a user's ID as `value`"))?;
        match id.parse() {
            Ok(id) if is_deleted => parsed.deleted.push(id),
            Ok(id) => parsed.ids.push(id),
            Err(_) => parsed.unknown += 1,
        }
    }
    Ok(parsed)
}

/// The ID of a member whose `type` or `$ref` says that it is a group.
fn declared_group(member: &Value) -> Option<&str> {
    let text = |name: &str| field(member.as_object()?, name)?.as_str();
    let referenced = text("$ref").and_then(|url| {
        let mut segments = url.trim_end_matches('/').rsplit('/');
        let id = segments.next()?;
        segments.next()?.eq_ignore_ascii_case("Groups").then_some(id)
    });
    let is_group = referenced.is_some() || text("type").is_some_and(|kind| kind.eq_ignore_ascii_case("Group"));
    is_group.then(|| text("value").or(referenced).unwrap_or_default())
}

/// The `value` of an element of a list, or the element itself.
pub(super) fn value_of(element: &Value) -> &Value {
    element.as_object().and_then(|object| field(object, "value")).unwrap_or(element)
}

/// Looks up a field, ignoring the case of its name.
pub(super) fn field<'o>(object: &'o Map<String, Value>, name: &str) -> Option<&'o Value> {
    object.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
}

/// Parses a boolean, or the string that Entra ID sends instead.
pub(super) fn flag(value: &Value) -> Option<bool> {
    match value {
        Value::Bool(flag) => Some(*flag),
        Value::String(text) => text.to_ascii_lowercase().parse().ok(),
        _ => None,
    }
}

/// The attributes in a body under their RFC names, without those that only the server sets.
fn known(body: Value, resource: Resource) -> Result<Map<String, Value>, Error> {
    let Value::Object(object) = body else { return Err(Error::syntax("the body is not a JSON object")) };
    let (mut known, mut older) = (Map::new(), Map::new());
    for (key, value) in object {
        let (key, value) = if key.eq_ignore_ascii_case(ENTERPRISE) && resource == Resource::User {
            let Value::Object(fields) = value else { continue };
            let mut extension = Map::new();
            for (key, value) in fields {
                if let Some(attribute) = enterprise().iter().find(|a| a.name.eq_ignore_ascii_case(&key)) {
                    put(&mut extension, attribute.name.to_owned(), form(attribute, value)?)?;
                }
            }
            (ENTERPRISE.to_owned(), (!extension.is_empty()).then_some(Value::Object(extension)))
        } else if let Some(attribute) = resource.attributes().iter().find(|a| a.name.eq_ignore_ascii_case(&key)) {
            if attribute.read_only {
                continue;
            }
            (attribute.name.to_owned(), form(attribute, value)?)
        } else if let Some(attribute) = enterprise().iter().find(|a| a.name.eq_ignore_ascii_case(&key))
            && resource == Resource::User
        {
            put(&mut older, attribute.name.to_owned(), form(attribute, value)?)?;
            continue;
        } else if key.get(..4).is_some_and(|head| head.eq_ignore_ascii_case("urn:")) && value.is_object() {
            (key, Some(value))
        } else {
            continue;
        };
        put(&mut known, key, value)?;
    }
    // In an older form, attributes of the extension are mixed with the core ones. The extension itself takes
    // precedence.
    if !older.is_empty()
        && let Some(extension) = known.entry(ENTERPRISE).or_insert_with(|| json!({})).as_object_mut()
    {
        for (name, value) in older {
            extension.entry(name).or_insert(value);
        }
    }
    Ok(known)
}

fn put(object: &mut Map<String, Value>, key: String, value: Option<Value>) -> Result<(), Error> {
    let Some(value) = value else { return Ok(()) };
    if object.contains_key(&key) {
        return Err(Error::syntax(format!("duplicate attribute `{key}`")));
    }
    object.insert(key, value);
    Ok(())
}

/// Converts a value to the type of its attribute; none if it is unassigned.
fn form(attribute: &Attribute, value: Value) -> Result<Option<Value>, Error> {
    let wrong = |what: &str| Error::value(format!("`{}` must be {what}", attribute.name));
    match (attribute.form, value) {
        (_, Value::Null) => Ok(None),
        (Form::Text, Value::String(text)) => Ok(Some(text.into())),
        (Form::Text, _) => Err(wrong("a string")),
        (Form::Flag, value) => flag(&value).map(|flag| Some(flag.into())).ok_or_else(|| wrong("true or false")),
        (Form::Complex, Value::Object(fields)) => Ok(subs(attribute, fields).filter(|object| object != &json!({}))),
        // `manager` may be a bare ID, in a list, or an empty string if there is none.
        (Form::Complex, Value::String(text)) if text.is_empty() => Ok(None),
        (Form::Complex, Value::Array(mut elements)) if elements.len() == 1 => form(attribute, elements.remove(0)),
        (Form::Complex, Value::String(text)) if attribute.subs.contains(&"value") => Ok(Some(json!({ "value": text }))),
        (Form::Complex, _) => Err(wrong("an object")),
        (Form::Many, Value::Array(elements)) => {
            let elements = elements.into_iter().filter_map(|element| match element {
                Value::Object(fields) => subs(attribute, fields),
                Value::Null => None,
                other => Some(json!({ "value": other })),
            });
            let mut elements: Vec<_> = elements.collect();
            let primaries = elements.iter_mut().filter(|element| element["primary"] == true);
            // Only one element can be primary: the first.
            primaries.skip(1).filter_map(Value::as_object_mut).for_each(|element| drop(element.remove("primary")));
            Ok((!elements.is_empty()).then_some(elements.into()))
        }
        (Form::Many, Value::Object(fields)) => Ok(subs(attribute, fields).map(|one| json!([one]))),
        (Form::Many, _) => Err(wrong("a list")),
    }
}

/// Sub-attributes under their RFC names.
fn subs(attribute: &Attribute, fields: Map<String, Value>) -> Option<Value> {
    let mut object = Map::new();
    for (key, value) in fields {
        let Some(name) = attribute.sub(&key).filter(|_| !value.is_null()) else { continue };
        let value = if name == "primary" { flag(&value).map_or(value, Value::Bool) } else { value };
        object.insert(name.to_owned(), value);
    }
    Some(Value::Object(object))
}

fn take_text(object: &mut Map<String, Value>, name: &str) -> Result<String, Error> {
    match object.remove(name) {
        None => Ok(String::new()),
        Some(Value::String(text)) => Ok(text),
        Some(_) => Err(Error::value(format!("`{name}` must be a string"))),
    }
}

/// Which attributes a response contains.
#[derive(Clone, Debug, Default)]
pub(super) struct Projection {
    only: Option<Vec<String>>,
    without: Vec<String>,
}

impl Projection {
    /// Parses the parameters `attributes` and `excludedAttributes`.
    pub fn new(only: Option<&str>, without: Option<&str>) -> Self {
        let names = |text: &str| -> Vec<String> {
            text.split(',').map(|name| name.trim().to_lowercase()).filter(|name| !name.is_empty()).collect()
        };
        Self {
            only: only.map(names).filter(|names| !names.is_empty()),
            without: without.map(names).unwrap_or_default(),
        }
    }

    /// Returns true if the client chose the attributes.
    pub fn is_asked_for(&self) -> bool {
        self.only.is_some() || !self.without.is_empty()
    }

    /// How much of an attribute the response contains. `id` and `schemas` are always included.
    pub fn of(&self, attribute: &str, kind: Resource) -> Take {
        if matches!(attribute, "id" | "schemas") {
            return Take::Whole;
        }
        let attribute = attribute.to_lowercase();
        let parts = |names: &[String]| -> Vec<Option<String>> {
            names.iter().filter_map(|name| part_of(name, &attribute, kind)).collect()
        };
        match &self.only {
            Some(only) => match parts(only) {
                parts if parts.is_empty() => Take::Nothing,
                parts => parts.into_iter().collect::<Option<_>>().map_or(Take::Whole, Take::Only),
            },
            None => match parts(&self.without) {
                parts if parts.is_empty() => Take::Whole,
                parts => parts.into_iter().collect::<Option<_>>().map_or(Take::Nothing, Take::Without),
            },
        }
    }

    /// Removes everything that the client did not ask for.
    pub fn project(&self, resource: Value, kind: Resource) -> Value {
        let Value::Object(object) = resource else { return resource };
        let kept = object.into_iter().filter_map(|(key, value)| {
            let value = self.of(&key, kind).apply(value)?;
            Some((key, value))
        });
        Value::Object(kept.collect())
    }
}

/// How much of an attribute a response contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Take {
    /// All of it.
    Whole,
    /// None of it.
    Nothing,
    /// Only these parts.
    Only(Vec<String>),
    /// All but these parts.
    Without(Vec<String>),
}

impl Take {
    /// Applies the selection to a value.
    pub fn apply(&self, value: Value) -> Option<Value> {
        match self {
            Self::Whole => Some(value),
            Self::Nothing => None,
            Self::Only(parts) => Some(filter_subs(value, &|sub| parts.contains(&sub.to_lowercase()))),
            Self::Without(parts) => Some(filter_subs(value, &|sub| !parts.contains(&sub.to_lowercase()))),
        }
    }
}

/// The part of the attribute `key` that `name` selects, such as `givenName`; `Some(None)` is the whole attribute.
fn part_of(name: &str, key: &str, kind: Resource) -> Option<Option<String>> {
    let schema = format!("{}:", kind.schema().to_lowercase());
    let name = name.strip_prefix(&schema).unwrap_or(name);
    if name == key {
        return Some(None);
    }
    let rest = name.strip_prefix(key)?;
    let part = rest.strip_prefix(['.', ':'])?;
    Some(Some(top(part).to_owned()))
}

fn top(name: &str) -> &str {
    if name.starts_with("urn:") { name } else { name.split('.').next().unwrap_or(name) }
}

fn filter_subs(value: Value, keep: &impl Fn(&str) -> bool) -> Value {
    match value {
        Value::Object(object) => Value::Object(object.into_iter().filter(|(key, _)| keep(key)).collect()),
        Value::Array(elements) => elements.into_iter().map(|element| filter_subs(element, keep)).collect(),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_that_only_the_server_sets_are_ignored() {
        let fields = user_fields(
            json!({
                "schemas": ["urn:evil"], "id": "9-9", "meta": { "version": "W/\"99\"" }, "groups": [{ "value": "1-1" }],
                "password": "secret", "isAdmin": true, "USERNAME": "anna", "Active": "False",
                "Emails": [{ "Value": "a@b", "Primary": "True", "evil": 1 }], "name": { "givenname": "Anna" },
                "title": null, ENTERPRISE: { "Department": "R&D", "manager": "1-4" },
            }),
            Some(true),
        )
        .unwrap();
        assert_eq!((fields.user_name.as_str(), fields.active), ("anna", false));
        let attributes: Value = serde_json::from_str(&fields.attributes).unwrap();
        assert_eq!(
            attributes,
            json!({
                "emails": [{ "value": "a@b", "primary": true }], "name": { "givenName": "Anna" },
                ENTERPRISE: { "department": "R&D", "manager": { "value": "1-4" } },
            })
        );
    }

    #[test]
    fn a_user_from_a_onelogin_template_with_empty_fields_is_accepted() {
        let body = json!({
            "id": null, "userName": "anna", "active": false, "title": "",
            "emails": { "value": "a@b", "type": "work", "primary": true },
            ENTERPRISE: { "department": "", "manager": { "managerId": "", "displayName": " " } },
        });
        let fields = user_fields(body, Some(true)).unwrap();
        assert!(!fields.active);
        let attributes: Value = serde_json::from_str(&fields.attributes).unwrap();
        assert_eq!(attributes["emails"][0]["value"], "a@b");
    }

    #[test]
    fn bodies_of_the_wrong_shape_are_refused() {
        for (body, scim_type) in [
            (json!([]), "invalidSyntax"),
            (json!({}), "invalidValue"),
            (json!({ "userName": 7 }), "invalidValue"),
            (json!({ "userName": "" }), "invalidValue"),
            (json!({ "userName": "a", "active": "maybe" }), "invalidValue"),
            (json!({ "userName": "a", "active": 1 }), "invalidValue"),
            (json!({ "userName": "a", "emails": "x" }), "invalidValue"),
            (json!({ "userName": "a", "USERNAME": "b" }), "invalidSyntax"),
        ] {
            assert_eq!(user_fields(body.clone(), Some(true)).unwrap_err().scim_type, Some(scim_type), "{body}");
        }
        let unknown = group_fields(json!({ "displayName": "x", "members": [{ "value": "nobody" }, "1-2"] })).unwrap();
        assert_eq!((unknown.members, unknown.unknown), (vec![Id::new(1, 2)], 1));
        assert!(group_fields(json!({ "displayName": "x", "members": [{}] })).is_err());
    }

    #[test]
    fn a_response_has_the_attributes_that_were_requested() {
        let resource = json!({
            "schemas": [], "id": "1-1", "userName": "a", "name": { "givenName": "A", "familyName": "B" },
            "emails": [{ "value": "x", "type": "work" }], "meta": {}, ENTERPRISE: { "department": "d" },
        });
        let project = |only, without| Projection::new(only, without).project(resource.clone(), Resource::User);
        assert_eq!(project(Some("userName"), None), json!({ "schemas": [], "id": "1-1", "userName": "a" }));
        assert_eq!(
            project(Some("USERNAME, name.givenName, emails.value"), None),
            json!({ "schemas": [], "id": "1-1", "userName": "a", "name": { "givenName": "A" }, "emails": [{ "value": "x" }] })
        );
        assert_eq!(
            project(Some("urn:ietf:params:scim:schemas:extension:enterprise:2.0:User:department"), None)[ENTERPRISE],
            json!({ "department": "d" })
        );
        let without = project(None, Some("emails,name.familyName,id"));
        assert_eq!(without["id"], "1-1");
        assert_eq!(without["name"], json!({ "givenName": "A" }));
        assert!(without.get("emails").is_none() && without.get("userName").is_some());
        let members = |only, without| Projection::new(only, without).of("members", Resource::Group);
        assert_eq!(members(None, Some("members")), Take::Nothing);
        assert_eq!(members(Some("displayName"), None), Take::Nothing);
        assert_eq!(members(Some("members.value"), None), Take::Only(vec!["value".to_owned()]));
    }
}
