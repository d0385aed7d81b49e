//! Phone access through the admin API.

use selvedge_api::publish::BuiltInPortal;
use selvedge_broker_web::testing::{OWNER, Server, objects};
use serde_json::{Value, json};

const PUBLIC_KEY: &str = "BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc=";

async fn post(server: &Server, path: &str, body: Value, status: u16) -> Value {
    server.call("POST", &format!("/api/v1/{path}"), OWNER, body).await.expect(status)
}

async fn get(server: &Server, path: &str) -> Value {
    server.call("GET", &format!("/api/v1/{path}"), OWNER, None).await.expect(200)
}

async fn one_server() -> Server {
    let server = Server::with_secrets(tempfile::tempdir().unwrap().path()).await;
    post(&server, "users/add", json!({ "user_name": "ann", "groups": ["sales", "mobile"] }), 201).await;
    post(&server, "apply", json!({ "objects": objects() }), 200).await;
    let portal = BuiltInPortal { group: "built-in".into(), server: "access.test".into(), ..BuiltInPortal::default() };
    *server.context.built_in_portal.lock() = Some(portal);
    server
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_request_does_not_create_the_built_in_portal_group() {
    let server = one_server().await;
    let at = |endpoint: &str| json!({ "groups": ["sales"], "all_applications": true, "endpoint": endpoint });
    for (request, status) in [
        (json!({}), 422),
        (json!({ "groups": ["sales"] }), 422),
        (json!({ "groups": ["sales"], "applications": ["crm"], "all_applications": true }), 422),
        (json!({ "groups": ["slaes"], "applications": ["crm"] }), 404),
        (json!({ "groups": ["sales"], "applications": ["cmr"] }), 404),
        (json!({ "groups": ["sales"], "applications": ["crm"], "portal_group": "other" }), 404),
        (at("https://access.test"), 422),
        (at("access.test:0"), 422),
        (at("access.test\nPostUp = true"), 422),
    ] {
        post(&server, "phones/enable", request, status).await;
    }
    assert_eq!(get(&server, "objects?kind=PortalGroup").await["objects"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exported_phone_is_listed_and_explained_and_survives_turning_access_off_and_on() {
    let server = one_server().await;
    let enabled = post(&server, "phones/enable", json!({ "groups": ["mobile"], "applications": ["crm"] }), 200).await;
    assert!(enabled["notes"].to_string().contains("UDP port 51820 of access.test"), "{enabled}");
    assert!(get(&server, "health").await.to_string().contains("phones_unserved"));
    let new = json!({ "user": "ann", "name": "tablet", "public_key": PUBLIC_KEY });
    let profile = post(&server, "phones", new, 201).await;
    assert_eq!(profile["endpoint"], "access.test:51820");
    let explain =
        format!("explain?user=ann&host=crm.internal&port=8080&device={}", profile["device"].as_str().unwrap());

    for (route, status, is_allowed) in [("phones/disable", "refused", false), ("phones/enable", "signed_out", true)] {
        post(&server, route, json!({}), 200).await;
        assert_eq!(get(&server, "devices").await["devices"][0]["phone"]["status"], status);
        assert_eq!(get(&server, &explain).await["explanation"]["allowed"], is_allowed);
    }

    let deny = json!({ "name": "no-phones", "deny": { "segments": ["crm"], "when": { "client_type": ["phone"] } } });
    post(&server, "apply", json!({ "objects": [{ "Policy": deny }] }), 200).await;
    assert_eq!(get(&server, &explain).await["explanation"]["allowed"], false);

    let moved = post(&server, "phones/enable", json!({ "endpoint": "2001:db8::1" }), 200).await;
    assert_eq!(moved["access"]["endpoint"], "[2001:db8::1]:51820");
    assert_eq!(moved["access"]["applications"], json!(["crm"]));
    assert_eq!(moved["access"]["outdated"], 1);
}
