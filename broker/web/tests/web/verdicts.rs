//! Explanations and lists say what a question leaves open, and agree with each other.

use selvedge_broker_context::bearer::sha256;
use selvedge_broker_web::testing::{OWNER, Server, objects};
use selvedge_domain::command::{LogIn, LogInOn, NewDevice};
use selvedge_domain::rows::Directory;
use selvedge_domain::{Asker, Body, testing};
use serde_json::{Value, json};

pub(super) const EXPLAIN: &str = "explain?user=ann&host=crm.internal&port=8080";

pub(super) async fn get(server: &Server, path: &str) -> Value {
    server.call("GET", &format!("/api/v1/{path}"), OWNER, None).await.expect(200)
}

pub(super) async fn post(server: &Server, path: &str, body: Value) -> Value {
    server.call("POST", &format!("/api/v1/{path}"), OWNER, body).await.expect(200)
}

pub(super) async fn apply(server: &Server, file: &str) -> Value {
    let objects = Vec::from_iter(testing::objects(file).into_iter().map(|put| put.object));
    post(server, "apply", json!({ "objects": objects })).await
}

/// `ann` may use `crm`, as these further fields of the rule say.
pub(super) async fn company(more: &str) -> Server {
    let server = Server::new().await;
    let scim = server.directory("corp").await;
    server.call("POST", "/scim/v2/Users", &scim, json!({ "userName": "ann", "externalId": "ann" })).await.expect(201);
    post(&server, "apply", json!({ "objects": objects() })).await;
    apply(&server, "{kind: Directory, name: corp, issuer: 'https://id.test', client_id: c}").await;
    apply(&server, &format!("{{kind: Policy, name: ann, allow: {{users: [ann], segments: [crm], {more}}}}}")).await;
    server
}

async fn sign_in(server: &Server, on: LogInOn, method: &str) {
    let cluster = &server.context.cluster;
    let login = LogIn {
        directory: cluster.state().rows::<Directory>().find(|row| row.name == "corp").unwrap().id(),
        subject: "ann".into(),
        login_ms: cluster.now_ms(),
        name: method.into(),
        methods: vec![method.to_owned()],
        on: Some(on),
        ..LogIn::default()
    };
    cluster.propose(Asker::BROKER, Body::LogIn(login), None).await.unwrap();
}

pub(super) fn laptop(key: u8) -> LogInOn {
    LogInOn::NewDevice(NewDevice { key_sha256: vec![key; 32], name: format!("laptop{key}"), by_code: false })
}

