//! What becomes of a directory's requests that fail.

use selvedge_broker_web::testing::{OWNER, Server};
use serde_json::{Value, json};

const DIRECTORY: &str = "/api/v1/directories/corp";

async fn status(server: &Server) -> Value {
    server.call("GET", "/api/v1/directories", OWNER, None).await.expect(200)["directories"][0]["provisioning"].take()
}

async fn failed(server: &Server) -> Vec<String> {
    let failures = status(server).await["failures"].take();
    failures.as_array().unwrap().iter().map(|failure| failure["request"].as_str().unwrap().to_owned()).collect()
}

async fn findings(server: &Server) -> Vec<String> {
    let health = server.call("GET", "/api/v1/health", OWNER, None).await.json();
    let kinds =
        health["findings"].as_array().unwrap().iter().map(|finding| finding["kind"].as_str().unwrap().to_owned());
    kinds.filter(|kind| kind.starts_with("directory_")).collect()
}

async fn create(server: &Server, token: &str, kind: &str, body: Value) -> String {
    let created = server.call("POST", &format!("/scim/v2/{kind}"), token, body).await.expect(201);
    format!("/scim/v2/{kind}/{}", created["id"].as_str().unwrap())
}

fn set_active(value: impl Into<Value>) -> Value {
    json!({ "Operations": [{ "op": "replace", "path": "active", "value": value.into() }] })
}

#[tokio::test(flavor = "multi_thread")]
async fn every_failed_write_is_listed_and_recorded_with_the_reason_that_the_directory_got() {
    let server = Server::new().await;
    let token = server.directory("corp").await;
    let ann = create(&server, &token, "Users", json!({ "userName": "ann" })).await;
    let staff = create(&server, &token, "Groups", json!({ "displayName": "staff" })).await;
    let last_write = status(&server).await["last_write_ms"].take();
    let nested = json!({ "displayName": "outer", "members": [{ "value": "x", "type": "Group" }] });
    let requests = [
        ("PATCH", ann.as_str(), set_active("no"), "change user `ann`"),
        ("POST", "/scim/v2/Users", json!({ "userName": "ANN" }), "create user `ANN`"),
        ("POST", "/scim/v2/Users", json!({ "userName": "bob", "emails": 7 }), "create user `bob`"),
        ("POST", "/scim/v2/Users", json!([]), "create a user"),
        ("PATCH", "/scim/v2/Users/9-9", set_active(false), "disable user 9-9"),
        ("DELETE", "/scim/v2/Users/nobody", Value::Null, "delete user `nobody`"),
        ("POST", "/scim/v2/Groups", nested, "create group `outer`"),
        ("PATCH", staff.as_str(), json!({}), "change group `staff`"),
    ];
    for (method, path, body, request) in &requests {
        let answer = server.call(method, path, &token, body.clone()).await.json();
        let listed = status(&server).await["last_failure"].take();
        assert_eq!((&listed["request"], &listed["reason"]), (&json!(request), &answer["detail"]));
        assert_eq!(server.records().last().unwrap()["reason"], answer["detail"]);
    }
    server.call("GET", "/scim/v2/Users/9-9", &token, None).await.expect(404);
    assert_eq!(failed(&server).await, requests.map(|request| request.3));
    assert_eq!(status(&server).await["last_write_ms"], last_write);
    assert_eq!(findings(&server).await, ["directory_writes_failed"]);

    server.call("PATCH", &ann, &token, set_active(false)).await.expect(200);
    assert_eq!(failed(&server).await[..2], ["create user `bob`", "create a user"]);
    server.call("POST", &format!("{DIRECTORY}/dismiss"), OWNER, json!({})).await.expect(200);
    assert_eq!(findings(&server).await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_token_is_a_finding_until_the_new_one_is_used_and_its_leavers_until_they_are_repeated() {
    let server = Server::new().await;
    let first = server.directory("corp").await;
    let ann = create(&server, &first, "Users", json!({ "userName": "ann" })).await;
    server.directory("corp").await;
    let third = server.directory("corp").await;
    server.call("GET", &ann, &first, None).await.expect(401);
    assert_eq!(findings(&server).await, ["directory_token_rejected"]);
    server.call("DELETE", &ann, &first, None).await.expect(401);
    server.call("GET", &ann, &third, None).await.expect(200);
    assert_eq!(failed(&server).await, ["delete user `ann`"]);
    server.call("DELETE", &ann, &third, None).await.expect(204);
    assert_eq!(findings(&server).await, [""; 0]);

    server.call("DELETE", &format!("{DIRECTORY}/token"), OWNER, None).await.expect(200);
    server.call("GET", "/scim/v2/Users", &third, None).await.expect(401);
    server.call("PUT", &format!("{DIRECTORY}/silence-limit"), OWNER, json!({ "limit_s": 60 })).await.expect(409);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_that_is_taken_does_not_keep_a_member_in_a_group() {
    let server = Server::new().await;
    let token = server.directory("corp").await;
    let ann = create(&server, &token, "Users", json!({ "userName": "ann" })).await;
    let members = json!([{ "value": ann.rsplit('/').next() }]);
    let staff = create(&server, &token, "Groups", json!({ "displayName": "staff", "members": members })).await;
    create(&server, &token, "Groups", json!({ "displayName": "taken" })).await;
    server.call("PUT", &staff, &token, json!({ "displayName": "taken", "members": [] })).await.expect(409);
    assert_eq!(server.call("GET", &staff, &token, None).await.expect(200)["members"], json!([]));
    assert_eq!(failed(&server).await, ["change group `staff`"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn other_writes_do_not_hide_a_leaver_or_a_removal_that_was_refused_unread() {
    let server = Server::new().await;
    let old = server.directory("corp").await;
    let ann = create(&server, &old, "Users", json!({ "userName": "ann" })).await;
    let members = json!([{ "value": ann.rsplit('/').next() }]);
    let staff = create(&server, &old, "Groups", json!({ "displayName": "staff", "members": members })).await;
    let token = server.directory("corp").await;
    let leaves = json!({ "displayName": "staff", "members": [] });
    server.call("PATCH", &ann, &old, set_active(false)).await.expect(401);
    server.call("PUT", &staff, &old, leaves.clone()).await.expect(401);
    let renames = json!({ "Operations": [{ "op": "replace", "path": "displayName", "value": "Other" }] });
    server.call("PATCH", &ann, &token, renames.clone()).await.expect(200);
    server.call("PATCH", &staff, &token, renames).await.expect(204);
    let failures = status(&server).await["failures"].take();
    let consequences = Vec::from_iter(failures.as_array().unwrap().iter().map(|failure| &failure["consequence"]));
    assert_eq!(consequences, ["the user still has access", "not removed: `ann`"]);

    server.call("PUT", &staff, &token, leaves).await.expect(200);
    server.call("DELETE", &ann, &token, None).await.expect(204);
    server.call("DELETE", &ann, &token, None).await.expect(404);
    assert_eq!(findings(&server).await, [""; 0], "a repeated deletion has nothing left to do");
}
