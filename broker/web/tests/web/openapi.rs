//! The OpenAPI document.

use std::collections::{BTreeMap, BTreeSet};

use selvedge_broker_web::api;
use selvedge_broker_web::openapi::{document, event_schemas};

/// The check with schemathesis has no agent, and so no flows.
#[test]
fn a_recorded_flow_may_contain_lists_and_numbers() {
    let document = serde_json::to_value(document()).unwrap();
    let flow = &document["components"]["schemas"]["RecordedFlows"]["properties"]["flows"]["items"];
    assert_eq!(flow, &serde_json::json!({ "type": "array", "items": {} }));
}

#[test]
fn every_operation_and_schema_has_its_own_name_and_every_error_its_media_type() {
    let document = serde_json::to_value(document()).unwrap();
    let mut names = BTreeSet::new();
    for (path, item) in document["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            let name = operation["operationId"].as_str().unwrap();
            assert!(names.insert(name), "{method} {path}: another operation is also called `{name}`");
            for (status, response) in operation["responses"].as_object().unwrap() {
                assert!(response["description"].is_string(), "{method} {path} {status}");
                let types = response["content"].as_object().into_iter().flat_map(|content| content.keys());
                let is_right =
                    |media_type: &String| (media_type == "application/problem+json") != status.starts_with('2');
                assert!(types.clone().all(is_right), "{method} {path} {status}: {:?}", types.collect::<Vec<_>>());
            }
        }
    }
    let mut schemas = BTreeMap::new();
    for (name, schema) in api::routes().into_iter().flat_map(|described| described.schemas).chain(event_schemas()) {
        let schema = serde_json::to_value(schema).unwrap();
        assert_eq!(
            schemas.entry(name.clone()).or_insert_with(|| schema.clone()),
            &schema,
            "two types are called `{name}`"
        );
    }
}
