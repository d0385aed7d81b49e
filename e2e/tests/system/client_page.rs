//! `client page`: the client for people without a terminal.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

use selvedge_e2e::network::{BIN, internet, is_inside, sh};
use selvedge_e2e::shop::Shop;
use selvedge_e2e::{DEADLINE, binary, free_ports, said, text, wait, wait_for};

use crate::person::Person;

const SHOTS: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/client-page");
pub(crate) const ORGANISATION: &str = "{kind: Organisation, name: acme, display_name: <Acme>, help: it@test.example, \
    logo: 'data:image/svg+xml;base64,\
    PHN2ZyB4bWxucz0naHR0cDovL3d3dy53My5vcmcvMjAwMC9zdmcnIHZpZXdCb3g9Jy0xIC0xIDIgMic+PGNpcmNsZSByPScxJy8+PC9zdmc+'}";

#[test]
#[ignore = "interop"]
fn a_user_with_only_a_browser_signs_in_asks_for_access_and_comes_back_after_a_revocation() {
    let (mut shop, _) = crate::provider::shop(1, "");
    let mut ann = Person::start();
    let port = shop.app.port();
    shop.deployment.apply_lines(ORGANISATION);
    shop.deployment.connector("connector", &["shop.internal", "ledger.internal"]);
    shop.deployment.apply_segments(&[
        ("ledger", "ledger.internal", port),
        ("payroll", "payroll.internal", port),
        ("vault", "vault.internal", port),
        ("wiki", "wiki.internal", 443),
    ]);
    shop.deployment.apply_lines(
        "{kind: Policy, name: wiki, allow: {groups: [sales], segments: [wiki]}}
        {kind: Policy, name: ledger, allow: {groups: [sales], segments: [ledger], when: {approved_within: 8h}}}
        {kind: Posture, name: plan9, facts: {os_version: '>=9999'}, help: '<b>Ask</b> the help desk'}
        {kind: Policy, name: vault, allow: {groups: [sales], segments: [vault], when: {posture: [plan9]}}}",
    );
    let (home, browser, opened) = ["ann", "browser", "opened"].map(|name| shop.deployment.path(name)).into();
    // Not written by this process: a child that another thread is starting would keep the file busy.
    sh(&format!("printf '#!/bin/sh\necho \"$1\" >>{0}\n' >{1}; chmod +x {1}", text(&opened), text(&browser)));
    let windows = || fs::read_to_string(&opened).unwrap_or_default().lines().map(str::to_owned).collect::<Vec<_>>();
    let [proxy] = free_ports();
    let mut page = shop.deployment.command(&["client", "page", "--proxy", &proxy.to_string()]);
    page.env("SELVEDGE_HOME", &home).env("BROWSER", &browser);
    shop.deployment.keep("page", page);
    let look = |ann: &mut Person, name: &str| ann.does(&["look", &format!("{SHOTS}/{name}.png")]);

    ann.does(&["open", &wait_for("the browser to open", || windows().pop())]);
    look(&mut ann, "sign-in");
    let contexts = shop.deployment.json(&["context", "list", "--json"]);
    ann.does(&["fill", "Selvedge address", &shop.deployment.brokers[0].web.to_string()]);
    ann.does(&["click", "Enter a cluster fingerprint"]);
    ann.does(&["fill", "Cluster fingerprint", contexts["contexts"][0]["pin"].as_str().unwrap()]);
    ann.does(&["signInWith", "Sign in", "ann"]);
    let shown = ann.does(&["see", "wiki.internal"]);
    for wanted in ["ann@test.example", "shop.internal", "Needs approval", "Posture check failed"] {
        assert!(shown.contains(wanted) && !shown.contains("payroll"), "{wanted}: {shown}");
    }
    wait("a session", || tunnel(proxy, &shop.target()).ends_with("HELLO\n"));

    let ledger = format!("ledger.internal:{port}");
    assert!(!tunnel(proxy, &ledger).contains("HELLO"));
    ann.does(&["see", "An owner has to approve access first"]);
    look(&mut ann, "home");
    ann.does(&["click", "vault"]);
    assert!(ann.does(&["see", "<b>Ask</b> the help desk"]).contains("ann@test.example"));
    look(&mut ann, "posture");
    ann.does(&["click", "Back to overview"]);
    ann.does(&["click", &ledger]);
    ann.does(&["fill", "Reason", "stock-taking in Zürich"]);
    look(&mut ann, "request");
    ann.does(&["click", "Request access"]);
    ann.does(&["see", "as soon as an owner of ledger has approved it"]);
    look(&mut ann, "requested");
    let request = &shop.deployment.json(&["request", "list", "--open", "--json"])["requests"][0];
    assert_eq!(request["reason"], "stock-taking in Zürich");
    shop.deployment.ok(&["request", "approve", request["id"].as_str().unwrap(), "--wait", "enforced"]);
    wait("the approved session", || tunnel(proxy, &ledger).ends_with("HELLO\n"));

    assert!(!ann.does(&["click", "Back to overview"]).contains("An owner has to approve"), "it is approved");
    assert!(!tunnel(proxy, &format!("vault.internal:{port}")).contains("HELLO"));
    ann.does(&["see", "Recent denials"]);
    ann.does(&["click", "Sign out"]);
    ann.does(&["see", "Sign in to access"]);
    assert!(!tunnel(proxy, &shop.target()).contains("HELLO"));
    ann.does(&["signInWith", "Sign in", "ann"]);
    assert!(!ann.does(&["see", "wiki.internal"]).contains("Recent denials"), "a refusal of the last login");
    assert_eq!(windows().len(), 1, "who signs out knows it");

    let device = &shop.deployment.json(&["device", "list", "--json"])["devices"][0]["id"];
    shop.deployment.ok(&["revoke", "device", device.as_str().unwrap(), "--wait", "enforced"]);
    wait("the browser to open again", || windows().len() == 2);
    ann.does(&["see", "Sign in to access"]);
    ann.does(&["signInWith", "Sign in", "ann"]);
    ann.does(&["see", "wiki.internal"]);
    wait("a session of the new device", || tunnel(proxy, &shop.target()).ends_with("HELLO\n"));

    ann.does(&["click", "Quit"]);
    ann.does(&["see", "Selvedge has quit"]);
    wait("the page to end", || !home.join("client/page.url").exists());
}

