//! Signing in from many tabs, after a pause, and past service workers.

use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use reqwest::Url;
use selvedge_e2e::{binary, free_ports, http_get, text, tool, wait};

use super::visitor::{Page, Visitor};
use super::{APP, Front, START};

/// Below the start page, unlike [`APP`].
const CHAT: &str = "chat.apps.portal.test";
const TABS: usize = 20;
/// Where the screenshots go.
const SHOTS: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/signing-in");

/// A portal with two applications.
fn front() -> Front {
    let front = Front::open();
    front.present("chat.apps", front.application.address.port(), "");
    let mut ann = front.ann();
    wait("the second application", || ann.open(&front.url(CHAT, "/")).status == 200);
    front
}

/// Replaces the OpenID Connect provider.
fn switch_to_saml(front: &mut Front) {
    let samlp = tool("samlp");
    let ([address], recipient) = (free_ports(), broker(front, "/login/saml"));
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).expect("a key");
    let certificate = rcgen::CertificateParams::new(["idp.test".to_owned()]).and_then(|own| own.self_signed(&key));
    let deployment = &mut front.shop.deployment;
    let files = [deployment.path("idp.key"), deployment.path("idp.pem")];
    std::fs::write(&files[0], key.serialize_pem()).expect("a file");
    std::fs::write(&files[1], certificate.expect("a certificate").pem()).expect("a file");
    let mut provider = Command::new(samlp);
    provider.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/login/saml.js"));
    provider.args([address.port().to_string(), recipient]).args(files);
    deployment.keep("saml", provider);
    wait("the provider", || http_get(address, "/metadata").is_some());
    deployment.ok(&["delete", "directory", "people"]);
    let issuer = format!("http://{address}/metadata");
    front.apply(&format!(
        "{{kind: Directory, name: people, issuer: '{issuer}', client_id: selvedge, saml_metadata: '{issuer}'}}"
    ));
}

fn broker(front: &Front, path: &str) -> String {
    format!("https://{}{path}", front.shop.deployment.brokers[0].web)
}

/// How many logins have been made at portals.
fn logins(front: &Front) -> usize {
    front.shop.deployment.ok(&["events", "--json"]).matches("\"portal_group\"").count()
}

/// Pages of both applications and of the start page, with queries of up to 5,000 bytes that do not compress.
fn urls(front: &Front) -> Vec<String> {
    let url = |tab: usize| {
        let part =
            |part: usize| URL_SAFE_NO_PAD.encode(selvedge_proto::identity::sha256(format!("{tab} {part}").as_bytes()));
        let query: String = (0..[0, 1, tab * 7][tab % 3]).map(part).collect();
        match tab {
            0 => front.url(START, "/.selvedge/tokens"),
            _ => front.url([APP, CHAT][tab % 2], &format!("/tab/{tab}?q={query}")),
        }
    };
    (0..TABS).map(url).collect()
}

/// Follows the redirects of all tabs in step: no request has a cookie that another one of the same step gets.
fn race(visitor: &mut Visitor, urls: &[String]) -> Vec<Page> {
    let first: Vec<_> = urls.iter().map(|url| visitor.navigation(url)).collect();
    let mut pages: Vec<Page> = first.into_iter().map(|request| visitor.fetch(request)).collect();
    for _ in 0..20 {
        let requests: Vec<_> = pages.iter().map(|page| visitor.redirected(page)).collect();
        for (page, request) in pages.iter_mut().zip(requests) {
            if let Some(request) = request {
                *page = visitor.fetch(request);
            }
        }
    }
    pages
}

/// Restores the tabs in a browser that has none of our cookies, and signs in wherever a tab asks for it.
fn assert_restored(front: &Front, ann: &mut Visitor) {
    let (urls, before) = (urls(front), logins(front));
    ann.cookies.retain(|(_, name), _| !name.contains("selvedge"));
    for (page, url) in race(ann, &urls).into_iter().zip(&urls) {
        let page = ann.finish(page);
        assert_eq!((page.status, &page.url), (200, url), "{}", page.text);
    }
    assert_eq!(logins(front), before + 1);
    let left: Vec<_> = ann.cookies.keys().filter(|(_, name)| name.contains("selvedge")).collect();
    assert!(left.len() <= 8, "{left:#?}");
}

/// Follows redirects, but fills in no form.
fn follow(visitor: &mut Visitor, url: &str) -> Page {
    race(visitor, &[url.to_owned()]).remove(0)
}

