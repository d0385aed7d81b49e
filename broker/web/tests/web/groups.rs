//! Groups that were created here are one kind, and their changes are recorded.

use selvedge_broker_web::testing::{OWNER, Server, objects};
use serde_json::{Value, json};

async fn post(server: &Server, path: &str, body: Value, status: u16) -> Value {
    server.call("POST", &format!("/api/v1/{path}"), OWNER, body).await.expect(status)
}

async fn get(server: &Server, path: &str) -> Value {
    server.call("GET", &format!("/api/v1/{path}"), OWNER, None).await.expect(200)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_from_a_file_takes_invited_users_and_a_role_and_records_name_both() {
    let server = Server::new().await;
    post(&server, "apply", json!({ "objects": [{ "Group": { "name": "Ops", "users": [] } }] }), 200).await;
    post(&server, "users/add", json!({ "user_name": "ann", "groups": ["Ops"] }), 201).await;
    post(&server, "users/add", json!({ "user_name": "bob", "groups": ["local/Ops"] }), 201).await;
    let groups = get(&server, "groups").await["groups"].take();
    assert_eq!((groups.as_array().unwrap().len(), &groups[0]["members"]), (1, &json!(2)));
    post(&server, "groups/role", json!({ "group": groups[0]["id"], "role": "admin" }), 200).await;
    post(&server, "users/groups", json!({ "user": "bob", "remove": ["Ops"] }), 200).await;
    let record = get(&server, "audit/search?user=bob").await["records"][0]["record"].take();
    assert_eq!(
        selvedge_domain::words::sentence(&record, &Value::Null),
        "owner removed bob from group Ops (role admin)"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mistyped_group_is_pointed_out_and_can_be_deleted_but_is_never_pruned() {
    let server = Server::new().await;
    post(&server, "users/add", json!({ "user_name": "ann", "groups": ["Sales"] }), 201).await;
    for (name, why) in [("Sales, Support", "several groups"), ("Sales\u{200b}", "U+200B")] {
        let problem = post(&server, "users/groups", json!({ "user": "ann", "add": [name] }), 422).await;
        assert!(problem.to_string().contains(why), "{problem}");
    }
    let answer = post(&server, "users/groups", json!({ "user": "ann", "add": ["Slaes"] }), 200).await;
    assert!(answer["notes"].to_string().contains("created the group `Slaes`, although `Sales` exists"), "{answer}");
    post(&server, "apply", json!({ "deletes": [{ "kind": "Group", "name": "Slaes" }] }), 200).await;
    let other = json!({ "Group": { "name": "Other", "users": ["ann"] } });
    post(&server, "apply", json!({ "objects": [other], "prune": true, "confirm_deletes": true }), 200).await;
    let sales = json!({ "Group": { "name": "Sales", "users": ["ann"], "prune": false } });
    assert_eq!(get(&server, "objects?kind=Group").await["objects"], json!([other, sales]));
}

#[tokio::test(flavor = "multi_thread")]
async fn twins_are_reported_with_their_qualified_names() {
    let server = Server::new().await;
    post(&server, "users/add", json!({ "user_name": "ann", "groups": ["temps"] }), 201).await;
    let scim = server.directory("corp").await;
    server.call("POST", "/scim/v2/Groups", &scim, json!({ "displayName": "temps" })).await.expect(201);
    assert!(get(&server, "health").await.to_string().contains("`local/temps`, `corp/temps` have the same name"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_review_names_the_permitted_networks_that_may_lead_to_the_same_server() {
    let server = Server::new().await;
    post(&server, "apply", json!({ "objects": objects() }), 200).await;
    let group = get(&server, "objects?kind=ConnectorGroup").await["objects"][0]["ConnectorGroup"]["name"].take();
    let segment = |name: &str, field: &str, target: &str| json!({ "Segment": { "name": name, field: [target], "tcp": ["5432"], "connector_groups": [group] } });
    let permit = json!({ "Policy": { "name": "lan", "allow": { "groups": ["it"], "segments": ["lan"] } } });
    let objects = [
        segment("db", "hosts", "db.internal"),
        segment("lan", "networks", "10.0.0.0/8"),
        segment("closed", "networks", "172.16.0.0/12"),
        permit,
    ];
    post(&server, "apply", json!({ "objects": objects }), 200).await;
    let state = server.context.cluster.state();
    let db = state.find(selvedge_domain::state::IndexKey::name("db")).unwrap();
    assert_eq!(
        selvedge_domain::policy::other_routes(&state, &server.context.decider.indexes(&state).policies, &db),
        ["lan"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_a_denied_group_says_who_gains_and_records_its_members() {
    let server = Server::new().await;
    post(&server, "users/add", json!({ "user_name": "ann", "groups": ["temps"] }), 201).await;
    let deny = json!({ "Policy": { "name": "no", "deny": { "groups": ["temps"] } } });
    let objects = json!([
        deny,
        { "Region": { "name": "eu", "latitude": 0, "longitude": 0 } },
        { "ConnectorGroup": { "name": "dc", "region": "eu" } },
        { "Segment": { "name": "ledger", "hosts": ["ledger.internal"], "tcp": ["443"], "connector_groups": ["dc"] } },
        { "Policy": { "name": "all", "cedar": "permit(principal, action, resource);" } },
    ]);
    assert!(post(&server, "apply", json!({ "objects": objects }), 200).await["access"].is_null());
    let mut deletion = json!({ "deletes": [{ "kind": "Group", "name": "temps" }], "dry_run": true });
    let answer = post(&server, "apply", deletion.clone(), 200).await;
    assert!(
        answer["access"]["changes"] == json!([]) && answer["warnings"].to_string().contains("--release"),
        "{answer}"
    );
    (deletion["dry_run"], deletion["loosen"]) = (false.into(), true.into());
    let answer = post(&server, "apply?effects=true", deletion, 200).await;
    let gain = &answer["access"]["changes"][0];
    assert!(
        gain["direction"] == "gain" && gain["name"] == "ledger" && gain["principals"][0]["name"] == "ann",
        "{answer}"
    );
    assert_eq!([&gain["cause"]["denies"], &gain["cause"]["groups"]], [&json!(["no"]), &json!(["temps"])]);
    let record = get(&server, "audit/search?user=ann").await["records"][0]["record"].take();
    assert_eq!(record["changes"][1]["old"]["group"], "temps", "{record}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_former_member_is_released_and_a_wider_application_takes_over_only_when_asked() {
    let server = Server::new().await;
    post(&server, "users/add", json!({ "user_name": "ann", "groups": ["temps"] }), 201).await;
    let segment = |name: &str, host: &str| json!({ "Segment": { "name": name, "hosts": [host], "tcp": ["443"], "connector_groups": ["dc"] } });
    let objects = json!([
        { "Policy": { "name": "no", "deny": { "groups": ["temps"] } } },
        { "Region": { "name": "eu", "latitude": 0, "longitude": 0 } },
        { "ConnectorGroup": { "name": "dc", "region": "eu" } },
        segment("ledger", "ledger.corp.internal"),
        segment("corp", "*.corp.internal"),
        { "Policy": { "name": "all", "cedar": "permit(principal, action, resource);" } },
    ]);
    post(&server, "apply", json!({ "objects": objects }), 200).await;
    post(&server, "apply", json!({ "deletes": [{ "kind": "Group", "name": "temps" }] }), 200).await;
    let release = json!({ "name": "temps", "as": "released" });
    let answer = post(&server, "names/settle", release.clone(), 200).await;
    assert_eq!(answer["access"]["gaining"]["users"], 1, "{answer}");
    post(&server, "names/settle", release, 404).await;

    let mut deletion = json!({ "deletes": [{ "kind": "Segment", "name": "ledger" }] });
    assert_eq!(post(&server, "apply", deletion.clone(), 409).await["code"], "unconfirmed");
    deletion["confirm_deletes"] = true.into();
    post(&server, "apply", deletion, 200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_means_the_namesake_who_is_a_member() {
    let server = Server::new().await;
    post(&server, "users/add", json!({ "user_name": "ann" }), 201).await;
    let token = server.directory("corp").await;
    server.call("POST", "/scim/v2/Users", &token, json!({ "userName": "ann" })).await.expect(201);
    let regroup = async |user: &str, field: &str, status| {
        post(&server, "users/groups", json!({ "user": user, field: ["finance"] }), status).await
    };
    let members = async || {
        get(&server, "objects?kind=Group").await["objects"][0]["Group"]["users"].as_array().map_or(0, Vec::len)
    };
    regroup("corp/ann", "add", 200).await;
    assert_eq!(members().await, 1);
    regroup("ann", "remove", 200).await;
    assert_eq!(members().await, 0);
    regroup("corp/ann", "add", 200).await;
    regroup("local/ann", "add", 200).await;
    assert!(regroup("ann", "remove", 409).await.to_string().contains("directory/ann"));
}
