//! Streaming responses: who may read them, and how they end.

use std::time::Duration;

use axum::body::Body;
use http_body_util::BodyExt as _;
use selvedge_broker_web::testing::{OWNER, Server};
use serde_json::{Value, json};

/// Longest wait for a line.
const PATIENCE: Duration = Duration::from_secs(30);

fn lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// A response body that is read line by line.
pub(super) struct Follower {
    body: Body,
    text: String,
}

impl Follower {
    pub(super) async fn open(server: &Server, path: &str, token: &str) -> Self {
        Self { body: server.open(path, token).await, text: String::new() }
    }

    /// Reads until a line matches.
    async fn until(&mut self, is: impl Fn(&Value) -> bool) {
        while !self.text.lines().any(|line| serde_json::from_str(line).is_ok_and(|line| is(&line))) {
            assert!(self.more().await, "the response ended without the expected line: {}", self.text);
        }
    }

    async fn more(&mut self) -> bool {
        let frame = tokio::time::timeout(PATIENCE, self.body.frame())
            .await
            .expect("more data or the end should arrive in time");
        let Some(frame) = frame else { return false };
        self.text.push_str(std::str::from_utf8(frame.unwrap().data_ref().unwrap()).unwrap());
        true
    }

    /// Reads to the end.
    pub(super) async fn rest(&mut self) -> Vec<Value> {
        while self.more().await {}
        lines(&self.text)
    }
}

async fn make_token(server: &Server, name: &str) -> (String, String) {
    let body = json!({ "name": name, "role": "auditor" });
    let made = server.call("POST", "/api/v1/tokens", OWNER, body).await.expect(201);
    (made["id"].as_str().unwrap().to_owned(), made["token"].as_str().unwrap().to_owned())
}

async fn revoke(server: &Server, id: &str) {
    server.call("DELETE", &format!("/api/v1/tokens/{id}"), OWNER, None).await.expect(200);
}