/// Where a link of a page leads.
fn link(page: &Page, label: &str) -> String {
    let before = page.text.split_once(&format!("\">{label}")).unwrap_or_else(|| panic!("no {label}: {page:?}")).0;
    let href = before.rsplit('"').next().expect("a link").replace("&amp;", "&").replace("&#38;", "&");
    Url::parse(&page.url).and_then(|url| url.join(&href)).expect("a URL").into()
}

fn visited(visitor: &Visitor, part: &str) -> String {
    visitor.visited.iter().rfind(|url| url.contains(part)).expect("a step of signing in").clone()
}

#[test]
#[ignore = "interop"]
fn twenty_tabs_that_start_at_once_share_one_login_and_each_ends_on_its_own_page() {
    let mut front = front();
    let mut ann = Visitor::new("ann");
    assert_restored(&front, &mut ann);
    // The provider knows her now.
    assert_restored(&front, &mut ann);

    // Tabs that are closed at the provider leave their cookies behind.
    let mut restless = Visitor::new("ann");
    for _ in 0..3 {
        let pages = race(&mut restless, &urls(&front));
        let provider = format!("http://{}/", front.provider);
        assert!(pages.iter().all(|page| page.url.starts_with(&provider)), "{pages:?}");
    }

    // Somebody else who signs in in one of the tabs does not get the login of the first.
    let mut shared = Visitor::new("ann");
    let [first, second] = race(&mut shared, &urls(&front)[1..3]).try_into().expect("two tabs");
    let mut bob = Visitor::new("bob");
    bob.cookies = shared.cookies.clone();
    assert_eq!(shared.finish(first).status, 200);
    assert_eq!(bob.finish(second).status, 404);

    switch_to_saml(&mut front);
    assert_restored(&front, &mut Visitor::new("ann"));
}

