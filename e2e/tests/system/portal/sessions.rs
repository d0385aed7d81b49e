//! Requests that last, and what ends them.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::Arc;

use reqwest::{Method, Version};
use selvedge_e2e::wait;
use serde_json::json;

use super::bad_input::identity;
use super::visitor::{Tls, Visitor, read_until, rest};
use super::{APP, Front, START};
use crate::client_page::ORGANISATION;

/// The most memory that a process has used, in bytes.
fn peak(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let kib =
        status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse::<u64>().ok());
    kib.expect("a peak") * 1_024
}

#[test]
#[ignore = "interop"]
fn large_bodies_pass_in_both_directions_without_being_kept_in_memory() {
    const PIECE: usize = 1 << 16;
    let front = Front::open();
    // Beyond 32 bits only in the long run, whose build is optimised.
    let bytes: usize = if selvedge_e2e::is_long() { 5 << 30 } else { 256 << 20 };
    let (mut ann, portal) = (front.ann(), front.shop.deployment.pid("portal"));
    let before = peak(portal);

    let pieces = std::iter::repeat_n(&[0; PIECE][..], bytes / PIECE).map(Ok::<_, std::io::Error>);
    let upload = ann
        .request(Method::PUT, &front.url(APP, "/upload"))
        .body(reqwest::Body::wrap_stream(tokio_stream::iter(pieces)));
    assert_eq!(ann.fetch(upload).text, bytes.to_string());
    let received = ann.runtime.block_on(async {
        let mut response = ann.request(Method::GET, &front.url(APP, &format!("/download?{bytes}"))).send().await?;
        assert_eq!(response.version(), Version::HTTP_2);
        let mut received = 0;
        while let Some(piece) = response.chunk().await? {
            received += piece.len();
        }
        Ok::<_, reqwest::Error>(received)
    });
    assert_eq!(received.expect("a download"), bytes);

    let mut upload = ann.raw(
        &front,
        &format!("PUT /upload HTTP/1.1\r\nHOST\r\nCOOKIE\r\nConnection: close\r\nContent-Length: {bytes}\r\n\r\n"),
    );
    (0..bytes / PIECE).for_each(|_| upload.write_all(&[0; PIECE]).expect("an upload"));
    assert!(rest(upload).ends_with(&format!("\r\n\r\n{bytes}")));
    let mut download =
        ann.raw(&front, &format!("GET /download?{bytes} HTTP/1.1\r\nHOST\r\nCOOKIE\r\nConnection: close\r\n\r\n"));
    read_until(&mut download, "\r\n\r\n");
    assert_eq!(std::io::copy(&mut download, &mut std::io::sink()).expect("a download"), bytes as u64);

    let grown = peak(portal) - before;
    assert!(grown < 48 << 20, "the portal has grown by {} MiB", grown >> 20);
}

#[test]
#[ignore = "interop"]
fn an_application_with_tls_must_be_trusted_and_may_end_a_response_by_closing() {
    let mut front = Front::prepare();
    let [certificate, key] = front.certificate("app", "app.internal");
    let identity = selvedge_proto::tls::Identity::load_files(&certificate, &key).expect("a certificate");
    let resolver = Arc::new(rustls::sign::SingleCertAndKey::from(identity.certified_key()));
    let config = Arc::new(
        rustls::ServerConfig::builder_with_provider(selvedge_proto::tls::provider().clone())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(resolver),
    );
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    front.present("app", listener.local_addr().expect("bound").port(), "tls: true\n");
    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let connection = rustls::ServerConnection::new(config.clone()).expect("TLS");
            let mut stream = BufReader::new(rustls::StreamOwned::new(connection, socket));
            // The connector may hold a connection of the portal that was killed.
            std::thread::spawn(move || {
                if (&mut stream).lines().map_while(Result::ok).any(|line| line.is_empty()) {
                    let _ = stream.get_mut().write_all(b"HTTP/1.0 200 OK\r\n\r\nall of it");
                }
            });
        }
    });
    let (mut ann, app, files) = (Visitor::new("ann"), front.url(APP, "/"), front.in_files());
    front.start("portal", &files);
    wait("the portal to say why", || {
        assert_eq!(ann.open(&app).status, 502);
        std::fs::read_to_string(front.shop.deployment.path("portal.log"))
            .is_ok_and(|log| log.contains("presented the certificate"))
    });
    front.shop.deployment.kill("portal");
    front.start("portal", &format!("application_ca = {certificate:?}\n{files}"));
    let whole = rest(ann.raw(&front, "GET / HTTP/1.1\r\nHOST\r\nCOOKIE\r\nConnection: close\r\n\r\n"));
    assert!(whole.ends_with("all of it\r\n0\r\n\r\n"), "{whole}");
}

