//! Logins through a real identity provider, clicked through in a headless browser.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command, Output, Stdio};

use selvedge_e2e::shop::{Shop, is_cut, session};
use selvedge_e2e::{Process, free_ports, http_get, text, tool, wait};
use serde_json::{Value, json};

/// A browser, and the address of the identity provider.
pub struct Identity {
    address: SocketAddr,
    _browser: Process,
    asked: ChildStdin,
    answers: BufReader<ChildStdout>,
    /// Sends the browser to the second address whenever a command names the first.
    detour: Option<[String; 2]>,
    /// The URLs of the last visit.
    visited: Vec<String>,
    /// The cluster's answer to the last SAML response when it came again.
    replayed: String,
}

impl Identity {
    pub fn start(address: SocketAddr) -> Self {
        let [playwright, chromium] = ["playwright-core", "chromium"].map(tool);
        let mut browser = Process::spawn(
            Command::new(playwright)
                .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/login/browser.js"))
                .arg(chromium)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped()),
        );
        let asked = browser.stdin.take().expect("piped");
        let answers = BufReader::new(browser.stdout.take().expect("piped"));
        Self { address, _browser: browser, asked, answers, detour: None, visited: Vec::new(), replayed: String::new() }
    }

    /// Signs a user in, starting at a URL. Returns the text of the last page.
    fn visit(&mut self, user: &str, url: &str, code: Option<&str>) -> String {
        let url = match &self.detour {
            Some([from, to]) => url.replacen(from, to, 1),
            None => url.to_owned(),
        };
        let asked = json!({ "url": url, "user": user, "code": code });
        writeln!(self.asked, "{asked}").expect("the browser listens");
        let mut answer = String::new();
        self.answers.read_line(&mut answer).expect("the browser answers");
        let answer: Value = serde_json::from_str(&answer).expect("JSON");
        let visited = answer["visited"].as_array().into_iter().flatten();
        self.visited = visited.filter_map(|url| url.as_str().map(str::to_owned)).collect();
        assert!(!self.visited.is_empty(), "the browser failed at {url}: {}", answer["text"]);
        self.replayed = answer["replayed"].as_str().unwrap_or_default().to_owned();
        answer["text"].as_str().unwrap_or_default().to_owned()
    }

    pub fn control(&self, action: &str) {
        // On a busy machine, generating a key can take longer than one request waits.
        wait("the provider", || http_get(self.address, &format!("/control/{action}")).is_some());
    }
}

/// A shop whose users can sign in, the identity provider, and the cluster's pin.
pub fn open(brokers: usize, more: &str) -> (Shop, Identity, String) {
    let (mut shop, provider) = crate::provider::shop(brokers, more);
    shop.deployment.connector("connector", &["shop.internal"]);
    let identity = Identity::start(provider);
    identity.control("rotate");
    let contexts = shop.deployment.json(&["context", "list", "--json"]);
    let pin = contexts["contexts"][0]["pin"].as_str().expect("a pin").to_owned();
    (shop, identity, pin)
}

impl Identity {
    /// Runs a command that waits for a login, and signs the user in. Returns the command's result and the last page.
    pub fn log_in(&mut self, user: &str, mut command: Command) -> (Output, String) {
        let (child, page, mut said) = self.begin(user, &mut command);
        let mut output = child.wait_with_output().expect("the command ends");
        said.read_to_end(&mut output.stderr).expect("the rest");
        (output, page)
    }

    /// Runs a command until it has said where to sign in, and signs the user in there.
    fn begin(&mut self, user: &str, command: &mut Command) -> (Child, String, BufReader<ChildStderr>) {
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("a command");
        let mut said = BufReader::new(child.stderr.take().expect("piped"));
        let (mut url, mut code, mut line) = (String::new(), None, String::new());
        while said.read_line(&mut line).expect("output") > 0 {
            let word = line.trim();
            if word.starts_with("https://") {
                url = word.to_owned();
                if url.contains("?request=") {
                    break;
                }
            } else if !url.is_empty() && word.len() == 9 {
                code = Some(word.to_owned());
                break;
            }
            line.clear();
        }
        let page = if url.is_empty() { line } else { self.visit(user, &url, code.as_deref()) };
        (child, page, said)
    }
}