/// Returns true if an event reports that a token was revoked.
fn revokes(line: &Value, id: &str) -> bool {
    line["event"] == "token.put" && line["row"]["id"] == id && line["row"]["revoked"] == true
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_is_cut_off_when_its_own_token_is_revoked_but_not_when_another_is() {
    let server = Server::new().await;
    let (own, token) = make_token(&server, "own").await;
    let (other, _) = make_token(&server, "other").await;
    let mut events = Follower::open(&server, "/api/v1/events?follow=true", &token).await;
    let mut audit = Follower::open(&server, "/api/v1/audit?follow=true&from=1", &token).await;
    revoke(&server, &other).await;
    events.until(|line| revokes(line, &other)).await;
    audit.until(|line| line["record"]["action"] == "token.revoke").await;

    revoke(&server, &own).await;
    make_token(&server, "later").await;
    let (events, audit) = (events.rest().await, audit.rest().await);
    for lines in [&events, &audit] {
        let last = lines.last().unwrap();
        assert_eq!(last["code"], "unauthenticated", "{last}");
        assert!(last["error"].as_str().unwrap().contains("revoked"), "{last}");
    }
    assert!(!events.iter().any(|line| revokes(line, &own) || line["row"]["name"] == "later"), "{events:?}");
    assert_eq!(server.call("GET", "/api/v1/events", &token, None).await.status.as_u16(), 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_has_the_rows_of_the_events_and_both_end_with_a_bookmark() {
    let server = Server::new().await;
    let get = async |route: &str| lines(&server.call("GET", &format!("/api/v1/{route}"), OWNER, None).await.text);
    server.call("POST", "/api/v1/users/add", OWNER, json!({ "user_name": "ann", "groups": ["ops"] })).await.expect(201);
    let (snapshot, events) = (get("events/snapshot").await, get("events").await);
    let [user, group, members, bookmark] = &snapshot[..] else { panic!("{snapshot:?}") };
    assert_eq!(events.last(), Some(bookmark));
    let last = |line: &Value| events.iter().rfind(|it| it["event"] == line["event"]).unwrap();
    assert_eq!((&group["row"], &members["row"]), (&last(group)["row"], &last(members)["row"]));
    assert_eq!(members["row"]["added_ids"], json!([user["row"]["id"]]));
    assert_eq!(last(members)["names"][user["row"]["id"].as_str().unwrap()], "ann");

    let seq = server.context.cluster.state().position().seq;
    assert_eq!(get(&format!("events?from={}", seq + 1)).await, std::slice::from_ref(bookmark));
    assert!(get(&format!("events?from={}", seq + 2)).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_gets_a_bookmark_when_it_has_caught_up_and_a_last_line_when_the_listener_stops() {
    let server = Server::new().await;
    let web = crate::listener::listen(&server, None);
    let mut events = Follower::open(&server, "/api/v1/events?follow=true", OWNER).await;
    let (id, _) = make_token(&server, "new").await;
    events.until(|line| line["bookmark"] == id).await;
    web.stop().await;
    assert_eq!(events.rest().await.last().unwrap()["code"], "stopping");
}

#[tokio::test(flavor = "multi_thread")]
async fn events_from_another_epoch_are_refused_and_cluster_settings_and_limits_can_be_changed() {
    let server = Server::new().await;
    let reset = server.call("GET", "/api/v1/events?from=2-1", OWNER, None).await.expect(410);
    assert_eq!(reset["code"], "reset");
    let position = server.context.cluster.state().position();
    let followed = server.call("GET", &format!("/api/v1/events?from={position}"), OWNER, None).await;
    assert!(followed.text.contains(&format!("\"id\":\"{position}\"")), "{}", followed.text);
    let cluster = server.call("GET", "/api/v1/cluster", OWNER, None).await.expect(200);
    assert_eq!(cluster["journal_keep_ms"], 30 * 86_400_000_u64, "kept for 30 days by default");
    let settings = |body| server.call("PUT", "/api/v1/cluster/settings", OWNER, body);
    settings(json!({ "journal_keep_ms": 86_400_000 })).await.expect(200);
    settings(json!({ "journal_keep_ms": 1 })).await.expect(422);
    settings(json!({})).await.expect(422);
    let cluster = server.call("GET", "/api/v1/cluster", OWNER, None).await.expect(200);
    assert_eq!(cluster["journal_keep_ms"], 86_400_000);
    settings(json!({ "lease_ms": 9_000, "hold_ms": 20_000 })).await.expect(200);
    assert_eq!(cluster["limits"]["receivers"], 32);
    let limit = |body| server.call("PUT", "/api/v1/cluster/limits", OWNER, body);
    limit(json!({ "limit": "receivers", "value": 40 })).await.expect(200);
    limit(json!({ "limit": "receivers", "value": 0 })).await.expect(422);
    limit(json!({ "limit": "moons", "value": 1 })).await.expect(422);
    let cluster = server.call("GET", "/api/v1/cluster", OWNER, None).await.expect(200);
    assert_eq!(cluster["limits"]["receivers"], 40);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_unknown_to_the_answering_broker_is_refused_and_the_current_one_is_shown() {
    let server = Server::new().await;
    let raise = |version: u32, token: &'static str| {
        server.call("PUT", "/api/v1/cluster/version", token, json!({ "version": version }))
    };
    let cluster = server.call("GET", "/api/v1/cluster", OWNER, None).await.expect(200);
    let known = u32::try_from(cluster["version"].as_u64().unwrap()).unwrap();
    let own = &cluster["brokers"][0];
    assert_eq!((own["version"].as_u64(), &cluster["version_next"]), (Some(known.into()), &Value::Null), "{cluster}");
    assert!(own["build"].is_string() && own["holds_raise_back"] == false, "{own}");
    let refused = raise(known + 1, OWNER).await.expect(422);
    assert!(refused["detail"].as_str().unwrap_or_default().contains(&format!("and {known}")), "{refused}");
    raise(known, OWNER).await.expect(200);
    raise(known - 1, OWNER).await.expect(422);
    raise(known, "").await.expect(401);
}
