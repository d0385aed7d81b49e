//! The ways to open a session (SOCKS5, HTTP CONNECT, local port, stdin and stdout), workloads, and revocation.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::Signal;
use selvedge_e2e::shop::{Shop, exchange, is_cut, session, upper_case_server, without_denial};
use selvedge_e2e::{Process, free_ports, text, wait};

#[test]
fn a_proxy_reaches_allowed_applications_and_answers_denied_and_unknown_names_alike() {
    let mut shop = Shop::open(1);
    let port = shop.app.port();
    let (ann, bob) =
        (shop.deployment.client("ann", "ann@test.example"), shop.deployment.client("bob", "bob@test.example"));
    let (of_ann, of_bob) = (proxy(&mut shop, "proxy-ann", &ann), proxy(&mut shop, "proxy-bob", &bob));
    wait("a session", || socks(of_ann, "shop.internal", port).1 == [5, 0, 0, 1, 0, 0, 0, 0, 0, 0]);

    let (mut stream, _) = socks(of_ann, "shop.internal", port);
    assert_eq!(line(&mut stream), "HELLO\n");
    let (mut stream, answer) = http(of_ann, &format!("Shop.Internal.:{port}"));
    assert_eq!(answer, "HTTP/1.1 200 Connection established\r\n\r\n");
    assert_eq!(line(&mut stream), "HELLO\n");

    let (denied, unknown) = (socks(of_bob, "shop.internal", port).1, socks(of_bob, "none.internal", port).1);
    assert_eq!(denied, [5, 4, 0, 1, 0, 0, 0, 0, 0, 0]);
    assert_eq!(denied, unknown);
    assert_eq!(socks(of_ann, "shop.internal", 1).1, unknown);
    let of = |host: &str| http(of_bob, &format!("{host}:{port}")).1;
    let denied = of("shop.internal");
    assert!(denied.starts_with("HTTP/1.1 502 "), "{denied}");
    assert_eq!(without_denial(&denied).replace("shop.", "none."), without_denial(&of("none.internal")));

    // Names outside the zones are rejected locally, with the reason.
    assert_eq!(socks(of_ann, "www.example.com", 443).1[..2], [5, 2]);
    let outside = http(of_ann, "www.example.com:443").1;
    assert!(outside.starts_with("HTTP/1.1 403 ") && outside.contains("not in any private zone"), "{outside}");

    for command in ["proxy", "connect"] {
        let mut args = vec!["client", command, "--listen", "0.0.0.0:0", "--state", text(&ann)];
        args.extend((command == "connect").then_some("shop.internal:1"));
        let output = shop.deployment.run(&args);
        assert_eq!(output.status.code(), Some(2));
        assert!(String::from_utf8_lossy(&output.stderr).contains("`0.0.0.0:0` is not a loopback address"));
    }

    let status = shop.deployment.json(&["client", "status", "--state", text(&ann), "--json"]);
    assert!(status["id"].as_str().is_some_and(|id| id.starts_with("spiffe://test.example/client/")), "{status}");
    assert_eq!((&status["zones"][0], &status["brokers"][0]["name"]), (&"internal".into(), &"b1".into()), "{status}");
    let said = shop.deployment.ok(&["client", "status", "--state", text(&ann)]);
    assert!(said.contains(" connected, ") && said.contains("internal"), "{said}");
    let why = |state: &Path, target: &str| shop.deployment.ok(&["client", "why", target, "--state", text(state)]);
    let target = shop.target();
    assert!(why(&ann, &target).starts_with("you may use it, and a connector is available"));
    assert_eq!(why(&bob, &target), why(&bob, "none.internal:1"));
    assert_eq!(why(&ann, "shop.internal:1"), why(&bob, "none.internal:1"));
    assert_eq!(why(&ann, "shop.internal"), format!("you may use port {port}, and a connector is available\n"));
    assert_eq!(why(&bob, "shop.internal"), why(&bob, "none.internal:1"));
}