#[test]
#[ignore = "interop"]
fn the_portals_own_pages_follow_the_organisations_branding() {
    let front = Front::open();
    let mut ann = front.ann();
    front.apply(ORGANISATION);
    wait("the logo", || ann.get(&front.url(APP, "/.selvedge/style.css")).text.contains("data:image/svg"));
    for (hostname, path) in [(START, "/"), (START, "/missing"), ("nothing.portal.test", "/")] {
        let page = ann.open(&front.url(hostname, path)).text;
        assert!(page.contains("&#60;Acme&#62;") && page.contains("mailto:it@test.example"), "{page}");
    }
}

/// The ID on a page that says that an application is not available.
fn denial(page: &str) -> &str {
    page.split("<code>").nth(1).and_then(|rest| rest.split('<').next()).expect("a denial ID")
}

/// An event stream over HTTP/2, a WebSocket, and an upload that is half done.
struct InFlight(reqwest::Response, Tls, Tls);

impl InFlight {
    fn begin(front: &Front, ann: &Visitor) -> Self {
        let events = ann.runtime.block_on(async {
            let mut events = ann.request(Method::GET, &front.url(APP, "/events")).send().await.expect("a response");
            assert_eq!(events.chunk().await.expect("an event").as_deref(), Some(&b"data: first\n\n"[..]));
            events
        });
        let mut socket = ann
            .raw(front, "GET /socket HTTP/1.1\r\nHOST\r\nCOOKIE\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n");
        assert!(read_until(&mut socket, "\r\n\r\n").starts_with("HTTP/1.1 101 "));
        socket.write_all(b"ping").expect("it is sent");
        read_until(&mut socket, "ping");
        let mut upload = ann
            .raw(front, "PUT /upload HTTP/1.1\r\nHOST\r\nCOOKIE\r\nExpect: 100-continue\r\nContent-Length: 9\r\n\r\n");
        read_until(&mut upload, "100 Continue\r\n\r\n");
        upload.write_all(b"half").expect("it is sent");
        Self(events, socket, upload)
    }

    fn assert_cut(self, ann: &Visitor) {
        let Self(mut events, mut socket, upload) = self;
        let next = ann.runtime.block_on(async { tokio::time::timeout(selvedge_e2e::DEADLINE, events.chunk()).await });
        assert!(matches!(next, Ok(Err(_))), "the event stream does not break off: {next:?}");
        let read = socket.read(&mut [0]).map_err(|error| error.kind());
        assert!(!matches!(read, Ok(1) | Err(std::io::ErrorKind::WouldBlock)), "the WebSocket goes on");
        assert!(!rest(upload).contains("200 OK"));
    }
}

#[test]
#[ignore = "interop"]
fn sockets_and_uploads_outlive_their_broker() {
    let mut front = Front::open();
    let ann = front.ann();
    let InFlight(_events, mut socket, mut upload) = InFlight::begin(&front, &ann);
    // A session that is still being opened cannot move.
    selvedge_e2e::wait("the upload's session", || {
        front.application.seen().iter().any(|line| line.starts_with("PUT /upload"))
    });
    front.shop.deployment.kill_broker(0);
    front.shop.deployment.start_broker(0);
    socket.write_all(b"again").expect("it is sent");
    read_until(&mut socket, "again");
    upload.write_all(b" more").expect("it is sent");
    read_until(&mut upload, "\r\n\r\n9");
}

