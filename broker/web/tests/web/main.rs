//! Tests the web listener over a real cluster of one broker, with its own issuer and audit journal.

mod bad_input;
mod ca;
mod directory;
mod end_dates;
mod event_reference;
mod follow;
mod groups;
mod history;
mod import_progress;
mod invitations;
mod leads;
mod listener;
mod made;
mod names;
mod old_builds;
mod openapi;
mod overload;
mod phone_access;
mod phone_pages;
mod provider_logout;
mod provisioning;
mod random_verdicts;
mod read;
mod readmission;
mod renew;
mod roles;
mod sync;
mod unworkable;
mod update_routes;
mod verdicts;

use std::convert::Infallible;

use axum::body::Body;
use axum::http::{Method, Request, StatusCode, header};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http_body_util::BodyExt as _;
use selvedge_broker_context::auth::Need;
use selvedge_broker_core::issuer::{Issuer, Seal};
use selvedge_broker_web::testing::{DOMAIN, OWNER, Server, objects};
use selvedge_broker_web::*;
use selvedge_domain::rows::AdminRole;
use selvedge_proto::tls;
use serde_json::{Value, json};
use tempfile::TempDir;

fn csr() -> Value {
    csr_of(&tls::new_key_and_csr().unwrap().1)
}

fn csr_of(der: &[u8]) -> Value {
    STANDARD.encode(der).into()
}

