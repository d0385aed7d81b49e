//! What an overloaded broker sheds, and what it still serves.

use axum::http::header;
use selvedge_broker_core::overload::Level;
use selvedge_broker_web::testing::{OWNER, Server};
use selvedge_proto::{https, tls};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::listener::listen;

#[tokio::test(flavor = "multi_thread")]
async fn an_overloaded_broker_sheds_new_users_records_that_and_still_offboards() {
    let server = Server::new().await;
    let scim = server.directory("corp").await;
    let ann = server.call("POST", "/scim/v2/Users", &scim, json!({ "userName": "ann" })).await.expect(201);
    let ann = format!("/scim/v2/Users/{}", ann["id"].as_str().unwrap());
    server.context.limits.overload.force(Level::Overloaded);

    let shed = server.call("POST", "/scim/v2//Users/", &scim, json!({ "userName": "bob" })).await;
    assert!(shed.headers[header::RETRY_AFTER].to_str().unwrap().parse::<u64>().unwrap() >= 1);
    assert_eq!(shed.expect(429)["schemas"][0], "urn:ietf:params:scim:api:messages:2.0:Error");
    server.call("GET", &ann, &scim, None).await.expect(200);
    server.call("PUT", &ann, &scim, json!({ "userName": "ann", "active": false })).await.expect(200);
    server.call("DELETE", &ann, &scim, None).await.expect(204);

    let stop = CancellationToken::new();
    stop.cancel();
    selvedge_broker_web::record_overload(server.context.jobs.clone(), stop).await;
    // Its record is durable only after the summary.
    server.directory("other").await;
    let record = server.records().into_iter().find(|record| record["kind"] == "broker.overload").unwrap();
    assert_eq!(record["shed"], json!({ "scim": 1 }));
    assert_eq!(record["callers"][0]["name"], "corp");
    assert!(selvedge_domain::words::sentence(&record, &json!(null)).ends_with("top callers: corp (1)"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_greedy_token_is_shed_alone_and_can_still_revoke() {
    let server = Server::new().await;
    let greedy = server.token("admin").await;
    let scim = server.directory("corp").await;
    server.call("POST", "/scim/v2/Users", &scim, json!({ "userName": "ann" })).await.expect(201);
    server.context.limits.overload.force(Level::Overloaded);
    let mut shed = 0;
    // More than its rate limit allows, too.
    for _ in 0..600 {
        shed += u32::from(server.call("GET", "/api/v1/users", &greedy, None).await.json()["code"] == "overloaded");
    }
    assert!(shed > 0);
    server.call("POST", "/api/v1/disable", &greedy, json!({ "subject": "user/ann" })).await.expect(200);
    server.call("GET", "/api/v1/health", &greedy, None).await.expect(200);
    server.call("GET", "/api/v1/users", OWNER, None).await.expect(200);
    server.call("GET", "/api/v1/audit/search", OWNER, None).await.expect(429);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_administrator_signs_in_on_a_new_connection_while_users_are_shed() {
    let server = Server::new().await;
    let web = listen(&server, None);
    let address = web.address().to_string();
    server.context.limits.overload.force(Level::Overloaded);
    for (purpose, is_shed) in [("client", true), ("admin", false)] {
        let body = json!({ "purpose": purpose, "challenge": "00".repeat(32), "port": 1 }).to_string();
        let pin = server.context.anchors.pin();
        let (status, _) = https::post(&address, pin, &tls::system_time(), "/login/v1/begin", &body).await.unwrap();
        assert_eq!(status == 429, is_shed, "{purpose}: {status}");
    }
    web.stop().await;
}
