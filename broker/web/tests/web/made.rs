//! The credentials that an administrator created.

use selvedge_broker_web::testing::{OWNER, Server};
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn invitations_are_listed_by_creator_and_their_limit_hides_no_token() {
    let server = Server::new().await;
    let admin = server.token("admin").await;
    for (token, list) in [(OWNER, "a@x.test"), (admin.as_str(), "b@x.test c@x.test"), (OWNER, "d@x.test")] {
        server.call("POST", "/api/v1/users/import", token, json!({ "list": list })).await.expect(200);
    }
    for (query, expected) in [("admin", ["b@x.test", "c@x.test"]), ("owner&invitations_max=1", ["admin", "a@x.test"])] {
        let made = server.call("GET", &format!("/api/v1/made?maker=token/{query}"), OWNER, None).await.expect(200);
        let names: Vec<_> =
            made["credentials"].as_array().unwrap().iter().map(|it| it["name"].as_str().unwrap()).collect();
        assert_eq!(names, expected);
    }
}
