//! What a team lead can call and see. Everything that belongs to others has `crm` in its name.

use selvedge_broker_web::api;
use selvedge_broker_web::testing::{Got, OWNER, Server, objects};
use selvedge_domain::command::{LogIn, LogInOn};
use selvedge_domain::rows::{Directory, Segment};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Asker, Body, Credential, Permission};
use serde_json::{Value, json};

use super::follow::Follower;

const LEAD: &str = "svl_lead";

/// A cluster in which `ann` leads the group `pay`, and has published `ledger`.
async fn delegated() -> Server {
    let server = Server::new().await;
    let scim = server.directory("corp").await;
    let user =
        json!({ "schemas": ["urn:ietf:params:scim:schemas:core:2.0:User"], "userName": "ann", "externalId": "ann" });
    server.call("POST", "/scim/v2/Users", &scim, user).await.expect(201);
    put(&server, OWNER, objects()).await.expect(200);
    let team = json!([
        { "Directory": { "name": "corp", "issuer": "https://id.test", "client_id": "c" } },
        { "SegmentGroup": { "name": "pay" } },
        { "Delegation": { "name": "pay", "segment_group": "pay", "users": ["ann"], "hosts": ["*.pay.internal"],
            "networks": ["10.1.0.0/24"], "connector_groups": ["dc"] } },
    ]);
    put(&server, OWNER, team).await.expect(200);
    let cluster = &server.context.cluster;
    let login = LogIn {
        directory: cluster.state().rows::<Directory>().find(|row| row.name == "corp").unwrap().id(),
        subject: "ann".into(),
        login_ms: cluster.now_ms(),
        name: "ann".into(),
        on: Some(LogInOn::Api(selvedge_broker_context::bearer::sha256(LEAD).to_vec())),
        ..LogIn::default()
    };
    cluster.propose(Asker::BROKER, Body::LogIn(login), None).await.unwrap();
    put(&server, LEAD, json!([ledger("443"), allow("ledger", "ledger")])).await.expect(200);
    server
}

fn ledger(port: &str) -> Value {
    json!({ "Segment": { "name": "ledger", "hosts": ["ledger.pay.internal"], "tcp": [port], "connector_groups": ["dc"],
        "groups": ["pay"] } })
}

fn allow(name: &str, segment: &str) -> Value {
    json!({ "Policy": { "name": name, "allow": { "users": ["ann"], "segments": [segment] } } })
}

async fn put(server: &Server, token: &str, objects: Value) -> Got {
    server.call("POST", "/api/v1/apply", token, json!({ "objects": objects })).await
}

/// Reads as the lead, and checks that the response names nothing of others.
async fn read(server: &Server, path: &str) -> Got {
    let got = server.call("GET", &format!("/api/v1/{path}"), LEAD, None).await;
    assert!(!got.text.contains("crm"), "{path}: {}", got.text);
    got
}

