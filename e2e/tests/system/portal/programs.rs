//! Programs: tokens, open paths, and the plain headers that tell an application who is calling.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use reqwest::Method;
use selvedge_e2e::{free_ports, text, wait};
use serde_json::Value;

use super::visitor::{Page, Visitor, read_until, rest};
use super::{APP, Application, Front, START};
use crate::vendors::Signing;

const TOKENS: &str = "token_life_s: 86400\n";

impl Front {
    /// A request without cookies.
    fn call(&self, method: Method, path: &str, headers: &[(&str, &str)]) -> Page {
        let mut program = Visitor::new("");
        let request = program.request(method, &self.url(APP, path));
        program.fetch(headers.iter().fold(request, |request, (name, value)| request.header(*name, *value)))
    }

    fn with_token(&self, token: &str) -> Page {
        self.call(Method::GET, "/", &[("authorization", &format!("Bearer {token}"))])
    }

    fn send_form(&self, user: &mut Visitor, page: &str, form: &str) -> Page {
        let request = user.request(Method::POST, &self.url(START, &format!("/.selvedge/{page}")));
        user.fetch(request.header("content-type", "application/x-www-form-urlencoded").body(form.to_owned()))
    }

    /// Makes a token on the start page, as a user does.
    pub(super) fn token_of(&self, user: &mut Visitor, hostname: &str) -> String {
        wait("the form", || user.open(&self.url(START, "/.selvedge/tokens")).text.contains(hostname));
        let page = self.send_form(user, "tokens", &format!("name=laptop&application={hostname}&life_s=3600"));
        let token = page.text.split_once("<pre>").and_then(|(_, rest)| rest.split_once('<'));
        token.unwrap_or_else(|| panic!("no token: {page:?}")).0.to_owned()
    }

    fn records(&self, needle: &str) -> bool {
        self.shop.deployment.ok(&["audit", "query", "--json"]).replace(' ', "").contains(needle)
    }
}

fn header<'a>(page: &'a Page, name: &str) -> Option<&'a str> {
    page.text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

fn claims(page: &Page) -> Value {
    let payload = header(page, "X-Selvedge-Identity").and_then(|token| token.split('.').nth(1)).expect("a JWT");
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(payload).expect("base64")).expect("JSON")
}

fn id_of(token: &str) -> &str {
    token.split('_').nth(1).expect("an ID")
}

