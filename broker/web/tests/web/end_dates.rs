//! End dates of users and memberships.

use selvedge_broker_web::testing::{OWNER, Server};
use serde_json::{Value, json};

async fn post(server: &Server, path: &str, body: Value, status: u16) -> Value {
    server.call("POST", &format!("/api/v1/{path}"), OWNER, body).await.expect(status)
}

async fn get(server: &Server, path: &str) -> Value {
    server.call("GET", &format!("/api/v1/{path}"), OWNER, None).await.expect(200)
}

#[tokio::test(flavor = "multi_thread")]
async fn end_dates_are_imported_exported_and_survive_get_and_apply() {
    let server = Server::new().await;
    let list = |date: &str| json!({ "list": format!("User name,Groups,End date\nann,temps,{date}\nbob,,") });
    for wrong in ["03/04/2090", "2001-01-01"] {
        let refused = post(&server, "users/import", list(wrong), 422).await;
        assert!(refused.to_string().contains("line 2"), "{refused}");
    }
    post(&server, "users/import", list("2090-03-31"), 200).await;
    let mut bob = json!({ "user": "bob", "group": "temps", "expires": "2089-12-31" });
    post(&server, "users/end-date", bob.clone(), 409).await;
    bob["add"] = true.into();
    post(&server, "users/end-date", bob, 200).await;
    let again = post(&server, "users/groups", json!({ "user": "bob", "add": ["temps"] }), 200).await;
    assert!(again["notes"].to_string().contains("until 2090-01-01"), "{again}");
    let objects = get(&server, "objects?kind=Group").await["objects"].take();
    assert_eq!(objects[0]["Group"]["expires"], json!({ "bob": "2090-01-01T00:00:00Z" }));
    assert_eq!(post(&server, "apply", json!({ "objects": objects }), 200).await["changed"], json!([]));
    let dates = get(&server, "end-dates").await["end_dates"].take();
    assert_eq!([&dates[0]["kind"], &dates[1]["kind"]], ["membership", "user"]);
    let export = post(&server, "users/export", json!({}), 200).await;
    assert_eq!(export["users"][0]["expires_ms"], dates[1]["expires_ms"]);
}
