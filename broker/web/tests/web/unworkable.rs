//! Rules that cannot work are refused, unless they are stored already.

use selvedge_broker_web::testing::{OWNER, Server, objects};
use selvedge_domain::testing;
use serde_json::{Value, json};

async fn apply(server: &Server, query: &str, request: Value, status: u16) -> Value {
    server.call("POST", &format!("/api/v1/apply{query}"), OWNER, request).await.expect(status)
}

async fn get(server: &Server, path: &str) -> Value {
    server.call("GET", &format!("/api/v1/{path}"), OWNER, None).await.expect(200)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deny_of_an_unknown_group_is_refused_unless_it_waits_for_it() {
    let server = Server::new().await;
    apply(&server, "", json!({ "objects": [{ "Group": { "name": "contractors" } }] }), 200).await;
    let mut deny = json!({ "objects": [{ "Policy": { "name": "no", "deny": { "groups": ["contracters"] } } }] });
    let refused = apply(&server, "", deny.clone(), 422).await;
    assert!(refused["detail"].as_str().unwrap().contains("did you mean `contractors`?"), "{refused}");

    deny["objects"][0]["Policy"]["waits_for"] = json!(["contracters"]);
    apply(&server, "", deny, 200).await;
    let export = get(&server, "objects?kind=Policy").await;
    assert_eq!(export["objects"][0]["Policy"]["waits_for"], json!(["contracters"]));
    let again = json!({ "objects": export["objects"] });
    assert_eq!(apply(&server, "", again.clone(), 200).await["changed"], json!([]));
    apply(&server, "", json!({ "deletes": [{ "kind": "Policy", "name": "no" }] }), 200).await;
    apply(&server, "", again, 200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stored_rule_that_cannot_work_is_a_finding_and_can_be_applied_again() {
    let server = Server::new().await;
    apply(&server, "", json!({ "objects": objects() }), 200).await;
    let file = "{kind: Policy, name: no-root, deny: {segments: [crm], accounts: [root]}}";
    let new = json!({ "objects": [testing::objects(file)[0].object] });
    let refused = apply(&server, "", new.clone(), 422).await;
    assert!(refused["detail"].as_str().unwrap().contains("has no `credential`"), "{refused}");

    let revision = get(&server, "objects").await["revision"].take();
    apply(&server, &format!("?restores={revision}"), new, 200).await;
    let export = json!({ "objects": get(&server, "objects?kind=Policy").await["objects"] });
    assert_eq!(apply(&server, "", export, 200).await["changed"], json!([]));
    let health = get(&server, "health").await;
    assert!(health["findings"].as_array().unwrap().iter().any(|one| one["kind"] == "object_invalid"), "{health}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deny_of_egress_to_a_private_application_is_refused() {
    let server = Server::new().await;
    apply(&server, "", json!({ "objects": objects() }), 200).await;
    let file = "{kind: Policy, name: no-crm, deny: {action: egress, segments: [crm]}}";
    let refused = apply(&server, "", json!({ "objects": [testing::objects(file)[0].object] }), 422).await;
    assert!(refused["detail"].as_str().unwrap().contains("`crm` is not on the internet"), "{refused}");
}