/// What the explanation and both lists say that access depends on. They must all have it as possible.
async fn depends_on(server: &Server) -> Value {
    let explained = get(server, EXPLAIN).await;
    assert_eq!(explained["explanation"]["allowed"], true, "{explained}");
    assert!(explained["explanation"]["change"].is_null(), "{explained}");
    let who = get(server, "reach/who?host=crm.internal&port=8080").await["principals"][0].take();
    let what = get(server, "reach/what?user=ann").await["applications"][0].take();
    assert_eq!(json!([who["name"], what["segment"]]), json!(["ann", "crm"]));
    for row in [who, what] {
        assert_eq!(row.get("depends_on").unwrap_or(&json!([])), &explained["depends_on"], "{row}");
    }
    explained["depends_on"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn access_from_a_network_depends_on_the_address_now_and_in_the_past() {
    let server = company("when: {network: [192.0.2.0/24]}").await;
    assert_eq!(depends_on(&server).await, json!(["address"]));
    let at = selvedge_domain::end_date::text(server.context.cluster.now_ms());
    let then = get(&server, &format!("{EXPLAIN}&at={at}")).await;
    assert_eq!(then["depends_on"], json!(["address"]));
    assert!(then["steps"].to_string().contains("ann allows access if they connect from 192.0.2.0/24"), "{then}");
}

#[tokio::test(flavor = "multi_thread")]
async fn access_with_mfa_depends_on_the_sign_in_until_the_user_has_used_it() {
    let server = company("when: {login_method: [mfa]}").await;
    assert_eq!(depends_on(&server).await, json!(["sign_in"]));
    sign_in(&server, laptop(1), "pwd").await;
    assert_eq!(depends_on(&server).await, json!(["sign_in"]));
    sign_in(&server, laptop(2), "mfa").await;
    assert_eq!(depends_on(&server).await, json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_laptop_says_nothing_about_its_users_access() {
    let server = company("").await;
    sign_in(&server, laptop(1), "pwd").await;
    let device = format!("device/{}", get(&server, "devices").await["devices"][0]["id"].as_str().unwrap());
    post(&server, "revoke", json!({ "subject": device })).await;
    assert_eq!(depends_on(&server).await, json!([]));
    post(&server, "users/sign-out", json!({ "user": "ann" })).await;
    assert_eq!(depends_on(&server).await, json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_explanation_covers_the_account() {
    let server = company("").await;
    let file = "{kind: Segment, name: db, hosts: [db.internal], tcp: ['22'], connector_groups: [dc], credential: ssh}
---
{kind: Policy, name: deploy, allow: {users: [ann], segments: [db], accounts: [deploy]}}";
    apply(&server, file).await;
    for (account, message) in [("deploy", "a policy allows it"), ("root", "no policy allows the account `root`")] {
        let explained = get(&server, &format!("explain?user=ann&host=db.internal&port=22&account={account}")).await;
        assert_eq!(explained["explanation"]["message"], message);
    }
    assert_eq!(get(&server, &format!("{EXPLAIN}&account=root")).await["explanation"]["allowed"], true);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_approval_ends_when_policies_stop_accepting_it() {
    const ANN: &str = "svl_ann";
    let server = company("when: {approved_within: 1h, network: [192.0.2.0/24]}").await;
    sign_in(&server, LogInOn::Own(sha256(ANN).to_vec()), "pwd").await;
    let request = json!({ "target": "crm.internal:8080", "reason": "month end" });
    let request = server.call("POST", "/api/v1/requests", ANN, request).await.expect(200)["request"].take();
    post(&server, "requests/answer", json!({ "request": request, "approved": true })).await;
    let approval = get(&server, "requests").await["requests"][0].take();
    let life_ms = approval["until_ms"].as_u64().unwrap() - approval["answered_ms"].as_u64().unwrap();
    assert!((3_599_000..=3_600_000).contains(&life_ms), "{approval}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_secret_alone_is_a_change() {
    let server = Server::with_secrets(tempfile::tempdir().unwrap().path()).await;
    for (token, expected) in [("old", json!("created")), ("old", Value::Null), ("new", json!("changed"))] {
        let receiver =
            json!({ "Receiver": { "name": "siem", "address": "127.0.0.1:1", "protocol": "hec", "token": token } });
        for dry_run in [true, false] {
            let answer = post(&server, "apply", json!({ "objects": [receiver], "dry_run": dry_run })).await;
            assert_eq!([&answer["changed"][0]["change"], &answer["changed"][1]], [&expected, &Value::Null], "{answer}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn enabling_a_user_whom_the_directory_has_disabled_is_refused() {
    let server = Server::new().await;
    let scim = server.directory("corp").await;
    server.call("POST", "/scim/v2/Users", &scim, json!({ "userName": "ann", "active": false })).await.expect(201);
    let refused = server.call("POST", "/api/v1/enable", OWNER, json!({ "subject": "user/ann" })).await.expect(409);
    assert!(refused["detail"].as_str().unwrap().contains("disabled by their directory"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn access_of_a_workload_that_has_not_joined_depends_on_its_claims() {
    let server = company("").await;
    let file =
        "{kind: JoinRule, name: ci, issuer: 'https://ci.test', audience: selvedge, workload: bot, claims: {sub: ci}}
---
{kind: Policy, name: bot, allow: {workloads: [bot], segments: [crm], when: {attributes: {branch: [main]}}}}";
    apply(&server, file).await;
    let explain = "explain?workload=bot&host=crm.internal&port=8080";
    assert_eq!(get(&server, explain).await["depends_on"], json!(["claims"]));
    let fixed = get(&server, &format!("{explain}&claims=branch%3Ddev")).await;
    assert_eq!(json!([fixed["depends_on"], fixed["explanation"]["allowed"]]), json!([[], false]));
}

#[tokio::test(flavor = "multi_thread")]
async fn access_from_certain_devices_depends_on_the_device_until_the_user_signs_in() {
    let server = company("").await;
    let cedar = "permit(principal, action, resource) when { context.observed has device };";
    apply(&server, &format!("{{kind: Policy, name: ann, cedar: '{cedar}'}}")).await;
    assert_eq!(get(&server, EXPLAIN).await["depends_on"], json!(["device"]));
    sign_in(&server, laptop(1), "pwd").await;
    assert_eq!(depends_on(&server).await, json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_identity_provider_or_a_new_meaning_of_its_claims_is_a_gain() {
    let server = Server::new().await;
    server.directory("corp").await;
    let mut provider = json!({ "kind": "Directory", "name": "corp", "issuer": "https://id.test" });
    for (field, value, is_gain) in [
        ("client_id", json!("c"), true),
        ("claims", json!({ "team": "nickname" }), true),
        ("codes", json!("sign_in"), true),
        ("login_life_s", json!(3_600), false),
    ] {
        provider[field] = value;
        let preview = post(&server, "apply", json!({ "objects": [provider], "dry_run": true })).await;
        let change = &preview["access"]["changes"][0];
        assert_eq!(change["direction"] == "gain" && change["kind"] == "directory", is_gain, "{field}: {preview}");
        post(&server, "apply", json!({ "objects": [provider] })).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_and_explanations_agree_about_an_account_with_a_condition() {
    let server = company("").await;
    let file = "{kind: Segment, name: db, hosts: [db.internal], tcp: ['22'], connector_groups: [dc], credential: ssh}
---
{kind: Policy, name: deploy, allow: {users: [ann], segments: [db], accounts: [deploy]}}
---
{kind: Policy, name: root, allow: {users: [ann], segments: [db], accounts: [root], when: {network: [10.0.0.0/8]}}}";
    apply(&server, file).await;
    let who =
        async |account: &str| get(&server, &format!("reach/who?host=db.internal&port=22&account={account}")).await;
    assert_eq!(who("").await["principals"][0]["accounts"], json!(["deploy", "root (conditional)"]));
    assert_eq!(who("root").await["principals"][0]["depends_on"], json!(["address"]));
    assert_eq!(who("nobody").await["count"], 0);
    let explained = get(&server, "explain?user=ann&host=db.internal&port=22&account=nobody&policy_only=true").await;
    assert!(explained["steps"].to_string().contains("it applies only if the account is deploy"), "{explained}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deny_that_covers_the_allowed_network_is_named_as_the_cause() {
    let server = company("when: {network: [10.1.0.0/16]}").await;
    apply(&server, "{kind: Policy, name: stop, deny: {users: [ann], when: {network: [10.0.0.0/8]}}}").await;
    let explained = get(&server, EXPLAIN).await;
    assert_eq!(explained["depends_on"], json!([]));
    assert_eq!(explained["explanation"]["change"], "narrow or remove policy `stop`");
}
