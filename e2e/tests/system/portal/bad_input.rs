//! Requests that are meant to confuse the portal or an application.

use std::io::Write as _;

use jsonwebtoken::jwk::JwkSet;
use jsonwebtoken::{Algorithm, DecodingKey, Validation};
use reqwest::Method;
use selvedge_e2e::wait;
use serde_json::{Value, json};

use super::visitor::{Visitor, connect_for, read_until, rest};
use super::{APP, Front, START};

/// Sends a request as the last one of its connection, and returns everything that comes back.
fn only(ann: &Visitor, front: &Front, request: &str) -> String {
    rest(ann.raw(front, &request.replacen("\r\n", "\r\nConnection: close\r\n", 1)))
}

/// Asserts that the requests get a status, and that no byte of them reaches the application.
fn assert_rejected(front: &Front, ann: &Visitor, status: u16, requests: &[String]) {
    front.application.seen();
    for request in requests {
        let answer = only(ann, front, request);
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{request:.300?} got {answer:.300}");
        assert_eq!(answer.matches("HTTP/1.1 ").count(), 1, "{request:.300?} got {answer}");
    }
    assert_eq!(front.application.seen(), [""; 0]);
}

#[test]
#[ignore = "interop"]
fn requests_whose_framing_is_ambiguous_are_rejected_and_never_reach_the_application() {
    let front = Front::open();
    let mut ann = front.ann();
    let post = |rest: &str| format!("POST /upload HTTP/1.1\r\nHOST\r\nCOOKIE\r\n{rest}");
    let chunked = |body: &str| post(&format!("Transfer-Encoding: chunked\r\n\r\n{body}"));
    let get = |rest: &str| format!("GET / HTTP/1.1\r\nHOST\r\nCOOKIE\r\n{rest}");
    for valid in [post("Content-Length: 3\r\n\r\nabc"), chunked("1\r\na\r\n2\r\nbc\r\n0\r\n\r\n")] {
        assert!(only(&ann, &front, &valid).ends_with("\r\n\r\n3"), "{valid:?}");
    }
    let requests = [
        post("Content-Length: 6\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\nG"),
        post("Transfer-Encoding: chunked\r\nContent-Length: 3\r\n\r\n1\r\nG\r\n0\r\n\r\n"),
        post("Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n"),
        post("Transfer-Encoding: identity, chunked\r\n\r\n0\r\n\r\n"),
        post("Transfer-Encoding: xchunked\r\n\r\n0\r\n\r\n"),
        post("Transfer-Encoding : chunked\r\n\r\n0\r\n\r\n"),
        post("Transfer-Encoding:\r\n chunked\r\n\r\n0\r\n\r\n"),
        post("Content-Length: 1\r\nContent-Length: 1\r\n\r\na"),
        post("Content-Length: 1, 1\r\n\r\na"),
        post("Content-Length: +1\r\n\r\na"),
        post("Content-Length: 010\r\n\r\n0123456789"),
        post("Content-Length : 1\r\n\r\na"),
        post("Content-Length: 1\r\nExpect: y 100-continue\r\n\r\na"),
        "POST /upload HTTP/1.0\r\nHOST\r\nCOOKIE\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n".to_owned(),
        chunked("1;a=b\r\na\r\n0\r\n\r\n"),
        chunked("0x1\r\na\r\n0\r\n\r\n"),
        chunked("0_1\r\na\r\n0\r\n\r\n"),
        chunked("+1\r\na\r\n0\r\n\r\n"),
        chunked("1 \r\na\r\n0\r\n\r\n"),
        chunked("1\na\r\n0\r\n\r\n"),
        chunked("1\r\na\r\n0\r\nX-Remote-User: root\r\n\r\n"),
        get("Transfer-Encoding: chunked\r\n\r\n1\r\nG\r\n0\r\n\r\n"),
        get("Content-Length: 1\r\n\r\nG"),
        get("Expect: 100-continue\r\n\r\n"),
        get("A: 1\nB: 2\r\n\r\n"),
        get("A: 1\rB: 2\r\n\r\n"),
        get("A: 1\0\r\n\r\n"),
        get("A: 1\r\n B: 2\r\n\r\n"),
        get("HOST\r\n\r\n"),
        get("\r\nGET /second HTTP/1.1\r\nHOST\r\nCOOKIE\r\n\r\n"),
        "GET / HTTP/1.1\nHOST\nCOOKIE\n\n".to_owned(),
        "GET / HTTP/1.1\r\nCOOKIE\r\n\r\n".to_owned(),
        format!("GET https://{START}/ HTTP/1.1\r\nHOST\r\nCOOKIE\r\n\r\n"),
        "TRACE / HTTP/1.1\r\nHOST\r\nCOOKIE\r\n\r\n".to_owned(),
    ];
    assert_rejected(&front, &ann, 400, &requests);
    for request in [
        ann.request(Method::GET, &front.url(APP, "/")).body("GET /smuggled HTTP/1.1\r\n\r\n"),
        ann.request(Method::GET, &front.url(APP, "/")).header("host", START),
    ] {
        assert_eq!(ann.fetch(request).status, 400, "over HTTP/2");
    }
    assert_eq!(front.application.seen(), [""; 0]);

    // An upload is under way when it turns out to be malformed: the application never sees its end.
    let mut late = ann.raw(&front, &post("Transfer-Encoding: chunked\r\nExpect: 100-continue\r\n\r\n"));
    assert!(read_until(&mut late, "\r\n\r\n").starts_with("HTTP/1.1 100 "));
    late.write_all(b"1\r\na\r\n1;x\r\nb\r\n0\r\n\r\n").expect("it is sent");
    assert!(rest(late).starts_with("HTTP/1.1 400 "));

    // The application leaves this body unread.
    let smuggled = "GET /smuggled HTTP/1.1\r\nHOST\r\n\r\n";
    assert_eq!(ann.fetch(ann.request(Method::POST, &front.url(APP, "/")).body(smuggled)).status, 200);
    let other_protocol = "GET /socket?h2c HTTP/1.1\r\nHOST\r\nCOOKIE\r\nConnection: upgrade\r\nUpgrade: h2c\r\n\r\n";
    assert!(only(&ann, &front, other_protocol).starts_with("HTTP/1.1 502 "));
    let seen = front.application.seen();
    assert!(!seen.iter().any(|line| line.contains("smuggled") || line.starts_with("Upgrade")), "{seen:#?}");
}

