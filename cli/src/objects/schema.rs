//! JSON Schema of configuration files, with which editors complete and check them.

use selvedge_domain::document::KINDS;
use selvedge_domain::spec::Object;
use serde_json::{Map, Value, json};
use utoipa::ToSchema as _;

/// A schema for one YAML document.
pub fn json_schema() -> Value {
    let mut parts = Vec::new();
    Object::schemas(&mut parts);
    let parts = parts.into_iter().filter_map(|(name, schema)| Some((name, serde_json::to_value(schema).ok()?)));
    let mut definitions: Map<String, Value> = parts.collect();
    // Only files can say where a text is.
    let elsewhere = |what: &str| json!({ "description": format!("{what}, or where it is: `{{file: PATH}}` or `{{env: NAME}}`."), "type": ["string", "object"] });
    definitions.insert("SecretText".to_owned(), elsewhere("The secret"));
    if let Some(directory) = definitions.get_mut("Directory") {
        directory["properties"]["saml_metadata"] = elsewhere("The metadata of the SAML identity provider, its URL");
    }
    // Well-known regions need no coordinates.
    if let Some(region) = definitions.get_mut("Region") {
        region["required"] = json!(["name"]);
    }
    let kinds = KINDS.map(|kind| format!("{kind:?}"));
    for kind in &kinds {
        let Some(definition) = definitions.get_mut(kind) else { continue };
        definition["properties"]["kind"] = json!({ "const": kind });
        if let Some(required) = definition["required"].as_array_mut() {
            required.push("kind".into());
        }
    }
    let one = |kind: &String| json!({ "if": { "required": ["kind"], "properties": { "kind": { "const": kind } } }, "then": { "$ref": format!("#/$defs/{kind}") } });
    let mut schema = json!({
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "A configuration object of Selvedge",
        "type": "object",
        "required": ["kind", "name"],
        "properties": { "kind": { "enum": kinds } },
        "allOf": kinds.iter().map(one).collect::<Vec<_>>(),
        "$defs": definitions,
    });
    relocate(&mut schema);
    schema
}

/// References lead to where an OpenAPI document has its schemas.
fn relocate(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            if let Some(Value::String(reference)) = fields.get_mut("$ref") {
                *reference = reference.replace("#/components/schemas/", "#/$defs/");
            }
            fields.values_mut().for_each(relocate);
        }
        Value::Array(items) => items.iter_mut().for_each(relocate),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_has_its_fields_and_every_reference_leads_somewhere() {
        fn references<'a>(value: &'a Value, found: &mut Vec<&'a str>) {
            match value {
                Value::Object(fields) => {
                    found.extend(fields.get("$ref").and_then(Value::as_str));
                    fields.values().for_each(|field| references(field, found));
                }
                Value::Array(items) => items.iter().for_each(|item| references(item, found)),
                _ => {}
            }
        }
        let schema = json_schema();
        let mut found = Vec::new();
        references(&schema, &mut found);
        assert!(found.len() > 20);
        for reference in found {
            assert!(schema.pointer(&reference[1..]).is_some(), "{reference}");
        }
        for kind in KINDS {
            let definition = &schema["$defs"][format!("{kind:?}")];
            assert!(definition["properties"]["name"].is_object(), "{kind:?}: {definition}");
            assert_eq!(definition["additionalProperties"], false, "{kind:?}");
        }
    }
}
