//! Protocols and quirks of browsers and applications.

mod certificates;
mod http2;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use reqwest::Method;
use rustix::process::Signal;
use selvedge_e2e::{DEADLINE, free_ports, wait};

use super::visitor::{Tls, Visitor, connect, read_until, rest};
use super::{APP, Front};

/// An HTTP/1.1 connection on which nothing has been sent.
fn connection(front: &Front) -> Tls {
    connect(front.listen, APP, &front.shop.deployment.path("public.crt")).expect("a connection")
}

/// The beginning of a head, with a visitor's cookies.
fn head(visitor: &Visitor, request: &str) -> String {
    format!("{request} HTTP/1.1\r\nHost: {APP}\r\nCookie: {}\r\n", visitor.cookies_for(APP))
}

/// Sends a request, and reads a response that has a length.
fn exchange(stream: &mut Tls, request: &str) -> String {
    stream.write_all(request.as_bytes()).expect("it is sent");
    let head = read_until(stream, "\r\n\r\n");
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.filter(|_| !request.starts_with("HEAD")).unwrap_or(0)];
    stream.read_exact(&mut body).expect("the body");
    head + &String::from_utf8_lossy(&body)
}

#[test]
#[ignore = "interop"]
fn a_connection_carries_many_requests_and_each_is_checked_like_the_first() {
    let front = Front::open();
    let ann = front.ann();
    let get = format!("{}\r\n", head(&ann, "GET /"));
    let post = |rest: &str| format!("{}{rest}", head(&ann, "POST /upload"));
    let used = || {
        let mut stream = connection(&front);
        assert!(exchange(&mut stream, &get).starts_with("HTTP/1.1 200 "));
        front.application.seen();
        stream
    };
    let mut stream = used();
    for _ in 0..5 {
        for (request, status, end) in [
            (post("Content-Length: 3\r\n\r\nabc"), 200, "\r\n3"),
            (post("Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\n0\r\n\r\n"), 200, "\r\n2"),
            (post(&format!("Content-Length: 300000\r\n\r\n{}", "a".repeat(300_000))), 200, "\r\n300000"),
            (format!("{}\r\n", head(&ann, "GET /download?3000000")), 200, "\0"),
            (format!("{}\r\n", head(&ann, "HEAD /download?0")), 200, "\r\n\r\n"),
            (format!("GET / HTTP/1.1\r\nHost: {APP}\r\n\r\n"), 401, ""),
        ] {
            let response = exchange(&mut stream, &request);
            assert!(response.starts_with(&format!("HTTP/1.1 {status} ")) && response.ends_with(end), "{response:.400}");
            assert!(!response.contains("connection: close"), "{response:.400}");
        }
    }
    let socket = format!("{}Connection: upgrade\r\nUpgrade: websocket\r\n\r\n", head(&ann, "GET /socket"));
    assert!(exchange(&mut stream, &socket).starts_with("HTTP/1.1 101 "));
    stream.write_all(b"ping").expect("it is sent");
    read_until(&mut stream, "ping");

    let smuggled = format!("{}\r\n", head(&ann, "GET /smuggled"));
    let unread = format!("POST / HTTP/1.1\r\nHost: {APP}\r\nContent-Length: {}\r\n\r\n", smuggled.len());
    for (request, status) in [
        (post("Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n"), 400),
        (post("Transfer-Encoding: chunked\r\n\r\n1;a\r\na\r\n0\r\n\r\n"), 400),
        (get.replace("\r\n", "\n"), 400),
        (format!("{get}{smuggled}"), 400),
        (format!("{}\r\n", head(&ann, "GET /a/../b")), 400),
        (format!("{}{}\r\n", head(&ann, "GET /"), "A: 1\r\n".repeat(110)), 431),
        (format!("{unread}{smuggled}"), 401),
        (unread, 401),
    ] {
        let mut stream = used();
        let response = exchange(&mut stream, &request);
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{request:?} got {response}");
        let _ = stream.write_all(smuggled.as_bytes());
        assert_eq!((rest(stream), front.application.seen()), (String::new(), Vec::new()), "{request:?}");
    }

    // A request that is sent before the response to the last one is never served.
    let mut stream = used();
    let waiting = post("Content-Length: 1\r\nExpect: 100-continue\r\n\r\n");
    assert!(exchange(&mut stream, &waiting).starts_with("HTTP/1.1 100 "));
    assert!(exchange(&mut stream, &format!("a{smuggled}")).ends_with("\r\n1"));
    assert_eq!(rest(stream), "");
    assert!(!front.application.seen().iter().any(|line| line.contains("smuggled")));

    // Draining closes idle connections at once, and busy ones after their response.
    let (idle, mut busy) = (used(), used());
    exchange(&mut busy, &waiting);
    front.shop.deployment.signal("portal", Signal::TERM);
    assert_eq!(rest(idle), "");
    let last = exchange(&mut busy, "a");
    assert!(last.contains("connection: close") && last.ends_with("\r\n1"), "{last}");
}