#[test]
#[ignore = "interop"]
fn a_path_reaches_the_application_byte_for_byte_or_not_at_all() {
    let front = Front::open();
    let ann = front.ann();
    let get = |target: &str| format!("GET {target} HTTP/1.1\r\nHOST\r\nCOOKIE\r\n\r\n");
    let arrives =
        |target: &str| only(&ann, &front, &get(target)).contains(&format!("\r\n\r\nGET {target} HTTP/1.1\r\n"));
    for plain in ["/a%20b/%C3%A4/%7Ex/..a/.b?z=1&a=%2f&a=..//;", "/?"] {
        assert!(arrives(plain), "{plain}");
    }
    let shouted = only(&ann, &front, "GET / HTTP/1.1\r\nHost: APP.Portal.TEST:1\r\nCOOKIE\r\n\r\n");
    assert!(shouted.contains(&format!("Host: {APP}:{}\r\n", front.listen.port())), "{shouted}");

    let raw = ["//a", "/a//b", "/a;b", "/a%2fb", "/a%2Fb", "/a%5cb"];
    let never = [
        "/./a",
        "/a/../b",
        "/a/..",
        "/%2e%2e/a",
        "/a/.%2E/b",
        "/a/%252e%252e/b",
        "/a/..;/b",
        "/a%2f..%2fb",
        "/a\\b",
        "/a%00",
        "/a%0d%0a",
        "/a%",
        "/a%zz",
        "/a#b",
        "/ä",
        "/.selvedge/../a",
        "/%2eselvedge/status",
        "/.Selvedge/status",
        "*",
    ];
    assert_rejected(&front, &ann, 400, &raw.iter().chain(&never).map(|target| get(target)).collect::<Vec<_>>());
    let hosts = [format!("{APP}."), format!("{START}@{APP}"), format!("{APP}:x"), format!("{APP}, {START}")];
    assert_rejected(&front, &ann, 400, &hosts.map(|host| format!("GET / HTTP/1.1\r\nHost: {host}\r\nCOOKIE\r\n\r\n")));

    front.present("app", front.application.address.port(), "raw_paths: true\n");
    wait("the new settings", || arrives(raw[0]));
    assert!(raw.into_iter().all(arrives));
    assert_rejected(&front, &ann, 400, &never.map(get));
}

/// The claims in the identity header that the application has echoed, verified with the published keys.
pub(super) fn identity(front: &Front, echoed: &str) -> Value {
    let tokens: Vec<_> = echoed.lines().filter_map(|line| line.strip_prefix("X-Selvedge-Identity: ")).collect();
    let [token] = tokens[..] else { panic!("not one identity: {echoed}") };
    let keys = Visitor::new("nobody").get(&front.url(START, "/.selvedge/jwks.json")).text;
    let at_broker = front.shop.deployment.http(0, "GET", "/login/portal/jwks.json?group=partners", "", None).1;
    assert_eq!(serde_json::from_str::<Value>(&keys).expect("JSON"), at_broker);
    let keys: JwkSet = serde_json::from_str(&keys).expect("a key set");
    let key =
        keys.find(&jsonwebtoken::decode_header(token).expect("a JWT").kid.expect("a key ID")).expect("it is published");
    let mut validation = Validation::new(Algorithm::ES256);
    validation.set_audience(&[front.url(APP, "")]);
    validation.set_issuer(&[front.url(START, "")]);
    jsonwebtoken::decode(token, &DecodingKey::from_jwk(key).expect("a key"), &validation).expect("it verifies").claims
}