#[test]
fn a_workload_reaches_only_what_policy_allows_and_a_denial_is_explained_by_its_id() {
    let mut shop = Shop::prepare(1);
    let ledger = upper_case_server().port();
    let port = shop.app.port();
    let yaml = format!(
        "kind: Segment\nname: ledger\nhosts: [ledger.internal]\ntcp: [\"{ledger}\"]\nconnector_groups: [here]\n---\n\
         kind: Policy\nname: billing-ledger\ncedar: |\n  permit(principal == Workload::\"billing\", action == Action::\"connect\", resource in Segment::\"ledger\");\n"
    );
    let secret = shop.deployment.secret("workload", "billing");
    let output = shop.deployment.apply(&yaml);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    shop.deployment.connector("connector", &["shop.internal", "ledger.internal"]);
    let state = shop.deployment.path("billing");
    let web = shop.deployment.brokers[0].web.to_string();
    let enrolled = shop.deployment.json(&[
        "workload",
        "enrol",
        "--web",
        &web,
        "--secret",
        &secret,
        "--name",
        "billing-1",
        "--state",
        text(&state),
        "--json",
    ]);
    assert!(
        enrolled["spiffe"].as_str().is_some_and(|id| id.starts_with("spiffe://test.example/workload/")),
        "{enrolled}"
    );
    let ann = shop.deployment.client("ann", "ann@test.example");

    wait("the connector", || shop.nc(&state, "ledger.internal", ledger).0 == "HELLO\n");
    let (out, said, code) = shop.nc(&state, "shop.internal", port);
    assert_eq!((out.as_str(), code), ("", Some(1)), "{said}");
    let (_, denial) = said.split_once("denial ID ").expect("the ID under which the denial was recorded");
    let short = &denial.split_once(" up as ").expect("its short form").1[..14];
    for id in [&denial[..32], short, &short.to_uppercase().replace('-', " ")] {
        let explained = shop.deployment.run(&["explain", "--id", id]);
        assert!(String::from_utf8_lossy(&explained.stdout).contains("no_permit"), "{id}");
    }
    assert_eq!(shop.nc(&ann, "ledger.internal", ledger).2, Some(1));
    assert_eq!(shop.nc(&ann, "shop.internal", port).0, "HELLO\n");

    let explain = |host: &str, port: u16| {
        let port = port.to_string();
        shop.deployment.run(&["explain", "--workload", "billing", "--host", host, "--port", &port])
    };
    let (yes, no) = (explain("ledger.internal", ledger), explain("shop.internal", port));
    assert_eq!((yes.status.code(), no.status.code()), (Some(0), Some(1)));
    assert!(String::from_utf8_lossy(&yes.stdout).contains("billing-ledger"));

    let journal = shop.deployment.ok(&["audit", "show", "--json"]);
    let records: Vec<serde_json::Value> =
        journal.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    let denied = |kind: &str| {
        let record = records
            .iter()
            .map(|record| &record["record"])
            .find(|record| record["reason"] == "no_permit" && record["party"]["initiator"] == kind);
        record.unwrap_or_else(|| panic!("no recorded denial of a {kind}: {journal}"))
    };
    let (of_billing, of_ann) = (denied("workload"), denied("person"));
    assert_eq!(
        (of_billing["party"]["name"].as_str(), of_billing["host"].as_str()),
        (Some("billing"), Some("shop.internal"))
    );
    assert_eq!(
        (of_ann["party"]["name"].as_str(), of_ann["segment_name"].as_str()),
        (Some("ann@test.example"), Some("ledger"))
    );
    for (denial, who) in [(of_billing, "billing"), (of_ann, "ann@test.example")] {
        let explained = shop.deployment.run(&["explain", "--id", denial["denial"].as_str().expect("an id")]);
        assert_eq!(explained.status.code(), Some(1), "{}", String::from_utf8_lossy(&explained.stderr));
        let said = String::from_utf8_lossy(&explained.stdout);
        assert!(said.contains(who) && said.contains("no_permit"), "{said}");
    }
    assert_eq!(shop.deployment.run(&["explain", "--id", &"0".repeat(32)]).status.code(), Some(2));
}

