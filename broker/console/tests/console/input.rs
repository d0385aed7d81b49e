//! Malformed links and forms, and the ways to write a target.

use super::*;
use selvedge_broker_console::testing::link;

async fn signed_in() -> (Server, String) {
    let server = server().await;
    let scim = server.directory("corp").await;
    server.call("POST", "/scim/v2/Users", &scim, json!({ "userName": "ann" })).await.expect(201);
    server.call("POST", "/api/v1/apply", OWNER, json!({ "objects": objects() })).await.expect(200);
    (server, format!("__Host-selvedge-console={OWNER}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_input_gets_a_page_that_names_the_field() {
    let (server, cookie) = signed_in().await;
    for (method, path, form, expected) in [
        ("GET", "discover?days=soon", "", "“days” must be a positive whole number"),
        ("GET", "people/user", "", "“id” is required"),
        ("GET", "devices/device?id=laptop", "", "“id” has an invalid value"),
        ("GET", "why?to=a&to=b", "", "“to” appears more than once"),
        ("GET", "activity?period=year", "", "“period” has an invalid value"),
        ("GET", "activity?colour=red", "", "“colour” is not supported"),
        ("GET", "activity?call+this+number=1", "", "A parameter is not supported"),
        ("POST", "requests/new", "target=a:1&reason=b&hours=", "“hours” must be a positive whole number"),
        ("POST", "requests/new", "target=a&reason=b&hours=1", "Enter the application with its port"),
        ("POST", "sign-in", "", "“token” is required"),
    ] {
        let got = send(&server, method, &format!("/console/{path}"), &cookie, form, "same-origin").await;
        assert!(got.status.is_client_error(), "{path}: {}", got.status);
        assert!(got.text.contains("<h1>Invalid") && got.text.contains(expected), "{path}: {}", got.text);
        assert!(!got.text.contains("deserialize"), "{path}: {}", got.text);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn why_accepts_names_hosts_and_urls() {
    let (server, cookie) = signed_in().await;
    for (to, expected) in [
        ("crm", "reach crm.internal:8080</h1>"),
        ("crm.internal/deals", "reach crm.internal:8080</h1>"),
        ("http://CRM.internal:8080/deals?at=8:00", "reach crm.internal:8080</h1>"),
        ("https://wiki.internal/path", "reach wiki.internal:443</h1>"),
        ("http://wiki.internal", "reach wiki.internal:80</h1>"),
        ("crm.internal:53/udp", "--port 53 --transport udp"),
        ("crm.internal:99999", "Invalid port"),
        ("no such name", "No matching application"),
    ] {
        let got = see(&server, &link("/console/why", &[("user", "ann"), ("to", to)]), &cookie).await;
        assert!(got.text.contains(expected), "{to}: {}", got.text);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn searches_accept_urls_and_ports() {
    let (server, cookie) = signed_in().await;
    for target in ["crm.internal:8080", "http://crm.internal:8080/deals"] {
        let found = see(&server, &link("/console/find", &[("q", target)]), &cookie).await;
        assert_eq!(found.headers[header::LOCATION], "/console/applications?name=crm");
        for (path, field, expected) in [
            ("/console/applications", "find", "id=\"row-crm\""),
            ("/console/audit", "application", "--app crm.internal</code>"),
            ("/console/access-review", "application", "Download CSV"),
        ] {
            let got = see(&server, &link(path, &[(field, target)]), &cookie).await;
            assert!(got.text.contains(expected), "{path} {target}: {}", got.text);
        }
    }
}
