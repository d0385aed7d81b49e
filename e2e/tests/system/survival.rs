//! Sessions outlive their path, and revocation outlives a pause.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, TcpStream, UdpSocket};
use std::process::Stdio;

use selvedge_e2e::shop::{Shop, is_cut, session, talk};
use selvedge_e2e::{Deployment, Process, Signal, binary, free_ports, is_long, said, text, wait, wait_for};
use serde_json::{Value, json};

use crate::line::Line;

/// Waits until one session is listed, and returns it with the number of its broker.
pub fn only_session(deployment: &Deployment, is_paused: bool) -> (Value, usize) {
    wait_for("one session", || {
        let [only] = <[Value; 1]>::try_from(deployment.sessions()).ok().filter(|[it]| it["paused"] == is_paused)?;
        let number = deployment
            .brokers
            .iter()
            .position(|it| only["endpoint"].as_str().unwrap().ends_with(&it.web.to_string()))?;
        Some((only, number))
    })
}

/// The records of a session in all journals, once it has ended.
pub fn story(deployment: &Deployment, id: &Value) -> Vec<Value> {
    wait_for("the end of the session", || {
        let found = deployment.ok(&["audit", "query", "--id", id.as_str().expect("an ID"), "--json"]);
        let mut lines: Vec<Value> = found.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
        lines.sort_by_key(|line| line["time_ms"].as_u64());
        let own: Vec<_> = lines.iter().map(|line| line["record"].clone()).collect();
        own.iter().any(|record| record["kind"] == "session.close").then_some(own)
    })
}

pub fn fields<'a>(story: &'a [Value], kind: &str, field: &str) -> Vec<&'a Value> {
    story.iter().filter(|record| record["kind"] == kind).map(|record| &record[field]).collect()
}

#[test]
fn a_session_outlives_a_killed_a_stopped_and_a_frozen_broker_as_one_session() {
    let mut shop = Shop::for_failover();
    let ann = shop.deployment.client("ann", "ann@test.example");
    let mut live = session(shop.listener(&ann));
    let (listed, first) = only_session(&shop.deployment, false);
    shop.deployment.kill_broker(first);
    talk(&mut live);
    shop.deployment.start_broker(first);

    let (_, second) = only_session(&shop.deployment, false);
    shop.deployment.ask_broker_to_stop(second);
    shop.deployment.wait_stopped(second);
    talk(&mut live);
    shop.deployment.start_broker(second);

    let (_, third) = only_session(&shop.deployment, false);
    shop.deployment.signal_broker(third, Signal::STOP);
    // The signal takes effect only when one of its threads runs.
    let status = format!("/proc/{}/status", shop.deployment.broker_pid(third));
    wait("the broker to stand still", || std::fs::read_to_string(&status).unwrap().contains("(stopped)"));
    talk(&mut live);
    shop.deployment.signal_broker(third, Signal::CONT);
    live.shutdown(Shutdown::Write).unwrap();
    assert_eq!(live.read(&mut [0]).unwrap(), 0);

    let story = story(&shop.deployment, &listed["session"]);
    let mut moves = story.iter().filter(|record| record["kind"] == "session.move");
    for (number, reason, up_bytes) in
        [(first, "broken_hop", 6), (second, "broker_draining", 12), (third, "silent_path", 18)]
    {
        // On a busy machine, round trips differ so much that the session may have been about to leave anyway.
        let is_it = |record: &&Value| {
            record["from_broker_name"] == shop.deployment.brokers[number].name
                && record["up_bytes"] == up_bytes
                && (record["reason"] == reason || record["reason"] == "better_path")
        };
        println!(
            "{reason}: {}",
            moves.find(is_it).unwrap_or_else(|| panic!("no move for {reason}: {story:?}"))["reason"]
        );
    }
    assert_eq!(fields(&story, "session.open", "started_ms"), fields(&story, "session.close", "started_ms"));
    let end = ["why", "up_bytes", "down_bytes"].map(|field| fields(&story, "session.close", field));
    assert_eq!(json!(end), json!([["ended"], [24], [24]]));
}