#[test]
#[ignore = "interop"]
fn a_users_token_opens_one_application_never_reaches_it_and_ends_with_the_user() {
    let front = Front::open();
    let (port, deployment) = (front.application.address.port(), &front.shop.deployment);
    let mut ann = front.ann();
    let form = format!("name=x&application={APP}");
    assert_eq!(front.send_form(&mut ann, "tokens", &form).status, 422, "applications have to allow tokens");
    front.present("app", port, TOKENS);
    front.present("chat", port, TOKENS);
    let mut bob = Visitor::new("bob");
    assert!(!bob.open(&front.url(START, "/.selvedge/tokens")).text.contains(APP));
    assert_eq!(front.send_form(&mut bob, "tokens", &form).status, 422);

    let token = front.token_of(&mut ann, APP);
    let basic = format!("Basic {}", STANDARD.encode(format!("git:{token}")));
    for carriers in [
        [("authorization", &*format!("token {token}")), ("x-copy", &token)],
        [("authorization", &basic), ("referer", &format!("https://x.test/{token}"))],
        [("x-selvedge-token", &token), ("authorization", "Bearer the-applications-own")],
    ] {
        let page = front.call(Method::GET, "/", &carriers);
        assert!(page.status == 200 && !page.text.contains("svp_") && !page.text.contains("Basic"), "{page:?}");
        assert_eq!(page.text.contains("the-applications-own"), carriers[0].0 == "x-selvedge-token");
        let claims = claims(&page);
        assert!(claims["token_id"] == id_of(&token) && claims["auth_time"].is_null(), "{claims}");
    }
    assert_eq!(front.call(Method::GET, &format!("/?t={token}"), &[("authorization", &basic)]).status, 400);
    let challenge =
        |headers: &[(&str, &str)]| front.call(Method::GET, "/", headers).headers["www-authenticate"].clone();
    assert!(challenge(&[]).as_bytes().starts_with(b"Basic"));
    assert!(
        !challenge(&[("sec-fetch-mode", "cors")]).as_bytes().starts_with(b"Basic"),
        "a browser would show a dialog"
    );
    let forged = format!("svp_{}_{}", id_of(&token), "A".repeat(43));
    for wrong in [forged, front.token_of(&mut ann, "chat.portal.test")] {
        assert_eq!(front.with_token(&wrong).status, 401);
    }
    let mut program = Visitor::new("");
    let at_start = program.request(Method::GET, &front.url(START, "/.selvedge/tokens")).bearer_auth(&token);
    assert_eq!(program.fetch(at_start).status, 401, "a token makes no other");
    wait("the records", || {
        front.records(&format!("\"token\":\"{}\"", id_of(&token))) && front.records("portal_token.create")
    });

    // A token is no recent login.
    front.apply("kind: Policy\nname: recent\ndeny: {segments: [app], unless: {login_within: 1h}}");
    wait("the denial", || front.with_token(&token).status == 404);
    assert_eq!(ann.open(&front.url(APP, "/")).status, 200);
    assert_eq!(front.send_form(&mut ann, "tokens", &form).status, 422);
    let explained =
        deployment.run(&["explain", "--user", "ann@test.example", "--with-token", "--host", APP, "--port", "443"]);
    assert!(String::from_utf8_lossy(&explained.stdout).contains("not available for a token"), "{explained:?}");
    deployment.ok(&["delete", "policy", "recent"]);

    // Only its user revokes it, and that cuts what is open.
    wait("access", || front.with_token(&token).status == 200);
    let mut events = ann.raw(&front, &format!("GET /events HTTP/1.1\r\nHOST\r\nAuthorization: {basic}\r\n\r\n"));
    read_until(&mut events, "data: first");
    let revoke = format!("id={}", id_of(&token));
    assert_eq!(front.send_form(&mut bob, "revoke-token", &revoke).status, 422);
    assert_eq!(front.send_form(&mut ann, "revoke-token", &revoke).status, 303);
    rest(events);
    assert_eq!(front.with_token(&token).status, 401);
    wait("the record of a revoked token", || {
        deployment.says(&format!("audit query --kind session.denied --json --id {}", id_of(&token))).contains("revoked")
    });

    let misplaced = front.token_of(&mut ann, "chat.portal.test");
    front.with_token(&misplaced);
    wait("the record of a token at another application", || {
        deployment
            .run(&["audit", "query", "--id", id_of(&misplaced)])
            .stdout
            .windows(13)
            .any(|word| word == b"not_presented")
    });

    let token = front.token_of(&mut ann, APP);
    assert_eq!(front.with_token(&token).status, 200);
    deployment.ok(&["user", "disable", "ann@test.example"]);
    wait("the end of the token", || front.with_token(&token).status == 401);
    deployment.ok(&["user", "enable", "ann@test.example"]);
    assert_eq!(front.with_token(&token).status, 401);
    assert!(!deployment.ok(&["portal", "token", "list"]).contains("laptop"));
}