#[test]
fn a_revoked_device_workload_or_connector_is_cut_and_gets_no_new_sessions() {
    let mut shop = Shop::open(1);
    let port = shop.app.port();
    let secret = shop.deployment.secret("workload", "billing");
    let policy = "kind: Policy\nname: billing-shop\ncedar: |\n  permit(principal == Workload::\"billing\", action == Action::\"connect\", resource in Segment::\"shop\");\n";
    assert!(shop.deployment.apply(policy).status.success());
    let state = shop.deployment.path("billing");
    let web = shop.deployment.brokers[0].web.to_string();
    shop.deployment.ok(&[
        "client",
        "enrol",
        "--kind",
        "workload",
        "--web",
        &web,
        "--secret",
        &secret,
        "--name",
        "billing-1",
        "--state",
        text(&state),
    ]);
    let (first, second) =
        (shop.deployment.client("first", "ann@test.example"), shop.deployment.client("second", "ann@test.example"));
    let of_first = shop.listener_via("listener-first", &first, &[]);
    let of_second = shop.listener_via("listener-second", &second, &[]);
    let of_billing = shop.listener_via("listener-billing", &state, &[]);
    let revoke = |kind: &str, name: &str| {
        let answer = shop.deployment.json(&["revoke", kind, name, "--wait", "enforced", "--json"]);
        assert_eq!(answer["enforced"]["complete"], true, "{answer}");
        assert_eq!(answer["enforced"]["receipts"][0]["name"], "b1", "{answer}");
    };
    let mut live = [of_first, of_second, of_billing].map(session);

    revoke("device", "first");
    assert!(is_cut(&mut live[0]));
    assert!(exchange(of_first).is_err());
    goes_on(&mut live[1]);
    goes_on(&mut live[2]);

    revoke("workload", "billing");
    assert!(is_cut(&mut live[2]));
    assert!(exchange(of_billing).is_err());
    goes_on(&mut live[1]);

    revoke("connector", "connector");
    assert!(is_cut(&mut live[1]));
    says(&shop, "listener-second", "` ended: access ended");
    shop.deployment.kill("listener-second");
    let (out, said, code) = shop.nc(&second, "shop.internal", port);
    assert_eq!((out.as_str(), code), ("", Some(2)), "{said}");
    assert!(said.contains("`shop.internal` is unavailable"), "{said}");
    // Another connector replaces it.
    shop.deployment.connector("other", &["shop.internal"]);
    wait("the other connector", || shop.nc(&second, "shop.internal", port).0 == "HELLO\n");

    let of_third = shop.listener_via("listener-third", &second, &[]);
    let mut live = session(of_third);
    shop.deployment.kill("other");
    assert!(is_cut(&mut live));
    says(&shop, "listener-third", "` ended: the application's connector went offline");
    wait("the record", || {
        let journal = shop.deployment.ok(&["audit", "show", "--json"]);
        journal.contains(r#""why":"connector_failed""#) && !journal.contains(r#""why":"client_failed""#)
    });
}

#[test]
fn connections_opened_all_at_once_wait_for_a_busy_broker() {
    let mut shop = Shop::open(1);
    let ann = shop.deployment.client("ann", "ann@test.example");
    let limit = ("SELVEDGE_BROKER_LIMITS_OPENS_PER_SECOND".to_owned(), "10".to_owned());
    shop.deployment.env.push(limit);
    shop.deployment.kill_broker(0);
    shop.deployment.start_broker(0);
    let address = shop.listener(&ann);
    let opened: Vec<_> = (0..30).map(|_| std::thread::spawn(move || exchange(address).map(drop))).collect();
    let lost = opened.into_iter().filter_map(|thread| thread.join().expect("no thread panicked").err()).count();
    let log = std::fs::read_to_string(shop.deployment.path("listener.log")).expect("a log");
    assert_eq!(lost, 0, "{log}");
}

#[test]
fn a_proxy_says_when_to_retry_if_the_broker_is_full() {
    let mut shop = Shop::open(1);
    let ann = shop.deployment.client("ann", "ann@test.example");
    for limit in ["SELVEDGE_BROKER_LIMITS_SESSIONS", "SELVEDGE_BROKER_LIMITS_SESSIONS_PER_PRINCIPAL"] {
        shop.deployment.env.push((limit.to_owned(), "1".to_owned()));
    }
    shop.deployment.kill_broker(0);
    shop.deployment.start_broker(0);
    let address = proxy(&mut shop, "proxy", &ann);
    let target = shop.target();
    let mut held = Vec::new();
    wait("a session", || {
        let (stream, answer) = http(address, &target);
        held.push(stream);
        answer.starts_with("HTTP/1.1 200 ")
    });
    let answer = http(address, &target).1.to_lowercase();
    assert!(answer.starts_with("http/1.1 503 ") && answer.contains("retry-after: 1\r\n"), "{answer}");
}

#[test]
fn udp_packets_reach_an_application_and_each_sender_gets_its_own_answers() {
    let mut shop = Shop::prepare(1);
    let echo = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let port = echo.local_addr().expect("bound").port();
    std::thread::spawn(move || {
        let mut packet = [0; 65_536];
        while let Ok((len, from)) = echo.recv_from(&mut packet) {
            packet[..len].make_ascii_uppercase();
            let _ = echo.send_to(&packet[..len], from);
        }
    });
    let yaml = format!(
        "kind: Segment\nname: clock\nhosts: [clock.internal]\nudp: [\"{port}\"]\nconnector_groups: [here]\n---\n\
         kind: Policy\nname: sales-clock\ncedar: |\n  permit(principal in Group::\"sales\", action == Action::\"connect\", resource in Segment::\"clock\");\n"
    );
    let output = shop.deployment.apply(&yaml);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    shop.deployment.connector("connector", &["shop.internal", "clock.internal"]);
    let (ann, bob) =
        (shop.deployment.client("ann", "ann@test.example"), shop.deployment.client("bob", "bob@test.example"));
    let target = format!("clock.internal:{port}");
    let [of_ann, of_bob] = free_ports();
    for (name, listen, state) in [("udp-ann", of_ann, &ann), ("udp-bob", of_bob, &bob)] {
        let listen = listen.to_string();
        shop.deployment
            .spawn(name, &["client", "connect", &target, "--udp", "--listen", &listen, "--state", text(state)]);
    }
    let [one, other] = [(); 2].map(|()| UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port"));
    wait("a packet to be answered", || is_answered(&one, of_ann, b"first"));
    assert!(is_answered(&other, of_ann, b"second"));
    assert!(is_answered(&one, of_ann, b"third"));
    assert!(is_answered(&one, of_ann, &[b'a'; 60_000]));
    let sessions = shop.deployment.json(&["session", "list", "--json"]);
    let sessions = sessions["sessions"].as_array().expect("a list");
    assert_eq!(sessions.len(), 1, "all senders share one session: {sessions:?}");
    assert_eq!(sessions[0]["transport"], "udp");

    assert!(!is_answered(&one, of_bob, b"denied"));
    wait("the denial to be reported", || {
        let said = std::fs::read_to_string(shop.deployment.path("udp-bob.log")).expect("the log file");
        said.contains("no such name `clock.internal`")
    });
}

#[test]
fn only_private_names_that_a_user_may_reach_resolve_to_an_address() {
    let shop = Shop::open(1);
    let (ann, bob) =
        (shop.deployment.client("ann", "ann@test.example"), shop.deployment.client("bob", "bob@test.example"));
    let resolve = |state: &Path, host: &str| shop.deployment.run(&["client", "resolve", host, "--state", text(state)]);
    let out = |state: &Path, host: &str| String::from_utf8(resolve(state, host).stdout).expect("valid UTF-8");
    wait("the connector", || out(&ann, "shop.internal").trim().parse::<std::net::Ipv6Addr>().is_ok());
    assert_eq!(out(&ann, "shop.internal"), out(&ann, "Shop.Internal."), "the same name");
    let (denied, unknown) = (resolve(&bob, "shop.internal"), resolve(&ann, "none.internal"));
    assert_eq!((denied.status.code(), unknown.status.code()), (Some(1), Some(1)));
    let said = |stderr: &[u8]| String::from_utf8(stderr.to_vec()).expect("valid UTF-8");
    assert_eq!(said(&denied.stderr).replace("shop.", "none."), said(&unknown.stderr));
    assert!(denied.stdout.is_empty() && unknown.stdout.is_empty());
    let outside = resolve(&ann, "www.example.com");
    assert_eq!(outside.status.code(), Some(2), "left to the machine's own resolver");

    // A suspended client holds up no other, and continues afterwards.
    let port = shop.app.port();
    let mut suspended =
        shop.deployment.command(&["client", "nc", "shop.internal", &port.to_string(), "--state", text(&ann)]);
    let mut suspended = Process::spawn(suspended.stdin(Stdio::piped()).stdout(Stdio::piped()));
    let (mut input, mut output) = (suspended.stdin.take().expect("piped"), suspended.stdout.take().expect("piped"));
    let mut goes_on = || {
        let mut answer = [0; 6];
        input.write_all(b"hello\n").and_then(|()| output.read_exact(&mut answer)).expect("an answer");
        assert_eq!(&answer, b"HELLO\n");
    };
    goes_on();
    suspended.signal(Signal::STOP);
    assert_eq!(shop.nc(&ann, "shop.internal", port).0, "HELLO\n");
    suspended.signal(Signal::CONT);
    goes_on();
    drop(input);
    assert!(suspended.wait().expect("the client ends").success());

    // A running client ignores SIGHUP. After SIGTERM, open sessions may finish.
    let [address] = free_ports();
    let listen = address.port().to_string();
    let args = ["client", "connect", &shop.target(), "--listen", &listen, "--state", text(&ann)];
    let mut client = Process::spawn(shop.deployment.command(&args).stderr(Stdio::null()));
    let mut live = session(address);
    client.signal(Signal::HUP);
    drop(session(address));
    client.signal(Signal::TERM);
    wait("the port to close", || TcpStream::connect(address).is_err());
    assert_eq!(line(&mut live), "HELLO\n");
    drop(live);
    assert!(client.wait().expect("the client ends").success());
}

/// Waits until a child has printed this.
fn says(shop: &Shop, child: &str, wanted: &str) {
    let log = shop.deployment.path(&format!("{child}.log"));
    wait(wanted, || std::fs::read_to_string(&log).expect("the log file").contains(wanted));
}

/// Sends a packet, and returns true if it comes back in upper case within 2 s. Skips late answers to other packets.
fn is_answered(socket: &UdpSocket, to: SocketAddr, packet: &[u8]) -> bool {
    socket.set_read_timeout(Some(Duration::from_secs(2))).expect("the timeout is set");
    socket.send_to(packet, to).expect("the packet is sent");
    let mut answer = vec![0; 65_536];
    while let Ok((len, from)) = socket.recv_from(&mut answer) {
        assert_eq!(from, to);
        if answer[..len] == packet.to_ascii_uppercase() {
            return true;
        }
    }
    false
}

fn goes_on(stream: &mut TcpStream) {
    assert_eq!(line(stream), "HELLO\n");
}

/// Sends a line and returns the response.
fn line(stream: &mut TcpStream) -> String {
    stream.write_all(b"hello\n").expect("the write succeeds");
    let mut answer = [0; 6];
    stream.read_exact(&mut answer).expect("an answer");
    String::from_utf8_lossy(&answer).into_owned()
}

/// Starts a proxy and waits until it listens.
pub fn proxy(shop: &mut Shop, name: &str, state: &Path) -> SocketAddr {
    let [address] = free_ports();
    shop.deployment.spawn(name, &["client", "proxy", "--listen", &address.to_string(), "--state", text(state)]);
    wait("the proxy", || TcpStream::connect(address).is_ok());
    address
}

fn dial(proxy: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(proxy).expect("the proxy listens");
    stream.set_read_timeout(Some(Duration::from_secs(15))).expect("the timeout is set");
    stream
}

/// Requests a name from a SOCKS5 proxy, and returns the stream and the reply.
pub fn socks(proxy: SocketAddr, host: &str, port: u16) -> (TcpStream, Vec<u8>) {
    let mut stream = dial(proxy);
    let len = u8::try_from(host.len()).expect("a short name");
    let request = [&[5, 1, 0, 5, 1, 0, 3, len], host.as_bytes(), &port.to_be_bytes()].concat();
    stream.write_all(&request).expect("the write succeeds");
    let mut answer = [0; 12];
    stream.read_exact(&mut answer).expect("a method and a reply");
    assert_eq!(answer[..2], [5, 0]);
    (stream, answer[2..].to_vec())
}

/// Requests `host:port` from an HTTP proxy, and returns the stream and the response.
pub fn http(proxy: SocketAddr, target: &str) -> (TcpStream, String) {
    let mut stream = dial(proxy);
    write!(stream, "CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n\r\n").expect("the write succeeds");
    let mut answer = Vec::new();
    let mut byte = [0];
    while !answer.ends_with(b"\r\n\r\n") && stream.read(&mut byte).expect("an answer") == 1 {
        answer.push(byte[0]);
    }
    if !answer.starts_with(b"HTTP/1.1 200 ") {
        stream.read_to_end(&mut answer).expect("the end of a refusal");
    }
    (stream, String::from_utf8(answer).expect("valid UTF-8"))
}