#[test]
#[ignore = "interop"]
fn credentials_never_pass_in_either_direction_and_cannot_be_planted_or_led_elsewhere() {
    let front = Front::open();
    let mut ann = front.ann();
    let forged = "X-Selvedge-Identity: forged\r\nX_Selvedge_Identity: forged\r\nRemote-User: forged\r\nremote.user: forged\r\n\
        X-Forwarded-For: forged\r\nForwarded: forged\r\nProxy: forged\r\nConnection: x-selvedge-identity, x-forwarded-for";
    let echoed =
        only(&ann, &front, &format!("GET / HTTP/1.1\r\nHOST\r\nCookie: a=1\r\nCOOKIE; b=2\r\n{forged}\r\n\r\n"));
    assert!(!echoed.contains("forged") && !echoed.contains("__Host-"), "{echoed}");
    assert!(echoed.contains("Cookie: a=1; b=2\r\n") && echoed.contains("X-Forwarded-For: 127.0.0.1\r\n"), "{echoed}");
    let claims = identity(&front, &echoed);
    assert_eq!([&claims["preferred_username"], &claims["groups"]], [&json!("ann@test.example"), &json!(["sales"])]);

    let planted = ann.get(&front.url(APP, "/cookies")).headers;
    assert!(planted.get_all("set-cookie").iter().eq(["own=1; Path=/"]) && !planted.contains_key("x-selvedge-identity"));
    let secrets: Vec<String> = ann.cookies.values().filter(|value| value.len() > 40).cloned().collect();
    for (host, path) in
        [(START, "/"), (START, "/.selvedge/sign-out"), (APP, "/.selvedge/status"), (APP, "/.selvedge/userinfo")]
    {
        let page = ann.get(&front.url(host, path));
        assert!(!page.text.contains("eyJ") && !secrets.iter().any(|secret| page.text.contains(secret)), "{page:?}");
    }

    // Whoever has ann's history, or sends her links, gets no login.
    front.application.seen();
    let step = |name: &str| ann.visited.iter().find(|url| url.contains(name)).expect("a step of signing in").clone();
    let (granted, signed_in, authorize) = (step("/granted?"), step("/signed-in?"), step("/authorize?"));
    let mut thief = Visitor::new("nobody");
    let own_link =
        thief.get(&front.url(APP, "/.selvedge/sign-in")).headers["location"].to_str().expect("text").to_owned();
    assert!(thief.get(&own_link).headers["location"].to_str().expect("text").contains("/login/portal?"));
    for (stolen, host) in [(&granted, APP), (&signed_in, START)] {
        let attempt = stolen.split("attempt=").nth(1).and_then(|rest| rest.split('&').next()).expect("an attempt");
        // 32 bytes in base64, but not the attempt's secret.
        thief.cookies.insert((host.to_owned(), format!("__Host-selvedge-attempt-{attempt}")), "A".repeat(43));
        assert_eq!(thief.get(stolen).status, 400, "{stolen}");
        assert!(
            !ann.get(stolen).headers.contains_key("set-cookie"),
            "a link that has been used counts again: {stolen}"
        );
    }
    let own = ann.cookies.clone();
    ann.open(&own_link);
    assert_eq!(ann.cookies, own);
    let as_start = format!("GET / HTTP/1.1\r\nHost: {START}\r\nCOOKIE\r\n\r\n");
    let with_start = format!("GET / HTTP/1.1\r\nHOST\r\nCookie: {}\r\n\r\n", ann.cookies_for(START));
    assert_rejected(&front, &ann, 401, &[as_start, with_start]);

    for to in
        ["//evil.example", "https://evil.example", "@evil.example", ".evil.example", "/%0d%0aLocation: //evil.example"]
    {
        for (link, name, host) in [(&granted, "&to=", APP), (&signed_in, "&next=", START)] {
            let page = ann.get(&format!("{}{name}{to}", link.split(name).next().expect("a URL")));
            assert!(page.headers["location"].to_str().expect("text").starts_with(&front.url(host, "/")), "{page:?}");
        }
    }
    assert_eq!(ann.get(&authorize.replace(&format!("host={APP}"), "host=evil.example")).status, 404);

    let from = |request: &str, more: &str| format!("{request} HTTP/1.1\r\nHOST\r\nCOOKIE\r\n{more}\r\n\r\n");
    let other_pages = [
        from("POST /", "Sec-Fetch-Site: same-site\r\nOrigin: https://wiki.portal.test"),
        from("POST /", "Origin: null"),
        from("GET /socket", "Origin: https://wiki.portal.test\r\nConnection: upgrade\r\nUpgrade: websocket"),
    ];
    assert_rejected(&front, &ann, 403, &other_pages);
    let bomb = |count: usize| (0..count).map(|number| format!("c{number}=x")).collect::<Vec<_>>();
    let bombs = [bomb(10_000).join("; "), bomb(10_000).join("\r\nCookie: "), bomb(300).join("; ")];
    assert_rejected(&front, &ann, 431, &bombs.map(|bomb| from("GET /", &format!("Cookie: {bomb}"))));

    front.present("app", front.application.address.port(), "trusted_origins: ['https://wiki.portal.test']\n");
    wait("the new settings", || only(&ann, &front, &other_pages[0]).starts_with("HTTP/1.1 200 "));
    assert_rejected(&front, &ann, 403, &other_pages[1..2]);
    let preflight = |origin| {
        [format!("OPTIONS / HTTP/1.1\r\nHOST\r\nOrigin: {origin}\r\nAccess-Control-Request-Method: PUT\r\n\r\n")]
    };
    assert_rejected(&front, &ann, 204, &preflight("https://wiki.portal.test"));
    assert_rejected(&front, &ann, 401, &preflight("https://evil.example"));
}

