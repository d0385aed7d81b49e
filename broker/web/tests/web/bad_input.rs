//! Errors about malformed requests name the parameter or field.

use selvedge_broker_web::testing::{OWNER, Server};
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn bad_paths_and_queries_name_the_parameter() {
    let server = Server::new().await;
    for (path, status, code, detail) in [
        ("/api/v1/reach/who?host=a", 422, "invalid", "query parameter `port` is required"),
        ("/api/v1/explain?port=//a", 422, "invalid", "query parameter `port`: expected a whole number"),
        ("/api/v1/explain?port=70000", 422, "invalid", "query parameter `port`: the number is too large"),
        ("/api/v1/explain?browser=1", 422, "invalid", "query parameter `browser`: expected `true` or `false`"),
        ("/api/v1/activity?period=x", 422, "invalid", "`period`: expected one of `day`, `week`, `month`"),
        ("/api/v1/devices/%ff/posture", 400, "malformed", "path parameter `id` is not valid UTF-8"),
        ("/login/saml/metadata?directory=a&directory=b", 400, "malformed", "`directory` appears more than once"),
    ] {
        let problem = server.call("GET", path, OWNER, None).await.expect(status);
        assert_eq!(problem["code"], code, "{path}");
        assert!(problem["detail"].as_str().unwrap().ends_with(detail), "{path}: {problem}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_json_and_forms_name_the_field() {
    let server = Server::new().await;
    for (body, status, detail) in [
        (Some(json!({ "role": "admin" })), 422, "field `name` is required"),
        (Some(json!({ "sources": 1 })), 422, "invalid value in field `sources`: expected a list"),
        (Some(json!(1)), 422, "invalid value: expected an object"),
        (None, 400, "the request body is not valid JSON: check line 1 column 0"),
    ] {
        assert_eq!(server.call("POST", "/api/v1/tokens", OWNER, body).await.expect(status)["detail"], detail);
    }
    for (media_type, status, detail) in [
        ("application/x-www-form-urlencoded", 422, "form field `confirmation` is required"),
        ("text/plain", 415, "the `Content-Type` header must be `application/x-www-form-urlencoded`"),
    ] {
        let got = server.call_with("POST", "/login/confirm", "", None, &[("content-type", media_type)]).await;
        assert_eq!(got.expect(status)["detail"], detail);
    }
}