#[test]
#[ignore = "interop"]
fn whatever_ends_access_closes_requests_and_sockets_that_are_under_way() {
    let mut front = Front::open();
    let (mut ann, app) = (front.ann(), front.url(APP, "/"));

    let in_flight = InFlight::begin(&front, &ann);
    front.apply(
        "kind: Policy\nname: no-browsers\ndeny: {groups: [sales], segments: [app], when: {client_type: [browser]}}\n",
    );
    in_flight.assert_cut(&ann);
    let denied = ann.get(&app);
    assert_eq!(denied.status, 404);
    assert_eq!(front.shop.deployment.run(&["explain", "--id", denial(&denied.text)]).status.code(), Some(1));
    front.shop.deployment.ok(&["delete", "policy", "no-browsers"]);

    let (in_flight, copy) = (InFlight::begin(&front, &ann), ann.cookies.clone());
    assert_eq!(ann.fetch(ann.request(Method::POST, &front.url(START, "/.selvedge/sign-out"))).status, 200);
    in_flight.assert_cut(&ann);
    let signed_out = std::mem::replace(&mut ann.cookies, copy);
    assert_eq!([&app, &front.url(START, "/")].map(|url| ann.get(url).status), [401, 401]);
    (ann.cookies, ann.visited) = (signed_out, Vec::new());
    assert_eq!(ann.open(&app).status, 200);
    assert!(ann.visited.iter().any(|url| url.contains("prompt=login")), "the next user would be signed in as ann");

    let in_flight = InFlight::begin(&front, &ann);
    front.shop.deployment.ok(&["revoke", "portal", "portal"]);
    in_flight.assert_cut(&ann);
    front.shop.deployment.kill("portal");
    assert!(String::from_utf8_lossy(&front.shop.deployment.run(&["health"]).stdout).contains("but no portal"));

    // Another portal goes on with the same cookies, and the key of the revoked one is gone.
    front.start("second", &front.in_files());
    let cookies = ann.cookies;
    let mut ann = Visitor::new("ann");
    ann.cookies = cookies;
    assert_eq!(identity(&front, &ann.get(&app).text)["preferred_username"], "ann@test.example");
    assert_eq!(ann.get(&front.url(APP, "/.selvedge/jwks.json")).text.matches("\"kid\"").count(), 1);

    let in_flight = InFlight::begin(&front, &ann);
    let path = format!("/scim/v2/Users/{}", front.shop.ann);
    front.shop.patch(0, &path, json!([{ "op": "replace", "path": "active", "value": false }]));
    in_flight.assert_cut(&ann);
    assert_eq!(ann.get(&app).status, 401);
    assert!(ann.open(&app).text.contains("is disabled"));
}