#[test]
#[ignore = "interop"]
fn every_step_that_fails_leads_on_and_only_to_our_own_pages() {
    let mut front = front();
    let (wanted, start) = (front.url(APP, "/a?b=c"), front.url(START, "/"));

    // The user cancels at the provider, and reloads the error.
    let mut ann = Visitor::new("ann");
    let form = follow(&mut ann, &wanted);
    let refused = follow(&mut ann, &format!("{}/abort", form.url));
    let refused = ann.open(&refused.url);
    assert!(refused.status == 403 && !refused.text.contains("terminal"), "{refused:?}");
    follow(&mut ann, &link(&refused, "Use another account"));
    assert!(visited(&ann, "/auth?").contains("prompt=login"));
    assert_eq!(ann.open(&link(&refused, "Sign in again")).url, wanted);

    // The Back button.
    let before = logins(&front);
    let gone = ann.open(&visited(&ann, "/login/callback?code"));
    assert!(gone.status == 410 && !gone.text.contains("terminal"), "{gone:?}");
    assert_eq!(ann.open(&link(&gone, "Start again")).url, wanted);
    let own_request = ann.visited.iter().rfind(|url| url.contains("/login?request=")).expect("a step").clone();
    assert_eq!((ann.open(&own_request).url, logins(&front)), (wanted.clone(), before));

    // A browser that has none of the cookies.
    let mut other = Visitor::new("ann");
    let gone = other.open(&visited(&ann, "/login/callback?code"));
    assert_eq!((gone.status, other.open(&link(&gone, "Start again")).url), (410, wanted.clone()));

    // The browser is restarted while its tab is at the provider; another one keeps no cookies at all.
    let mut restarted = Visitor::new("ann");
    let form = follow(&mut restarted, &wanted);
    restarted.cookies.retain(|(host, _), _| !host.ends_with("portal.test"));
    assert_eq!(restarted.finish(form).url, wanted);
    let mut forgetful = Visitor::new("ann");
    let mut page = forgetful.fetch(forgetful.navigation(&wanted));
    for _ in 0..2 {
        forgetful.cookies.clear();
        page = forgetful.fetch(forgetful.redirected(&page).expect("a redirect"));
    }
    assert!(page.text.contains("Allow cookies"), "{page:?}");
    assert_eq!(forgetful.open(&link(&page, "Sign in again")).url, wanted);

    // A login that has ended, on the page for tokens.
    let (tokens, stale) = (front.url(START, "/.selvedge/tokens"), restarted.cookies.clone());
    restarted.fetch(restarted.form(&front.url(START, "/.selvedge/sign-out"), String::new()));
    restarted.cookies = stale;
    assert_eq!(restarted.open(&tokens).url, tokens);

    // The provider starts the login.
    for (target, end) in [
        ("", &start),
        (&*wanted, &wanted),
        ("https://evil.example/", &start),
        (&format!("{}@evil.example/", front.url(APP, "")), &start),
        (&front.url("nothing.portal.test", "/"), &start),
        (&broker(&front, "/console/..//evil.example"), &broker(&front, "/console/sign-in")),
    ] {
        let fields = [("iss", "https://evil.example"), ("target_link_uri", target)];
        let url = Url::parse_with_params(&broker(&front, "/login/start"), fields).expect("a URL");
        assert_eq!(&Visitor::new("ann").open(url.as_str()).url, end, "{target}");
    }

    // Two tabs of the console.
    let pages = ["/console/requests?a=1", "/console/requests?a=2"].map(|page| broker(&front, page));
    let mut admin = Visitor::new("ann");
    let links: Vec<_> = race(&mut admin, &pages).iter().map(|page| link(page, "Continue with")).collect();
    for (form, url) in race(&mut admin, &links).into_iter().zip(&pages) {
        assert_eq!(&admin.finish(form).url, url);
    }
    let gone = admin.open(&visited(&admin, "/login/callback"));
    assert!(admin.open(&link(&gone, "Start again")).url.contains("/console"));

    // Errors that are not about a login. Programs still get JSON.
    for (path, label) in [("/login/saml", "Start again"), ("/nothing", "Start again"), ("/console/act", "Open the")] {
        link(&ann.open(&broker(&front, path)), label);
        assert!(ann.get(&broker(&front, path)).text.starts_with('{'));
    }
    let many = (0..300).map(|number| format!("c{number}=x")).collect::<Vec<_>>().join("; ");
    for request in [ann.navigation(&wanted).header("cookie", many), ann.navigation(&front.url(APP, "/a%00"))] {
        assert_eq!(link(&ann.fetch(request), "Your applications"), start);
    }

    switch_to_saml(&mut front);
    let mut ann = Visitor::new("ann");
    let form = follow(&mut ann, &wanted);
    let answer = ann.fetch(ann.filled_in(&form).expect("a form"));
    let xml =
        STANDARD.decode(answer.between("name=\"SAMLResponse\" value=\"", "\"").expect("a response")).expect("base64");
    let unasked = String::from_utf8(xml).expect("XML").replace("InResponseTo=", "Other=");
    let post = |visitor: &mut Visitor, xml: &str| {
        let fields = format!("SAMLResponse={}", STANDARD.encode(xml).replace('+', "%2B"));
        visitor.fetch(visitor.form(&broker(&front, "/login/saml"), fields))
    };
    let refusal = "<Response xmlns='urn:oasis:names:tc:SAML:2.0:protocol'><Status><StatusCode Value='a:RequestDenied'/></Status></Response>";
    let refused = post(&mut ann, refusal);
    assert!(refused.text.contains("RequestDenied") && link(&refused, "Sign in again").starts_with(&start));
    let gone = Visitor::new("bob").finish(Page { text: answer.text.clone(), ..form });
    assert_eq!((gone.status, Visitor::new("ann").open(&link(&gone, "Start again")).url), (410, front.url(APP, "/a")));
    assert_eq!(ann.finish(answer).url, wanted);

    // A tile at the provider: whoever it names, the user is the one who then signs in.
    let mut bob = Visitor::new("bob");
    let sent_on = post(&mut bob, &unasked);
    let page = bob.finish(sent_on);
    assert!(page.url == start && page.text.contains("bob@test.example"), "{page:?}");
    front.apply("{kind: PortalGroup, name: staff, hostname: staff.portal.test}");
    let sent_on = post(&mut bob, &unasked);
    assert_eq!(link(&bob.finish(sent_on), &format!("Your applications at {START}")), start);
}