#[test]
fn a_paused_session_is_listed_and_whatever_ends_it_meanwhile_ends_it_for_good() {
    let mut shop = Shop::open(1);
    let (ann, line) = (
        shop.deployment.client("ann", "ann@test.example"),
        Line::new(Ipv4Addr::LOCALHOST, shop.deployment.brokers[0].edge),
    );
    let address = shop.listener_via("listener", &ann, &[("b1", line.address)]);
    let paused = || {
        let live = session(address);
        only_session(&shop.deployment, false);
        line.unplug();
        (live, only_session(&shop.deployment, true).0["session"].clone())
    };
    let ends = |(mut live, id): (TcpStream, Value), why: &str| {
        assert_eq!(fields(&story(&shop.deployment, &id), "session.close", "why"), [why]);
        // Fails if the client has given up already.
        let _ = live.write_all(b"late\n");
        line.plug_in();
        assert!(is_cut(&mut live), "{why}");
    };

    let (mut live, _) = paused();
    assert!(shop.deployment.ok(&["session", "list"]).contains(" paused"));
    line.plug_in();
    talk(&mut live);
    drop(live);

    let held = paused();
    shop.deployment.ok(&["session", "close", "--user", "ann@test.example"]);
    ends(held, "closed_by_admin");

    let held = paused();
    assert!(
        shop.deployment
            .apply("{kind: Policy, name: none, cedar: 'forbid(principal, action, resource);'}")
            .status
            .success()
    );
    wait("the cut", || shop.deployment.sessions().is_empty());
    shop.deployment.ok(&["delete", "policy", "none"]);
    ends(held, "policy_changed");

    for (limit, why) in
        [("hold_s: 1", "hold_over"), ("idle_timeout_s: 1", "expired"), ("absolute_timeout_s: 1", "expired")]
    {
        let held = paused();
        shop.set_segment(limit);
        wait("the limit", || shop.deployment.sessions().is_empty());
        shop.set_segment("hold_s: 120");
        ends(held, why);
    }

    let held = paused();
    shop.patch(
        0,
        &format!("/scim/v2/Users/{}", shop.ann),
        json!([{ "op": "replace", "path": "active", "value": false }]),
    );
    ends(held, "revoked");
}

#[test]
fn a_cut_holds_although_neither_end_has_heard_of_it_and_its_broker_has_restarted() {
    let mut shop = Shop::prepare(1);
    let line = Line::new(Ipv4Addr::LOCALHOST, shop.deployment.brokers[0].edge);
    shop.deployment.connector_via("connector", &["shop.internal"], &[("b1", line.address)]);
    let ann = shop.deployment.client("ann", "ann@test.example");
    let mut live = session(shop.listener_via("listener", &ann, &[("b1", line.address)]));
    only_session(&shop.deployment, false);
    line.unplug();
    assert!(shop.deployment.ok(&["session", "close", "--user", "ann@test.example"]).starts_with("closed"));
    shop.deployment.kill_broker(0);
    shop.deployment.start_broker(0);
    live.write_all(b"late\n").unwrap();
    line.plug_in();
    assert!(is_cut(&mut live));
}

#[test]
fn all_sessions_of_a_killed_broker_move_at_once() {
    let count = if is_long() { 1_900 } else { 100 };
    let mut shop = Shop::for_failover();
    let ann = shop.deployment.client("ann", "ann@test.example");
    let address = shop.listener(&ann);
    let mut open: Vec<_> = (0..count).map(|_| session(address)).collect();
    let carrier = shop.deployment.broker_of(&shop.deployment.sessions()[count / 2]);
    let carrier = shop.deployment.brokers.iter().position(|broker| broker.name == carrier).unwrap();
    let begun = std::time::Instant::now();
    shop.deployment.kill_broker(carrier);
    open.iter_mut().for_each(talk);
    println!("{count} sessions answered {:?} after the kill", begun.elapsed());
}

