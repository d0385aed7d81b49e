//! Three brokers: relayed sessions, failover between connectors and brokers, and changes that take effect everywhere.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::net::{SocketAddr, TcpStream};
use std::process::Stdio;
use std::sync::mpsc;

use selvedge_e2e::links::{FAR, link, only};
use selvedge_e2e::shop::{Shop, exchange, is_cut, session, talk};
use selvedge_e2e::{DEADLINE, Deployment, Process, binary, text, use_own_loopback, wait, wait_for};
use serde_json::{Value, json};

/// Limit on queued events.
const FOLLOWED_MAX: usize = 1_024;

#[test]
fn sessions_work_through_a_broker_without_connectors_and_avoid_a_dead_connector() {
    use_own_loopback();
    let mut shop = Shop::prepare(3);
    let far = link(shop.deployment.brokers[0].edge, FAR);
    for name in ["one", "two"] {
        shop.deployment.connector_via(name, &["shop.internal"], &[("b1", far)]);
    }
    let elsewhere = |name: &str| [(name.to_owned(), "b2".to_owned()), (name.to_owned(), "b3".to_owned())];
    let expected: BTreeSet<_> = elsewhere("one").into_iter().chain(elsewhere("two")).collect();
    wait("both connectors to use only the near brokers", || shop.deployment.attachments() == expected);
    let ann = shop.deployment.client("ann", "ann@test.example");
    // The client can reach only the broker without connectors, which has to forward the first dial.
    let address = shop.listener_via("listener", &ann, &only("b1"));

    let mut live = session(address);
    let listed = shop.deployment.sessions().into_iter().next().expect("the session is listed");
    assert_eq!(shop.deployment.broker_of(&listed), "b1");
    let name = connector_name(&shop.deployment, &listed);
    let opened = shop
        .deployment
        .records(0)
        .into_iter()
        .find(|record| record["kind"] == "session.open" && record["session"] == listed["session"]);
    assert!(
        opened.is_some_and(|record| record["connector"] == listed["connector"]),
        "the broker that carries the session has the record"
    );

    shop.deployment.kill(&name);
    assert!(is_cut(&mut live), "the connector was killed");
    let _live = session(address);
    // The oldest comes first, and the one that broke off may still be listed.
    let listed = shop.deployment.sessions().into_iter().next_back().expect("the session is listed");
    assert_ne!(connector_name(&shop.deployment, &listed), name, "the next session takes the other connector");
}

#[test]
fn access_removed_through_one_broker_is_enforced_by_all() {
    use_own_loopback();
    let mut shop = Shop::open(3);
    let followers: Vec<usize> = (0..3).filter(|number| *number != shop.deployment.leader()).collect();
    let mut addresses = Vec::new();
    for name in ["b1", "b2", "b3"] {
        let state = shop.deployment.client(&format!("ann-{name}"), "ann@test.example");
        addresses.push(shop.listener_via(&format!("listener-{name}"), &state, &only(name)));
    }
    let open = |shop: &Shop| {
        let live: Vec<TcpStream> = addresses.iter().map(|address| session(*address)).collect();
        let by: BTreeSet<String> =
            shop.deployment.sessions().iter().map(|session| shop.deployment.broker_of(session)).collect();
        assert_eq!(by.len(), 3, "each broker carries one session: {by:?}");
        live
    };

    let live = open(&shop);
    let path = shop.deployment.path("closed.yaml");
    let policy = "kind: Policy\nname: closed\ncedar: |\n  forbid(principal, action == Action::\"connect\", resource in Segment::\"shop\");\n";
    std::fs::write(&path, policy).expect("the file is written");
    let endpoint = format!("https://{}", shop.deployment.brokers[followers[0]].web);
    let mut apply =
        shop.deployment.command(&["apply", "-f", path.to_str().expect("valid UTF-8"), "--wait", "enforced", "--json"]);
    let output = apply.env("SELVEDGE_ENDPOINT", endpoint).output().expect("the binary runs");
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
    let answer: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let receipts: BTreeSet<&str> = answer["enforced"]["receipts"]
        .as_array()
        .expect("receipts")
        .iter()
        .filter_map(|receipt| receipt["name"].as_str())
        .collect();
    assert_eq!(receipts, BTreeSet::from(["b1", "b2", "b3"]), "{answer}");
    for mut stream in live {
        assert!(is_cut(&mut stream), "forbidden");
    }
    assert!(shop.deployment.sessions().is_empty(), "no sessions remain once the change is enforced");
    for address in &addresses {
        assert!(exchange(*address).is_err(), "forbidden");
    }

    std::fs::write(&path, policy.replace("forbid", "permit")).expect("the file is written");
    shop.deployment.ok(&["apply", "-f", path.to_str().expect("valid UTF-8"), "--wait", "enforced"]);
    let live = open(&shop);
    shop.patch(
        followers[1],
        &format!("/scim/v2/Users/{}", shop.ann),
        json!([{"op": "replace", "path": "active", "value": false}]),
    );
    for mut stream in live {
        assert!(is_cut(&mut stream), "disabled");
    }
}

#[test]
fn changes_made_through_one_broker_are_visible_through_every_other() {
    use_own_loopback();
    let deployment = Deployment::start(binary(), 3);
    let at = |number: usize, args: &[&str]| {
        let endpoint = format!("https://{}", deployment.brokers[number % 3].web);
        let output = deployment.command(args).env("SELVEDGE_ENDPOINT", endpoint).output().expect("the binary runs");
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("valid UTF-8")
    };
    let file = deployment.path("zone.yaml");
    for round in 0..6 {
        let zone = format!("round{round}.internal");
        std::fs::write(&file, format!("kind: Zone\nname: {zone}\n")).expect("the file is written");
        at(round, &["apply", "-f", text(&file)]);
        for other in 1..3 {
            // Even a local read must include this user's changes, whichever broker responds.
            let zones = at(round + other, &["get", "zone", "--read", "local"]);
            assert!(zones.contains(&zone), "round {round}: {zones}");
        }
    }
}