fn disable() -> Value {
    json!({ "Operations": [{ "op": "replace", "value": { "active": false } }] })
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_served_before_a_cluster_exists() {
    let server = Server::of(selvedge_broker_core::testing::SingleBroker::without_cluster().await, Console::default());
    for path in ["/api/v1/cluster", "/scim/v2/Users", "/enrol/v1", "/", "/api/v1/tokens"] {
        for method in ["GET", "POST"] {
            let got = server.call(method, path, OWNER, json!({})).await;
            assert_eq!(got.status.as_u16(), if path.starts_with("/scim/") { 429 } else { 503 }, "{method} {path}");
            assert!(got.headers.contains_key(header::RETRY_AFTER));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_requires_its_credential() {
    let server = Server::new().await;
    server.directory("corp").await;
    // One of the routes disconnects `corp`.
    let directory = server.directory("other").await;
    let tokens = [
        ("", AdminRole::Unspecified),
        (&*directory, AdminRole::Unspecified),
        (&*server.token("auditor").await, AdminRole::Auditor),
        (&*server.token("helpdesk").await, AdminRole::Helpdesk),
        (&*server.token("enroller").await, AdminRole::Enroller),
        (&*server.token("reporter").await, AdminRole::Reporter),
        (&*server.token("admin").await, AdminRole::Admin),
        (OWNER, AdminRole::Owner),
    ];
    let mut asked = 0;
    for described in api::routes() {
        let item = described.paths.paths.values().next().unwrap();
        let methods = [(&item.get, "GET"), (&item.post, "POST"), (&item.put, "PUT"), (&item.delete, "DELETE")];
        let needed = match described.route.need {
            Need::Permission(needed) | Need::PermissionWhenCutOff(needed) | Need::PermissionToShutOut(needed) => {
                Some(needed)
            }
            Need::PermissionOrLead(needed) | Need::PermissionOrLeadWhenCutOff(needed) => Some(needed),
            Need::Anybody => None,
            _ => panic!("every API route requires a credential"),
        };
        // No object has this ID, so permitted calls change nothing either.
        let path = described.route.path.replace("{node}", "none").replace("{id}", "none").replace("{name}", "corp");
        for (_, method) in methods.into_iter().filter(|(operation, _)| operation.is_some()) {
            for (token, role) in &tokens {
                let got = server.call(method, &path, token, None).await;
                let (status, whole) = (got.status.as_u16(), format!("{method} {path} as {role:?}: {}", got.text));
                let is_permitted = needed.map_or(*token != &*directory, |needed| role.permits(needed));
                match (token.is_empty(), is_permitted) {
                    (true, _) => assert_eq!(status, 401, "{whole}"),
                    (_, false) => assert_eq!(status, 403, "{whole}"),
                    _ if path == "/api/v1/users/none" => assert!(got.text.contains("user `none` not found"), "{whole}"),
                    _ => assert!(![401, 403, 404, 405, 500].contains(&status), "{whole}"),
                }
                asked += 1;
            }
        }
    }
    assert!(asked > 100, "{asked}");
    for route in selvedge_broker_scim::routes() {
        assert!(matches!(route.need, Need::Directory | Need::DirectoryWhenCutOff));
        let path = route.path.replace("{id}", "1-1");
        for (token, expected) in [("", 401), ("svt_guess", 401), (OWNER, 403)] {
            let method = if path.ends_with(".search") || path.ends_with("preview") { "POST" } else { "GET" };
            let got = server.call(method, &path, token, None).await;
            assert_eq!(got.status.as_u16(), expected, "{path}");
            assert_eq!(got.json()["schemas"][0], "urn:ietf:params:scim:api:messages:2.0:Error");
        }
    }
    let known = server.records();
    let refused = known.iter().filter(|record| record["outcome"] == "forbidden");
    assert!(refused.count() > 50, "every refused attempt with a known credential is recorded");
    assert_eq!(server.call("GET", "/api/v1/nothing", OWNER, None).await.status, StatusCode::NOT_FOUND);
    assert_eq!(server.call("PATCH", "/api/v1/cluster", OWNER, None).await.status, StatusCode::METHOD_NOT_ALLOWED);
}

#[tokio::test(flavor = "multi_thread")]
async fn administrators_are_served_only_in_their_networks_and_directories_everywhere() {
    let server = Server::new().await;
    for (path, token, [inside, outside]) in [
        ("/api/v1/cluster", OWNER, [200, 403]),
        ("/api/v1/cluster", "svt_guess", [401, 403]),
        ("/scim/v2/Users", "svd_guess", [401, 401]),
        ("/login/done", "", [200, 200]),
    ] {
        for (address, expected) in [([127, 9, 9, 9], inside), ([10, 0, 0, 1], outside)] {
            let request = Request::get(path).header(header::AUTHORIZATION, format!("Bearer {token}"));
            let got = server.send_from(address, request.body(Body::empty()).unwrap()).await;
            assert_eq!(got.status.as_u16(), expected, "{path} from {address:?}: {}", got.text);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_openapi_document_has_every_route() {
    let server = Server::new().await;
    let document = server.call("GET", "/api/v1/openapi.json", OWNER, None).await.expect(200);
    for described in api::routes() {
        assert!(document["paths"].get(&described.route.path).is_some(), "{}", described.route.path);
    }
    assert!(document["components"]["schemas"].get("Explanation").is_some(), "referenced schemas are included");
    let text = document.to_string();
    for reference in text.split("\"$ref\":\"#/components/schemas/").skip(1) {
        let name = reference.split('"').next().unwrap();
        assert!(document["components"]["schemas"].get(name).is_some(), "schema `{name}` is referenced but missing");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn guessing_tokens_is_rate_limited() {
    let server = Server::new().await;
    let mut last = StatusCode::OK;
    for guess in 0..80 {
        last = server.call("GET", "/api/v1/cluster", &format!("svx_{guess}"), None).await.status;
    }
    assert_eq!(last, StatusCode::TOO_MANY_REQUESTS);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_credential_cannot_use_up_all_requests() {
    let server = Server::new().await;
    let other = server.token("admin").await;
    let slow = || {
        let request = Request::post("/api/v1/tokens").header(header::AUTHORIZATION, format!("Bearer {OWNER}"));
        // The body never arrives.
        server.send(request.body(Body::from_stream(futures::stream::pending::<Result<&str, Infallible>>())).unwrap())
    };
    let mut open: Vec<_> = (0..REQUESTS_PER_CALLER_MAX).map(|_| Box::pin(slow())).collect();
    for request in &mut open {
        assert!(futures::poll!(request).is_pending());
    }
    let further = server.call("GET", "/api/v1/directories", OWNER, None).await;
    assert_eq!((further.status, further.json()["code"].as_str()), (StatusCode::TOO_MANY_REQUESTS, Some("too_many")));
    assert_eq!(further.headers[header::RETRY_AFTER], "1");
    server.call("GET", "/api/v1/directories", &other, None).await.expect(200);
    open.pop();
    server.call("GET", "/api/v1/directories", OWNER, None).await.expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_is_applied_explained_and_streamed_to_watchers() {
    let server = Server::new().await;
    let scim = server.directory("corp").await;
    let user = |name: &str| json!({ "userName": name, "active": true });
    let allowed = server.call("POST", "/scim/v2/Users", &scim, user("allowed@demo.test")).await.expect(201);
    server.call("POST", "/scim/v2/Users", &scim, user("denied@demo.test")).await.expect(201);
    let group = json!({ "displayName": "sales", "members": [{ "value": allowed["id"] }] });
    server.call("POST", "/scim/v2/Groups", &scim, group).await.expect(201);

    let dry = json!({ "objects": objects(), "dry_run": true });
    let would = server.call("POST", "/api/v1/apply", OWNER, dry).await.expect(200);
    assert_eq!(would["changed"].as_array().unwrap().len(), 5);
    let none = server.call("GET", "/api/v1/objects", OWNER, None).await.expect(200);
    assert_eq!(none["objects"], json!([]), "a dry run changes nothing");
    let done = server.call("POST", "/api/v1/apply", OWNER, json!({ "objects": objects() })).await.expect(200);
    assert_eq!(done["changed"], would["changed"]);
    let stale = json!({ "objects": objects(), "expect_revision": 1 });
    assert_eq!(server.call("POST", "/api/v1/apply", OWNER, stale).await.expect(412)["code"], "version_mismatch");
    let segment = server.call("GET", "/api/v1/objects?kind=Segment&name=CRM", OWNER, None).await.expect(200);
    assert_eq!(segment["objects"][0]["Segment"]["tcp"], json!(["8080"]));

    let explain = |who: &str| format!("/api/v1/explain?{who}&host=CRM.internal.&port=8080");
    let yes = server.call("GET", &explain("user=allowed@demo.test"), OWNER, None).await.expect(200);
    assert_eq!(yes["explanation"]["allowed"], true, "{yes}");
    assert_eq!(yes["explanation"]["deciding"][0]["name"], "sales-crm");
    let no = server.call("GET", &explain("user=corp/denied@demo.test"), OWNER, None).await.expect(200);
    assert_eq!(no["explanation"]["reason"]["code"], "no_permit");
    server.call("GET", &explain("user=nobody"), OWNER, None).await.expect(404);
    server.call("GET", &explain("denial=0123456789abcdef"), OWNER, None).await.expect(404);
    server.call("GET", "/api/v1/explain?user=a&host=x&port=99999", OWNER, None).await.expect(422);
    server.call("GET", "/api/v1/explain?user=a&host=x&port=1&tenant=4", OWNER, None).await.expect(422);

    let events = server.call("GET", "/api/v1/events", OWNER, None).await;
    let lines: Vec<Value> = events.text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let seqs: Vec<u64> = lines.iter().filter_map(|line| line["id"].as_str()?.split_once('-')?.1.parse().ok()).collect();
    assert!(seqs.windows(2).all(|pair| pair[1] == pair[0] + 1), "{seqs:?}");
    assert!(lines.iter().any(|line| line["event"] == "policy.put" && line["row"]["name"] == "sales-crm"));
    assert!(
        lines
            .iter()
            .any(|line| line["event"] == "user.put" && line["actor"].as_str().unwrap().starts_with("directory/"))
    );
    assert!(!events.text.contains(&hex::encode(sha256(OWNER))));

    let audit = server.call("GET", "/api/v1/audit?from=1", OWNER, None).await;
    assert!(audit.text.lines().any(|line| line.contains("\"action\":\"apply\"") && line.contains("Policy/sales-crm")));
    let streams = server.call("GET", "/api/v1/audit/streams", OWNER, None).await.expect(200);
    assert_eq!(streams["streams"][0]["current"], true);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_values_are_refused_and_change_nothing() {
    let server = Server::new().await;
    let before = server.context.cluster.state().position();
    let entries = || server.context.cluster.status().last_log.unwrap();
    let first = entries();
    for (path, body) in [
        ("/api/v1/apply", json!({ "objects": [{ "Zone": { "name": "*" } }] })),
        ("/api/v1/apply", json!({ "objects": [{ "Zone": { "name": "x", "is_admin": true } }] })),
        ("/api/v1/apply", json!({ "objects": [{ "Region": { "name": "r", "latitude": 91.0, "longitude": 0.0 } }] })),
        ("/api/v1/apply", json!({ "objects": [{ "Policy": { "name": "p", "cedar": "permit(" } }] })),
        ("/api/v1/tokens", json!({ "name": "x", "role": "god" })),
        ("/api/v1/tokens", json!({ "name": "x", "role": "auditor", "revoked_at": null })),
        ("/api/v1/keys", json!({ "kind": "broker", "name": "k", "uses": 0 })),
        ("/api/v1/keys", json!({ "kind": "broker", "name": "k", "uses": -1 })),
        ("/api/v1/keys", json!({ "kind": "broker", "name": "k", "life_s": 315_576_000_000_000u64 })),
        ("/api/v1/keys", json!({ "kind": "broker", "name": "k", "life_s": u64::MAX })),
        ("/api/v1/keys", json!({ "kind": "issuer", "name": "k" })),
        ("/api/v1/revoke", json!({ "subject": "cluster" })),
        ("/api/v1/directories", json!({ "name": "a/b" })),
    ] {
        let got = server.call("POST", path, OWNER, body.clone()).await;
        assert_eq!(got.status, StatusCode::UNPROCESSABLE_ENTITY, "{path} {body}: {}", got.text);
    }
    assert_eq!(server.context.cluster.state().position(), before);
    // The log also records the passing of time now and then.
    assert!(entries() - first <= 3, "requests that are certain to be refused do not fill the log");
    let big = Request::builder()
        .method(Method::POST)
        .uri("/api/v1/apply")
        .header(header::AUTHORIZATION, format!("Bearer {OWNER}"))
        .body(Body::from(vec![b' '; ADMIN_BODY_BYTES_MAX + 1]))
        .unwrap();
    assert_eq!(server.send(big).await.status, StatusCode::PAYLOAD_TOO_LARGE);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_key_applies_once_and_callers_can_wait_for_enforcement() {
    let server = Server::new().await;
    let zone = json!({ "objects": [{ "Zone": { "name": "internal" } }] });
    let headers = [("idempotency-key", "k-1"), ("prefer", "enforced, wait=20")];
    let first = server.call_with("POST", "/api/v1/apply", OWNER, zone.clone(), &headers).await;
    assert_eq!(first.headers["preference-applied"], "enforced", "{}", first.text);
    let first = first.expect(200);
    assert_eq!(first["enforced"]["complete"], true);
    assert_eq!(first["enforced"]["receipts"][0]["name"], "b1");
    let position = server.context.cluster.state().position();
    let again = server.call_with("POST", "/api/v1/apply", OWNER, zone, &headers[..1]).await.expect(200);
    assert_eq!(again["position"], first["position"]);
    assert_eq!(server.context.cluster.state().position(), position);

    let token = json!({ "name": "ci", "role": "auditor" });
    let key = [("idempotency-key", "k-2")];
    server.call_with("POST", "/api/v1/tokens", OWNER, token.clone(), &key).await.expect(201);
    let again = server.call_with("POST", "/api/v1/tokens", OWNER, token, &key).await.expect(409);
    assert!(again["detail"].as_str().unwrap().contains("shown only once"));
    let kinds: Vec<_> = server.records().iter().map(|record| record["kind"].clone()).collect();
    assert!(kinds.contains(&json!("enforce.receipt")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_apply_that_changed_nothing_lists_no_changes() {
    let server = Server::new().await;
    let zone = json!({ "objects": [{ "Zone": { "name": "internal" } }] });
    let first = server.call("POST", "/api/v1/apply", OWNER, zone.clone()).await.expect(200);
    assert_eq!(first["changed"][0]["change"], "created");
    for _ in 0..2 {
        let key = [("idempotency-key", "k")];
        let again = server.call_with("POST", "/api/v1/apply", OWNER, zone.clone(), &key).await.expect(200);
        assert_eq!((&again["changed"], &again["position"]), (&json!([]), &first["position"]));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_loses_its_last_connector_causes_a_warning_and_is_reported() {
    let server = Server::new().await;
    let spare = json!({ "ConnectorGroup": { "name": "spare", "region": "eu" } });
    let objects = objects().as_array().unwrap().iter().cloned().chain([spare]).collect::<Vec<_>>();
    server.call("POST", "/api/v1/apply", OWNER, json!({ "objects": objects })).await.expect(200);
    let secret = server.key(json!({ "kind": "connector", "name": "k", "target": "dc" })).await;
    let body = json!({ "secret": secret, "kind": "connector", "name": "dc-1", "csr": csr() });
    server.call("POST", "/enrol/v1", "", body).await.expect(201);
    let findings = || async {
        let health = server.call("GET", "/api/v1/health", OWNER, None).await.expect(200);
        let findings = health["findings"].as_array().unwrap().iter();
        findings.map(|one| format!("{} {}", one["kind"], one["subject"]).replace('"', "")).collect::<Vec<_>>()
    };
    // The group `sales` does not exist yet, and the connector has never been connected.
    assert_eq!(findings().await, ["connector_group_down dc", "policy_unresolved sales-crm"]);

    let to = |group: &str| json!({ "connector": "dc-1", "group": group });
    let moved = server.call("POST", "/api/v1/connectors/move", OWNER, to("spare")).await.expect(200);
    let warning = "connector group `dc` has no connectors left, but serves `crm`";
    assert_eq!(moved["warning"], warning);
    assert_eq!(findings().await[..2], ["connector_group_down dc", "connector_group_unused spare"]);
    assert!(findings().await[2].starts_with("connector_offline dc-1"));
    let back = server.call("POST", "/api/v1/connectors/move", OWNER, to("dc")).await.expect(200);
    assert_eq!(back["warning"], Value::Null);

    let dc_1 = json!({ "connector": "dc-1" });
    let early = server.call("POST", "/api/v1/connectors/delete", OWNER, dc_1.clone()).await.expect(409);
    assert_eq!(early["code"], "in_use");
    server.call("POST", "/api/v1/revoke", OWNER, json!({ "subject": "connector/dc-1" })).await.expect(200);
    server.call("POST", "/api/v1/connectors/delete", OWNER, dc_1).await.expect(200);
    assert_eq!(server.call("GET", "/api/v1/connectors", OWNER, None).await.expect(200)["connectors"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn roles_are_checked_where_the_change_is_applied() {
    let server = Server::new().await;
    let second =
        server.call("POST", "/api/v1/tokens", OWNER, json!({ "name": "o2", "role": "owner" })).await.expect(201);
    let (id, token) = (second["id"].as_str().unwrap(), second["token"].as_str().unwrap());
    let own = format!("/api/v1/tokens/{id}");
    let grants = (0..20).map(|n| {
        let server = &server;
        async move {
            let body = json!({ "name": format!("t{n}"), "role": "owner" });
            (server.call("POST", "/api/v1/tokens", token, body).await, n)
        }
    });
    let (revoked, granted) = tokio::join!(server.call("DELETE", &own, OWNER, None), futures::future::join_all(grants));
    let revoked_at =
        revoked.expect(200)["position"].as_str().unwrap().split_once('-').unwrap().1.parse::<u64>().unwrap();
    for (got, n) in granted {
        match got.status.as_u16() {
            201 => {
                let at = got.json()["position"].as_str().unwrap().split_once('-').unwrap().1.parse::<u64>().unwrap();
                assert!(at < revoked_at, "t{n} was created by a token that had already been revoked");
            }
            401 => {}
            other => panic!("{other}: {}", got.text),
        }
    }
    assert_eq!(server.call("GET", "/api/v1/cluster", token, None).await.status, StatusCode::UNAUTHORIZED);
    let last = server.call("GET", "/api/v1/tokens", OWNER, None).await.expect(200);
    let owner = last["tokens"].as_array().unwrap().iter().find(|token| token["name"] == "owner").unwrap();
    let owner = format!("/api/v1/tokens/{}", owner["id"].as_str().unwrap());
    let others = last["tokens"].as_array().unwrap().iter().filter(|t| t["revoked"] == false).count();
    if others == 1 {
        server.call("DELETE", &owner, OWNER, None).await.expect(409);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn scim_answers_as_oktas_tests_expect() {
    let server = Server::new().await;
    let scim = server.directory("okta").await;
    let (server, scim) = (&server, &scim);
    let call = |method: &'static str, path: String, body: Option<Value>| async move {
        server.call(method, &path, scim, body).await
    };

    let empty = call("GET", "/scim/v2/Users?count=1&startIndex=1".into(), None).await.expect(200);
    assert_eq!((&empty["totalResults"], &empty["Resources"]), (&json!(0), &json!([])));
    let anna = json!({
        "schemas": ["urn:ietf:params:scim:schemas:core:2.0:User"], "id": "9-9", "userName": "Anna@demo.test",
        "name": { "givenName": "Anna", "familyName": "A" }, "externalId": "00u1", "active": true,
        "emails": [{ "primary": true, "value": "anna@demo.test", "type": "work" }],
    });
    let made = call("POST", "/scim/v2/Users".into(), Some(anna.clone())).await;
    let (location, tag) = (made.headers[header::LOCATION].clone(), made.headers[header::ETAG].clone());
    let made = made.expect(201);
    let id = made["id"].as_str().unwrap().to_owned();
    assert_eq!(location.to_str().unwrap(), format!("https://web.demo.test/scim/v2/Users/{id}"));
    assert_eq!(tag, "W/\"1\"");
    assert_eq!((&made["name"]["givenName"], &made["meta"]["resourceType"]), (&json!("Anna"), &json!("User")));
    assert_ne!(id, "9-9");

    let again = call("POST", "/scim/v2/Users".into(), Some(anna)).await.expect(409);
    assert_eq!((&again["scimType"], &again["status"]), (&json!("uniqueness"), &json!("409")));
    for filter in
        ["userName%20eq%20%22ANNA@DEMO.TEST%22", "externalId%20eq%20%2200u1%22", "name.givenName%20sw%20%22an%22"]
    {
        let found = call("GET", format!("/scim/v2/Users?filter={filter}"), None).await.expect(200);
        assert_eq!(found["totalResults"], 1, "{filter}");
        assert_eq!(found["Resources"][0]["id"], json!(id));
    }
    let missed = call("GET", "/scim/v2/Users?filter=userName%20eq%20%22x%22".into(), None).await.expect(200);
    assert_eq!(missed["totalResults"], 0);
    let wrong = call("GET", "/scim/v2/Users?filter=colour%20eq%20%22x%22".into(), None).await.expect(400);
    assert_eq!(wrong["scimType"], "invalidFilter");
    let unknown = call("GET", "/scim/v2/Users/1-9999".into(), None).await.expect(404);
    assert!(unknown["detail"].is_string());

    let user = format!("/scim/v2/Users/{id}");
    let disabled = call("PATCH", user.clone(), Some(disable())).await.expect(200);
    assert_eq!((&disabled["active"], &disabled["meta"]["version"]), (&json!(false), &json!("W/\"2\"")));
    assert_eq!(call("GET", user.clone(), None).await.expect(200)["active"], false, "a disabled user stays visible");
    let put = json!({ "userName": "anna@demo.test", "name": { "givenName": "B" } });
    let put = call("PUT", user.clone(), Some(put)).await.expect(200);
    assert_eq!(put["active"], false, "a body without `active` does not enable the user");
    assert!(put.get("emails").is_none());
    let slim = call("GET", format!("{user}?attributes=userName"), None).await.expect(200);
    assert!(slim.get("meta").is_none() && slim.get("userName").is_some());

    for (path, expected) in
        [("ServiceProviderConfig", 200), ("ResourceTypes", 200), ("Schemas", 200), ("Schemas/x", 404)]
    {
        call("GET", format!("/scim/v2/{path}"), None).await.expect(expected);
    }
    let stale = server.call_with("DELETE", &user, scim, None, &[("if-match", "W/\"1\"")]).await;
    assert_eq!(stale.status, StatusCode::PRECONDITION_FAILED);
    let gone = server.call_with("DELETE", &user, scim, None, &[("if-match", "W/\"3\"")]).await;
    assert_eq!((gone.status, gone.text.as_str()), (StatusCode::NO_CONTENT, ""));
    call("GET", user, None).await.expect(404);
}

#[tokio::test(flavor = "multi_thread")]
async fn directories_are_isolated_and_concurrent_member_changes_add_up() {
    let server = Server::new().await;
    let (one, two) = (server.directory("one").await, server.directory("two").await);
    let mut ids = Vec::new();
    for n in 0..8 {
        let made =
            server.call("POST", "/scim/v2/Users", &one, json!({ "userName": format!("u{n}") })).await.expect(201);
        ids.push(made["id"].clone());
    }
    let group = server.call("POST", "/scim/v2/Groups", &one, json!({ "displayName": "g" })).await.expect(201);
    let path = format!("/scim/v2/Groups/{}", group["id"].as_str().unwrap());
    let patch = |id: &Value| json!({ "Operations": [{ "op": "add", "path": "members", "value": [{ "value": id }] }] });

    let user = format!("/scim/v2/Users/{}", ids[0].as_str().unwrap());
    for (method, path, body) in [
        ("GET", &user, None),
        ("PATCH", &user, Some(disable())),
        ("DELETE", &user, None),
        ("GET", &path, None),
        ("PATCH", &path, Some(patch(&ids[0]))),
        ("DELETE", &path, None),
    ] {
        server.call(method, path, &two, body).await.expect(404);
    }
    let foreign = json!({ "displayName": "x", "members": [{ "value": ids[0] }] });
    let made = server.call("POST", "/scim/v2/Groups", &two, foreign).await.expect(201);
    assert_eq!(made["members"], json!([]), "users of another directory are unknown");

    let adds = ids.iter().map(|id| server.call("PATCH", &path, &one, patch(id)));
    for got in futures::future::join_all(adds).await {
        got.expect(204);
    }
    let all = server.call("GET", &path, &one, None).await.expect(200);
    assert_eq!(all["members"].as_array().unwrap().len(), ids.len(), "no addition was lost");
    let repeated = server.call("PATCH", &path, &one, patch(&ids[0])).await;
    assert_eq!(
        json!(repeated.headers[header::ETAG].to_str().unwrap()),
        all["meta"]["version"],
        "a repeated addition changes nothing"
    );
    let filter = format!(
        "/scim/v2/Groups?filter=members.value%20eq%20%22{}%22&excludedAttributes=members",
        ids[1].as_str().unwrap()
    );
    let found = server.call("GET", &filter, &one, None).await.expect(200);
    assert_eq!(found["totalResults"], 1);
    assert!(found["Resources"][0].get("members").is_none());
    let remove = json!({ "Operations": [{ "op": "Remove", "path": format!("members[value eq {}]", ids[1]) }] });
    server.call("PATCH", &path, &one, remove).await.expect(204);
    let left = server.call("GET", &path, &one, None).await.expect(200);
    assert_eq!(left["members"].as_array().unwrap().len(), ids.len() - 1);
    let seen = server.call("GET", &user, &one, None).await.expect(200);
    assert_eq!(seen["groups"][0]["display"], "g");

    // Concurrent changes to different attributes of a user: neither is lost.
    let title = json!({ "Operations": [{ "op": "add", "path": "title", "value": "t" }] });
    let nick = json!({ "Operations": [{ "op": "add", "path": "nickName", "value": "n" }] });
    let (a, b) = tokio::join!(server.call("PATCH", &user, &one, title), server.call("PATCH", &user, &one, nick));
    a.expect(200);
    b.expect(200);
    let both = server.call("GET", &user, &one, None).await.expect(200);
    assert_eq!((&both["title"], &both["nickName"]), (&json!("t"), &json!("n")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_with_one_use_enrols_one_of_fifty() {
    let server = Server::new().await;
    server
        .call("POST", "/api/v1/apply", OWNER, json!({ "objects": objects().as_array().unwrap()[..3] }))
        .await
        .expect(200);
    let secret = server.key(json!({ "kind": "connector", "name": "k", "target": "dc" })).await;
    let body = |csr: Value| json!({ "secret": secret, "kind": "connector", "name": "c", "csr": csr, "node": null });
    let bodies: Vec<Value> = (0..50).map(|_| body(csr())).collect();
    let tries = bodies.iter().map(|body| server.call("POST", "/enrol/v1", "", body.clone()));
    let got = futures::future::join_all(tries).await;
    let won: Vec<usize> = (0..50).filter(|n| got[*n].status == StatusCode::CREATED).collect();
    assert_eq!(won.len(), 1);
    for lost in got.iter().filter(|got| got.status != StatusCode::CREATED) {
        assert_eq!(lost.json()["code"], "key_exhausted", "{}", lost.text);
    }
    let winner = got[won[0]].json();
    let repeated = server.call("POST", "/enrol/v1", "", bodies[won[0]].clone()).await.expect(201);
    assert_eq!(repeated["id"], winner["id"], "a repeated request with the same key returns the same result");
    assert_eq!(winner["spiffe"], format!("spiffe://{DOMAIN}/connector/{}", winner["id"].as_str().unwrap()));
    let anchors = selvedge_proto::identity::Anchors::from_json(&winner["anchors"].to_string()).unwrap();
    assert_eq!(anchors, *server.context.anchors);
    assert_eq!(winner["knock_keys"].as_array().unwrap().len(), 2);
    let entries = || server.context.cluster.status().last_log.unwrap();
    let before = entries();
    for _ in 0..10 {
        assert_eq!(server.call("POST", "/enrol/v1", "", body(csr())).await.json()["code"], "key_exhausted");
    }
    assert!(entries() - before <= 3, "requests that are certain to be refused do not fill the log");
    let list = server.call("GET", "/api/v1/keys", OWNER, None).await;
    assert!(!list.text.contains(&secret));
    assert_eq!(list.json()["keys"][0]["uses"], 1);
    let recorded = server.records();
    assert!(recorded.iter().any(|record| record["action"] == "enrol" && record["outcome"] == "key_exhausted"));
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_enrolments_are_refused_without_using_up_the_secret() {
    let server = Server::new().await;
    let secret = server.key(json!({ "kind": "workload", "name": "k", "target": "billing", "uses": 3 })).await;
    let other = EnrolSecret::generate(&server.context.anchors.pin()).unwrap();
    let request = |change: fn(&mut rcgen::CertificateParams)| {
        let mut params = rcgen::CertificateParams::default();
        change(&mut params);
        STANDARD.encode(
            params
                .serialize_request(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
                .unwrap()
                .der(),
        )
    };
    let of_another = request(|params| {
        params.subject_alt_names = vec![rcgen::SanType::URI("spiffe://demo.test/workload/1-999".try_into().unwrap())];
    });
    let authority = request(|params| params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained));
    let mut broken = STANDARD.decode(csr().as_str().unwrap()).unwrap();
    let last = broken.len() - 1;
    broken[last] ^= 1;
    let ask = |secret: &str, kind: &str, csr: Value| json!({ "secret": secret, "kind": kind, "name": "x", "csr": csr });
    for (body, status, code) in [
        (ask(other.reveal(), "workload", csr()), 403, "key_unknown"),
        (ask(&secret, "connector", csr()), 403, "key_mismatch"),
        (ask("sv1.x.y", "workload", csr()), 422, "invalid"),
        (ask(&secret, "workload", "AAAA".into()), 422, "invalid"),
        (ask(&secret, "workload", "not base64!".into()), 422, "invalid"),
        (ask(&secret, "workload", STANDARD.encode(&broken).into()), 422, "invalid"),
        (ask(&secret, "owner", csr()), 422, "invalid"),
        (ask(&secret, "workload", of_another.into()), 422, "invalid"),
        (ask(&secret, "workload", authority.into()), 422, "invalid"),
    ] {
        let got = server.call("POST", "/enrol/v1", "", body).await;
        assert_eq!((got.status.as_u16(), got.json()["code"].as_str()), (status, Some(code)), "{}", got.text);
    }
    let keys = server.context.cluster.state();
    assert_eq!(keys.rows::<selvedge_domain::rows::EnrolKey>().next().unwrap().uses, 0);
    let big =
        Request::builder().method(Method::POST).uri("/enrol/v1").body(Body::from(vec![b'{'; ENROL_BODY_BYTES_MAX + 1]));
    assert_eq!(server.send(big.unwrap()).await.status, StatusCode::PAYLOAD_TOO_LARGE);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_device_gets_a_login_and_a_broker_the_sealed_issuer() {
    let server = Server::new().await;
    let scim = server.directory("corp").await;
    let user = server.call("POST", "/scim/v2/Users", &scim, json!({ "userName": "anna" })).await.expect(201);
    let code = server.key(json!({ "kind": "device", "name": "laptop", "target": "anna" })).await;
    let body = json!({ "secret": code, "kind": "device", "name": "laptop", "csr": csr() });
    let device = server.call("POST", "/enrol/v1", "", body).await.expect(201);
    let grant = STANDARD.decode(device["grant"].as_str().unwrap()).unwrap();
    let anchors = &server.context.anchors;
    let grant = selvedge_proto::grant::verify(&grant, anchors, server.context.cluster.now_ms()).unwrap();
    assert_eq!((json!(grant.user), json!(grant.device)), (user["id"].clone(), device["id"].clone()));

    let again = server.key(json!({ "kind": "device", "name": "laptop", "target": "anna" })).await;
    server
        .call("PATCH", &format!("/scim/v2/Users/{}", user["id"].as_str().unwrap()), &scim, disable())
        .await
        .expect(200);
    let body = json!({ "secret": again, "kind": "device", "name": "laptop", "csr": csr() });
    assert_eq!(server.call("POST", "/enrol/v1", "", body).await.expect(403)["code"], "key_void");

    let token = server.key(json!({ "kind": "broker", "name": "b2" })).await;
    let body = json!({ "secret": token, "kind": "broker", "name": "b2", "csr": csr(), "node": "77" });
    let broker = server.call("POST", "/enrol/v1", "", body).await.expect(201);
    assert_eq!(broker["spiffe"], format!("spiffe://{DOMAIN}/broker/77"));
    assert_eq!(broker["peers"][0]["peer"], "127.0.0.1:3");
    let sealed = STANDARD.decode(broker["issuer_sealed"].as_str().unwrap()).unwrap();
    let dir = TempDir::new().unwrap();
    let key = selvedge_broker_core::issuer::join_seal_key(&token);
    let seal = Seal::File(dir.path().join("k"));
    let opened = Issuer::from_sealed(&sealed, &key, &dir.path().join("issuer"), &seal).unwrap();
    assert_eq!(opened.anchors(), &*server.context.anchors);

    // Reusing the token with the same key is refused for another node's identity, and accepted for its own.
    let key = csr();
    let token = server.key(json!({ "kind": "broker", "name": "b4" })).await;
    let ask = |node: &str| json!({ "secret": token, "kind": "broker", "name": "b4", "csr": key, "node": node });
    server.call("POST", "/enrol/v1", "", ask("78")).await.expect(201);
    assert_eq!(server.call("POST", "/enrol/v1", "", ask("77")).await.expect(409)["code"], "conflict");
    server.call("POST", "/enrol/v1", "", ask("78")).await.expect(201);
    let taken = server.key(json!({ "kind": "broker", "name": "b3" })).await;
    let body = json!({ "secret": taken, "kind": "broker", "name": "b3", "csr": csr(), "node": "77" });
    assert_eq!(server.call("POST", "/enrol/v1", "", body).await.expect(409)["code"], "conflict");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_whole_office_can_wait_for_its_logins_at_once() {
    let server = Server::new().await;
    for _ in 0..500 {
        let asked = serde_json::json!({ "code": "BCDF-GHJK", "verifier": "v" });
        assert_eq!(server.call("POST", "/login/v1/code", "", Some(asked)).await.status, StatusCode::GONE);
    }
}
