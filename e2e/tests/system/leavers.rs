//! Deactivations and revocations, with and without a quorum.

use selvedge_e2e::shop::{Shop, exchange, is_cut, session, talk};
use selvedge_e2e::{Deployment, binary, text, wait};
use serde_json::{Value, json};

use crate::offline::{lose_quorum, office, wait_until_served};

fn set_active(shop: &Shop, broker: usize, active: bool) -> (u16, Value) {
    let body = json!({ "Operations": [{ "op": "replace", "value": { "active": active } }] });
    shop.deployment.http(broker, "PATCH", &format!("/scim/v2/Users/{}", shop.ann), &shop.token, Some(body))
}

#[test]
fn leavers_and_lost_devices_are_shut_out_without_a_quorum_and_stay_out() {
    let (mut shop, _, address, _) = office();
    let bob = shop.deployment.get("users?name=bob")["users"][0]["id"].as_str().unwrap().to_owned();
    let joins = json!([{ "op": "add", "path": "members", "value": [{ "value": bob }] }]);
    shop.patch(0, &format!("/scim/v2/Groups/{}", shop.group), joins);
    let laptop = shop.deployment.client("laptop", "bob@test.example");
    let bobs_address = shop.listener_via("bob", &laptop, &[]);
    shop.deployment.user(&shop.token, "eve@test.example");
    lose_quorum(&mut shop.deployment, "connector", &["shop"], "1h");
    let (mut anns, mut bobs) = (session(address), session(bobs_address));

    let scim =
        |method, path: &str, body| shop.deployment.http(0, method, &format!("/scim/v2/{path}"), &shop.token, body);
    assert_eq!(scim("GET", &format!("Users/{}", shop.ann), None).1["active"], true, "Okta reads before it writes");
    assert_eq!(scim("GET", "Users/1-99999", None).0, 429, "the user may be new");
    assert_eq!(scim("POST", "Groups", Some(json!({ "displayName": "contractors" }))).0, 429);
    let (status, answer) = set_active(&shop, 0, false);
    assert!(status == 429 && answer["detail"].as_str().unwrap().starts_with("held"), "{answer}");
    assert!(is_cut(&mut anns));
    talk(&mut bobs);
    let deployment = &mut shop.deployment;
    for command in ["device revoke laptop", "user disable eve@test.example"] {
        let held = deployment.says(command);
        assert!(held.contains("held, not enforced") && held.contains("only at b1 (not reached: b2, b3)"), "{held}");
    }
    assert!(is_cut(&mut bobs));
    deployment.wait_until_it_says("health", "user `ann@test.example` without the cluster's confirmation");

    deployment.kill_broker(0);
    deployment.spawn_broker(0);
    wait_until_served(deployment, 1);
    exchange(address).unwrap_err();
    deployment.start_broker(1);
    exchange(address).unwrap_err();
    deployment.wait_until_it_says("user show ann@test.example --json", "suspended");
    wait("the other orders", || {
        let is_disabled =
            |path, list: &str| deployment.get(path)[list].as_array().unwrap().iter().any(|row| row["disabled"] == true);
        is_disabled("devices", "devices") && is_disabled("users", "users")
    });
    deployment.wait_for_finding("directory `people` has 2 changes that failed");
    let shown = deployment.says("directory show people");
    assert!(
        shown.contains("create group `contractors`: 429") && shown.contains("(now: the user is suspended)"),
        "{shown}"
    );
    let target = format!("user/{}", shop.ann);
    let done = deployment.record("admin.change", |record| record["target"] == *target && record["outcome"] == "done");
    deployment.record("enforce.receipt", |record| record["position"] == done["position"]);
    exchange(address).unwrap_err();
    exchange(bobs_address).unwrap_err();

    assert_eq!(set_active(&shop, 1, true).1["active"], true);
    shop.deployment.ok(&["directory", "dismiss", "people"]);
    let health = shop.deployment.says("health");
    assert!(!health.contains("directory `people`") && !health.contains("shuts out"), "{health}");
}

#[test]
fn a_recovery_from_the_last_broker_keeps_its_shut_outs() {
    let mut shop = Shop::on(Deployment::for_failover(binary()));
    let eve = format!("/scim/v2/Users/{}", shop.deployment.user(&shop.token, "eve"));
    [1, 2].into_iter().for_each(|number| shop.deployment.kill_broker(number));
    let (_, answer) = shop.deployment.http(0, "DELETE", &eve, &shop.token, None);
    assert!(answer["detail"].as_str().unwrap().starts_with("held"), "the lease outlasts the quorum: {answer}");
    // Until then, a leader still appends to its log, and the recovery would find the change there.
    shop.deployment.wait_until_it_says("health", "has lost contact");
    assert_eq!(set_active(&shop, 0, false).0, 429);
    let deployment = &mut shop.deployment;
    deployment.kill_broker(0);
    let before = deployment.path("before");
    std::fs::rename(deployment.path("b1"), &before).unwrap();
    let begun = crate::restore::restore(deployment, &["recover", "--from", text(&before)]);
    assert_eq!(begun["disabled_beyond"], 2, "{begun}");
    deployment.start_broker(0);
    assert_eq!(deployment.json(&["user", "show", "ann@test.example", "--json"])["suspended"], true);
    deployment
        .wait_until_it_says("directory show people", "disable user `ann@test.example` (now: the user is suspended)");
}

#[test]
fn a_deactivation_gets_receipts_and_names_itself_in_the_sessions_that_it_ends() {
    let shop = &mut Shop::open(3);
    let ann = shop.deployment.client("ann", "ann@test.example");
    let mut live = session(shop.listener(&ann));
    for round in 0..5 {
        // The second broker may not have applied the creation yet.
        let path = format!("/scim/v2/Users/{}", shop.deployment.user(&shop.token, &format!("new{round}")));
        shop.patch(1 + round % 2, &path, json!([{ "op": "replace", "path": "active", "value": false }]));
    }
    assert_eq!(set_active(shop, 2, false).0, 200);
    assert!(is_cut(&mut live));
    let target = format!("user/{}", shop.ann);
    let position = &shop.deployment.record("admin.change", |record| record["target"] == *target)["position"];
    assert_eq!(shop.deployment.record("session.close", |record| record["why"] == "revoked")["position"], *position);
    shop.deployment.record("enforce.receipt", |record| record["position"] == *position);
}

#[test]
#[ignore = "interop"]
fn failed_requests_are_dismissed_in_a_browser() {
    let deployment = Deployment::start(binary(), 1);
    let old = deployment.directory("people");
    let ann = format!("/scim/v2/Users/{}", deployment.user(&old, "ann"));
    let token = deployment.directory("people");
    let leaves = json!({ "userName": "ann", "active": false });
    assert_eq!(deployment.http(0, "PUT", &ann, &old, Some(leaves)).0, 401);
    let malformed = json!({ "userName": "<b>bob</b>", "active": "no" });
    assert_eq!(deployment.http(0, "POST", "/scim/v2/Users", &token, Some(malformed)).0, 400);
    deployment.browser_script("failed_requests.js", &[]).run(|_| String::new());
    assert_eq!(deployment.http(0, "GET", &ann, &token, None).0, 401);
}