fn text_of(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub fn succeeded((output, page): &(Output, String)) -> String {
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && page.contains("You are signed in"), "{said}\n{page}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
#[ignore = "interop"]
fn users_sign_in_take_turns_on_a_device_and_lose_access_when_they_log_out_or_are_disabled() {
    // With three brokers, a client may come back to others than before.
    let (mut shop, mut identity, pin) = open(3, "");
    let (state, url) = (shop.deployment.path("laptop"), format!("https://{}", shop.deployment.brokers[0].web));
    let state_text = text(&state).to_owned();
    let port = shop.app.port();
    let first = ["client", "login", &url, "--pin", &pin, "--browser", "--state", &state_text, "--name", "laptop"];
    let said = succeeded(&identity.log_in("ann", shop.deployment.command(&first)));
    assert!(said.starts_with("signed in as ann@test.example until ") && said.contains("now enrolled"), "{said}");
    wait("the connector", || shop.nc(&state, "shop.internal", port).0 == "HELLO\n");
    let status = shop.deployment.json(&["client", "status", "--state", &state_text, "--json"]);
    assert_eq!(
        (&status["login"]["user"], &status["login"]["directory"]),
        (&json!("ann@test.example"), &json!("people"))
    );

    // A running client goes on with whoever logs in.
    let address = shop.listener(&state);
    let mut live = session(address);
    let next = ["client", "login", "--browser", "--state", &state_text];
    // Any broker can continue what another one began.
    identity.detour = Some([0, 1].map(|broker: usize| shop.deployment.brokers[broker].web.to_string()));
    succeeded(&identity.log_in("bob", shop.deployment.command(&next)));
    let second = shop.deployment.brokers[1].web.to_string();
    assert!(identity.visited.iter().any(|url| url.contains(&second) && url.contains("/login/callback?")));
    identity.detour = None;
    assert!(is_cut(&mut live), "ann's session ends when bob logs in");
    assert!(shop.nc(&state, "shop.internal", port).1.contains("no such name"), "bob may not use it");
    let devices = shop.deployment.json(&["device", "list", "--json"]);
    assert_eq!(devices["devices"].as_array().map(Vec::len), Some(1), "{devices}");

    shop.deployment.ok(&["client", "logout", "--state", &state_text]);
    assert!(shop.nc(&state, "shop.internal", port).1.contains("sign in again"));
    let said = shop.deployment.ok(&["client", "status", "--state", &state_text]);
    assert!(said.contains("not signed in: run `selvedge client login"), "{said}");

    succeeded(&identity.log_in("ann", shop.deployment.command(&next)));
    let mut live = session(address);
    shop.deployment.ok(&["user", "disable", "ann@test.example", "--wait", "enforced"]);
    assert!(is_cut(&mut live));
    let (output, page) = identity.log_in("ann", shop.deployment.command(&next));
    assert_eq!(output.status.code(), Some(2));
    assert!(page.contains("the user `ann@test.example` is disabled"), "{page}");
    shop.deployment.ok(&["user", "enable", "ann@test.example"]);

    let device = devices["devices"][0]["id"].as_str().expect("an ID").to_owned();
    shop.deployment.ok(&["device", "disable", &device]);
    let refused = shop.deployment.run(&next);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("this device is disabled"), "{refused:?}");
    shop.deployment.ok(&["device", "enable", &device]);

    // The provider disables her; the broker asks it regularly.
    identity.control("keys");
    succeeded(&identity.log_in("ann", shop.deployment.command(&next)));
    let mut live = session(address);
    identity.control("disable/id-ann");
    assert!(is_cut(&mut live));
    let audit = shop.deployment.ok(&["audit", "show"]);
    assert!(audit.contains("their identity provider refused them"), "{audit}");
}

#[test]
#[ignore = "interop"]
fn a_login_that_is_too_old_for_a_policy_is_renewed_by_signing_in_again_even_without_a_browser() {
    let (shop, mut identity, pin) = open(1, "");
    let policy = "kind: Policy\nname: sales-shop\ncedar: |\n  permit(principal in Group::\"sales\", action, resource in Segment::\"shop\")\n  when { context has auth_age && context.auth_age < 3600 };\n";
    assert!(shop.deployment.apply(policy).status.success());
    let (state, url) = (shop.deployment.path("server"), format!("https://{}", shop.deployment.brokers[0].web));
    let (state_text, port) = (text(&state).to_owned(), shop.app.port());
    let by_code = ["client", "login", &url, "--pin", &pin, "--code", "--state", &state_text, "--name", "server"];
    // Whoever sends somebody a code could otherwise enrol a device of their own.
    let (mut waiting, page, _) = identity.begin("ann", &mut shop.deployment.command(&by_code));
    waiting.kill().expect("it still waits");
    waiting.wait().expect("a killed child ends");
    assert!(page.contains("This machine is not enrolled"), "{page}");
    shop.deployment.client("server", "ann@test.example");
    let sign_in = || shop.deployment.command(&["client", "login", "--code", "--state", &state_text]);

    // The provider took no part in a login by one-time code, so that is never a recent one.
    assert!(shop.nc(&state, "shop.internal", port).1.contains("sign in again"));
    let device =
        shop.deployment.json(&["device", "list", "--json"])["devices"][0]["id"].as_str().expect("an ID").to_owned();
    let asked =
        ["--user", "ann@test.example", "--device", &device, "--host", "shop.internal", "--port", &port.to_string()];
    let explained = text_of(&shop.deployment.run(&[&["explain"][..], &asked].concat()));
    assert!(explained.contains("denied: ") && explained.contains("with a one-time code"), "{explained}");
    succeeded(&identity.log_in("ann", sign_in()));
    wait("the connector", || shop.nc(&state, "shop.internal", port).0 == "HELLO\n");
    assert!(shop.deployment.apply(&crate::provider::only_new_logins("sales-shop", "shop")).status.success());
    wait("the login to be too old", || shop.nc(&state, "shop.internal", port).0.is_empty());
    let (_, error, code) = shop.nc(&state, "shop.internal", port);
    assert!(error.contains("sign in again") && !error.contains("no such name"), "{error}");
    assert_eq!(code, Some(2));
    let why = shop.deployment.ok(&["client", "why", &shop.target(), "--state", &state_text]);
    assert!(why.contains("after you sign in again"), "{why}");
    let (output, page) = identity.log_in("ann", sign_in());
    assert!(output.status.success() && page.contains("You are signed in"), "{page}");
    assert_eq!(shop.nc(&state, "shop.internal", port).0, "HELLO\n");
    // Bob is told nothing, because a new login would not help him.
    let bob = shop.deployment.client("bob", "bob@test.example");
    assert!(shop.nc(&bob, "shop.internal", port).1.contains("no such name"));
}

#[test]
#[ignore = "interop"]
fn administrators_sign_in_with_the_role_of_their_group() {
    let (shop, mut identity, pin) = open(1, "");
    let url = format!("https://{}", shop.deployment.brokers[0].web);
    let tested = shop.deployment.ok(&["directory", "test", "people"]);
    assert!(tested.contains(&format!("{url}/login/callback")), "{tested}");
    let wrong = format!(
        "kind: Directory\nname: wrong\nissuer: http://{}\nclient_id: selvedge\nclient_secret: {{env: SELVEDGE_HOME}}\n",
        identity.address
    );
    assert!(shop.deployment.apply(&wrong).status.success());
    let tested = shop.deployment.run(&["directory", "test", "wrong"]);
    assert_eq!(tested.status.code(), Some(1));
    assert!(text_of(&tested).contains("rejects `client_id` or `client_secret`"), "{tested:?}");
    shop.deployment.ok(&["delete", "directory", "wrong"]);
    let home = shop.deployment.path("ann-home");
    let command = |args: &[&str]| {
        let mut command = shop.deployment.command(args);
        command.env("SELVEDGE_HOME", &home);
        command
    };
    let login = ["login", &url, "--pin", &pin];
    let (output, page) = identity.log_in("ann", command(&login));
    assert!(!output.status.success() && page.contains("no administrator role"), "{page}");
    shop.deployment.ok(&["group", "role", "sales", "helpdesk"]);
    let said = succeeded(&identity.log_in("ann", command(&login)));
    assert!(
        said.starts_with("signed in as ann@test.example (helpdesk) until ") && said.contains("context  test.example")
    );

    // The address to which the provider sends the browser counts once, and only in this browser.
    let callback = identity.visited.iter().find(|url| url.contains("/login/callback?")).expect("a visit").clone();
    let (_, code) = callback.split_once("?code=").expect("a code");
    let begin = |identity: &mut Identity, user: &str| drop(identity.begin(user, &mut command(&login)).0.kill());
    begin(&mut identity, "bob");
    for (user, again) in [
        ("ann", callback.clone()),
        ("bob", callback.clone()),
        ("eve", callback.clone()),
        ("eve", format!("{url}/login/callback")),
        ("eve", format!("{url}/login/callback?state=&code={code}")),
        ("eve", format!("{url}/login?request=AAAA")),
    ] {
        assert!(identity.visit(user, &again, None).contains("This link has expired"), "{user}: {again}");
    }

    let run = |args: &[&str]| command(args).output().expect("a command");
    assert!(run(&["user", "list"]).status.success());
    assert!(run(&["user", "disable", "bob@test.example"]).status.success());
    let refused = run(&["delete", "policy", "sales-shop"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("requires one of the roles admin, owner"));
    let audit = shop.deployment.ok(&["audit", "show"]);
    let change = audit.lines().find(|line| line.contains(" disabled ")).expect("a record");
    assert!(change.contains("ann@test.example"), "{change}");
    shop.deployment.ok(&["group", "role", &shop.group, "none"]);
    assert!(!run(&["user", "list"]).status.success(), "the role is gone at once");
    assert!(run(&["logout"]).status.success());
    assert!(!run(&["user", "list"]).status.success());
}

#[test]
#[ignore = "interop"]
fn users_sign_in_with_saml_and_a_response_counts_once() {
    let (shop, mut identity, pin) = open(1, "");
    let samlp = tool("samlp");
    let web = shop.deployment.brokers[0].web;
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).expect("a key");
    let certificate = rcgen::CertificateParams::new(vec!["idp.test".to_owned()]).and_then(|own| own.self_signed(&key));
    let (key_file, certificate_file) = (shop.deployment.path("idp.key"), shop.deployment.path("idp.pem"));
    std::fs::write(&key_file, key.serialize_pem()).expect("a file");
    std::fs::write(&certificate_file, certificate.expect("a certificate").pem()).expect("a file");
    let [address] = free_ports();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/login/saml.js");
    let mut provider = Command::new(samlp);
    provider.arg(script).arg(address.port().to_string()).arg(format!("https://{web}/login/saml"));
    provider.args([&key_file, &certificate_file]).stdout(Stdio::piped());
    let mut provider = Process::spawn(&mut provider);
    let mut ready = String::new();
    let mut said = BufReader::new(provider.stdout.take().expect("piped"));
    said.read_line(&mut ready).expect("the provider's output");

    shop.deployment.ok(&["delete", "directory", "people"]);
    let issuer = format!("http://{address}/metadata");
    let settings = format!(
        "kind: Directory\nname: people\nissuer: {issuer}\nclient_id: selvedge\nsaml_metadata: {issuer}\nclaims: {{department: 'http://schemas.passportjs.com/department'}}\n"
    );
    let applied = shop.deployment.apply(&settings);
    assert!(applied.status.success(), "{}", String::from_utf8_lossy(&applied.stderr));
    let tested = shop.deployment.ok(&["directory", "test", "people"]);
    assert!(tested.contains(&format!("https://{web}/login/saml")), "{tested}");

    let (state, url) = (shop.deployment.path("laptop"), format!("https://{web}"));
    let login = ["client", "login", &url, "--pin", &pin, "--browser", "--state", text(&state)];
    succeeded(&identity.log_in("ann", shop.deployment.command(&login)));
    wait("the connector", || shop.nc(&state, "shop.internal", shop.app.port()).0 == "HELLO\n");
    let (status, metadata) = shop.deployment.http(0, "GET", "/login/saml/metadata", "", None);
    assert_eq!(status, 200, "{metadata}");
    let department = |name: &str| {
        let policy = format!(
            "kind: Policy\nname: sales-shop\ncedar: |\n  permit(principal is User, action, resource in Segment::\"shop\")\n  when {{ principal.hasTag(\"department\") && principal.getTag(\"department\").contains(\"{name}\") }};\n"
        );
        assert!(shop.deployment.apply(&policy).status.success());
        shop.nc(&state, "shop.internal", shop.app.port()).0
    };
    assert_eq!((&*department("Finance"), &*department("Sales")), ("", "HELLO\n"));
    let by_code = ["client", "login", "--code", "--state", text(&state)];
    succeeded(&identity.log_in("ann", shop.deployment.command(&by_code)));
    assert!(identity.replayed.contains("this sign-in was already used"), "{}", identity.replayed);

    // The same provider, if it takes requests only in forms.
    let only_forms =
        settings.replace(&format!("saml_metadata: {issuer}"), &format!("saml_metadata: http://{address}/only-forms"));
    assert!(shop.deployment.apply(&only_forms).status.success());
    succeeded(&identity.log_in("ann", shop.deployment.command(&login)));
    assert!(identity.visited.contains(&format!("http://{address}/form")), "{:?}", identity.visited);
    let stranger = shop.deployment.path("stranger");
    let login = ["client", "login", &url, "--pin", &pin, "--browser", "--state", text(&stranger)];
    let (output, page) = identity.log_in("mallory", shop.deployment.command(&login));
    assert!(!output.status.success() && page.contains("no user whose `externalId` is `id-mallory`"), "{page}");
}

#[test]
#[ignore = "interop"]
fn users_sign_in_with_keycloak_as_its_how_to_page_describes() {
    use crate::keycloak::Keycloak;

    let (mut shop, mut identity, pin) = open(1, "");
    let web = shop.deployment.brokers[0].web;
    let keycloak = Keycloak::start("keycloak secret", &[&format!("https://{web}/login/callback")]);
    let page = include_str!("../../../docs/how-to/sign-in-with-keycloak.md");
    let settings = page.split("```yaml\n").nth(1).and_then(|rest| rest.split("```").next()).expect("the page's file");
    let settings = settings.replace("https://keycloak.example.com/realms/corp", &keycloak.issuer());
    shop.deployment.env.push(("KEYCLOAK_SECRET".to_owned(), "keycloak secret".to_owned()));
    shop.deployment.ok(&["delete", "directory", "people"]);
    let policy = "---\nkind: Policy\nname: all\ncedar: |\n  permit(principal is User, action, resource in Segment::\"shop\")\n  when { principal.name like \"*@example.com\" };\n";
    let output = shop.deployment.apply(&format!("{settings}{policy}"));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let (state, url) = (shop.deployment.path("laptop"), format!("https://{web}"));
    let login = ["client", "login", &url, "--pin", &pin, "--browser", "--state", text(&state)];
    succeeded(&identity.log_in("ann", shop.deployment.command(&login)));
    wait("the connector", || shop.nc(&state, "shop.internal", shop.app.port()).0 == "HELLO\n");
    let address = shop.listener(&state);
    let mut live = session(address);
    keycloak.disable("ann");
    assert!(is_cut(&mut live), "the provider no longer confirms the login");
}

#[test]
#[ignore = "interop"]
fn a_provider_takes_over_local_users_and_their_policies_stay() {
    let (shop, mut identity, pin) = open(1, "");
    let cluster = &shop.deployment;
    let (state, url) = (cluster.path("laptop"), format!("https://{}", cluster.brokers[0].web));
    let login = ["client", "login", &url, "--pin", &pin, "--browser", "--state", text(&state)];
    cluster.ok(&["user", "add", "zoe@test.example", "--group", "guests"]);
    let policy = "kind: Policy\nname: guests\ncedar: 'permit(principal in Group::\"guests\", action, resource);'";
    assert!(cluster.apply(policy).status.success());
    let (mut waiting, page, _said) = identity.begin("zoe", &mut cluster.command(&login));
    waiting.kill().and_then(|()| waiting.wait()).expect("it ends");
    assert!(page.contains("people") && page.contains("Sign in with a local account"), "{page}");

    cluster.ok(&["delete", "directory", "people"]);
    let provider = format!(
        "{{kind: Directory, name: local, issuer: 'http://{}', client_id: selvedge, client_secret: {{env: OIDC_SECRET}}, \
         domains: [test.example], create_users: true}}",
        identity.address
    );
    assert!(cluster.apply(&provider).status.success());
    succeeded(&identity.log_in("zoe", cluster.command(&login)));
    wait("the permit of her local group", || shop.nc(&state, "shop.internal", shop.app.port()).0 == "HELLO\n");
}
