//! Requests of released CLIs.

use selvedge_broker_web::testing::{OWNER, Server};
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn a_released_cli_deletes_nothing_that_is_delegated() {
    let server = Server::new().await;
    let mut puts = selvedge_domain::testing::group_objects();
    puts.extend(selvedge_domain::testing::objects(
        "{kind: SegmentGroup, name: pay}\n---\n{kind: Group, name: team}\n---\n\
         {kind: Delegation, name: pay, segment_group: pay, groups: [team], networks: [10.1.0.0/24], \
         connector_groups: [g]}\n---\n\
         {kind: Segment, name: ledger, groups: [pay], networks: [10.1.0.1/32], tcp: ['443'], connector_groups: [g]}",
    ));
    let objects = Vec::from_iter(puts.into_iter().filter_map(|put| put.object));
    server.call("POST", "/api/v1/apply", OWNER, json!({ "objects": objects })).await.expect(200);
    for (agent, status) in [("selvedge/0.3.0", 409), ("selvedge/0.3.0 (cluster version 4)", 200)] {
        let body = json!({ "deletes": [{ "kind": "Segment", "name": "ledger" }] });
        server.call_with("POST", "/api/v1/apply", OWNER, Some(body), &[("user-agent", agent)]).await.expect(status);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_cli_gets_no_new_field_and_loses_no_end_date() {
    let server = Server::new().await;
    let apply = async |body: serde_json::Value| server.call("POST", "/api/v1/apply", OWNER, body).await.expect(200);
    let get = async |agent: &str| {
        let headers = [("user-agent", agent)];
        server.call_with("GET", "/api/v1/objects", OWNER, None, &headers).await.expect(200)["objects"].take()
    };
    let date = "2090-01-01T00:00:00Z";
    let objects = json!([
        { "Group": { "name": "temps", "users": ["ann", "bob"], "expires": { "ann": date } } },
        { "Policy": { "name": "dated", "allow": { "groups": ["temps"] }, "expires": date } },
        { "Policy": { "name": "all", "deny": { "directories": ["local"] } } },
    ]);
    apply(json!({ "objects": objects })).await;
    let saved = get("selvedge/0.3.0").await;
    assert!(["\"expires\"", "\"directories\""].iter().all(|field| !saved.to_string().contains(field)), "{saved}");
    assert_eq!(apply(json!({ "objects": saved, "prune": true })).await["changed"], json!([]));

    apply(json!({ "deletes": [{ "kind": "Policy", "name": "dated" }, { "kind": "Group", "name": "temps" }] })).await;
    apply(json!({ "objects": saved })).await;
    let again = get("selvedge/0.3.0 (cluster version 4)").await.to_string();
    assert!(
        again.contains(&format!(r#""expires":"{date}""#)) && again.contains(&format!(r#""ann":"{date}""#)),
        "{again}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_cli_keeps_routing_settings_and_cannot_export_without_a_boundary() {
    let server = Server::new().await;
    let apply = async |objects| server.call("POST", "/api/v1/apply", OWNER, json!({ "objects": objects })).await;
    let old = async |method, path, body| {
        server.call_with(method, path, OWNER, body, &[("user-agent", "selvedge/0.4.0 (cluster version 4)")]).await
    };
    let mut puts = selvedge_domain::testing::group_objects();
    puts.extend(selvedge_domain::testing::objects(
        "{kind: Segment, name: app, networks: [10.1.0.1/32], tcp: ['80'], connector_groups: [g], weights: {g: 1}, \
         balance: true, check: {protocol: http}}",
    ));
    apply(json!(Vec::from_iter(puts.into_iter().filter_map(|put| put.object)))).await.expect(200);
    let saved = old("GET", "/api/v1/objects", None).await.expect(200)["objects"].take();
    assert!(["weights", "balance", "check"].iter().all(|field| !saved.to_string().contains(field)), "{saved}");

    let mut region = saved.as_array().unwrap().iter().find(|it| it["Region"].is_object()).unwrap().clone();
    region["Region"]["audit_boundary"] = json!("eu");
    apply(json!([region])).await.expect(200);
    old("GET", "/api/v1/objects", None).await.expect(409);
    assert_eq!(old("POST", "/api/v1/apply", Some(json!({ "objects": saved }))).await.expect(200)["changed"], json!([]));
}
