//! The progress of imports.

use selvedge_broker_web::testing::{OWNER, Server};
use selvedge_domain::rows::Token;
use selvedge_domain::state::IndexKey;
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn only_its_caller_sees_the_progress_of_an_import_and_only_while_it_runs() {
    let server = Server::new().await;
    let admin = server.token("admin").await;
    let seen = async |token: &str| server.call("GET", "/api/v1/users/import/progress", token, None).await.expect(200);
    let owner = server.context.cluster.state().find::<Token>(IndexKey::name("owner")).unwrap();
    let progress = server.imports().begin(owner.id());
    assert_eq!(progress.count("checking rows", vec![1, 2, 3]).nth(1), Some(2));
    assert_eq!(seen(OWNER).await, json!({ "step": "checking rows", "done": 2, "total": 3 }));
    assert_eq!(seen(&admin).await["step"], "");
    server.call("POST", "/api/v1/users/import", OWNER, json!({ "list": "a@x.test" })).await.expect(200);
    assert_eq!(seen(OWNER).await["step"], "");
}
