//! Names that have changed hands.

use serde_json::Value;

use super::*;

struct Home {
    server: Server,
    scim: String,
    cookie: String,
}

impl Home {
    async fn new() -> Self {
        let server = server().await;
        let scim = server.directory("corp").await;
        let home = Self { server, scim, cookie: format!("__Host-selvedge-console={OWNER}") };
        home.apply(json!({ "objects": objects() })).await;
        home
    }

    async fn apply(&self, change: Value) -> Value {
        self.server.call("POST", "/api/v1/apply", OWNER, change).await.expect(200)
    }

    async fn policy(&self, name: &str, effect: &str, principal: &str) {
        let cedar = format!("{effect}(principal {principal}, action, resource);");
        self.apply(json!({ "objects": [{ "Policy": { "name": name, "cedar": cedar } }] })).await;
    }

    async fn push(&self, method: &str, path: &str, body: Value) -> String {
        let got = self.server.call(method, &format!("/scim/v2/{path}"), &self.scim, body).await;
        assert!(got.status.is_success(), "{}", got.text);
        if method == "POST" { got.json()["id"].as_str().unwrap().to_owned() } else { String::new() }
    }

    async fn replace_user(&self, id: &str, name: &str) {
        self.push("DELETE", &format!("Users/{id}"), Value::Null).await;
        self.push("POST", "Users", json!({ "userName": name })).await;
    }

    async fn post(&self, path: &str, form: &str) -> Got {
        send(&self.server, "POST", path, &self.cookie, form, "same-origin").await
    }

    async fn undo(&self, change: &Value) {
        let page = self.post("/console/policies/undo", &format!("revision={}", change["revision"])).await.text;
        let form = form_of(&page, &["text", "revision", "restores"]);
        assert_eq!(self.post("/console/policies/apply", &form).await.status, StatusCode::SEE_OTHER);
    }

    async fn admits(&self, user: &str) -> bool {
        let path = format!("/api/v1/explain?user={user}&host=crm.internal&port=8080");
        self.server.call("GET", &path, OWNER, None).await.expect(200)["explanation"]["allowed"] == true
    }
}

/// The first fields with these names in a page, as a browser sends them.
fn form_of(page: &str, names: &[&str]) -> String {
    let field = |name: &&str| {
        let value = page.split(&format!("name=\"{name}\" value=\"")).nth(1).and_then(|rest| rest.split('"').next());
        (name.to_string(), value.unwrap_or_default().replace("&#34;", "\"").replace("&#39;", "'"))
    };
    reqwest::Url::parse_with_params("x:", names.iter().map(field)).unwrap().query().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn undoing_a_change_does_not_permit_a_namesake() {
    let home = Home::new().await;
    let leaver = home.push("POST", "Users", json!({ "userName": "cy" })).await;
    home.policy("cy", "permit", "== User::\"cy\"").await;
    let deleted = home.apply(json!({ "deletes": [{ "kind": "Policy", "name": "cy" }] })).await;
    home.replace_user(&leaver, "cy").await;
    home.undo(&deleted).await;
    assert!(!home.admits("cy").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn undoing_the_deletion_of_a_deny_covers_the_renamed_group_and_its_heir() {
    let home = Home::new().await;
    let hire = async |user: &str| {
        let id = home.push("POST", "Users", json!({ "userName": user })).await;
        home.push("POST", "Groups", json!({ "displayName": "contractors", "members": [{ "value": id }] })).await
    };
    let group = hire("ann").await;
    home.policy("all", "permit", "is User").await;
    home.policy("no", "forbid", "in Group::\"contractors\"").await;
    let deleted = home.apply(json!({ "deletes": [{ "kind": "Policy", "name": "no" }] })).await;
    let rename = json!({ "Operations": [{ "op": "replace", "path": "displayName", "value": "externals" }] });
    home.push("PATCH", &format!("Groups/{group}"), rename).await;
    hire("bob").await;
    assert!(home.admits("ann").await && home.admits("bob").await);
    home.undo(&deleted).await;
    assert!(!home.admits("ann").await && !home.admits("bob").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_is_settled_from_its_page() {
    let home = Home::new().await;
    let leaver = home.push("POST", "Users", json!({ "userName": "<b>cy" })).await;
    home.policy("cy", "permit", "== User::\"<b>cy\"").await;
    home.replace_user(&leaver, "<b>cy").await;
    let list = see(&home.server, "/console/people/names", &home.cookie).await.text;
    assert!(list.contains("1 name to settle") && !list.contains("<b>cy"), "{list}");

    let path = "/console/people/names?name=%3Cb%3Ecy&kind=user";
    let auditor = format!("__Host-selvedge-console={}", home.server.token("auditor").await);
    assert!(!see(&home.server, path, &auditor).await.text.contains("Settle as"));
    let page = see(&home.server, path, &home.cookie).await.text;
    assert!(page.contains("Settle as the same") && !page.contains("<b>cy"), "{page}");
    let form = format!("name=%3Cb%3Ecy&settlement=same&{}", form_of(&page, &["kind", "digest"]));
    assert_eq!(home.post("/console/people/names", &form).await.status, StatusCode::SEE_OTHER);
    assert!(home.admits("%3Cb%3Ecy").await);
}
