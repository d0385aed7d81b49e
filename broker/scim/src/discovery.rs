//! Describes what this SCIM server supports.
//!
//! **Source** RFC 7643, sections 5 to 7.

use serde_json::{Value, json};

use super::attributes::{Attribute, ENTERPRISE, Form, GROUP, Resource, USER, enterprise};
use super::patch::{OPERATIONS_MAX, USER_BYTES_MAX};
use super::{COUNT_MAX, list};

/// `ServiceProviderConfig`.
pub(super) fn config(base: &str) -> Value {
    json!({
        "schemas": ["urn:ietf:params:scim:schemas:core:2.0:ServiceProviderConfig"],
        "patch": { "supported": true },
        // SCIM has no field for the limits of a PATCH. authentik uses `maxOperations`, and reads 0 as unlimited.
        "bulk": { "supported": false, "maxOperations": OPERATIONS_MAX, "maxPayloadSize": USER_BYTES_MAX },
        "filter": { "supported": true, "maxResults": COUNT_MAX },
        "changePassword": { "supported": false },
        "sort": { "supported": false },
        "etag": { "supported": true },
        "authenticationSchemes": [{
            "type": "oauthbearertoken", "name": "Bearer token", "primary": true,
            "description": "The directory's SCIM token, shown once when the directory was created",
        }],
        "meta": { "resourceType": "ServiceProviderConfig", "location": format!("{base}/ServiceProviderConfig") },
    })
}

/// All resource types.
pub(super) fn resource_types(base: &str) -> Value {
    list(["User", "Group"].map(|id| resource_type(id, base).unwrap_or_default()).to_vec(), 2, 1)
}

/// One resource type.
pub(super) fn resource_type(id: &str, base: &str) -> Option<Value> {
    let (endpoint, schema, extensions) = match id {
        "User" => ("/Users", USER, json!([{ "schema": ENTERPRISE, "required": false }])),
        "Group" => ("/Groups", GROUP, json!([])),
        _ => return None,
    };
    Some(json!({
        "schemas": ["urn:ietf:params:scim:schemas:core:2.0:ResourceType"],
        "id": id, "name": id, "endpoint": endpoint, "schema": schema, "schemaExtensions": extensions,
        "meta": { "resourceType": "ResourceType", "location": format!("{base}/ResourceTypes/{id}") },
    }))
}

/// All schemas.
pub(super) fn schemas(base: &str) -> Value {
    let all = [USER, GROUP, ENTERPRISE].map(|id| schema(id, base).unwrap_or_default());
    list(all.to_vec(), 3, 1)
}

/// One schema.
pub(super) fn schema(id: &str, base: &str) -> Option<Value> {
    let (id, name, attributes) = [
        (USER, "User", Resource::User.attributes()),
        (GROUP, "Group", Resource::Group.attributes()),
        (ENTERPRISE, "EnterpriseUser", enterprise()),
    ]
    .into_iter()
    .find(|(known, ..)| known.eq_ignore_ascii_case(id))?;
    let required =
        |attribute: &Attribute| matches!((name, attribute.name), ("User", "userName") | ("Group", "displayName"));
    // Common attributes belong to no schema.
    let own = attributes.iter().filter(|attribute| !matches!(attribute.name, "id" | "externalId" | "meta" | "schemas"));
    Some(json!({
        "schemas": ["urn:ietf:params:scim:schemas:core:2.0:Schema"],
        "id": id, "name": name, "description": name,
        "attributes": own.map(|attribute| described(attribute, required(attribute))).collect::<Vec<_>>(),
        "meta": { "resourceType": "Schema", "location": format!("{base}/Schemas/{id}") },
    }))
}

fn described(attribute: &Attribute, required: bool) -> Value {
    let mutability = if attribute.read_only { "readOnly" } else { "readWrite" };
    let mut described = json!({
        "name": attribute.name,
        "type": match attribute.form {
            Form::Text => "string",
            Form::Flag => "boolean",
            Form::Complex | Form::Many => "complex",
        },
        "multiValued": attribute.form == Form::Many,
        "description": attribute.name,
        "required": required,
        "caseExact": attribute.case_exact,
        "mutability": mutability,
        "returned": "default",
        "uniqueness": if attribute.name == "userName" || (required && attribute.name == "displayName") { "server" } else { "none" },
    });
    refer(&mut described, attribute.name, "");
    if !attribute.subs.is_empty() {
        described["subAttributes"] = attribute.subs.iter().map(|name| sub(attribute, name)).collect();
    }
    described
}

fn sub(attribute: &Attribute, name: &str) -> Value {
    let mutability = match (attribute.name, name) {
        _ if attribute.read_only => "readOnly",
        // Members are added and removed, never changed.
        ("members", "display") => "readOnly",
        ("members", _) => "immutable",
        _ => "readWrite",
    };
    let mut described = json!({
        "name": name,
        "type": if name == "primary" { "boolean" } else { "string" },
        "multiValued": false, "description": name, "required": false, "caseExact": false,
        "mutability": mutability, "returned": "default", "uniqueness": "none",
    });
    if (attribute.name, name) == ("members", "type") {
        described["canonicalValues"] = json!(["User"]);
    }
    refer(&mut described, attribute.name, name);
    described
}

/// The type of resource that an attribute refers to, if any.
fn refer(described: &mut Value, attribute: &str, sub: &str) {
    let to = match (attribute, sub) {
        ("members" | "manager", "$ref") => "User",
        ("groups", "$ref") => "Group",
        ("profileUrl", "") | ("photos", "value") => "external",
        (_, "$ref") => "uri",
        _ => return,
    };
    described["type"] = "reference".into();
    described["referenceTypes"] = json!([to]);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::patch;

    #[test]
    fn a_patch_may_have_the_advertised_number_of_operations() {
        let advertised = usize::try_from(config("")["bulk"]["maxOperations"].as_u64().unwrap()).unwrap();
        let parse = |count: usize, resource: Resource| {
            let operations = vec![json!({ "op": "replace", "path": "displayName", "value": "x" }); count];
            patch::parse(json!({ "Operations": operations }), resource)
        };
        assert!(parse(advertised, Resource::User).is_ok());
        assert!(parse(advertised, Resource::Group).is_ok());
        assert!(parse(advertised + 1, Resource::User).is_err());
    }
}
