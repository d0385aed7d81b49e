//! Requests of programs before 0.5.0, and the files that they have exported.

use selvedge_broker_web::testing::{OWNER, Server};
use selvedge_proto::join::JOIN_PATH;
use serde_json::json;

use super::csr;

/// What 0.1.0 and 0.2.0, 0.3.0, and 0.4.0 send.
const OLD_AGENTS: [&str; 3] = ["selvedge/0.1.0", "selvedge/0.3.0", "selvedge/0.3.0 (cluster version 4)"];

#[tokio::test(flavor = "multi_thread")]
async fn an_old_cli_is_told_to_upgrade_and_changes_nothing() {
    let server = Server::new().await;
    let change = json!({ "objects": [{ "Zone": { "name": "old.test" } }] });
    for agent in OLD_AGENTS {
        for (method, path, body) in [("GET", "/api/v1/objects", None), ("POST", "/api/v1/apply", Some(change.clone()))]
        {
            let problem = server.call_with(method, path, OWNER, body, &[("user-agent", agent)]).await.expect(400);
            assert_eq!(problem["code"], "too_old");
            assert!(problem["detail"].as_str().unwrap().contains("requires 0.5.0 or later: install"), "{problem}");
        }
    }
    assert_eq!(
        server.call("GET", "/api/v1/objects?name=old.test", OWNER, None).await.expect(200)["objects"],
        json!([])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn supported_clis_and_other_programs_are_served() {
    let server = Server::new().await;
    let own = format!("selvedge/{}", selvedge_types::version());
    for agent in ["selvedge/0.5.0 (cluster version 5)", &own, "curl/0.3.0", "selvedge-exporter/0.1.0", "selvedge/ci"] {
        server.call_with("GET", "/api/v1/objects", OWNER, None, &[("user-agent", agent)]).await.expect(200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_machine_uses_up_no_join_token_and_can_still_download() {
    let server = Server::new().await;
    let secret = server.key(json!({ "kind": "workload", "name": "k", "target": "billing", "uses": 1 })).await;
    let enrolment = || json!({ "secret": secret, "kind": "workload", "name": "x", "csr": csr() });
    let old = [("user-agent", "selvedge/0.3.0")];
    for path in ["/enrol/v1", "/enrol/v1/site", JOIN_PATH, "/login/v1/begin"] {
        assert_eq!(
            server.call_with("POST", path, "", enrolment(), &old).await.expect(400)["code"],
            "too_old",
            "{path}"
        );
    }
    server.call_with("POST", "/enrol/v1", "", enrolment(), &[("user-agent", "selvedge/0.5.0")]).await.expect(201);
    assert_eq!(server.call_with("GET", "/download", "", None, &old).await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_of_an_old_cli_loses_no_end_date() {
    let server = Server::new().await;
    let date = "2090-01-01T00:00:00Z";
    let mark = format!("// selvedge-expires: {date}");
    let cedar = format!("{mark}\npermit(principal in Group::\"temps\", action, resource);");
    let objects = json!([
        { "Group": { "name": "temps", "users": [format!("ann {mark}"), "bob"] } },
        { "Policy": { "name": "dated", "cedar": cedar } },
    ]);
    server.call("POST", "/api/v1/apply", OWNER, json!({ "objects": objects })).await.expect(200);
    let stored = async |name: &str| {
        server.call("GET", &format!("/api/v1/objects?name={name}"), OWNER, None).await.expect(200)["objects"][0].take()
    };
    assert_eq!(stored("dated").await["Policy"]["expires"], date);
    assert_eq!(stored("temps").await["Group"]["expires"], json!({ "ann": date }));
}