#[test]
fn a_client_and_an_event_follower_continue_when_the_leader_is_killed() {
    use_own_loopback();
    let mut shop = Shop::for_failover();
    let leader = shop.deployment.leader();
    let names: Vec<String> = shop.deployment.brokers.iter().map(|broker| broker.name.clone()).collect();
    let others: Vec<usize> = (0..3).filter(|number| *number != leader).collect();
    let via: Vec<(&str, SocketAddr)> = others
        .iter()
        .map(|number| (names[*number].as_str(), link(shop.deployment.brokers[*number].edge, FAR)))
        .collect();
    let ann = shop.deployment.client("ann", "ann@test.example");
    let address = shop.listener_via("listener", &ann, &via);
    // Keep this session: later ones may prefer another broker.
    let mut live = None;
    wait("a session at the nearest broker", || {
        live = exchange(address).ok();
        // The session of an earlier attempt may still be closing.
        let mut sessions = wait_for("one session", || Some(shop.deployment.sessions()).filter(|all| all.len() <= 1));
        live.is_some() && sessions.pop().is_some_and(|session| shop.deployment.broker_of(&session) == names[leader])
    });
    let mut live = live.expect("found while waiting");

    let endpoints: Vec<String> = [leader]
        .iter()
        .chain(&others)
        .map(|number| format!("https://{}", shop.deployment.brokers[*number].web))
        .collect();
    let mut follow = shop.deployment.command(&["events", "--follow", "--json"]);
    let mut follow = Process::spawn(follow.env("SELVEDGE_ENDPOINT", endpoints.join(",")).stdout(Stdio::piped()));
    let followed = lines(&mut follow);
    let mut seen = Vec::new();
    let user = |shop: &Shop, number: usize, name: &str| {
        let body = json!({"schemas": ["urn:ietf:params:scim:schemas:core:2.0:User"], "userName": name});
        wait("a write", || {
            matches!(
                shop.deployment.http(number, "POST", "/scim/v2/Users", &shop.token, Some(body.clone())).0,
                201 | 409
            )
        });
    };
    user(&shop, leader, "before@test.example");
    until_user(&followed, &mut seen, "before@test.example");

    shop.deployment.kill_broker(leader);
    for number in &others {
        user(&shop, *number, &format!("after-{number}@test.example"));
    }
    talk(&mut live);
    drop(session(address));
    user(&shop, others[0], "last@test.example");
    until_user(&followed, &mut seen, "last@test.example");

    let mut events = shop.deployment.command(&["events", "--json", "--read", "linearizable"]);
    events.env("SELVEDGE_ENDPOINT", &endpoints[2]);
    let output = wait_for("a leader to confirm a read", || events.output().ok().filter(|it| it.status.success()));
    let whole: Vec<String> = String::from_utf8_lossy(&output.stdout).lines().filter_map(id_of).collect();
    assert_eq!(whole[..seen.len()], seen, "each event arrives once and in order, and none is missing");
    let sequence: Vec<u64> =
        seen.iter().map(|id| id.rsplit('-').next().and_then(|seq| seq.parse().ok()).expect("a position")).collect();
    assert!(sequence.windows(2).all(|pair| pair[1] == pair[0] + 1), "{sequence:?}");
}

#[test]
fn writes_through_any_broker_succeed_after_the_leader_is_killed() {
    use_own_loopback();
    let mut deployment = Deployment::for_failover(binary());
    let token = deployment.directory("people");
    let leader = deployment.leader();
    deployment.kill_broker(leader);
    for number in (0..3).filter(|number| *number != leader) {
        let name = format!("through-{number}@test.example");
        wait("a write without the old leader", || {
            let body = json!({"schemas": ["urn:ietf:params:scim:schemas:core:2.0:User"], "userName": name});
            let (status, _) = deployment.http(number, "POST", "/scim/v2/Users", &token, Some(body));
            status == 201 || status == 409
        });
    }
    deployment.start_broker(leader);
    let read = || deployment.http(leader, "GET", "/scim/v2/Users", &token, None);
    let (status, list) = wait_for("a leader to confirm a read", || Some(read()).filter(|(status, _)| *status != 503));
    assert_eq!((status, list["totalResults"].as_u64()), (200, Some(2)));
}

fn lines(child: &mut Process) -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::sync_channel(FOLLOWED_MAX);
    let stdout = child.stdout.take().expect("piped");
    std::thread::spawn(move || {
        BufReader::new(stdout).lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });
    receiver
}

/// Reads events until the one that created a user.
fn until_user(followed: &mpsc::Receiver<String>, seen: &mut Vec<String>, name: &str) {
    loop {
        let line = followed.recv_timeout(DEADLINE).expect("the follower keeps printing events");
        seen.extend(id_of(&line));
        if line.contains(name) {
            return;
        }
    }
}

/// Returns the ID of an event, or `None` for a bookmark.
fn id_of(line: &str) -> Option<String> {
    let event: Value = serde_json::from_str(line).expect("JSON");
    event["id"].as_str().map(str::to_owned)
}

fn connector_name(deployment: &Deployment, session: &Value) -> String {
    let connectors = deployment.connectors();
    let connector = connectors
        .iter()
        .find(|connector| connector["id"] == session["connector"] || connector["name"] == session["connector"]);
    name(&connector.unwrap_or_else(|| panic!("{session}: {connectors:?}"))["name"])
}

fn name(value: &Value) -> String {
    value.as_str().expect("a name").to_owned()
}
