//! The list of machines and their versions, and the settings of update groups.

use selvedge_broker_web::testing::{OWNER, Server, objects};
use selvedge_proto::relay::BrokerUpdate;
use serde_json::{Value, json};

/// A cluster with three offline connectors, two of which share a name.
async fn server() -> Server {
    let server = Server::new().await;
    let own = BrokerUpdate { build: selvedge_types::version().to_owned(), ..BrokerUpdate::default() };
    *server.context.jobs.release_status.update.lock() = Some(own);
    server.call("POST", "/api/v1/apply", OWNER, json!({ "objects": objects() })).await.expect(200);
    for name in ["dc-1", "twin", "twin"] {
        let secret = server.key(json!({ "kind": "connector", "name": name, "target": "dc" })).await;
        let body = json!({ "kind": "connector", "secret": secret, "name": name, "csr": super::csr() });
        server.call("POST", "/enrol/v1", "", body).await.expect(201);
    }
    server
}

async fn status(server: &Server, query: &str) -> Value {
    server.call("GET", &format!("/api/v1/updates?{query}"), OWNER, None).await.expect(200)
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_and_filters_list_each_machine_once_and_keep_the_totals() {
    let server = server().await;
    let all = status(&server, "").await;
    assert_eq!(all["machines"][0]["group"], "brokers");
    assert_eq!(all["machines"][1]["state"], "offline");
    let mut query = "limit=1".to_owned();
    for index in 0..4 {
        let page = status(&server, &query).await;
        assert_eq!(page["machines"], json!([all["machines"][index]]));
        assert_eq!(page["groups"], all["groups"]);
        assert_eq!(page["next"].is_null(), index == 3);
        query = format!("limit=1&after={}", page["next"].as_str().unwrap_or(""));
    }
    for (query, count) in [("find=TWIN", 2), ("group=brokers,clients", 1), ("group=connectors&outdated=true", 3)] {
        assert_eq!(status(&server, query).await["machines"].as_array().unwrap().len(), count, "{query}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn canaries_are_shown_as_they_can_be_entered_and_outlast_other_changes() {
    let server = server().await;
    let twin = status(&server, "find=twin").await["machines"][0]["id"].clone();
    for body in [
        json!({ "group": "connectors/dc", "canaries": ["dc-1", twin] }),
        json!({ "group": "connectors", "window": "02:00-04:00" }),
    ] {
        server.call("POST", "/api/v1/updates/settings", OWNER, body).await.expect(200);
        assert_eq!(status(&server, "group=connectors").await["groups"][0]["canaries"], json!(["dc-1", twin]));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_request_gives_the_reason_and_sets_no_target() {
    let server = server().await;
    for (route, body, reason) in [
        ("settings", json!({ "group": "connectors", "canaries": ["twin"] }), "use one of the IDs"),
        ("settings", json!({ "group": "clients", "canaries": ["dc-1"] }), "not found in clients"),
        ("pause", json!({ "groups": ["gateways"] }), "not found"),
        ("start", json!({ "version": "0.0.1" }), "never downgrade"),
        ("start", json!({ "version": "99.0.0", "groups": ["connectors"] }), "brokers update first"),
        ("start", json!({ "version": "99.0.0" }), "release"),
    ] {
        let got = server.call("POST", &format!("/api/v1/updates/{route}"), OWNER, body).await;
        assert!([409, 422].contains(&got.status.as_u16()) && got.text.contains(reason), "{reason}: {}", got.text);
    }
    assert!(server.context.cluster.state().update_targets().is_empty());
}
