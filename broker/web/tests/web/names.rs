//! Names in policies, while directories rename, delete and push objects again.

use serde_json::{Value, json};

use super::*;

/// Two directories, and an application that policies grant access to.
struct Home {
    server: Server,
    corp: String,
    partner: String,
}

impl Home {
    async fn new() -> Self {
        let server = Server::new().await;
        let (corp, partner) = (server.directory("corp").await, server.directory("partner").await);
        let home = Self { server, corp, partner };
        home.apply(json!({ "objects": objects().as_array().unwrap()[..4] })).await;
        home
    }

    async fn apply(&self, request: Value) -> Value {
        self.server.call("POST", "/api/v1/apply", OWNER, request).await.expect(200)
    }

    /// Applies a policy about the application, and returns the broker's response.
    async fn policy(&self, name: &str, effect: &str, principal: &str, conditions: &str) -> Value {
        let cedar =
            format!("// ours\n{effect}(principal {principal}, action, resource in Segment::\"crm\"){conditions};");
        self.apply(json!({ "objects": [{ "Policy": { "name": name, "cedar": cedar } }] })).await
    }

    async fn push(&self, token: &str, method: &str, path: &str, body: Value) -> String {
        let got = self.server.call(method, &format!("/scim/v2/{path}"), token, body).await;
        assert!(got.status.is_success(), "{method} {path}: {}", got.text);
        let id = if got.text.is_empty() { Value::Null } else { got.json()["id"].clone() };
        id.as_str().unwrap_or_default().to_owned()
    }

    async fn user(&self, name: &str) -> String {
        self.push(&self.corp, "POST", "Users", json!({ "userName": name })).await
    }

    async fn group(&self, token: &str, name: &str, members: &[&str]) -> String {
        let members: Vec<_> = members.iter().map(|id| json!({ "value": id })).collect();
        self.push(token, "POST", "Groups", json!({ "displayName": name, "members": members })).await
    }

    async fn rename(&self, path: &str, attribute: &str, name: &str) {
        let body = json!({ "Operations": [{ "op": "replace", "path": attribute, "value": name }] });
        self.push(&self.corp, "PATCH", path, body).await;
    }

    async fn settle(&self, request: Value) -> selvedge_broker_web::testing::Got {
        self.server.call("POST", "/api/v1/names/settle", OWNER, request).await
    }

    async fn admits(&self, user: &str) -> bool {
        let path = format!("/api/v1/explain?user={user}&host=crm.internal&port=8080");
        self.server.call("GET", &path, OWNER, None).await.expect(200)["explanation"]["allowed"] == true
    }