#[test]
#[ignore = "interop"]
fn a_workloads_token_needs_a_policy_and_expires() {
    let front = Front::open();
    let (port, deployment) = (front.application.address.port(), &front.shop.deployment);
    front.present("app", port, TOKENS);
    let create = |life: &str| {
        deployment.run(&[
            "portal",
            "token",
            "create",
            "deploy",
            "--application",
            "app",
            "--workload",
            "ci",
            "--life",
            life,
            "--json",
        ])
    };
    let token = |life: &str| {
        let made: Value = serde_json::from_slice(&create(life).stdout).expect("JSON");
        made["token"].as_str().expect("a token").to_owned()
    };
    assert!(String::from_utf8_lossy(&create("2d").stderr).contains("at most 86400 s"));
    let (long, other) = (token("1h"), token("1h"));
    wait("the denial", || front.with_token(&long).status == 404);
    front.apply("kind: Policy\nname: ci\nallow: {workloads: [ci], segments: [app]}");
    wait("access", || front.with_token(&long).status == 200);
    let claims = claims(&front.with_token(&long));
    assert!(claims["workload"] == "ci" && claims["preferred_username"].is_null(), "{claims}");

    let request = format!("GET /events HTTP/1.1\r\nHOST\r\nAuthorization: Bearer {}\r\n\r\n", token("6s"));
    let mut events = Visitor::new("").raw(&front, &request);
    read_until(&mut events, "data: first");
    rest(events);

    deployment.ok(&["portal", "token", "revoke", &other]);
    assert_eq!((front.with_token(&other).status, front.with_token(&long).status), (401, 200));
    let lowered = deployment.apply(&format!(
        "{{kind: WebApplication, name: app, hostname: {APP}, portal_group: partners, segment: app, token_life_s: 600}}"
    ));
    assert!(format!("{lowered:?}").contains("shortens existing tokens (1)"), "{lowered:?}");
    deployment.ok(&["revoke", "workload", "ci"]);
    wait("the end of the token", || front.with_token(&long).status == 401);
}

#[test]
#[ignore = "interop"]
fn open_paths_admit_only_plain_paths_from_their_networks_under_a_policy_that_names_anonymous() {
    let front = Front::open();
    let (port, deployment) = (front.application.address.port(), &front.shop.deployment);
    let paths = "raw_paths: true\nidentity_headers: {directories: [people], user: X-User}\nopen_paths:\n\
        - {path: /hooks/*, from: [127.0.0.0/8], methods: [post]}\n- {path: /events, from: [127.0.0.1]}\n\
        - {path: /elsewhere, from: [192.0.2.0/24]}\n";
    front.present("app", port, paths);
    front.apply("kind: Policy\nname: everybody\ncedar: 'permit(principal, action, resource);'");
    let post =
        |path: &str| front.call(Method::POST, path, &[("x_user", "admin"), ("x-http-method-override", "DELETE")]);
    wait("the denial", || post("/hooks/a").status == 404);
    let explain = || deployment.run(&["explain", "--anonymous", "app", "--host", APP, "--port", "443"]);
    assert!(String::from_utf8_lossy(&explain().stdout).contains("anonymous: true"), "{:?}", explain());

    front.apply("kind: Policy\nname: hooks\nallow: {anonymous: true, segments: [app]}");
    wait("access", || post("/hooks/a").status == 200);
    assert!(explain().status.success());
    let seen = post("/hooks/a?b=%20").text.to_lowercase();
    assert!(!["admin", "x-selvedge", "override"].iter().any(|word| seen.contains(word)), "{seen}");
    front.application.seen();
    for path in ["/", "/hooks", "/hooksx/a", "/HOOKS/a", "/%68ooks/a", "/elsewhere", "/events/a"] {
        assert_eq!(post(path).status, 401, "{path}");
    }
    assert_eq!(front.call(Method::GET, "/hooks/a", &[]).status, 401);
    for path in [
        "/hooks/../a",
        "/hooks/..;/a",
        "/hooks/%2e%2e%2fa",
        "/hooks//a",
        "/hooks/a;b",
        "/hooks/..%20/a",
        "/hooks/%c0%ae",
    ] {
        let request = format!("POST {path} HTTP/1.1\r\nHOST\r\nConnection: close\r\n\r\n");
        assert!(rest(Visitor::new("").raw(&front, &request)).starts_with("HTTP/1.1 400"), "{path}");
    }
    assert_eq!(front.application.seen(), [""; 0]);
    wait("the record", || front.records("\"open_path\":\"/hooks/*\"") && front.records("\"principal\":\"anonymous/"));
    assert!(deployment.ok(&["policy", "who-can", &format!("app.internal:{port}")]).contains("anonymous (app)"));

    let caller = Visitor::new("");
    let stream = || caller.raw(&front, "GET /events HTTP/1.1\r\nHOST\r\n\r\n");
    let mut streams: Vec<_> = (0..64).map(|_| stream()).collect();
    streams.iter_mut().for_each(|stream| drop(read_until(stream, "data: first")));
    assert!(deployment.ok(&["session", "list"]).contains("anonymous (app)"));
    assert_eq!(post("/hooks/a").status, 503, "one address has a share of the sessions");
    front.present("app", port, &paths.replace("[127.0.0.1]", "[127.0.0.2]"));
    streams.into_iter().for_each(|stream| drop(rest(stream)));
    wait("room", || post("/hooks/a").status == 200);
}

