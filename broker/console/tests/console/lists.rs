//! Lists, and actions on several of their rows.

use super::*;

pub(super) fn bulk_form(action: &str, rows: &[(&str, &str)], more: &[(&str, &str)]) -> String {
    let rows = Vec::from_iter(rows.iter().map(|row| json!(row).to_string()));
    let fields = [("action", action), ("back", "/console/people")].into_iter().chain(more.iter().copied());
    let fields = fields.chain(rows.iter().map(|row| ("row", row.as_str())));
    reqwest::Url::parse_with_params("x:", fields).unwrap().query().unwrap().to_owned()
}

fn cookie(token: &str) -> String {
    format!("__Host-selvedge-console={token}")
}

async fn bulk(server: &Server, token: &str, form: &str) -> Got {
    send(server, "POST", "/console/bulk", &cookie(token), form, "same-origin").await
}

/// The names of the rows that can be selected, in order.
async fn names(server: &Server, path: &str) -> Vec<String> {
    let page = see(server, path, &cookie(OWNER)).await.text;
    let labels = page.split("form=\"bulk-1\" aria-label=\"Select ").skip(1);
    labels.map(|rest| rest.split('"').next().unwrap().to_owned()).collect()
}

async fn add_user(server: &Server, name: &str, groups: &[&str]) -> String {
    let body = json!({ "user_name": name, "groups": groups });
    server.call("POST", "/api/v1/users/add", OWNER, body).await.expect(201)["id"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn users_are_sorted_and_filtered_across_pages_and_exported_alike() {
    let server = server().await;
    let scim = server.directory("corp").await;
    for number in 1..=60 {
        let user = json!({ "userName": format!("u{number}"), "active": number % 20 != 0 });
        server.call("POST", "/scim/v2/Users", &scim, user).await.expect(201);
    }
    assert_eq!(names(&server, "/console/people?sort=-user").await[..2], ["u60", "u59"]);
    assert_eq!(names(&server, "/console/people?sort=-user&page=2").await.last().unwrap(), "u1");
    assert_eq!(names(&server, "/console/people?status=blocked").await, ["u20", "u40", "u60"]);
    assert_eq!(names(&server, "/console/people?sort=-status").await[..4], ["u20", "u40", "u60", "u1"]);
    assert!(names(&server, "/console/people?role=any").await.is_empty());
    let export = see(&server, "/console/people/export?status=blocked&find=u", &cookie(OWNER)).await.text;
    assert_eq!(export.matches("\"corp\"").count(), 3, "{export}");
    for query in ["users?sort=age", "users?role=admn", "users?offset=1", "devices?sort=name&after=1-1", "groups?sort="]
    {
        server.call("GET", &format!("/api/v1/{query}"), OWNER, None).await.expect(422);
    }
    let user = server.call("GET", "/api/v1/users/corp%2Fu7", OWNER, None).await.expect(200);
    assert_eq!(user["user_name"], "u7");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bulk_action_shows_its_effect_first_and_names_each_failure() {
    let server = server().await;
    server.call("POST", "/api/v1/apply", OWNER, json!({ "objects": objects() })).await.expect(200);
    add_user(&server, "cy", &["staff"]).await;
    let policy = json!({ "kind": "Policy", "name": "staff", "allow": { "groups": ["staff"], "segments": ["crm"] } });
    server.call("POST", "/api/v1/apply", OWNER, json!({ "objects": [policy] })).await.expect(200);
    let (ann, bob) = (add_user(&server, "ann", &[]).await, add_user(&server, "bob", &[]).await);
    let rows = [(ann.as_str(), "ann"), (bob.as_str(), "bob"), ("1-999", "<gone>")];
    let members = async || server.call("GET", "/api/v1/groups", OWNER, None).await.expect(200)["groups"].take();
    let add = async |token: &str, more| bulk(&server, token, &bulk_form("user-add-to-a-group", &rows, more)).await;

    assert!(add(OWNER, &[]).await.text.contains("staff</option>"));
    let review = add(OWNER, &[("group", "staff")]).await.text;
    assert!(review.contains("2 users gain crm") && review.contains("<span>&#60;gone&#62;</span><small>"), "{review}");
    assert_eq!(add(OWNER, &[("group", "stfaf"), ("confirmed", "yes")]).await.status, StatusCode::NOT_FOUND);
    let confirmed = &[("group", "staff"), ("confirmed", "yes")];
    assert_eq!(add(&server.token("helpdesk").await, confirmed).await.status, StatusCode::FORBIDDEN);
    assert_eq!(Vec::from_iter(members().await.as_array().unwrap().iter().map(|it| &it["members"])), [1]);

    let done = add(OWNER, confirmed).await.text;
    assert!(done.contains("2 done, 1 failed") && done.contains("<span>&#60;gone&#62;</span><small>"), "{done}");
    assert_eq!(members().await[0]["members"], 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bulk_form_is_refused_unless_it_is_whole_and_small() {
    let server = server().await;
    let row = [("1-1", "ann")];
    for form in [
        bulk_form("user-disable", &[], &[]),
        bulk_form("user-disable", &[row[0]; 201], &[]),
        bulk_form("user-promote", &row, &[]),
        bulk_form("user-disable", &row, &[("row", "1-2")]),
        bulk_form("user-disable", &row, &[]).replace("%2Fconsole%2Fpeople", "%2F%2Fother.example"),
    ] {
        assert_eq!(bulk(&server, OWNER, &form).await.status, StatusCode::BAD_REQUEST, "{form:.80}");
    }
    let other_route = bulk_form("token-revoke", &[("directories/1-1/sync", "x")], &[("confirmed", "yes")]);
    assert!(bulk(&server, OWNER, &other_route).await.text.contains("This row cannot be changed here"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_search_finds_an_address_without_a_port() {
    let server = server().await;
    let lan = json!({ "kind": "Segment", "name": "lan", "networks": ["10.20.0.0/24"], "tcp": ["22"], "connector_groups": ["dc"] });
    for objects in [objects(), json!([lan])] {
        server.call("POST", "/api/v1/apply", OWNER, json!({ "objects": objects })).await.expect(200);
    }
    let found = see(&server, "/console/find?q=10.20.0.7", &cookie(OWNER)).await;
    assert_eq!(found.headers[header::LOCATION], "/console/applications?name=lan");
    assert_eq!(names(&server, "/console/applications?find=10.20.0.7").await, ["lan"]);

    let first = server.call("GET", "/api/v1/applications?limit=1", OWNER, None).await.expect(200);
    let path = format!("/api/v1/applications?after={}", first["next"].as_str().unwrap());
    let second = server.call("GET", &path, OWNER, None).await.expect(200);
    assert_eq!(
        json!([first["applications"][0]["name"], second["applications"][0]["name"], second["next"]]),
        json!(["crm", "lan", null])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_typo_creates_no_group_and_a_cancelled_rename_returns_to_the_old_name() {
    let server = server().await;
    server.call("POST", "/api/v1/apply", OWNER, json!({ "objects": objects() })).await.expect(200);
    add_user(&server, "ann", &["staff"]).await;
    let post = async |path, form| send(&server, "POST", path, &cookie(OWNER), form, "same-origin").await.text;
    assert!(post("/console/task", "task=groups&user=ann&add=stfaf").await.contains("Group stfaf not found"));
    assert_eq!(names(&server, "/console/groups").await.len(), 1);
    let review = post("/console/lifecycle", "kind=Segment&name=crm&step=rename&new_name=erp").await;
    assert!(
        review.contains("applications?name=crm\">Cancel") && review.contains("Application crm renamed"),
        "{review}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn revoking_ones_own_token_among_others_stops_nothing() {
    let server = server().await;
    let create = async |name: String| {
        server.call("POST", "/api/v1/tokens", OWNER, json!({ "name": name, "role": "owner" })).await.expect(201)
    };
    let tokens = futures::future::join_all((0..20).map(|number| create(format!("t{number}")))).await;
    let keys = Vec::from_iter(tokens.iter().map(|it| format!("tokens/{}", it["id"].as_str().unwrap())));
    let form = bulk_form("token-revoke", &Vec::from_iter(keys.iter().map(|key| (&**key, ""))), &[("confirmed", "yes")]);
    let done = bulk(&server, tokens[0]["token"].as_str().unwrap(), &form).await.text;
    assert!(done.contains("Revoke 20 tokens: done"), "{done}");
}