#[test]
#[ignore = "interop"]
fn connections_that_are_idle_or_slow_are_closed() {
    let front = Front::open();
    let get = format!("{}\r\n", head(&front.ann(), "GET /"));
    let [mut idle, mut slow, mut stranger] = [(); 3].map(|()| connection(&front));
    exchange(&mut idle, &get);
    exchange(&mut slow, &get);
    exchange(&mut stranger, &format!("GET / HTTP/1.1\r\nHost: {APP}\r\n\r\n"));
    slow.write_all(b"GET / HT").expect("it is sent");
    let begun = Instant::now();
    assert_eq!([rest(slow), rest(stranger)], ["", ""]);
    assert!(begun.elapsed() < Duration::from_secs(40));
    assert!(exchange(&mut idle, &get).starts_with("HTTP/1.1 200 "));
    idle.sock.set_read_timeout(Some(2 * DEADLINE)).expect("a time limit");
    assert_eq!(rest(idle), "");
}

#[test]
#[ignore = "interop"]
fn plain_http_leads_to_https_for_any_valid_name() {
    let mut front = Front::prepare();
    let [plain] = free_ports();
    let settings = format!("listen_http = '{plain}'\nproxy_protocol_from = ['127.0.0.1']\n{}", front.in_files());
    front.start("portal", &settings);
    let ask = |request: &str| {
        let mut stream = TcpStream::connect(plain).expect("a connection");
        stream.set_read_timeout(Some(DEADLINE)).expect("a time limit");
        stream.write_all(format!("PROXY TCP4 127.0.0.9 127.0.0.1 1 80\r\n{request}").as_bytes()).expect("it is sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("a response");
        response.lines().filter(|line| !line.starts_with("date: ")).collect::<Vec<_>>().join("\n")
    };
    let [known, unknown] = [APP, "nothing.portal.test"].map(|name| {
        let response = ask(&format!("GET //a%20b?c HTTP/1.1\r\nHost: {}:80\r\n\r\n", name.to_uppercase()));
        let location = format!("location: {}\n", front.url(name, "//a%20b?c"));
        assert!(response.starts_with("HTTP/1.1 308 ") && response.contains(&location), "{response}");
        response.replace(name, "")
    });
    assert_eq!(known, unknown);
    for (target, host) in [("/", "a@b.test"), ("/", "a.test/b"), ("/", "127.0.0.1"), ("/", ""), ("@b.test", APP)] {
        let response = ask(&format!("GET {target} HTTP/1.1\r\nHost: {host}\r\n\r\n"));
        assert!(response.starts_with("HTTP/1.1 400 "), "{target} at {host} got {response}");
    }
}

/// Starts a server that answers `/N` with the response of that index, and returns its port.
fn canned(responses: Vec<String>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("bound").port();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let responses = responses.clone();
            std::thread::spawn(move || {
                let mut index = 0;
                for line in BufReader::new(stream.try_clone()?).lines() {
                    let line = line?;
                    if let Some(target) = line.strip_suffix(" HTTP/1.1") {
                        index = target.rsplit('/').next().and_then(|index| index.parse().ok()).unwrap_or(0);
                    } else if line.is_empty() {
                        stream.write_all(responses[index].as_bytes())?;
                        if responses[index].contains("Connection: close") {
                            break;
                        }
                    }
                }
                std::io::Result::Ok(())
            });
        }
    });
    port
}

