//! The brokers' side of `selvedge directory sync`.

use selvedge_broker_web::testing::{OWNER, Server, objects};
use serde_json::{Value, json};

const STATUS: &str = "/api/v1/directories/corp/sync";

struct Synced {
    server: Server,
    token: String,
}

impl Synced {
    async fn new() -> Self {
        let server = Server::new().await;
        let token = server.directory("corp").await;
        Self { server, token }
    }

    async fn post(&self, path: &str, body: Value, status: u16) -> Value {
        self.server.call("POST", &format!("/scim/v2/{path}"), &self.token, body).await.expect(status)
    }

    /// Reports like a process that runs once, and ends unless it has no run.
    async fn report(&self, instance: &str, scope: &str, run: Value) -> Value {
        let report = json!({
            "instance": instance, "host": instance, "source": "ldap", "scope": scope, "interval_s": 3_600,
            "release": !run.is_null(), "last_run": run,
        });
        self.post("Sync", report, 200).await
    }

    async fn confirm(&self, plan: &str, status: u16) {
        self.server.call("POST", &format!("{STATUS}/confirm"), OWNER, json!({ "plan": plan })).await.expect(status);
    }

    async fn health_has(&self, text: &str) -> bool {
        self.server.call("GET", "/api/v1/health", OWNER, None).await.text.contains(text)
    }
}

fn run(outcome: &str, plan: &str) -> Value {
    json!({
        "number": 1, "duration_ms": 5, "outcome": outcome, "message": "the\u{1b}reason", "plan": plan, "users": 1,
        "groups": 0, "changed": 0, "pending": vec!["disable ann"; 60], "pending_count": 60, "warnings": [],
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn later_runs_and_second_instances_are_reported_without_the_log() {
    let synced = Synced::new().await;
    let server = &synced.server;
    assert_eq!(synced.report("a", "one", run("applied", "")).await["scope"], "one");
    let proposed = || server.records().iter().filter(|record| record["action"] == "sync.report").count();
    assert_eq!(proposed(), 2);
    synced.report("b", "one", run("applied", "")).await;
    assert!(!synced.health_has("sync_").await);
    synced.report("c", "one", run("failed", "")).await;
    assert!(synced.health_has("failed: the reason").await);
    assert_eq!(synced.report("d", "one", Value::Null).await["holder"], Value::Null);
    assert_eq!(synced.report("e", "two", Value::Null).await["holder"], "d");
    assert!(synced.health_has("sync_duplicate").await);
    assert_eq!(proposed(), 2);
    let status = server.call("GET", STATUS, OWNER, None).await.expect(200);
    assert_eq!(status["last_run"]["pending"].as_array().unwrap().len(), 50);
    server.call("DELETE", STATUS, OWNER, None).await.expect(200);
    assert!(!synced.health_has("sync_").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_scope_needs_a_confirmation_which_is_used_once() {
    let synced = Synced::new().await;
    synced.report("a", "one", run("applied", "")).await;
    assert_eq!(synced.report("b", "two", run("applied", "")).await["scope"], "one");
    synced.report("c", "two", run("held", "p")).await;
    assert!(synced.health_has("sync_held").await);
    synced.confirm("q", 409).await;
    synced.confirm("p", 200).await;
    assert_eq!(synced.report("d", "two", run("held", "p")).await["confirmed"], "p");
    assert_eq!(synced.report("e", "two", run("held", "q")).await["confirmed"], "");
    synced.confirm("q", 200).await;
    assert_eq!(synced.report("f", "two", run("failed", "")).await["confirmed"], "q");
    let state = synced.report("g", "two", run("applied", "q")).await;
    assert_eq!(state, json!({ "directory": "corp", "holder": null, "scope": "two", "confirmed": "" }));
    synced.confirm("q", 409).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preview_follows_permits_and_denies_and_changes_nothing() {
    let synced = Synced::new().await;
    let server = &synced.server;
    let ann = synced.post("Users", json!({ "userName": "ann", "externalId": "1" }), 201).await["id"].take();
    let sales = json!({ "displayName": "sales", "externalId": "2", "members": [{ "value": ann }] });
    let sales = synced.post("Groups", sales, 201).await["id"].take();
    let sales = json!({ "id": sales, "name": "sales" });
    let temps = synced.post("Groups", json!({ "displayName": "temps", "externalId": "3" }), 201).await["id"].take();
    let deny = json!([{ "Policy": { "name": "no-temps", "cedar": "forbid(principal in Group::\"temps\", action, resource);" } }]);
    for objects in [objects(), deny] {
        server.call("POST", "/api/v1/apply", OWNER, json!({ "objects": objects })).await.expect(200);
    }
    let preview = json!({ "users": [
        { "id": ann, "user_name": "ann", "active": true, "groups": [sales, { "id": temps, "name": "temps" }], "attributes": null },
        { "user_name": "bob", "active": true, "groups": [sales, { "name": "new" }], "attributes": {} },
        { "user_name": "cat", "active": true, "groups": [sales, { "name": "temps (4)", "external_id": "4" }], "attributes": {} },
        { "user_name": "eve", "active": false, "groups": [sales], "attributes": {} },
    ] });
    let expected = json!([
        { "user_name": "ann", "gains": [], "loses": ["crm"] },
        { "user_name": "bob", "gains": ["crm"], "loses": [] },
    ]);
    let review = server.context.limits.reviews.acquire().await.unwrap();
    synced.post("Sync/preview", preview.clone(), 429).await;
    drop(review);
    for _ in 0..2 {
        assert_eq!(synced.post("Sync/preview", preview.clone(), 200).await["users"], expected);
    }
    let other = server.directory("other").await;
    server.call("POST", "/scim/v2/Sync/preview", &other, preview).await.expect(404);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_between_pages_skips_nobody() {
    let synced = Synced::new().await;
    let server = &synced.server;
    let other = server.directory("other").await;
    for name in ["ann", "bob"] {
        server.call("POST", "/scim/v2/Users", &other, json!({ "userName": format!("other-{name}") })).await.expect(201);
        synced.post("Users", json!({ "userName": name }), 201).await;
    }
    let mut after = String::new();
    for name in ["ann", "bob"] {
        let path = format!("/scim/v2/Users?count=1&after={after}");
        let user = server.call("GET", &path, &synced.token, None).await.expect(200)["Resources"][0].take();
        assert_eq!(user["userName"], name);
        after = user["id"].as_str().unwrap().to_owned();
        let deleted = server.call("DELETE", &format!("/scim/v2/Users/{after}"), &synced.token, None).await;
        assert_eq!(deleted.status.as_u16(), 204);
    }
}
