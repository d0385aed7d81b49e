//! Freshness of reads: the mode, position and age of every response, and the position that a caller has seen.

use axum::http::StatusCode;
use selvedge_broker_context::read;
use selvedge_broker_web::api;
use selvedge_broker_web::testing::{OWNER, Server};
use selvedge_cluster::Mode;
use selvedge_domain::Id;
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn every_read_reports_its_mode_position_and_age() {
    let server = Server::new().await;
    let scim = server.directory("corp").await;
    let position = server.context.cluster.state().position();
    let mut read = 0;
    let routes = api::routes().into_iter().filter(|described| {
        described.paths.paths.values().any(|item| item.get.is_some()) && !described.route.path.contains('{')
    });
    let mut asked: Vec<_> = routes.map(|described| (described.route.path, described.route.read, OWNER)).collect();
    asked.push(("/scim/v2/Users".to_owned(), Some(Mode::Linearizable), &scim));
    asked.push(("/scim/v2/Groups".to_owned(), Some(Mode::Linearizable), &scim));
    for (path, mode, token) in asked {
        let default = read::mode_name(mode.expect("every GET route of the API has a read mode"));
        for (named, expected) in [(None, default), (Some("local"), "local"), (Some("linearizable"), "linearizable")] {
            let headers: Vec<_> = named.map(|named| ("selvedge-read", named)).into_iter().collect();
            let got = server.call_with("GET", &path, token, None, &headers).await;
            // Routes that need an edge or a parameter fail here, but still report how they read.
            assert!(got.status != StatusCode::INTERNAL_SERVER_ERROR, "{path}: {}", got.text);
            assert_eq!(got.headers["selvedge-read"], expected, "{path}");
            let at: Id = got.headers["selvedge-position"].to_str().unwrap().parse().unwrap();
            assert!(at >= position, "{path}: {at}");
            let age_ms: u64 = got.headers["selvedge-age-ms"].to_str().unwrap().parse().unwrap();
            assert!(age_ms < 60_000, "{path}: {age_ms}");
            read += 1;
        }
    }
    assert!(read > 40, "{read}");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_response_is_older_than_what_its_caller_has_seen() {
    let server = Server::new().await;
    let zone = json!({ "objects": [{ "Zone": { "name": "internal" } }] });
    let changed = server.call("POST", "/api/v1/apply", OWNER, zone).await;
    let seen = changed.headers["selvedge-position"].to_str().unwrap().to_owned();
    for mode in ["local", "linearizable"] {
        let headers = [("selvedge-read", mode), ("selvedge-position", seen.as_str())];
        let got = server.call_with("GET", "/api/v1/objects", OWNER, None, &headers).await.expect(200);
        assert_eq!(got["objects"][0]["Zone"]["name"], "internal");
    }
    for (header, value, status, code) in [
        ("selvedge-position", "1-999999", 503, "stale"),
        ("selvedge-position", "9-1", 503, "stale"),
        ("selvedge-position", "0-1", 410, "reset"),
        ("selvedge-position", "7", 400, "malformed"),
        ("selvedge-position", "1-1-1", 400, "malformed"),
        ("selvedge-read", "newest", 400, "malformed"),
    ] {
        let got = server.call_with("GET", "/api/v1/objects", OWNER, None, &[(header, value)]).await.expect(status);
        assert_eq!(got["code"], code, "{header}: {value}");
    }
    let document = server.call("GET", "/api/v1/openapi.json", OWNER, None).await.expect(200);
    let parameters = document["paths"]["/api/v1/cluster"]["get"]["parameters"].as_array().unwrap();
    let mode =
        parameters.iter().find(|parameter| parameter["name"] == "Selvedge-Read").expect("the header is documented");
    assert_eq!(mode["schema"]["default"], "local");
    let answered = &document["paths"]["/api/v1/objects"]["get"]["responses"]["200"]["headers"];
    assert!(answered.get("Selvedge-Age-Ms").is_some(), "{answered}");
}