#[test]
fn the_page_and_denials_follow_the_organisations_branding() {
    let mut shop = Shop::prepare(1);
    let state = shop.deployment.client("ann", "ann@test.example");
    shop.deployment.spawn("page", &["client", "page", "--quiet", "--proxy", "0", "--state", text(&state)]);
    let url = url_in(&state);
    let (address, secret) = parts(&url);
    let get = |path: &str| http(address, &format!("GET /{secret}{path}"), &[&format!("Host: {address}")]);
    shop.deployment.apply_lines(ORGANISATION);
    wait("the logo", || get("common.css").contains("data:image/svg"));
    for page in ["", "check?target=none.internal:80", "missing"].map(get) {
        assert!(page.contains("&#60;Acme&#62;") && page.contains("mailto:it@test.example"), "{page}");
    }
    let (_, denial, _) = shop.nc(&state, "none.internal", 80);
    assert!(denial.contains("; for help: it@test.example"), "{denial}");
    shop.deployment.ok(&["organisation", "delete"]);
    wait("the plain page", || !get("").contains("Acme") && !get("common.css").contains("data:image"));
}

#[test]
fn websites_cannot_use_the_page_and_a_second_start_finds_the_first() {
    let mut shop = Shop::open(1);
    let state = shop.deployment.client("ann", "ann@test.example");
    let start = ["client", "page", "--quiet", "--proxy", "0", "--state", text(&state)];
    shop.deployment.spawn("page", &start);
    let url = url_in(&state);
    assert_eq!(shop.deployment.ok(&start), format!("your page is at {url}\n"));
    let (address, secret) = parts(&url);
    let host = format!("Host: {address}");
    wait("the list", || http(address, &format!("GET /{secret}"), &[&host]).contains("shop.internal"));
    assert!(http(address, &format!("GET /{secret}selvedge-diag.tar.gz"), &[&host]).contains("application/gzip"));

    let rebound = format!("Host: evil.example:{}", address.port());
    for (status, request, headers) in [
        (404, "GET /".to_owned(), &[&*host][..]),
        (404, "GET //".to_owned(), &[&host]),
        (404, format!("GET /0{secret}"), &[&host]),
        (404, format!("GET /{secret}"), &[&rebound]),
        (404, format!("GET /{secret}quit"), &[&host]),
        (403, format!("POST /{secret}quit"), &[&host]),
        (403, format!("POST /{secret}quit"), &[&host, "Origin: null"]),
        (403, format!("POST /{secret}sign-out"), &[&host, "Origin: http://127.0.0.1:1"]),
    ] {
        let answer = http(address, &request, headers);
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{request} {headers:?}: {answer}");
    }
    let echoed = http(address, &format!("GET /{secret}check?target=%3Cscript%3E"), &[&host]);
    assert!(echoed.contains("script") && !echoed.contains("<script"), "{echoed}");

    let device = &shop.deployment.json(&["device", "list", "--json"])["devices"][0]["id"];
    shop.deployment.ok(&["device", "disable", device.as_str().unwrap()]);
    let home = || Some(http(address, &format!("GET /{secret}"), &[&host])).filter(|page| page.contains("is disabled"));
    assert!(!wait_for("the page to say why", home).contains("sign-in page"));

    // What a killed page has left is not trusted: another user may have its port by now.
    shop.deployment.kill("page");
    let detached = shop.deployment.ok(&[&start[..], &["--detach"]].concat());
    let new = url_in(&state);
    let (address, secret) = parts(&new);
    let headers = [format!("Host: {address}"), format!("Origin: http://{address}")];
    let farewell = http(address, &format!("POST /{secret}quit"), &[&headers[0], &headers[1]]);
    assert!(farewell.contains("has quit") && new != url, "{farewell}");
    assert_eq!(detached, format!("your page is at {new}\n"));
    wait("the page to end", || !state.join("page.url").exists());
}