#[test]
#[ignore = "interop"]
fn an_upload_over_http2_that_is_cancelled_does_not_look_complete() {
    let front = Front::open();
    // RFC 9113, section 4.1; RFC 7541, sections 5.1 and 6.2.2.
    let frame = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
        let length = u32::try_from(payload.len()).expect("short").to_be_bytes();
        [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
    };
    let literal = |text: &str| match u8::try_from(text.len()) {
        Ok(length @ ..127) => [&[length], text.as_bytes()].concat(),
        _ => [&[127, (text.len() - 127) as u8 | 128, ((text.len() - 127) >> 7) as u8], text.as_bytes()].concat(),
    };
    let cookies = front.ann().cookies_for(APP);
    let headers =
        [(":method", "POST"), (":scheme", "https"), (":authority", APP), (":path", "/ending"), ("cookie", &cookies)];
    let headers = headers.map(|(name, value)| [vec![0], literal(name), literal(value)].concat()).concat();
    let reset = |code: u32| frame(3, 0, 1, &code.to_be_bytes());
    for (last, expected) in [(frame(0, 1, 1, b""), "whole"), (reset(8), "broken"), (reset(0), "broken")] {
        let authority = front.shop.deployment.path("public.crt");
        let mut stream = connect_for(front.listen, APP, &authority, vec![b"h2".to_vec()]).expect("a connection");
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        stream
            .write_all(&[preface, frame(4, 0, 0, b""), frame(1, 4, 1, &headers), frame(0, 0, 1, b"part")].concat())
            .expect("it is sent");
        wait("the request", || front.application.seen().iter().any(|line| line.starts_with("POST /ending")));
        stream.write_all(&last).expect("it is sent");
        let ending = |line: &String| Some(line.strip_prefix("ending: ")?.to_owned());
        assert_eq!(
            selvedge_e2e::wait_for("its end", || front.application.seen().iter().find_map(ending)),
            expected,
            "{last:?}"
        );
    }
}

#[test]
#[ignore = "interop"]
fn only_a_load_balancer_can_say_where_a_browser_is() {
    let haproxy = selvedge_e2e::tool("haproxy");
    let mut front = Front::prepare();
    front.start("portal", &format!("proxy_protocol_from = ['127.0.0.2']\n{}", front.in_files()));
    let (ann, portal, config) = (front.ann(), front.listen, front.shop.deployment.path("haproxy.cfg"));
    front.listen.set_ip([127, 0, 0, 3].into());
    let settings = format!("listen one\n bind {}\n server one {portal} source 127.0.0.2 send-proxy-v2\n", front.listen);
    std::fs::write(&config, settings).expect("a file");
    let mut balancer = std::process::Command::new(haproxy);
    balancer.args(["-db", "-f"]).arg(config);
    front.shop.deployment.keep("haproxy", balancer);
    selvedge_e2e::wait("HAProxy", || std::net::TcpStream::connect(front.listen).is_ok());
    let seen = only(&ann, &front, "GET / HTTP/1.1\r\nHOST\r\nCOOKIE\r\n\r\n").to_lowercase();
    assert!(seen.contains("x-forwarded-for: 127.0.0.1\r\n"), "{seen}");
}
