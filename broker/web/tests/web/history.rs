//! Revisions of the configuration, and what authors are told about their changes.

use serde_json::{Value, json};

use super::*;

async fn apply(server: &Server, request: Value) -> Value {
    server.call("POST", "/api/v1/apply", OWNER, request).await.expect(200)
}

#[tokio::test(flavor = "multi_thread")]
async fn every_change_has_an_author_and_a_reason_and_earlier_configurations_can_be_read() {
    let server = Server::new().await;
    let first = apply(&server, json!({ "objects": objects(), "reason": "first application" })).await;
    let delete = json!({ "deletes": [{ "kind": "Policy", "name": "sales-crm" }], "reason": "nobody uses it" });
    let second = apply(&server, delete).await;
    let list = server.call("GET", "/api/v1/revisions", OWNER, None).await.expect(200);
    let [last, before] = &list["revisions"].as_array().unwrap()[..2] else { panic!("{list}") };
    assert_eq!((&last["revision"], &before["revision"]), (&second["revision"], &first["revision"]));
    assert_eq!((&last["reason"], &last["actor_name"]), (&json!("nobody uses it"), &json!("owner")));
    assert_eq!(last["changed"], json!([{ "kind": "Policy", "name": "sales-crm", "change": "deleted" }]));
    assert_eq!(before["changed"].as_array().unwrap().len(), 5);

    let path = |revision: &Value| format!("/api/v1/objects?revision={revision}&kind=Policy");
    let then = server.call("GET", &path(&first["revision"]), OWNER, None).await.expect(200);
    assert_eq!(then["objects"][0]["Policy"]["name"], "sales-crm");
    assert_eq!(then["revision"], first["revision"]);
    let now = server.call("GET", &path(&second["revision"]), OWNER, None).await.expect(200);
    assert_eq!(now["objects"], json!([]));
    let unknown = server.call("GET", &path(&json!(1_000)), OWNER, None).await.expect(404);
    assert!(unknown["detail"].as_str().unwrap().contains("is not in the retained history"), "{unknown}");
    let long = json!({ "objects": [{ "Zone": { "name": "z.test" } }], "reason": "x".repeat(501) });
    server.call("POST", "/api/v1/apply", OWNER, long).await.expect(422);
}

#[tokio::test(flavor = "multi_thread")]
async fn misspelt_names_and_surprising_effects_are_reported() {
    let server = Server::new().await;
    let scim = server.directory("corp").await;
    server.call("POST", "/scim/v2/Groups", &scim, json!({ "displayName": "Marketing" })).await.expect(201);
    apply(&server, json!({ "objects": objects() })).await;
    let policy = |name: &str, allow: Value| json!({ "Policy": { "name": name, "allow": allow } });
    let wrong = policy("p", json!({ "groups": ["Marketing"], "segments": ["crmm"] }));
    let refused = server.call("POST", "/api/v1/apply", OWNER, json!({ "objects": [wrong] })).await.expect(422);
    assert_eq!(refused["detail"], "Policy `p`: Segment `crmm` not found; did you mean `crm`?");

    let broad = json!({ "Segment": { "name": "all", "hosts": ["*.internal"], "tcp": ["1-65535"], "connector_groups": ["dc"] } });
    let done = apply(&server, json!({ "objects": [broad] })).await;
    let warnings = done["warnings"].as_array().unwrap();
    assert!(warnings.len() == 2 && warnings[0].as_str().unwrap().starts_with("application `crm` takes"), "{done}");
    assert_eq!(warnings[1], "connector group `dc` has no connector yet");
    let objects = json!([
        policy("p", json!({ "groups": ["Marketting"], "segment_groups": ["empty"], "when": { "platform": ["linux"], "attributes": { "departmnt": "Sales" } } })),
        { "SegmentGroup": { "name": "empty" } },
        { "Segment": { "name": "wiki", "hosts": ["wiki.internal"], "tcp": ["443"], "connector_groups": ["dc"] } },
        { "Group": { "name": "on call", "users": ["ann"] } },
    ]);
    let done = apply(&server, json!({ "objects": objects, "dry_run": true })).await;
    assert_eq!(
        done["unresolved"],
        json!([
            { "policy": "", "group": "on call", "kind": "User", "name": "ann", "why": "not_found" },
            { "policy": "p", "kind": "Group", "name": "Marketting", "why": "not_found", "similar": "Marketing" },
        ])
    );
    let warnings: Vec<&str> = done["warnings"].as_array().unwrap().iter().filter_map(Value::as_str).collect();
    assert!(
        warnings[0].starts_with("application `wiki` takes `wiki.internal` from the broader application `all`"),
        "{done}"
    );
    assert!(warnings[0].contains("such as tcp 1, are closed"), "{done}");
    assert!(warnings.iter().any(|warning| warning.ends_with("did you mean `department`?")), "{done}");
    assert!(warnings.contains(&"policy `p` never applies: no application is in `empty`"), "{done}");
}