#[test]
#[ignore = "interop"]
fn responses_that_browsers_accept_pass_and_redirects_get_public_names() {
    let front = Front::open();
    let ok = |headers: &str| format!("HTTP/1.1 200 OK\r\n{headers}\r\nContent-Length: 2\r\n\r\nok");
    let lines = |count: usize| (0..count).map(|number| format!("X-{number}: 1\r\n")).collect::<String>();
    let chat = front.url("chat.portal.test", "/a");
    let (location, refresh) = (format!("location: {chat}\r\n"), format!("refresh: 0; url={chat}\r\n"));
    let cases = [
        (ok("A: 1"), "a: 1\r\n"),
        (ok(&format!("{}A: 1", lines(110))), "x-109: 1\r\n"),
        (ok("A : 1"), "a: 1\r\n"),
        (ok("A: 1\r\n\t2"), "a: 1 2\r\n"),
        (ok("A: 1").replace("\r\n", "\n"), "a: 1\r\n"),
        (ok("no colon\r\nB C: 2\r\n: 3\r\nÄ: 4\r\nA: 1"), "a: 1\r\n"),
        (ok("A: 1\rSet-Cookie: b=\x01\x002"), "a: 1 Set-Cookie: b=  2\r\n"),
        (ok("Set-Cookie : a=1;\r\n Domain=portal.test"), "set-cookie: a=1\r\n"),
        (ok("A: 1").replace("HTTP/1.1 200 OK", "http/1.1  200"), "a: 1\r\n"),
        (ok("Content-Length: 2, 2"), "content-length: 2\r\n"),
        (ok("Transfer-Encoding: identity"), "content-length: 2\r\n"),
        (format!("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nB : 2\r\n\r\n{}", ok("A: 1")), "a: 1\r\n"),
        ("HTTP/1.1 200 OK\nTransfer-Encoding : chunked\n\n2 \nok\n0\n\n".to_owned(), "chunked\r\n"),
        ("HTTP/1.1 200 OK\r\nContent-Length: many\r\nConnection: close\r\n\r\nok".to_owned(), "chunked\r\n"),
        (ok("Location: http://chat.internal:8000/a"), &location),
        (ok("Refresh: 0; url=//chat.internal:8000/a"), &refresh),
        (ok("Location: http://chat.internal:8001/a"), "location: http://chat.internal:8001/a\r\n"),
        // The HTTP/2 client of these tests takes only 16 KiB of headers.
        (ok(&format!("{}A: 1", lines(900))), "x-899: 1\r\n"),
        (ok(&format!("B: {}\r\nA: 1", "b".repeat(200_000))), "a: 1\r\n"),
    ];
    let refused = [ok("Content-Length : 3"), ok(&lines(3_000)), "<html>\r\n\r\n".to_owned()];
    front.present("chat", 8_000, "");
    front.present("app", canned(cases.iter().map(|case| &case.0).chain(&refused).cloned().collect()), "");
    let mut ann = front.ann();
    wait("the new settings", || ann.get(&front.url(APP, "/0")).text == "ok");
    let mut stream = connection(&front);
    for (index, (sent, expected)) in cases.iter().enumerate() {
        for method in [Method::GET, Method::POST] {
            let mut response = exchange(&mut stream, &format!("{}\r\n", head(&ann, &format!("{method} /{index}"))));
            if response.contains("chunked") {
                response += &read_until(&mut stream, "0\r\n\r\n").replace("2\r\nok\r\n0\r\n\r\n", "ok");
            }
            assert!(
                response.contains(expected) && response.ends_with("\r\n\r\nok"),
                "{sent:.200?} got {response:.600}"
            );
        }
        if sent.len() < 4_000 {
            assert_eq!(ann.get(&front.url(APP, &format!("/{index}"))).text, "ok", "{sent:?} over HTTP/2");
        }
    }
    for index in cases.len()..cases.len() + refused.len() {
        assert_eq!(ann.get(&front.url(APP, &format!("/{index}"))).status, 502, "{index}");
    }
}
