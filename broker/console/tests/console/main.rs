//! Pages of the console as browsers get them.

mod audit_log;
mod forms;
mod input;
mod leads;
mod lists;
mod names;
mod previews;
mod results;
mod reviews;

use axum::http::{StatusCode, header};
use selvedge_broker_core::testing::{OWNER, SingleBroker};
use selvedge_broker_web::testing::{Got, Server, objects};
use serde_json::json;

async fn server() -> Server {
    Server::of(SingleBroker::new().await, selvedge_broker_console::console())
}

/// Sends a form as a browser does, with the cookie of an earlier answer.
async fn send(server: &Server, method: &str, path: &str, cookie: &str, form: &str, site: &str) -> Got {
    let request = axum::http::Request::builder().method(method).uri(path).header(header::HOST, "web.demo.test");
    let request = request.header(header::COOKIE, cookie).header("sec-fetch-site", site);
    let request = request.header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
    server.send(request.body(axum::body::Body::from(form.to_owned())).unwrap()).await
}

async fn see(server: &Server, path: &str, cookie: &str) -> Got {
    send(server, "GET", path, cookie, "", "none").await
}

fn cookie_in(got: &Got) -> String {
    let set = got.headers[header::SET_COOKIE].to_str().unwrap();
    assert!(set.contains("; Secure; HttpOnly; SameSite=Lax"), "{set}");
    set.split(';').next().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn signing_in_leads_each_tab_back_to_its_own_page_and_nowhere_else() {
    let server = server().await;
    let sign_in = see(&server, "/console/audit?user=ann", "").await.headers[header::LOCATION].clone();
    assert_eq!(sign_in, "/console/sign-in?next=%2Fconsole%2Faudit%3Fuser%3Dann");
    let sign_in = sign_in.to_str().unwrap();
    assert!(see(&server, sign_in, "").await.text.contains("organisation?next=%2Fconsole%2Faudit%3Fuser%3Dann"));
    for (next, page) in [
        ("/console/keys?a=b", "/console/keys?a=b"),
        ("//evil.example", "/console"),
        ("/console.evil.example", "/console"),
        ("/console/..//evil.example", "/console"),
        ("/console/%252e%252e/login", "/console"),
    ] {
        let form = format!("token={OWNER}&next={next}");
        let signed_in = send(&server, "POST", "/console/sign-in", "", &form, "same-origin").await;
        assert_eq!(signed_in.headers[header::LOCATION], page);
        let other_tab = see(&server, sign_in, &cookie_in(&signed_in)).await;
        assert_eq!(other_tab.headers[header::LOCATION], "/console/audit?user=ann");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_console_shows_what_the_visitors_own_credential_permits() {
    let server = server().await;
    let out = see(&server, "/console", "").await;
    assert_eq!(
        (out.status, out.headers[header::LOCATION].to_str().unwrap()),
        (StatusCode::SEE_OTHER, "/console/sign-in")
    );
    let wrong = send(&server, "POST", "/console/sign-in", "", "token=svt_wrong", "same-origin").await;
    assert_eq!(wrong.status, StatusCode::UNAUTHORIZED);
    assert!(wrong.text.contains("the token is not recognised") && !wrong.headers.contains_key(header::SET_COOKIE));
    let signed_in = send(&server, "POST", "/console/sign-in", "", &format!("token={OWNER}"), "same-origin").await;
    let cookie = cookie_in(&signed_in);

    let scim = server.directory("corp").await;
    server.call("POST", "/scim/v2/Users", &scim, json!({ "userName": "<b>ann</b>" })).await.expect(201);
    let change = json!({ "objects": objects(), "reason": "<script>alert(1)</script>" });
    server.call("POST", "/api/v1/apply", OWNER, change).await.expect(200);
    for (path, text) in [
        ("/console", "&#60;script&#62;alert(1)&#60;/script&#62;"),
        ("/console/sessions", "<h1>No active sessions</h1>"),
        (
            "/console/why?user=%3Cb%3Eann%3C/b%3E&to=crm.internal:8080",
            "&#60;b&#62;ann&#60;/b&#62; cannot reach crm.internal:8080",
        ),
        ("/console/why?user=nobody&to=crm.internal:8080", "User nobody not found"),
        ("/console/why?user=ann&to=wiki", "No matching application"),
        ("/console/why?user=%3Cb%3Eann%3C/b%3E&to=crm", "&#60;b&#62;ann&#60;/b&#62; cannot reach crm.internal:8080"),
        ("/console/why?id=0123456789abcdef", "Not found in this broker"),
        ("/console/people", "&#60;b&#62;ann&#60;/b&#62;"),
        ("/console/people?find=%3Cb%3E", "1 user matching &#60;b&#62;"),
        ("/console/policies/history", "&#60;script&#62;alert(1)&#60;/script&#62;"),
        ("/console/audit?user=%3Cb%3Eann", "value=\"&#60;b&#62;ann\""),
    ] {
        let got = see(&server, path, &cookie).await;
        assert_eq!(got.status, StatusCode::OK, "{path}: {}", got.text);
        assert!(got.text.contains(text), "{path}: {}", got.text);
        let own = got.text.replace("<script type=\"module\" src=\"/console/console.js\"></script>", "");
        assert!(!own.contains("<script") && !own.contains("<b>ann"), "{path}: {own}");
        assert!(got.headers[header::CONTENT_SECURITY_POLICY].to_str().unwrap().starts_with("default-src 'none'"));
    }
}

const CUT: &str = "action=end-session&subject=1&back=/console/sessions";

#[tokio::test(flavor = "multi_thread")]
async fn other_sites_and_other_roles_cannot_change_anything_through_the_console() {
    let server = server().await;
    let token = server.token("auditor").await;
    let signed_in = send(&server, "POST", "/console/sign-in", "", &format!("token={token}"), "same-origin").await;
    let cookie = cookie_in(&signed_in);
    for site in ["cross-site", "same-site", "none"] {
        let got = send(&server, "POST", "/console/act", &cookie, CUT, site).await;
        assert_eq!(got.status, StatusCode::FORBIDDEN);
        assert!(got.text.contains("came from another site"), "{}", got.text);
    }
    let got = send(&server, "POST", "/console/act", &cookie, CUT, "same-origin").await;
    assert_eq!(got.status, StatusCode::FORBIDDEN);
    assert!(got.text.contains("Your role does not permit this"), "{}", got.text);
    let out = send(&server, "POST", "/console/sign-out", &cookie, "", "same-origin").await;
    assert!(out.headers[header::SET_COOKIE].to_str().unwrap().contains("Max-Age=0"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_administrator_readmits_a_machine_with_its_button() {
    use selvedge_domain::command::{CertificateIssued, RequestReadmission, Subject};
    use selvedge_domain::rows::{Certificate, Workload};
    use selvedge_domain::{Asker, Body};

    let server = server().await;
    let cluster = &server.context.cluster;
    server.key(json!({ "kind": "workload", "name": "billing", "target": "billing" })).await;
    let of = cluster.state().rows::<Workload>().next().map(|row| Subject::Workload(row.id()));
    let certificate = CertificateIssued { serial: "7".to_owned(), key_sha256: vec![7; 32], of, ..Default::default() };
    let request = RequestReadmission { certificate, ..Default::default() };
    cluster.propose(Asker::BROKER, Body::RequestReadmission(request), None).await.unwrap();

    let button = r#"value="readmit"><input type="hidden" name="subject" value="0707070707070707">"#;
    let form = "action=readmit&subject=0707070707070707&back=/console/connectors";
    let auditor = server.token("auditor").await;
    for (token, is_allowed) in [(auditor.as_str(), false), (OWNER, true)] {
        let cookie = format!("__Host-selvedge-console={token}");
        let page = see(&server, "/console/connectors", &cookie).await.text;
        assert_eq!(page.contains(button), is_allowed, "{page}");
        let got = send(&server, "POST", "/console/act", &cookie, form, "same-origin").await;
        assert_eq!(got.status == StatusCode::SEE_OTHER, is_allowed, "{}", got.text);
        assert_eq!(cluster.state().row::<Certificate>(b"7").is_some(), is_allowed);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_button_leads_back_only_to_the_console() {
    let server = server().await;
    let signed_in = send(&server, "POST", "/console/sign-in", "", &format!("token={OWNER}"), "same-origin").await;
    let cookie = cookie_in(&signed_in);
    for back in ["https://other.example/", "//other.example/", "/console.other", ""] {
        let form = format!("action=end-session&subject=1&back={back}");
        let got = send(&server, "POST", "/console/act", &cookie, &form, "same-origin").await;
        assert_eq!(got.status, StatusCode::BAD_REQUEST, "{back}");
    }
    let got = send(&server, "POST", "/console/act", &cookie, CUT, "same-origin").await;
    assert_eq!(
        (got.status, &got.headers[header::LOCATION]),
        (StatusCode::SEE_OTHER, &"/console/sessions".parse().unwrap())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_is_applied_only_on_top_of_the_revision_that_was_reviewed() {
    let server = server().await;
    let signed_in = send(&server, "POST", "/console/sign-in", "", &format!("token={OWNER}"), "same-origin").await;
    let cookie = cookie_in(&signed_in);
    let post = async |path: &str, form: &str| send(&server, "POST", path, &cookie, form, "same-origin").await;
    let reviewed = post("/console/policies/review", "text=kind:+Zone%0Aname:+internal").await;
    assert!(reviewed.text.contains("+ name: internal"), "{}", reviewed.text);
    let revision =
        reviewed.text.split("name=\"revision\" value=\"").nth(1).and_then(|rest| rest.split('"').next()).unwrap();
    server.call("POST", "/api/v1/apply", OWNER, json!({ "objects": objects() })).await.expect(200);
    let unseen = post("/console/policies/apply", "text=kind:+Zone%0Aname:+unseen").await;
    assert!(unseen.status == StatusCode::OK && unseen.text.contains("+ name: unseen"), "{}", unseen.text);
    let zones = server.call("GET", "/api/v1/objects?kind=Zone&name=unseen", OWNER, None).await.expect(200);
    assert_eq!(zones["objects"], json!([]), "it was applied without a review");
    let form = format!("text=kind:+Zone%0Aname:+other&revision={revision}");
    let late = post("/console/policies/apply", &form).await;
    assert_eq!(late.status, StatusCode::PRECONDITION_FAILED, "{}", late.text);
    assert!(late.text.contains("Someone else changed the configuration"), "{}", late.text);
}

#[tokio::test(flavor = "multi_thread")]
async fn undoing_a_change_restores_its_objects_and_tells_of_later_changes() {
    let server = server().await;
    let signed_in = send(&server, "POST", "/console/sign-in", "", &format!("token={OWNER}"), "same-origin").await;
    let cookie = cookie_in(&signed_in);
    let zone = |name: &str| json!({ "objects": [{ "Zone": { "name": name } }] });
    let group = |region: &str| {
        json!({ "objects": [{ "Region": { "name": region, "latitude": 1.0, "longitude": 1.0 } },
            { "ConnectorGroup": { "name": "dc", "region": region } }] })
    };
    let mut revisions = Vec::new();
    for change in [zone("corp"), group("eu"), group("us"), group("sg")] {
        let applied = server.call("POST", "/api/v1/apply", OWNER, change).await.expect(200);
        revisions.push(applied["revision"].as_u64().unwrap());
    }
    let undo = async |revision: u64| {
        send(&server, "POST", "/console/policies/undo", &cookie, &format!("revision={revision}"), "same-origin").await
    };
    let created = undo(revisions[0]).await;
    assert!(created.text.contains("Zone corp deleted") && !created.text.contains("changed again"), "{}", created.text);
    let changed = undo(revisions[2]).await;
    for text in
        ["ConnectorGroup dc changed", "- region: sg", "+ region: eu", "ConnectorGroup dc was changed again later"]
    {
        assert!(changed.text.contains(text), "{text}: {}", changed.text);
    }
    assert_eq!(undo(999).await.status, StatusCode::NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread")]
async fn strangers_cannot_follow_pages() {
    let server = server().await;
    let got = see(&server, "/console/live?page=/console", "__Host-selvedge-console=svt_made_up").await;
    assert_eq!(got.status, StatusCode::FORBIDDEN);
}