#[test]
fn a_wrong_address_is_explained_without_flags_or_variables() {
    let mut shop = Shop::open(1);
    let home = shop.deployment.path("new");
    let mut page = shop.deployment.command(&["client", "page", "--quiet"]);
    page.env("SELVEDGE_HOME", &home);
    shop.deployment.keep("page", page);
    let url = url_in(&home.join("client"));
    let origin = format!("Origin: http://{}", parts(&url).0);
    for (typed, wanted) in [
        (format!("http://{}/download/", shop.deployment.brokers[0].web), "Enter a cluster fingerprint"),
        (shop.deployment.brokers[0].ops.to_string(), "no Selvedge cluster found at"),
        ("ann@test.example".to_owned(), "is not an address like"),
    ] {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--noproxy", "*", "--header", &origin, "--data-urlencode", &format!("cluster={typed}")]);
        let shown = said(&curl.arg(format!("{url}sign-in")).output().unwrap());
        assert!(shown.contains(wanted) && !shown.contains("--pin"), "{typed}: {shown}");
    }
}

#[test]
fn other_users_get_no_byte_of_a_page_and_cannot_act_for_the_machine() {
    if !is_inside("client_page::other_users_get_no_byte_of_a_page_and_cannot_act_for_the_machine") {
        return;
    }
    internet();
    let mut shop = Shop::open(1);
    let machine = shop.deployment.client("machine", "ann@test.example");
    // As `sudo selvedge join` does.
    let entrust = |user: &str| fs::write(machine.join("operator"), format!("1001 {user}")).unwrap();
    entrust(&shop.ann);
    shop.deployment.spawn("up", &["client", "up", "--state", text(&machine)]);
    sh(&format!("touch {BIN}/selvedge; mount --bind {} {BIN}/selvedge", text(binary())));
    let [operator, guest] = ["1001", "1002"].map(|user| {
        sh(&format!("install -d -m 700 -o {user} /mnt/{user}"));
        shop.deployment.keep(user, as_user(user, &["selvedge", "client", "page", "--quiet"]));
        url_in(Path::new(&format!("/mnt/{user}/client")))
    });
    let curl = |user: &str, args: &[&str]| {
        said(&as_user(user, &[&["curl", "--silent", "--include", "--noproxy", "*"], args].concat()).output().unwrap())
    };
    let sign_out = |user: &str, url: &str| {
        curl(user, &["--data", "", "--header", &format!("Origin: http://{}", parts(url).0), &format!("{url}sign-out")])
    };

    wait("the machine's applications", || curl("1001", &[&operator]).contains("shop.internal"));
    assert_eq!(curl("1002", &[&operator]), "");
    let shown = curl("1002", &[&guest]);
    assert!(shown.contains("belongs to another user") && !shown.contains("shop.internal"), "{shown}");
    assert!(sign_out("1002", &guest).contains("the user who signed in can sign out"));
    entrust("somebody-who-signed-in-earlier");
    assert!(sign_out("1001", &operator).contains("the user who signed in can sign out"));
    entrust(&shop.ann);
    assert!(sign_out("1001", &operator).starts_with("HTTP/1.1 303"));
    wait("the end of the login", || curl("1001", &[&operator]).contains("Sign in to access"));
    assert!(!curl("1002", &[&guest]).contains("action=\"sign-in\""));

    sh(
        "mkdir -p /etc/systemd/system; cd /etc/systemd/system; mkdir -p multi-user.target.wants; touch multi-user.target.wants/selvedge-client.service",
    );
    shop.deployment.stop("up");
    let shown = curl("1001", &[&operator]);
    assert!(shown.contains("stopped or not responding") && !shown.contains("action=\"sign-in\""), "{shown}");
}