    /// The policies as `GET` returns them. Applying them again must change nothing.
    async fn policies(&self) -> (String, Value) {
        let got = self.server.call("GET", "/api/v1/objects?kind=Policy", OWNER, None).await.expect(200);
        let again = self.apply(json!({ "objects": got["objects"] })).await;
        assert_eq!(again["changed"], json!([]), "{got}");
        // The export has the current names, so applying it ends the warnings about former ones.
        let lasting = got["unresolved"].as_array().unwrap().iter().filter(|one| one["why"] != "renamed");
        assert_eq!(again["unresolved"], Value::from_iter(lasting.cloned()));
        let texts = got["objects"].as_array().unwrap().iter().map(|object| object["Policy"]["cedar"].as_str().unwrap());
        (texts.collect::<Vec<_>>().join("\n"), got["unresolved"].clone())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_follows_a_renamed_group_and_shows_its_current_name() {
    let home = Home::new().await;
    let (ann, bob) = (home.user("ann").await, home.user("bob").await);
    let sales = home.group(&home.corp, "sales", &[&ann]).await;
    home.policy("p", "permit", "in Group::\"sales\"", "").await;
    home.rename(&format!("Groups/{sales}"), "displayName", "old \"sales\"").await;
    let later = home.group(&home.corp, "sales", &[&bob]).await;
    assert!(home.admits("ann").await && !home.admits("bob").await);
    let (text, unresolved) = home.policies().await;
    assert_eq!(
        text,
        "// ours\npermit(principal in Group::\"old \\\"sales\\\"\", action, resource in Segment::\"crm\");"
    );
    assert_eq!(unresolved, json!([{ "policy": "p", "kind": "Group", "name": "sales", "why": "renamed" }]));
    home.policy("p", "permit", "in Group::\"sales\"", "").await;
    assert!(home.admits("ann").await && !home.admits("bob").await, "the old file keeps its meaning");
    home.policy("p", "permit", &format!("in Group::\"sales#{later}\""), "").await;
    assert!(!home.admits("ann").await && home.admits("bob").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn policies_apply_to_a_group_that_is_deleted_and_pushed_again() {
    let home = Home::new().await;
    let (ann, bob) = (home.user("ann").await, home.user("bob").await);
    let staff = home.group(&home.corp, "staff", &[&ann, &bob]).await;
    let barred = home.group(&home.corp, "barred", &[&bob]).await;
    home.policy("p", "permit", "in Group::\"staff\"", "").await;
    home.policy("f", "forbid", "in Group::\"barred\"", "").await;
    assert!(home.admits("ann").await && !home.admits("bob").await);
    home.rename(&format!("Groups/{staff}"), "displayName", "Everybody").await;
    for group in [&staff, &barred] {
        home.push(&home.corp, "DELETE", &format!("Groups/{group}"), Value::Null).await;
    }
    assert!(!home.admits("ann").await && !home.admits("bob").await);
    let (_, unresolved) = home.policies().await;
    assert_eq!(unresolved.as_array().unwrap().len(), 2, "{unresolved}");
    assert_eq!(
        (&unresolved[0]["policy"], &unresolved[0]["kind"], &unresolved[0]["name"]),
        (&json!("f"), &json!("Group"), &json!("barred"))
    );

    // A group with the same name in another directory is a different group.
    let eve = home.push(&home.partner, "POST", "Users", json!({ "userName": "eve" })).await;
    home.group(&home.partner, "everybody", &[&eve]).await;
    assert!(!home.admits("eve").await);
    home.policies().await;
    home.group(&home.corp, "everybody", &[&ann, &bob]).await;
    home.group(&home.corp, "barred", &[&bob]).await;
    assert!(home.admits("ann").await && !home.admits("bob").await && !home.admits("eve").await);
    assert_eq!(home.policies().await.1, json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_permit_is_for_one_user_and_a_forbid_for_anyone_with_the_name() {
    let home = Home::new().await;
    let (ann, bob) = (home.user("ann").await, home.user("bob").await);
    let carl = home.user("carl").await;
    home.user("dora").await;
    home.policy("p", "permit", "== User::\"ann\"", "").await;
    home.policy(
        "all",
        "permit",
        "",
        " when { principal == User::\"bob\" || principal == User::\"dora\" || principal == User::\"carl\" }",
    )
    .await;
    home.policy("f", "forbid", "== User::\"bob\"", "").await;
    home.policy("g", "forbid", "", " unless { principal != User::\"carl\" }").await;
    assert!(home.admits("ann").await && home.admits("dora").await);
    assert!(!home.admits("bob").await && !home.admits("carl").await);
    for user in [&ann, &bob, &carl] {
        home.push(&home.corp, "DELETE", &format!("Users/{user}"), Value::Null).await;
    }
    home.policies().await;
    for name in ["ann", "bob", "carl"] {
        home.user(name).await;
    }
    home.policy("any", "permit", "", " when { principal is User && principal.name != \"ann\" }").await;
    assert!(!home.admits("ann").await, "a permit does not pass to a new user with the same name");
    assert!(!home.admits("bob").await && !home.admits("carl").await, "a forbid does");
    let (_, unresolved) = home.policies().await;
    assert!(
        unresolved.as_array().unwrap().iter().any(|one| one["policy"] == "p" && one["name"] == format!("ann#{ann}")),
        "{unresolved}"
    );
    home.policy("p", "permit", "== User::\"ann\"", "").await;
    assert!(!home.admits("ann").await);
    let copy = json!({ "name": "copy", "cedar": "permit(principal == User::\"corp/ann\", action, resource);" });
    let refused = home.server.call("POST", "/api/v1/apply", OWNER, json!({ "objects": [{ "Policy": copy }] })).await;
    assert!(refused.expect(422)["detail"].as_str().unwrap().contains(&format!("`ann#{ann}` (deleted)")));
}

#[tokio::test(flavor = "multi_thread")]
async fn settling_a_name_shows_who_gains_and_is_recorded() {
    let home = Home::new().await;
    let (ann, bob) = (home.user("ann").await, home.user("bob").await);
    home.policy("p", "permit", "== User::\"ann\"", "").await;
    home.policy("q", "permit", "", " when { principal is User && principal.name == \"bob\" }").await;
    home.policy("f", "forbid", "== User::\"bob\"", "").await;
    for (id, name) in [(&ann, "ann"), (&bob, "bob")] {
        home.push(&home.corp, "DELETE", &format!("Users/{id}"), Value::Null).await;
        home.user(name).await;
    }
    let unsettled = async || home.server.call("GET", "/api/v1/names", OWNER, None).await.expect(200)["total"].clone();
    assert_eq!(unsettled().await, 2);
    let why = home.server.call("GET", "/api/v1/explain?user=bob&host=crm.internal&port=8080", OWNER, None).await;
    assert!(why.text.contains("took the name of"), "{}", why.text);

    for (name, answer) in [("ann", "same"), ("bob", "different")] {
        let preview = home.settle(json!({ "name": name, "as": answer, "dry_run": true })).await.expect(200);
        assert_eq!(preview["access"]["changes"].as_array().unwrap().len(), 1, "{preview}");
        assert!(!home.admits(name).await);
        home.settle(json!({ "name": name, "as": answer, "expect_digest": "other" })).await.expect(412);
        home.settle(json!({ "name": name, "as": answer, "expect_digest": preview["digest"] })).await.expect(200);
        assert!(home.admits(name).await);
        let is_recorded = |record: &Value| record["action"] == format!("name.{answer}") && record["target"] == name;
        assert!(home.server.records().iter().any(is_recorded));
    }
    assert_eq!(unsettled().await, 0);
    home.policies().await;
    assert!(home.admits("ann").await && home.admits("bob").await);
    home.settle(json!({ "name": "nobody", "as": "same" })).await.expect(404);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_request_settles_everybody_whom_a_directory_has_provisioned_again() {
    let home = Home::new().await;
    let push = async |name: &str, external_id: &str| {
        home.push(&home.corp, "POST", "Users", json!({ "userName": name, "externalId": external_id })).await
    };
    let ids = [push("ann", "1").await, push("bob", "2").await, push("cat", "3").await];
    home.apply(json!({ "objects": [{ "kind": "Group", "name": "staff", "users": ["ann", "bob", "cat"] }] })).await;
    home.policy("p", "permit", "in Group::\"staff\"", "").await;
    for id in ids {
        home.push(&home.corp, "DELETE", &format!("Users/{id}"), Value::Null).await;
    }
    for (name, external_id) in [("ann", "1"), ("bob.new", "2"), ("cat", "other")] {
        push(name, external_id).await;
        assert!(!home.admits(name).await);
    }
    assert_eq!(home.settle(json!({ "by_external_id": true, "as": "same" })).await.expect(200)["total"], 2);
    assert!(home.admits("ann").await && home.admits("bob.new").await && !home.admits("cat").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invitation_says_what_the_newcomer_inherits_and_can_settle_it() {
    let home = Home::new().await;
    let post = async |path: &str, body: Value| home.server.call("POST", &format!("/api/v1/{path}"), OWNER, body).await;
    for name in ["ann@example.com", "bob@example.com", "cat@example.com"] {
        post("users/add", json!({ "user_name": name, "groups": ["staff"] })).await.expect(201);
        post("disable", json!({ "subject": format!("user/{name}") })).await.expect(200);
        post("users/delete", json!({ "user": name })).await.expect(200);
    }
    home.policy("p", "permit", "in Group::\"staff\"", "").await;

    let invited = post("users/add", json!({ "user_name": "ann@example.com" })).await.expect(201);
    assert_eq!((&invited["disabled"], &invited["mail_to"]), (&json!(true), &Value::Null));
    assert!(invited["unsettled"].is_string() && invited["notes"].to_string().contains("took the name of"), "{invited}");
    let new = json!({ "user_name": "bob@example.com", "groups": ["staff"], "settle": "different" });
    let invited = post("users/add", new).await.expect(201);
    assert_eq!((&invited["disabled"], &invited["unsettled"]), (&Value::Null, &Value::Null));
    assert!(home.admits("bob@example.com").await);

    let left = post("users/groups", json!({ "user": "cat@example.com", "remove": ["staff"] })).await.expect(200);
    assert!(!left.to_string().contains("not a member"), "{left}");
    let preview = post("users/import", json!({ "list": "cat@example.com", "dry_run": true })).await;
    assert!(preview.text.contains("took the name of"), "{}", preview.text);
    let imported = post("users/import", json!({ "list": "cat@example.com", "settle": "different" })).await;
    assert!(imported.status.is_success() && !imported.text.contains("took the name of"), "{}", imported.text);
}

#[tokio::test(flavor = "multi_thread")]
async fn policies_can_be_applied_before_the_directory_has_pushed_anyone() {
    let home = Home::new().await;
    let said = home.policy("p", "permit", "in Group::\"corp/sales\"", "").await;
    assert_eq!(
        said["unresolved"],
        json!([{ "policy": "p", "kind": "Group", "name": "corp/sales", "why": "not_found" }])
    );
    let said = home.policy("q", "permit", "== User::\"dora\"", "").await;
    assert_eq!(said["unresolved"][0]["name"], "dora");
    home.policy("w", "permit", "== Workload::\"billing\"", "").await;
    assert_eq!(home.policies().await.1.as_array().unwrap().len(), 3);
    let eve = home.push(&home.partner, "POST", "Users", json!({ "userName": "eve" })).await;
    home.group(&home.partner, "sales", &[&eve]).await;
    assert!(!home.admits("eve").await);
    let ann = home.user("ann").await;
    let group = home.group(&home.corp, "later", &[&ann]).await;
    home.rename(&format!("Groups/{group}"), "displayName", "Sales").await;
    home.user("dora").await;
    home.server.key(json!({ "kind": "workload", "name": "k", "target": "billing" })).await;
    assert!(home.admits("ann").await && home.admits("dora").await);
    assert_eq!(home.policies().await.1, json!([]));
    // Segments are in the same files, so a missing one is a mistake.
    let wrong = json!({ "objects": [{ "Policy": { "name": "x", "cedar": "forbid(principal, action, resource in Segment::\"cmr\");" } }] });
    home.server.call("POST", "/api/v1/apply", OWNER, wrong).await.expect(422);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unchanged_policy_file_keeps_its_meaning() {
    let home = Home::new().await;
    let (ann, eve) = (home.user("ann").await, home.push(&home.partner, "POST", "Users", json!({ "userName": "eve" })));
    let eve = eve.await;
    let sales = home.group(&home.corp, "sales", &[&ann]).await;
    let again = async || home.policy("p", "permit", "in Group::\"sales\"", "").await;
    again().await;
    home.group(&home.partner, "sales", &[&eve]).await;
    assert_eq!(again().await["changed"], json!([]), "the name alone would now be ambiguous");
    home.push(&home.corp, "DELETE", &format!("Groups/{sales}"), Value::Null).await;
    assert_eq!(again().await["changed"], json!([]));
    assert!(!home.admits("eve").await && !home.admits("ann").await);
    home.policies().await;
    home.group(&home.corp, "sales", &[&ann]).await;
    assert!(!home.admits("eve").await && home.admits("ann").await);

    // Nor does a group called `okta/admins` stand in for the group of a directory `okta` that does not exist yet.
    home.policy("p", "permit", "in Group::\"okta/admins\"", "").await;
    home.group(&home.partner, "okta/admins", &[&eve]).await;
    assert!(!home.admits("eve").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forbid_follows_a_renamed_user_and_applies_to_the_successor_of_a_deleted_one() {
    let home = Home::new().await;
    let (ann, bob) = (home.user("ann").await, home.user("bob").await);
    home.policy("all", "permit", "is User", "").await;
    // A permit for a deleted user, changed to a forbid, applies to the new user with that name.
    home.policy("p", "permit", "== User::\"ann\"", "").await;
    home.push(&home.corp, "DELETE", &format!("Users/{ann}"), Value::Null).await;
    home.user("ann").await;
    assert!(home.admits("ann").await);
    home.policy("p", "forbid", "== User::\"ann\"", "").await;
    assert!(!home.admits("ann").await);

    home.policy("f", "forbid", "== User::\"bob\"", "").await;
    home.policy("g", "permit", "== User::\"bob\"", "").await;
    home.rename(&format!("Users/{bob}"), "userName", "robert").await;
    home.user("bob").await;
    assert!(
        !home.admits("robert").await && !home.admits("bob").await,
        "the forbid covers the renamed user and the namesake"
    );
    let said = home.policy("f", "forbid", "== User::\"bob\"", "").await;
    assert_eq!((&said["changed"], &said["unresolved"]), (&json!([]), &json!([])));
    let said = home.policy("g", "permit", "== User::\"bob\"", "").await;
    assert_eq!(
        (&said["changed"], &said["unresolved"]),
        (&json!([]), &json!([{ "policy": "g", "kind": "User", "name": "bob", "why": "renamed" }]))
    );
    let both = " when { principal == User::\"bob\" || principal == User::\"robert\" }";
    assert_eq!(home.policy("f", "forbid", "", both).await["unresolved"], json!([]));
    assert!(!home.admits("robert").await && !home.admits("bob").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_most_objects_of_a_kind_requires_confirmation() {
    let home = Home::new().await;
    let zone = |name: &str| json!({ "Zone": { "name": name } });
    home.apply(json!({ "objects": [zone("a.test"), zone("b.test"), zone("c.test")] })).await;
    let all = home.server.call("GET", "/api/v1/objects", OWNER, None).await.expect(200)["objects"].clone();
    let all = all.as_array().unwrap();
    let prune = async |objects: &[Value], more: Value| {
        let mut body = json!({ "objects": objects, "prune": true });
        body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        home.server.call("POST", "/api/v1/apply", OWNER, body).await
    };
    let refused = prune(&[], json!({})).await.expect(409);
    assert_eq!(refused["code"], "unconfirmed");
    let few: Vec<Value> =
        all.iter().filter(|one| !["a.test", "b.test", "c.test"].map(&zone).contains(one)).cloned().collect();
    let refused = prune(&few, json!({})).await.expect(409);
    assert!(refused["detail"].as_str().unwrap().contains("3 of 4 objects of kind Zone"), "{refused}");
    assert_eq!(prune(&few, json!({ "dry_run": true })).await.expect(200)["changed"].as_array().unwrap().len(), 3);
    assert_eq!(prune(&all[1..], json!({})).await.json()["code"], "unconfirmed", "the only connector group");
    let most: Vec<Value> = all.iter().filter(|one| **one != zone("a.test")).cloned().collect();
    prune(&most, json!({})).await.expect(200);
    prune(&few, json!({ "confirm_deletes": true })).await.expect(200);
    prune(&[], json!({ "confirm_deletes": true })).await.expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connector_group_cannot_be_deleted_until_its_connectors_are_moved() {
    let home = Home::new().await;
    let secret = home.server.key(json!({ "kind": "connector", "name": "k", "target": "dc" })).await;
    let enrol = json!({ "secret": secret, "kind": "connector", "name": "c1", "csr": csr() });
    home.server.call("POST", "/enrol/v1", "", enrol).await.expect(201);
    let delete =
        json!({ "deletes": [{ "kind": "Segment", "name": "crm" }, { "kind": "ConnectorGroup", "name": "dc" }] });
    let refused = home.server.call("POST", "/api/v1/apply", OWNER, delete.clone()).await.expect(409);
    assert!(refused["code"] == "in_use" && refused["detail"].as_str().unwrap().contains("`c1`"), "{refused}");
    home.apply(json!({ "objects": [{ "ConnectorGroup": { "name": "dc2", "region": "eu" } }] })).await;
    let shift = |group: &str| json!({ "connector": "c1", "group": group });
    home.server.call("POST", "/api/v1/connectors/move", OWNER, shift("nowhere")).await.expect(404);
    home.server.call("POST", "/api/v1/connectors/move", OWNER, shift("dc2")).await.expect(200);
    let list = home.server.call("GET", "/api/v1/connectors", OWNER, None).await.expect(200);
    assert_eq!(list["connectors"][0]["group"], "dc2");
    home.apply(delete).await;
}