#[test]
#[ignore = "interop"]
fn plain_identity_headers_come_only_from_the_portal_under_every_name_of_a_server() {
    let front = Front::open();
    let headers =
        "identity_headers: {directories: [people], user: X-User, groups: X-Teams, strip_domain: test.example}";
    let twin = format!(
        "kind: WebApplication\nname: twin\nhostname: twin.portal.test\nportal_group: partners\nsegment: app\n{headers}"
    );
    let applied = front.shop.deployment.apply(&twin);
    assert!(applied.status.success(), "{applied:?}");
    let mut ann = front.ann();
    let mut forged = || {
        let request = ann.request(Method::GET, &front.url(APP, "/"));
        ann.fetch(
            ["x-user", "X_User", "x.user", "x-teams"]
                .iter()
                .fold(request, |request, name| request.header(*name, "admin")),
        )
    };
    wait("the settings", || !forged().text.contains("admin"));
    let page = forged();
    assert!(page.status == 200 && !page.text.contains("admin") && header(&page, "X-User").is_none(), "{page:?}");
    front.present("app", front.application.address.port(), headers);
    wait("the headers", || header(&forged(), "X-User") == Some("ann"));
    let page = forged();
    assert!(header(&page, "X-Teams") == Some("sales") && !page.text.contains("admin"), "{page:?}");
}

#[test]
#[ignore = "interop"]
fn with_keep_alive_short_bodies_share_connections_and_a_request_is_never_sent_twice() {
    let front = Front::open();
    let mut ann = front.ann();
    let mut post = |path: &str, bytes: usize| {
        front.application.seen();
        let request = ann.request(Method::POST, &front.url(APP, path)).body("x".repeat(bytes));
        (ann.fetch(request), front.application.seen())
    };
    let mut closes = |bytes: usize| {
        let (page, seen) = post("/upload", bytes);
        assert_eq!(page.text, bytes.to_string());
        seen.contains(&"Connection: close".to_owned())
    };
    assert!(closes(10));
    front.present("app", front.application.address.port(), "keep_alive: true\n");
    wait("the setting", || !closes(10));
    assert_eq!([0, 32 << 10, 33 << 10, 1].map(closes), [false, false, true, false]);
    let (page, seen) = post("/crash", 10);
    assert_eq!((page.status, seen.iter().filter(|line| line.starts_with("POST")).count()), (502, 1));
}

#[test]
#[ignore = "interop"]
fn a_github_users_token_works_only_while_they_are_signed_in() {
    let mut signing = crate::github::start();
    crate::login::succeeded(&signing.log_in(&[]));
    crate::github::confirm_team(&signing);
    let Signing { shop, provider, identity, state } = signing;
    let [listen, health] = free_ports();
    let mut front = Front { shop, application: Application::start(), provider, listen, health };
    front.shop.deployment.stop("connector");
    front.shop.deployment.connector("apps", &["app.internal"]);
    front.group("");
    front.present("app", front.application.address.port(), TOKENS);
    front.start("portal", &front.in_files());
    let mut browser = front.ann();
    let token = front.token_of(&mut browser, APP);
    assert_eq!(front.send_form(&mut browser, "sign-out", "").status, 200);

    // The last login is on a device.
    let mut events =
        browser.raw(&front, &format!("GET /events HTTP/1.1\r\nHOST\r\nAuthorization: Bearer {token}\r\n\r\n"));
    read_until(&mut events, "data: first");
    front.shop.deployment.ok(&["client", "logout", "--state", text(&state)]);
    rest(events);
    assert_eq!(front.with_token(&token).status, 401);

    front.ann();
    assert_eq!(front.with_token(&token).status, 200);
    identity.control("membership/none");
    wait("the next check", || front.with_token(&token).status == 401);
}