fn as_user(user: &str, words: &[&str]) -> Command {
    let mut command = Command::new("setpriv");
    // The directories of the build may be closed to other users.
    command.args(["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]);
    command.args(["--reuid", user, "--regid", user, "--clear-groups"]).args(words);
    command.env("SELVEDGE_HOME", format!("/mnt/{user}")).current_dir("/");
    command
}

fn url_in(state: &Path) -> String {
    wait_for("the page", || fs::read_to_string(state.join("page.url")).ok())
}

/// The address of a page, and its path without the first slash.
fn parts(url: &str) -> (SocketAddr, &str) {
    let (address, secret) = url.trim_start_matches("http://").split_once('/').unwrap();
    (address.parse().unwrap(), secret)
}

fn http(address: SocketAddr, request: &str, headers: &[&str]) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    write!(stream, "{request} HTTP/1.1\r\n{}\r\nConnection: close\r\n\r\n", headers.join("\r\n")).unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    String::from_utf8_lossy(&answer).into_owned()
}

/// What an application answers to one line, through a SOCKS5 proxy; empty if there is no session.
fn tunnel(proxy: SocketAddr, target: &str) -> String {
    let (host, port) = target.split_once(':').unwrap();
    let port = port.parse::<u16>().unwrap().to_be_bytes();
    let exchange = || {
        let mut stream = TcpStream::connect(proxy)?;
        stream.set_read_timeout(Some(DEADLINE))?;
        stream.write_all(&[&[5, 1, 0, 5, 1, 0, 3, host.len() as u8], host.as_bytes(), &port, b"hello\n"].concat())?;
        let mut answer = [0; 18];
        stream.read_exact(&mut answer).map(|()| String::from_utf8_lossy(&answer[12..]).into_owned())
    };
    exchange().unwrap_or_default()
}
