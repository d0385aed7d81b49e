//! What administrators who sign in can do, from where, and for how long.

use axum::body::Body as Text;
use axum::http::Request;
use selvedge_broker_web::testing::{OWNER, Server, objects};
use selvedge_domain::command::{LogIn, LogInOn, RequestAccess};
use selvedge_domain::rows::{Directory, Segment};
use selvedge_domain::{Asker, Body, Id};
use serde_json::json;

use super::follow::Follower;

/// The credential of `boss`, who is an `admin`.
const BOSS: &str = "svl_boss";

/// Signs `boss` in, and returns the ID of their group and of another user.
async fn sign_in(server: &Server) -> (String, Id) {
    let (scim, mut ids) = (server.directory("corp").await, Vec::new());
    for name in ["boss", "ann"] {
        let user =
            json!({ "schemas": ["urn:ietf:params:scim:schemas:core:2.0:User"], "userName": name, "externalId": name });
        ids.push(server.call("POST", "/scim/v2/Users", &scim, user).await.expect(201)["id"].take());
    }
    let group = json!({ "schemas": ["urn:ietf:params:scim:schemas:core:2.0:Group"], "displayName": "admins", "members": [{ "value": ids[0] }] });
    let group =
        server.call("POST", "/scim/v2/Groups", &scim, group).await.expect(201)["id"].as_str().unwrap().to_owned();
    server.call("POST", "/api/v1/groups/role", OWNER, json!({ "group": group, "role": "admin" })).await.expect(200);
    let provider = json!({ "Directory": { "name": "corp", "issuer": "https://id.test", "client_id": "c" } });
    server.call("POST", "/api/v1/apply", OWNER, json!({ "objects": [provider] })).await.expect(200);
    let cluster = &server.context.cluster;
    let login = LogIn {
        directory: cluster.state().rows::<Directory>().find(|row| row.name == "corp").unwrap().id(),
        subject: "boss".into(),
        login_ms: cluster.now_ms(),
        name: "boss".into(),
        on: Some(LogInOn::Api(selvedge_broker_context::bearer::sha256(BOSS).to_vec())),
        ..LogIn::default()
    };
    cluster.propose(Asker::BROKER, Body::LogIn(login), None).await.unwrap();
    (group, ids[1].as_str().unwrap().parse().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_end_when_their_reader_loses_the_role() {
    let server = Server::new().await;
    let (group, _) = sign_in(&server).await;
    let mut events = Follower::open(&server, "/api/v1/events?follow=true", BOSS).await;
    let mut records = Follower::open(&server, "/api/v1/audit?follow=true", BOSS).await;
    server.call("POST", "/api/v1/groups/role", OWNER, json!({ "group": group, "role": "enroller" })).await.expect(200);
    for lines in [events.rest().await, records.rest().await] {
        assert_eq!(lines.last().unwrap()["code"], "forbidden");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn administrators_answer_requests_only_from_their_networks() {
    let server = Server::new().await;
    let (_, user) = sign_in(&server).await;
    server.call("POST", "/api/v1/apply", OWNER, json!({ "objects": objects() })).await.expect(200);
    let cluster = &server.context.cluster;
    let segment = cluster.state().rows::<Segment>().next().unwrap().id();
    let ask = RequestAccess { user, segment, target: "crm.internal:443".into(), ..RequestAccess::default() };
    let request = cluster.propose(Asker::BROKER, Body::RequestAccess(ask), None).await.unwrap().ids[0];
    for (token, from, status) in
        [(OWNER, [192, 0, 2, 1], 403), (BOSS, [192, 0, 2, 1], 403), (BOSS, [127, 0, 0, 1], 200)]
    {
        let answer = Request::post("/api/v1/requests/answer").header("authorization", format!("Bearer {token}"));
        let answer = answer
            .header("host", "web.demo.test")
            .body(Text::from(json!({ "request": request, "approved": true }).to_string()));
        server.send_from(from, answer.unwrap()).await.expect(status);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn disabling_an_administrator_lists_what_they_made_and_health_reports_it_until_it_is_revoked() {
    let server = Server::new().await;
    sign_in(&server).await;
    server.call("POST", "/api/v1/directories", BOSS, json!({ "name": "partner" })).await.expect(201);
    let disabled = server.call("POST", "/api/v1/disable", OWNER, json!({ "subject": "user/boss" })).await.expect(200);
    assert_eq!(disabled["made"]["credentials"][0]["name"], "partner");
    let is_reported =
        async || server.call("GET", "/api/v1/health", OWNER, None).await.text.contains("leaver_made_credentials");
    assert!(is_reported().await);
    server.call("POST", "/api/v1/made/revoke", OWNER, json!({ "maker": "user/boss" })).await.expect(200);
    assert!(!is_reported().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn adopting_what_a_leaver_made_ends_the_finding_and_keeps_it_working() {
    let server = Server::new().await;
    sign_in(&server).await;
    let made = server.call("POST", "/api/v1/directories", BOSS, json!({ "name": "partner" })).await.expect(201);
    server.call("POST", "/api/v1/disable", OWNER, json!({ "subject": "user/boss" })).await.expect(200);
    server.call("POST", "/api/v1/made/adopt", OWNER, json!({ "maker": "user/boss" })).await.expect(200);
    assert!(!server.call("GET", "/api/v1/health", OWNER, None).await.text.contains("leaver_made_credentials"));
    server.call("GET", "/scim/v2/Users", made["token"].as_str().unwrap(), None).await.expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn signing_out_everywhere_ends_the_listed_logins() {
    let server = Server::new().await;
    sign_in(&server).await;
    let logins = async || {
        server.call("GET", "/api/v1/users/logins?user=boss", OWNER, None).await.expect(200)["credentials"].take()
    };
    assert_eq!(logins().await[0]["kind"], "broker login");
    server.call("POST", "/api/v1/users/sign-out", OWNER, json!({ "user": "boss" })).await.expect(200);
    assert_eq!(logins().await, json!([]));
    server.call("GET", "/api/v1/users", BOSS, None).await.expect(401);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_use_of_a_revoked_or_replaced_token_is_recorded() {
    let server = Server::new().await;
    let made = server.call("POST", "/api/v1/tokens", OWNER, json!({ "name": "ci", "role": "admin" })).await.expect(201);
    server.call("DELETE", &format!("/api/v1/tokens/{}", made["id"].as_str().unwrap()), OWNER, None).await.expect(200);
    let replaced = server.directory("corp").await;
    server.directory("corp").await;
    server.call("GET", "/api/v1/users", made["token"].as_str().unwrap(), None).await.expect(401);
    server.call("GET", "/scim/v2/Users", &replaced, None).await.expect(401);
    server.call("GET", "/api/v1/users", "svt_guessed", None).await.expect(401);
    let refused = server.records().into_iter().filter(|record| record["outcome"] == "unauthenticated");
    assert_eq!(Vec::from_iter(refused.map(|mut record| record["actor_name"].take())), ["ci", "corp"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_token_is_told_what_happened_and_what_to_do() {
    let server = Server::new().await;
    let made = server.call("POST", "/api/v1/tokens", OWNER, json!({ "name": "ci", "role": "admin" })).await.expect(201);
    let path = format!("/api/v1/tokens/{}", made["id"].as_str().unwrap());
    assert!(server.call("DELETE", &path, OWNER, None).await.status.is_success());
    let problem = server.call("GET", "/api/v1/cluster", made["token"].as_str().unwrap(), None).await.expect(401);
    assert!(problem["detail"].as_str().unwrap().starts_with("the token was revoked: ask an owner"), "{problem}");
}