#[test]
#[ignore = "interop"]
fn a_login_that_took_too_long_begins_again_for_the_same_page() {
    let faketime = tool("faketime");
    let mut front = Front::open();
    let mut ann = Visitor::new("ann");
    let form = follow(&mut ann, &front.url(APP, "/late"));
    let for_portal = visited(&ann, "/login?request=");
    let console = follow(&mut ann, &broker(&front, "/console/sign-in/organisation?next=/console/audit"));
    let begin = serde_json::json!({ "purpose": "client", "challenge": "0".repeat(64), "port": 1 });
    let for_terminal = front.shop.deployment.http(0, "POST", "/login/v1/begin", "", Some(begin)).1;

    let clock = faketime.with_file_name("root/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1");
    let env = [
        ("LD_PRELOAD", text(&clock)),
        ("FAKETIME", "+11m"),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ("DONT_FAKE_MONOTONIC", "1"),
    ];
    front.shop.deployment.kill_broker(0);
    front.shop.deployment.env.extend(env.map(|(name, value)| (name.to_owned(), value.to_owned())));
    front.shop.deployment.start_broker(0);

    let mut page = form;
    while !page.url.contains("/login/callback") {
        page = ann.fetch(ann.redirected(&page).or_else(|| ann.filled_in(&page)).expect("a way on"));
    }
    let again = page.headers["location"].to_str().expect("text").to_owned();
    assert!(again.starts_with(&front.url(START, "/.selvedge/signed-in?next=")) && again.contains("late"), "{again}");
    let state = for_portal.split_once("request=").expect("a request").1;
    let local = ann.fetch(ann.form(&broker(&front, "/login/local"), format!("state={state}")));
    assert_eq!((local.status, link(&local, "Sign in again")), (410, again));
    assert_eq!(link(&ann.finish(console), "Sign in again"), broker(&front, "/console/audit"));
    let page = ann.open(for_terminal["url"].as_str().expect("a URL"));
    assert!(page.status == 410 && page.text.contains("in your terminal"), "{page:?}");
}

#[test]
#[ignore = "interop"]
fn whoever_chooses_the_secret_and_reads_the_redirect_gets_no_grant_below_the_start_page() {
    let front = front();
    let (mut ann, mut worker) = (front.ann(), Visitor::new("nobody"));
    let location = |page: &Page| page.headers["location"].to_str().expect("text").to_owned();
    let authorize = location(&worker.get(&front.url(CHAT, "/.selvedge/sign-in")));
    let redirect = ann.get(&authorize);
    assert_eq!(worker.get(&location(&redirect)).status, 400);
    assert_eq!(worker.get(&front.url(CHAT, "/")).status, 401);
    assert!(redirect.headers["set-cookie"].to_str().expect("text").contains("; HttpOnly"));
    assert_eq!(ann.finish(redirect).status, 200);
    assert!(!ann.cookies.keys().any(|(_, name)| name.contains("handover")), "{:?}", ann.cookies);
}

/// Runs a part of `signing_in.js`.
fn in_chromium(front: &Front, args: &[&str]) {
    let [playwright, chromium] = ["playwright-core", "chromium"].map(tool);
    let ran = Command::new(playwright)
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/portal/signing_in.js"))
        .args([text(&chromium), &front.listen.port().to_string(), text(binary()), SHOTS])
        .args(args)
        .env("SELVEDGE_HOME", front.shop.deployment.path("home"))
        .env_remove("SELVEDGE_CONTEXT")
        .output()
        .expect("Node.js");
    let said = [ran.stdout, ran.stderr].concat();
    assert!(ran.status.success(), "{args:?}: {}\nscreenshots: {SHOTS}", String::from_utf8_lossy(&said));
}

#[test]
#[ignore = "interop"]
fn a_browser_restores_twenty_tabs_with_each_kind_of_account() {
    let mut front = front();
    let before = logins(&front);
    in_chromium(&front, &["openid", &broker(&front, "")]);
    assert!(logins(&front) <= before + 3, "one login for each of three starts");
    switch_to_saml(&mut front);
    in_chromium(&front, &["saml"]);
    front.shop.deployment.ok(&["delete", "directory", "people"]);
    let added = front.shop.deployment.json(&["user", "add", "zoe@test.example", "--group", "guests", "--json"]);
    front.apply("{kind: Policy, name: guests, allow: {groups: [guests], segments: [app, chat]}}");
    in_chromium(&front, &["local", added["invitation"].as_str().expect("a link")]);
}

#[test]
#[ignore = "interop"]
fn no_service_worker_keeps_its_user_from_signing_in_or_out() {
    let front = Front::open();
    let [address] = free_ports();
    for name in ["chat.apps", "files", "code", "lab"] {
        front.present(name, address.port(), "");
    }
    front.ann();
    in_chromium(&front, &["workers", &address.port().to_string()]);
}