#[test]
fn sessions_wait_for_a_lone_broker_unless_their_segment_holds_none() {
    let mut shop = Shop::open(1);
    let (echo, [listen]) = (UdpSocket::bind("127.0.0.1:0").unwrap(), free_ports());
    let port = echo.local_addr().unwrap().port();
    // Answers with the port from which the connector sends.
    std::thread::spawn(move || {
        while echo.recv_from(&mut [0]).and_then(|(_, from)| echo.send_to(&from.port().to_be_bytes(), from)).is_ok() {}
    });
    shop.set_segment(&format!("udp: ['{port}']"));
    let ann = shop.deployment.client("ann", "ann@test.example");
    let address = shop.listener(&ann);
    let mut live = session(address);
    // These two use the listener's control streams.
    shop.deployment.spawn(
        "udp",
        &[
            "client",
            "connect",
            "--udp",
            &format!("shop.internal:{port}"),
            "--listen",
            &listen.to_string(),
            "--state",
            text(&ann),
        ],
    );
    let mut nc = shop.deployment.command(&[
        "client",
        "nc",
        "shop.internal",
        &shop.app.port().to_string(),
        "--state",
        text(&ann),
    ]);
    let mut nc = Process::spawn(nc.stdin(Stdio::piped()).stdout(Stdio::piped()));
    let program = UdpSocket::bind("127.0.0.1:0").unwrap();
    program.set_read_timeout(Some(std::time::Duration::from_millis(500))).unwrap();
    let mut ask = || {
        let (mut port, mut answer) = ([0; 2], [0; 2]);
        nc.stdin.as_mut().unwrap().write_all(b"a\n").unwrap();
        nc.stdout.as_mut().unwrap().read_exact(&mut answer).expect("`nc` continues");
        wait("a datagram", || program.send_to(b"?", listen).and_then(|_| program.recv(&mut port)).is_ok());
        port
    };
    let before = ask();
    shop.deployment.ask_broker_to_stop(0);
    shop.deployment.wait_stopped(0);
    shop.deployment.start_broker(0);
    talk(&mut live);
    assert_eq!(ask(), before, "the application sees the same socket");

    shop.set_segment("hold_s: 0");
    let mut brief = session(address);
    shop.deployment.kill_broker(0);
    assert!(is_cut(&mut brief));
}

#[test]
#[ignore = "interop"]
fn released_build_32067160_has_sessions_that_outlive_their_broker() {
    let old = selvedge_e2e::released_build("32067160");
    for (client, connector) in [(&*old, &*old), (&old, binary()), (binary(), &old)] {
        let mut shop = Shop::prepare(1);
        let (target, [listen], web) = (shop.target(), free_ports(), shop.deployment.brokers[0].web.to_string());
        let deployment = &mut shop.deployment;
        let [ann, state, config] = ["ann", "c", "c.toml"].map(|name| deployment.path(name));
        let (code, secret) = (deployment.secret("device", "ann@test.example"), deployment.secret("connector", "here"));
        for (build, kind, flag, secret, state) in
            [(client, "client", "--code", &code, &ann), (connector, "connector", "--secret", &secret, &state)]
        {
            let enrolled = deployment
                .command_of(build, &[kind, "enrol", "--web", &web, flag, secret, "--name", "n", "--state", text(state)])
                .output()
                .unwrap();
            assert!(enrolled.status.success(), "{}", said(&enrolled));
        }
        std::fs::write(
            &config,
            format!(
                "state = {state:?}\nname = 'n'\nallow = ['127.0.0.1']\nhosts = {{ 'shop.internal' = '127.0.0.1' }}"
            ),
        )
        .unwrap();
        deployment
            .keep("connector", deployment.command_of(connector, &["connector", "run", "--config", text(&config)]));
        deployment.keep(
            "client",
            deployment.command_of(
                client,
                &["client", "connect", &target, "--listen", &listen.to_string(), "--state", text(&ann)],
            ),
        );
        let mut live = session(listen);
        talk(&mut live);
        deployment.kill_broker(0);
        deployment.start_broker(0);
        talk(&mut live);
    }
}