#[test]
#[ignore = "interop"]
fn a_denied_application_looks_like_one_that_does_not_exist_and_policies_apply_as_for_clients() {
    let front = Front::open();
    let (mut ann, mut bob, app) = (front.ann(), Visitor::new("bob"), front.url(APP, "/a?b=c"));
    let [denied, unknown] = [&app, &front.url("nothing.portal.test", "/a?b=c")].map(|url| {
        let page = bob.open(url);
        assert!(page.status == 404 && page.url.starts_with(&front.url(START, "/")), "{page:?}");
        let id = denial(&page.text).to_owned();
        (page.text.replace(&id, ""), id)
    });
    assert_eq!(denied.0, unknown.0);
    for hostname in [APP, "nothing.portal.test"] {
        bob.sign_own_grant(hostname);
        for path in ["/", "//"] {
            let page = bob.get(&front.url(hostname, path)).text;
            assert_eq!(page.replace(denial(&page), ""), denied.0, "{hostname}{path}");
        }
    }
    assert!(!bob.open(&front.url(START, "/")).text.contains(APP));
    let explained = String::from_utf8(front.shop.deployment.run(&["explain", "--id", &denied.1]).stdout).expect("text");
    assert!(explained.contains("bob@test.example") && explained.contains("app.internal"), "{explained}");
    let steps = front.shop.deployment.ok(&["explain", "--user", "ann@test.example", "--host", APP, "--port", "443"]);
    assert!(steps.contains("signed in at the portal") && steps.contains("portal `portal` is online"), "{steps}");
    let explained =
        String::from_utf8(front.shop.deployment.run(&["explain", "--id", &unknown.1]).stdout).expect("text");
    assert!(explained.contains("add a `WebApplication` for `nothing.portal.test`"), "{explained}");
    wait("the record of ann's session", || {
        let records =
            front.shop.deployment.ok(&["audit", "query", "--user", "ann@test.example", "--json"]).replace(' ', "");
        records.contains(r#""initiator":"web""#) && records.contains(r#""presenter_name":"portal""#)
    });

    let target = format!("app.internal:{}", front.application.address.port());
    front.apply(&format!(
        "kind: Policy\nname: app\nallow: {{groups: [sales], segments: [app], when: {{client_type: [browser]}}}}\n\
         tests: [{{groups: [sales], to: '{target}', browser: true, allowed: true}}, {{groups: [sales], to: '{target}', allowed: false}}]\n"
    ));
    assert!(front.shop.deployment.ok(&["policy", "who-can", &target]).contains("ann@test.example"));

    front.apply("kind: Policy\nname: app\nallow: {groups: [sales], segments: [app], when: {approved_within: 8h}}\n");
    wait("the policy", || ann.get(&app).text.contains("Approval required"));
    let asked = ann.fetch(ann.request(Method::POST, &front.url(APP, "/.selvedge/request")).body("reason=month+end"));
    assert!(asked.text.contains("as soon as an owner"), "{asked:?}");
    let requests = front.shop.deployment.json(&["request", "list", "--json"]);
    assert_eq!(requests["requests"][0]["reason"], "month end", "{requests}");
    front.shop.deployment.ok(&["request", "approve", requests["requests"][0]["id"].as_str().expect("an ID")]);
    assert_eq!(ann.get(&app).status, 200);

    front.apply(&crate::provider::only_new_logins("app", "app"));
    wait("the login to be too old", || ann.get(&app).status == 401);
    ann.visited.clear();
    ann.ignores_prompt = true;
    assert!(ann.open(&app).text.contains("Recent sign-in required"), "{:#?}", ann.visited);
    ann.ignores_prompt = false;
    let page = ann.open(&app);
    assert_eq!((page.status, &page.url), (200, &app));
    assert!(ann.visited.iter().any(|url| url.contains("prompt=login")), "{:#?}", ann.visited);

    // This provider knows no levels, so the browser is sent there once and then told why that did not help.
    front.apply("kind: Policy\nname: app\nallow: {groups: [sales], segments: [app], when: {login_level: [gold]}}\n");
    wait("the policy", || ann.get(&app).status == 401);
    let page = ann.open(&app);
    assert!(page.text.contains("gold") && page.status != 200, "{page:?}");
    assert!(ann.visited.iter().any(|url| url.contains("acr_values=gold")), "{:#?}", ann.visited);
}

#[test]
#[ignore = "interop"]
fn a_signed_in_visitor_keeps_an_application_with_offline_access() {
    let mut front = Front::with_brokers(3);
    front.present("chat", front.application.address.port(), "");
    front.start("portal", &front.in_files());
    let (mut ann, chat) = (front.ann(), front.url("chat.portal.test", "/"));
    assert_eq!(ann.open(&chat).status, 200);
    crate::offline::lose_quorum(&mut front.shop.deployment, "connector", &["app"], "1h");
    // It must not depend on what the portal remembers.
    front.shop.deployment.kill("portal");
    front.start("portal", &front.in_files());
    wait("the application", || ann.get(&front.url(APP, "/")).status == 200);
    assert_eq!(ann.get(&chat).status, 503);
}