fn id_of(server: &Server, segment: &str) -> String {
    server.context.cluster.state().find::<Segment>(IndexKey::name(segment)).unwrap().id().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lead_grants_no_account_and_moves_no_application_that_has_a_credential() {
    let server = delegated().await;
    let with_ssh = |port: &str| {
        let mut application = ledger(port);
        application["Segment"]["credential"] = json!("ssh");
        json!([application])
    };
    put(&server, LEAD, with_ssh("443")).await.expect(403);
    put(&server, OWNER, with_ssh("443")).await.expect(200);
    let mut root = allow("root", "ledger");
    root["Policy"]["allow"]["accounts"] = json!(["root"]);
    for change in [json!([root]), with_ssh("22"), json!([ledger("443")])] {
        put(&server, LEAD, change).await.expect(403);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_listed_routes_are_open_to_a_lead() {
    let server = delegated().await;
    let mut open = Vec::new();
    for described in api::routes() {
        let item = described.paths.paths.values().next().unwrap();
        let methods = [(&item.get, "GET"), (&item.post, "POST"), (&item.put, "PUT"), (&item.delete, "DELETE")];
        let path = described.route.path.replace("{node}", "none").replace("{id}", "none");
        for (_, method) in methods.into_iter().filter(|(operation, _)| operation.is_some()) {
            let got = server.call(method, &path, LEAD, None).await;
            assert!(path.ends_with("openapi.json") || !got.text.contains("crm"), "{path}: {}", got.text);
            if got.status.as_u16() != 403 {
                open.push(format!("{method} {}", path.trim_start_matches("/api/v1/")));
            }
        }
    }
    open.sort();
    assert_eq!(
        open.join(", "),
        "GET audit, GET audit/search, GET audit/streams, GET cluster, GET explain, GET groups, GET objects, \
         GET openapi.json, GET reach/who, GET requests, GET requests/available, GET sessions, GET whoami, \
         POST apply, POST requests, POST requests/answer, POST sessions/cut"
    );
    for path in ["objects?revision=1", "audit?raw=true", "explain?denial=0123456789abcdef&then=true"] {
        read(&server, path).await.expect(403);
    }
    server.call("POST", "/api/v1/apply?restores=1", LEAD, json!({})).await.expect(403);
    let cluster = read(&server, "cluster").await.expect(200);
    let broker = &cluster["brokers"][0];
    assert_eq!(json!([cluster["limits"], broker["peer"], broker["build"]]), json!([{}, "", null]));
    let caller = read(&server, "whoami").await.expect(200);
    assert_eq!([&caller["roles"], &caller["scopes"]], [&json!(["lead"]), &json!(["pay"])]);
}

#[tokio::test(flavor = "multi_thread")]
async fn leads_and_administrators_prune_only_their_own_objects() {
    let server = delegated().await;
    let own = read(&server, "objects?all_kinds=true").await.expect(200)["objects"].take();
    assert_eq!(own.as_array().unwrap().len(), 2);
    let released = server.call("GET", "/api/v1/objects", OWNER, None).await.expect(200)["objects"].take();
    assert!(!released.to_string().contains("Delegation"));
    for (token, objects, changes) in [(LEAD, own, 0), (OWNER, released, 0), (OWNER, objects(), 0), (LEAD, json!([]), 2)]
    {
        let body = json!({ "objects": objects, "prune": true, "confirm_deletes": true });
        let answer = server.call("POST", "/api/v1/apply", token, body).await.expect(200);
        assert_eq!(answer["changed"].as_array().unwrap().len(), changes, "{answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_and_explanations_tell_a_lead_nothing_about_other_objects() {
    let server = delegated().await;
    let tested = json!({ "Policy": { "name": "crm-audit", "allow": { "groups": ["crm-team"], "segments": ["ledger"] },
        "tests": [{ "user": "ann", "to": "ledger.pay.internal:443", "allowed": true }] } });
    put(&server, OWNER, json!([tested])).await.expect(200);
    for object in [allow("typo", "crn"), ledger("444"), json!({ "Zone": { "name": "example.test" } })] {
        let got = put(&server, LEAD, json!([object])).await;
        assert!(got.status.is_client_error() && !got.text.contains("crm"), "{}", got.text);
    }
    for route in ["explain?user=ann&", "reach/who?"] {
        read(&server, &format!("{route}host=ledger.pay.internal&port=443")).await.expect(200);
        let other = read(&server, &format!("{route}host=crm.internal&port=8080")).await.expect(404);
        assert_eq!(other, read(&server, &format!("{route}host=none.internal&port=8080")).await.expect(404));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lead_has_only_the_sessions_of_their_applications() {
    let server = delegated().await;
    let state = server.context.cluster.state();
    let scope = state.scope_of(&Credential::new(LEAD).actor(&state).unwrap(), Permission::Read).unwrap();
    for (segment, is_own) in [(Some("ledger"), true), (Some("crm"), false), (None, false)] {
        let session = serde_json::from_value(json!({ "session": "", "principal": "", "presenter": "", "port": 443,
            "host": "ledger.pay.internal", "transport": "tcp", "segment": segment.map(|name| id_of(&server, name)),
            "started_ms": 0, "up_bytes": 0, "down_bytes": 0, "carried": true, "paused": false, "offline": false }))
        .unwrap();
        assert_eq!(selvedge_broker_web::testing::has_session(&state, scope.as_ref(), &session), is_own);
        assert!(selvedge_broker_web::testing::has_session(&state, None, &session));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lead_reads_only_their_records_and_their_part_of_a_change() {
    let server = delegated().await;
    put(&server, OWNER, json!([ledger("8443"), allow("crm-too", "crm")])).await.expect(200);
    for (id, kind, segment, name, group, host) in [
        ("own-session", "session.open", id_of(&server, "ledger"), "old-name", "", "ledger.pay.internal"),
        ("own-denial", "session.denied", String::new(), "deleted", "pay", "10.1.0.7"),
        ("crm-session", "session.open", id_of(&server, "crm"), "crm", "", "crm.internal"),
        ("crm-same-name", "session.denied", String::new(), "ledger", "", "ledger.pay.internal"),
        ("crm-same-group", "session.denied", String::new(), "ledger", "pay", "crm.internal"),
    ] {
        let party =
            json!({ "initiator": "person", "principal": "user/9-9", "name": "bo", "presenter": "", "source": "" });
        let record = json!({ "kind": kind, "session": id, "denial": id, "party": party, "host": host, "port": 443,
            "transport": "tcp", "segment": segment, "segment_name": name, "segment_group": group, "policies": [],
            "connector": "", "trace": "", "position": "1-1", "revision": 1, "candidates": [], "reason": "no_permit" });
        server.context.audit.append_durable(&serde_json::from_value(record).unwrap()).await.unwrap();
    }
    for path in ["audit?from=1", "audit?limit=3", "audit/search?limit=3"] {
        let text = read(&server, path).await.text;
        assert!(["own-session", "own-denial", "Segment/ledger"].iter().all(|it| text.contains(it)), "{path}: {text}");
    }
    let found = read(&server, "audit/search?application=crm&limit=0").await.expect(200);
    assert_eq!(found, json!({ "records": [], "more": false }));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lead_reads_no_administrators_reason_and_leaves_streams_for_them() {
    let server = delegated().await;
    let body = json!({ "objects": [ledger("8443"), allow("crm-too", "crm")], "reason": "incident in crm" });
    server.call("POST", "/api/v1/apply", OWNER, body).await.expect(200);
    assert!(read(&server, "audit/search").await.text.contains("8443"));
    let _taken = server.followers().try_acquire_many(selvedge_broker_web::FOLLOWERS_MAX as u32 / 2).unwrap();
    read(&server, "audit").await.expect(429);
    assert!(server.call("GET", "/api/v1/audit", OWNER, None).await.status.is_success());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lead_keeps_the_records_of_their_changes_to_a_deleted_application() {
    let server = delegated().await;
    server.call("POST", "/api/v1/apply", LEAD, json!({ "prune": true, "confirm_deletes": true })).await.expect(200);
    assert_eq!(read(&server, "audit/search").await.text.matches("Segment/ledger").count(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exported_policy_is_accepted_with_an_edited_rule_but_not_with_edited_cedar() {
    let server = delegated().await;
    for (token, group) in [(LEAD, "sales"), (OWNER, "support")] {
        let mut exported = read(&server, "objects?kind=Policy").await.expect(200)["objects"].take();
        let mut conflicting = exported.clone();
        conflicting[0]["Policy"]["cedar"] = "forbid(principal, action, resource);".into();
        put(&server, token, conflicting).await.expect(422);
        exported[0]["Policy"]["allow"]["groups"] = json!([group]);
        assert_eq!(put(&server, token, exported).await.expect(200)["changed"][0]["change"], "changed");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_export_undoes_an_administrators_changes_but_not_a_leads() {
    let server = delegated().await;
    let exported = async || read(&server, "objects").await.expect(200)["objects"].take();
    let old = exported().await;
    let mut changed = old.clone();
    for object in changed.as_array_mut().unwrap() {
        object.pointer_mut("/Policy/allow").into_iter().for_each(|it| it["groups"] = json!(["sales"]));
        object.pointer_mut("/Segment/tcp").into_iter().for_each(|it| *it = json!(["444"]));
    }
    for (token, is_undone) in [(OWNER, true), (LEAD, false)] {
        assert_eq!(put(&server, token, changed.clone()).await.expect(200)["changed"].as_array().unwrap().len(), 2);
        let before = exported().await;
        let answer = put(&server, OWNER, old.clone()).await;
        assert_eq!(answer.text.contains("skipped Segment"), !is_undone, "{}", answer.text);
        assert_eq!(exported().await, if is_undone { old.clone() } else { before });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_a_delegation_ends_its_leads_requests_and_streams() {
    let server = delegated().await;
    let mut records = Follower::open(&server, "/api/v1/audit?follow=true", LEAD).await;
    let body = json!({ "deletes": [{ "kind": "Delegation", "name": "pay" }] });
    server.call("POST", "/api/v1/apply", OWNER, body).await.expect(200);
    assert_eq!(records.rest().await.last().unwrap()["code"], "forbidden");
    read(&server, "sessions").await.expect(403);
    put(&server, LEAD, json!([ledger("444")])).await.expect(403);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lead_answers_requests_for_her_applications_unless_that_would_lift_a_deny() {
    const BOB: &str = "svl_bob";
    let server = delegated().await;
    let cluster = &server.context.cluster;
    let corp = cluster.state().rows::<Directory>().find(|row| row.name == "corp").unwrap().id();
    let bob =
        json!({ "schemas": ["urn:ietf:params:scim:schemas:core:2.0:User"], "userName": "bob", "externalId": "bob" });
    server.call("POST", "/scim/v2/Users", &server.directory("corp").await, bob).await.expect(201);
    let on = Some(LogInOn::Own(selvedge_broker_context::bearer::sha256(BOB).to_vec()));
    let login = LogIn {
        directory: corp,
        subject: "bob".into(),
        login_ms: cluster.now_ms(),
        name: "bob".into(),
        on,
        ..LogIn::default()
    };
    cluster.propose(Asker::BROKER, Body::LogIn(login), None).await.unwrap();
    let approved = json!({ "approved_within": "8h" });
    let on_request = json!([
        { "Segment": { "name": "crm-lab", "hosts": ["*.crm-lab.internal"], "tcp": ["22"], "connector_groups": ["dc"] } },
        { "Segment": { "name": "crm-hidden", "hosts": ["hidden.internal"], "tcp": ["22"], "connector_groups": ["dc"] } },
        { "Policy": { "name": "crm-jit", "allow": { "users": ["bob"], "segments": ["ledger", "crm-lab"], "when": approved } } },
    ]);
    put(&server, OWNER, on_request).await.expect(200);
    let available = server.call("GET", "/api/v1/requests/available", BOB, None).await.expect(200);
    let expected = json!([
        { "segment": "crm-lab", "target": "*.crm-lab.internal:22", "is_range": true },
        { "segment": "ledger", "target": "ledger.pay.internal:443", "is_range": false },
    ]);
    assert_eq!(available["applications"], expected);
    let mut requests = Vec::new();
    for target in ["ledger.pay.internal:443", "a.crm-lab.internal:22"] {
        let made = server.call("POST", "/api/v1/requests", BOB, json!({ "target": target, "reason": "why" })).await;
        requests.push(json!({ "request": made.expect(200)["request"], "approved": true }));
    }
    let answer =
        async |number: usize| server.call("POST", "/api/v1/requests/answer", LEAD, requests[number].clone()).await;
    let can_answer = async || read(&server, "requests").await.expect(200)["requests"][0]["can_answer"].clone();
    answer(1).await.expect(403);

    let deny = |segment: &str| json!([{ "Policy": { "name": "crm-deny", "deny": { "users": ["bob"], "segments": [segment], "unless": approved } } }]);
    put(&server, OWNER, deny("ledger")).await.expect(200);
    assert_eq!(can_answer().await, false);
    answer(0).await.expect(403);
    put(&server, OWNER, deny("crm-lab")).await.expect(200);
    assert_eq!(can_answer().await, true);
    answer(0).await.expect(200);
    put(&server, OWNER, deny("ledger")).await.expect(200);
    assert_eq!(read(&server, "requests").await.expect(200)["requests"][0]["answer"], "ended");
}
