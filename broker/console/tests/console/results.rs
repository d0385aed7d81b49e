//! Reviews say what will happen, and results what has.

use selvedge_domain::command::{LogIn, LogInOn};
use selvedge_domain::rows::Directory;
use selvedge_domain::{Asker, Body};
use serde_json::Value;

use super::forms::value_of;
use super::lists::bulk_form;
use super::*;

fn cookie() -> String {
    format!("__Host-selvedge-console={OWNER}")
}

pub(super) async fn post(server: &Server, path: &str, form: &str) -> Got {
    send(server, "POST", &format!("/console/{path}"), &cookie(), form, "same-origin").await
}

pub(super) async fn api(server: &Server, path: &str, body: Value) -> Value {
    let got = server.call("POST", &format!("/api/v1/{path}"), OWNER, body).await;
    assert!(got.status.is_success(), "{}", got.text);
    got.json()
}

async fn names(server: &Server, kind: &str) -> Vec<String> {
    let listed = server.call("GET", &format!("/api/v1/objects?kind={kind}"), OWNER, None).await.expect(200);
    listed["objects"]
        .as_array()
        .unwrap()
        .iter()
        .map(|object| object[kind]["name"].as_str().unwrap().to_owned())
        .collect()
}

/// The form of a review's button Apply.
pub(super) fn confirmation(review: &str) -> String {
    let (_, form) = review.split_once(r#"action="/console/policies/apply""#).expect(review);
    let has = |name: &&str| form.contains(&format!("name=\"{name}\" value="));
    let names = ["once", "text", "deletes", "revision", "form", "planned_at", "next"].into_iter().filter(has);
    let fields = names.map(|name| (name, value_of(form, name)));
    reqwest::Url::parse_with_params("x:", fields).unwrap().query().unwrap().to_owned()
}

#[test]
fn every_form_that_changes_something_begins_with_its_key() {
    for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/templates/console")).unwrap() {
        let path = file.unwrap().path();
        let template = std::fs::read_to_string(&path).unwrap();
        for form in template.split(r#"method="post""#).skip(1).filter(|_| !path.ends_with("sign_in.html")) {
            assert!(form.split_once('>').unwrap().1.starts_with("{{ crate::once::field()"), "{}", path.display());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_form_that_is_submitted_twice_acts_once_and_shows_the_first_result() {
    let server = server().await;
    let page = see(&server, "/console/task?task=token", &cookie()).await.text;
    let form = format!("once={}&task=token&name=ci&role=auditor", value_of(&page, "once"));
    let (first, second) = tokio::join!(post(&server, "task", &form), post(&server, "task", &form));
    assert!(first.text.contains("svt_"), "{}", first.text);
    assert_eq!([&second.text, &post(&server, "task", &form).await.text], [&first.text; 2]);
    let auditor = format!("__Host-selvedge-console={}", server.token("auditor").await);
    assert!(!send(&server, "POST", "/console/task", &auditor, &form, "same-origin").await.text.contains("svt_"));
    assert_eq!(
        send(&server, "POST", "/console/task", &cookie(), &form, "cross-site").await.status,
        StatusCode::FORBIDDEN
    );

    api(&server, "apply", json!({ "objects": objects().as_array().unwrap()[..4] })).await;
    let form = confirmation(&post(&server, "lifecycle", "kind=Segment&name=crm&step=delete").await.text);
    for _ in 0..2 {
        assert_eq!(post(&server, "policies/apply", &form).await.status, StatusCode::SEE_OTHER);
    }
    assert!(names(&server, "Segment").await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_groups_from_the_list_deletes_their_allow_rules() {
    let server = server().await;
    api(&server, "users/add", json!({ "user_name": "ann", "groups": ["a", "b"] })).await;
    let policy = json!({ "kind": "Policy", "name": "both", "allow": { "groups": ["a", "b"] } });
    api(&server, "apply", json!({ "objects": [policy] })).await;
    let review = post(&server, "bulk", &bulk_form("group-delete", &[("a", "a"), ("b", "b")], &[])).await.text;
    assert_eq!(post(&server, "policies/apply", &confirmation(&review)).await.status, StatusCode::SEE_OTHER);
    assert!(names(&server, "Policy").await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_review_tries_the_visitors_own_row_last_as_the_action_does() {
    const ANN: &str = "svl_ann";
    let server = server().await;
    let scim = server.directory("corp").await;
    let mut ids = Vec::new();
    for name in ["ann", "bob"] {
        let user = server.call("POST", "/scim/v2/Users", &scim, json!({ "userName": name, "externalId": name })).await;
        ids.push(user.expect(201)["id"].as_str().unwrap().to_owned());
    }
    let admins = json!({ "displayName": "admins", "members": [{ "value": ids[0] }] });
    let admins = server.call("POST", "/scim/v2/Groups", &scim, admins).await.expect(201);
    let provider = json!({ "kind": "Directory", "name": "corp", "issuer": "https://id.test", "client_id": "c" });
    api(&server, "apply", json!({ "objects": [provider] })).await;
    api(&server, "groups/role", json!({ "group": admins["id"], "role": "admin" })).await;
    let cluster = &server.context.cluster;
    let login = LogIn {
        directory: cluster.state().rows::<Directory>().find(|row| row.name == "corp").unwrap().id(),
        subject: "ann".into(),
        login_ms: cluster.now_ms(),
        name: "ann".into(),
        on: Some(LogInOn::Api(selvedge_domain::sha256(&[ANN.as_bytes()]).to_vec())),
        ..LogIn::default()
    };
    cluster.propose(Asker::BROKER, Body::LogIn(login), None).await.unwrap();

    let ann = format!("__Host-selvedge-console={ANN}");
    let bulk = async |more| {
        let form = bulk_form("user-disable", &[(&ids[0], "ann"), (&ids[1], "bob")], more);
        send(&server, "POST", "/console/bulk", &ann, &form, "same-origin").await.text
    };
    let review = bulk(&[]).await;
    assert!(review.contains("you will be signed out") && !review.contains("will be refused"), "{review}");
    let done = bulk(&[("confirmed", "yes")]).await;
    assert!(done.contains("Disable 2 users: done"), "{done}");
}

#[tokio::test(flavor = "multi_thread")]
async fn removing_a_user_who_is_no_member_is_not_called_done() {
    let server = server().await;
    api(&server, "users/add", json!({ "user_name": "ann", "groups": ["staff"] })).await;
    let bob = api(&server, "users/add", json!({ "user_name": "bob" })).await["id"].take();
    let more = [("group", "staff"), ("confirmed", "yes")];
    let form = bulk_form("user-remove-from-a-group", &[(bob.as_str().unwrap(), "bob")], &more);
    let result = post(&server, "bulk", &form).await.text;
    assert!(result.contains("0 done, 1 unchanged"), "{result}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_application_with_browser_access_gets_a_second_port() {
    let server = server().await;
    let web = json!([
        { "kind": "PortalGroup", "name": "apps", "hostname": "apps.example.com" },
        { "kind": "WebApplication", "name": "crm", "hostname": "crm.example.com", "portal_group": "apps", "segment": "crm" },
    ]);
    for objects in [objects(), web] {
        api(&server, "apply", json!({ "objects": objects })).await;
    }
    let opened = value_of(&see(&server, "/console/edit?kind=Segment&existing=crm", &cookie()).await.text, "opened");
    let form = format!(
        "kind=Segment&existing=crm&opened={opened}&name=crm&hosts=crm.internal&tcp=8080,22&connector_groups=dc"
    );
    let review = post(&server, "edit", &form).await.text;
    assert!(review.contains("+ port: 8080"), "{review}");
    assert_eq!(post(&server, "policies/apply", &confirmation(&review)).await.status, StatusCode::SEE_OTHER);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_headline_of_a_review_names_a_gain_that_cannot_be_counted() {
    let server = server().await;
    let rule =
        "{kind: JoinRule, name: ci, issuer: 'https://ci.test', audience: selvedge, workload: bot, claims: {sub: ci}}";
    let form = reqwest::Url::parse_with_params("x:", [("text", rule)]).unwrap();
    let review = post(&server, "policies/review", form.query().unwrap()).await.text;
    assert!(review.contains("<h1>Machines may gain the identity that join rule ci gives"), "{review}");
}
