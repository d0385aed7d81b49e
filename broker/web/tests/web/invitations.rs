//! Importing, inviting and mailing users.

use selvedge_api::invitations::{Invitations, Invitee};
use selvedge_broker_jobs::health::access::{UNSENT_MS_MAX, unsent_invitations};
use selvedge_broker_web::testing::deliver;
use selvedge_broker_web::testing::{OWNER, Server};
use selvedge_cluster::ProposeError;
use selvedge_domain::Body;
use selvedge_domain::command::{AddUser, Invite, InviteUsers};
use selvedge_domain::testing::{apply, objects};
use serde_json::{Value, json};

async fn post(server: &Server, token: &str, route: &str, body: Value, status: u16) -> Value {
    server.call("POST", &format!("/api/v1/users/{route}"), token, body).await.expect(status)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_row_prevents_the_import_and_a_repeated_import_changes_nothing() {
    let server = Server::new().await;
    post(&server, OWNER, "add", json!({ "user_name": "a@x.test, b@x.test" }), 422).await;
    let good = "Email,Groups\na@x.test,sales\nb@x.test,Sales\nA@x.test,sales\n";
    let bad = format!("{good}c@x.test,x/y\nb@x.test,other");
    let preview = post(&server, OWNER, "import", json!({ "list": bad, "dry_run": true }), 200).await;
    let lines: Vec<_> = preview["problems"].as_array().unwrap().iter().map(|it| &it.as_str().unwrap()[..6]).collect();
    assert_eq!(lines, ["line 5", "line 6"]);
    post(&server, OWNER, "import", json!({ "list": bad }), 422).await;
    post(&server, OWNER, "import", json!({ "list": good, "dry_run": true }), 200).await;
    let done = post(&server, OWNER, "import", json!({ "list": good }), 200).await;
    assert!(done["users"][1]["invitation"].is_string() && done["users"][2].is_null(), "{done}");
    assert_eq!(post(&server, OWNER, "import", json!({ "list": good }), 200).await["users"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn resending_leaves_out_disabled_users_and_gives_no_admin_an_owners_link() {
    let server = Server::new().await;
    let admin = server.token("admin").await;
    post(&server, OWNER, "add", json!({ "user_name": "olga", "owner": true }), 201).await;
    post(&server, &admin, "import", json!({ "list": "a@x.test b@x.test" }), 200).await;
    server.call("POST", "/api/v1/disable", OWNER, json!({ "subject": "user/a@x.test" })).await.expect(200);
    post(&server, &admin, "resend", json!({ "users": ["olga"] }), 403).await;
    let done = post(&server, &admin, "resend", json!({ "all": true }), 200).await;
    assert!(done["users"][0]["user_name"] == "b@x.test" && done["users"][1].is_null(), "{done}");
}

/// No mailer runs in these tests, so mail stays in the queue.
async fn server_with_mail() -> Server {
    let server = Server::new().await;
    server.as_owner(apply(objects("{kind: Channel, name: mail, type: mail}"))).await;
    server
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scim_token_cannot_redirect_an_invitation_or_a_reset() {
    let server = server_with_mail().await;
    let added = post(&server, OWNER, "add", json!({ "user_name": "a@x.test" }), 201).await;
    let id = added["id"].as_str().unwrap();
    let token = server.directory("local").await;
    for (name, expected) in [("a@x.test", json!("a@x.test")), ("other@x.test", Value::Null)] {
        let user = json!({
            "schemas": ["urn:ietf:params:scim:schemas:core:2.0:User"], "userName": name, "active": true,
            "emails": [{ "value": "other@x.test", "primary": true }],
        });
        server.call("PUT", &format!("/scim/v2/Users/{id}"), &token, user).await.expect(200);
        assert_eq!(post(&server, OWNER, "reset", json!({ "user": id }), 201).await["mail_to"], expected);
        assert_eq!(post(&server, OWNER, "resend", json!({ "all": true }), 200).await["users"][0]["mail_to"], expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renamed_user_gets_mail_at_the_new_address_and_a_directorys_user_is_not_renamed() {
    let server = server_with_mail().await;
    let added = post(&server, OWNER, "add", json!({ "user_name": "a@x.test" }), 201).await;
    let id = added["id"].as_str().unwrap();
    post(&server, OWNER, "rename", json!({ "user": id, "user_name": "b@x.test" }), 200).await;
    assert_eq!(post(&server, OWNER, "reset", json!({ "user": id }), 201).await["mail_to"], "b@x.test");
    let user = json!({
        "schemas": ["urn:ietf:params:scim:schemas:core:2.0:User"], "userName": "b@x.test", "externalId": "7",
        "active": true,
    });
    server.call("PUT", &format!("/scim/v2/Users/{id}"), &server.directory("local").await, user).await.expect(200);
    post(&server, OWNER, "rename", json!({ "user": id, "user_name": "c@x.test" }), 409).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_that_are_not_active_are_skipped() {
    let server = Server::new().await;
    let list = "Email,Status,accountEnabled,Suspended\na@x.test,Active,TRUE,no\nb@x.test,invitation expired\n\
        c@x.test,disabled by an administrator\nd@x.test,gesperrt\ne@x.test,,False\nf@x.test,,,yes";
    let done = post(&server, OWNER, "import", json!({ "list": list }), 200).await;
    assert_eq!(["users", "skipped"].map(|key| done[key].as_array().unwrap().len()), [2, 4], "{done}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unsent_invitation_is_listed_reported_and_resent_alone() {
    let server = server_with_mail().await;
    post(&server, OWNER, "add", json!({ "user_name": "a@x.test" }), 201).await;
    post(&server, OWNER, "add", json!({ "user_name": "b@x.test", "no_mail": true }), 201).await;
    let listed = server.call("GET", "/api/v1/users", OWNER, None).await.expect(200);
    assert!(listed["users"][0]["account"] == "unsent" && listed["users"][1]["account"] == "invited", "{listed}");
    let cluster = &server.context.cluster;
    let is_reported = |after_ms: u64| unsent_invitations(&cluster.state(), cluster.now_ms() + after_ms).is_some();
    assert!(!is_reported(0) && is_reported(2 * UNSENT_MS_MAX));
    let done = post(&server, OWNER, "resend", json!({ "unsent": true, "no_mail": true }), 200).await;
    assert!(done["users"][0]["user_name"] == "a@x.test" && done["users"][1].is_null(), "{done}");
    assert!(!is_reported(2 * UNSENT_MS_MAX));
}

#[tokio::test(flavor = "multi_thread")]
async fn links_survive_a_proposal_that_timed_out_if_it_was_applied() {
    const SECRET: &str = "svi_secret";
    let server = Server::new().await;
    let timed_out = || {
        let answer = Invitations { users: vec![Invitee::default()], ..Invitations::default() };
        deliver(server.context.clone(), Err(ProposeError::Unknown.into()), vec![SECRET.to_owned()], answer)
    };
    assert_eq!(timed_out().await.unwrap_err().status, 504);

    let invite = Invite {
        secret_sha256: selvedge_broker_context::bearer::sha256(SECRET).to_vec(),
        life_ms: 3_600_000,
        ..Invite::default()
    };
    let new = vec![AddUser { user_name: "ann".to_owned(), invite, ..AddUser::default() }];
    server.as_owner(Body::InviteUsers(InviteUsers { new, resent: Vec::new() })).await;
    let body = axum::body::to_bytes(timed_out().await.unwrap().into_body(), usize::MAX).await.unwrap();
    assert!(String::from_utf8_lossy(&body).contains(SECRET));
}

#[tokio::test(flavor = "multi_thread")]
async fn provisioned_users_are_invited_by_name_list_or_group_and_never_by_mail() {
    let server = server_with_mail().await;
    let token = server.directory("ad").await;
    let mut members = Vec::new();
    for name in ["ann", "b@x.test", "c@x.test", "d@x.test"] {
        let user =
            json!({ "schemas": ["urn:ietf:params:scim:schemas:core:2.0:User"], "userName": name, "active": true });
        let created = server.call("POST", "/scim/v2/Users", &token, user).await.expect(201);
        members.push(json!({ "value": created["id"] }));
    }
    let group = json!({ "schemas": ["urn:ietf:params:scim:schemas:core:2.0:Group"], "displayName": "staff", "members": members });
    server.call("POST", "/scim/v2/Groups", &token, group).await.expect(201);

    post(&server, &server.token("helpdesk").await, "add", json!({ "user_name": "ad/ann" }), 403).await;
    post(&server, OWNER, "add", json!({ "user_name": "ann" }), 409).await;
    post(&server, OWNER, "add", json!({ "user_name": "b@x.test", "groups": ["temps"] }), 409).await;
    for name in ["ad/ann", "b@x.test"] {
        assert!(post(&server, OWNER, "add", json!({ "user_name": name }), 201).await["mail_to"].is_null());
    }
    let list = json!({ "list": "Email,Groups\nb@x.test,\nc@x.test,staff\nd@x.test,temps" });
    for (route, body, name) in [("import", list, "c@x.test"), ("resend", json!({ "group": "staff" }), "d@x.test")] {
        let done = post(&server, OWNER, route, body, 200).await;
        let users = &done["users"];
        assert!(users[0]["user_name"] == name && users[0]["invitation"].is_string() && users[1].is_null(), "{done}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_local_user_is_not_silently_created_in_place_of_a_synchronised_one() {
    let server = Server::new().await;
    for name in ["ad", "google"] {
        let token = server.directory(name).await;
        let report = json!({
            "instance": "1", "host": "dc", "source": "ldap", "scope": "1", "interval_s": 60, "release": false,
        });
        server.call("POST", "/scim/v2/Sync", &token, report).await.expect(200);
        let user = json!({ "schemas": ["urn:ietf:params:scim:schemas:core:2.0:User"], "userName": "a@x.test" });
        server.call("POST", "/scim/v2/Users", &token, user).await.expect(201);
    }
    post(&server, OWNER, "add", json!({ "user_name": "a@x.test" }), 409).await;
    let added = post(&server, OWNER, "add", json!({ "user_name": "b@x.test" }), 201).await;
    assert!(added["notes"].to_string().contains("cannot disable"), "{added}");
}
