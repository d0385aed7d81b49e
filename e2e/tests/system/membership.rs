//! Adding, removing and replacing brokers with the documented commands.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use selvedge_e2e::{Deployment, Process, binary, http_get, text, wait};
use serde_json::Value;

fn deployment(brokers: usize) -> Deployment {
    Deployment::start_preset(binary(), brokers, "test", Vec::new())
}

#[test]
fn an_interrupted_first_start_resumes_and_keeps_the_owner_token_until_it_is_shown() {
    let (mut deployment, pin) = Deployment::init(binary(), 1, "test", Vec::new());
    let (config, note) = (deployment.path("b1.toml"), deployment.path("b1").join("node/cluster.json"));
    let noted = || std::fs::read_to_string(&note).is_ok_and(|note| note.contains("svt_"));
    for further_ms in [0, 100, 200, 400, 800, 3_000] {
        // If the broker gets as far as printing the token, printing fails.
        let full = File::options().write(true).open("/dev/full").expect("`/dev/full` exists");
        let mut command = deployment.command(&["broker", "--config", text(&config)]);
        let broker = Process::spawn(command.stdout(full).stderr(Stdio::null()));
        wait("the token to be stored", noted);
        std::thread::sleep(Duration::from_millis(further_ms));
        drop(broker);
    }
    assert!(noted());
    let token = deployment.start_first();
    deployment.go_on(&pin, &token);
    assert_eq!(deployment.json(&["cluster", "status", "--json"])["leader_name"], "b1");
    wait("the stored token to be deleted", || !noted());
}

fn raft_of(status: &Value, name: &str) -> Vec<String> {
    let rows = status["brokers"].as_array().expect("brokers").iter().filter(|row| row["name"] == name);
    rows.map(|row| {
        format!(
            "{}{}",
            row["raft"].as_str().expect("a Raft state"),
            if row["removed"] == true { " removed" } else { "" }
        )
    })
    .collect()
}

/// Forwards one connection to a TLS server, and cuts it as soon as the server responds to the request.
fn loses_the_answer(server: SocketAddr) -> SocketAddr {
    /// More than the end of a handshake, less than an enrolment request.
    const REQUEST_BYTES: usize = 500;
    /// More than session tickets, less than the response to a new broker.
    const ANSWER_BYTES: usize = 2_048;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let address = listener.local_addr().expect("bound");
    std::thread::spawn(move || -> std::io::Result<()> {
        let (near, _) = listener.accept()?;
        let far = TcpStream::connect(server)?;
        let sent = Arc::new(AtomicUsize::new(0));
        let (mut from_near, mut to_far, counted) = (near.try_clone()?, far.try_clone()?, sent.clone());
        std::thread::spawn(move || -> std::io::Result<()> {
            let mut bytes = [0; 16 * 1024];
            loop {
                let read = from_near.read(&mut bytes)?;
                if read == 0 {
                    return to_far.shutdown(Shutdown::Write);
                }
                counted.fetch_add(read, Ordering::Relaxed);
                to_far.write_all(&bytes[..read])?;
            }
        });
        let (mut greeted, mut answered, mut bytes) = (None, 0, [0; 16 * 1024]);
        while answered < ANSWER_BYTES {
            let read = (&far).read(&mut bytes)?;
            if read == 0 {
                break;
            }
            let sent = sent.load(Ordering::Relaxed);
            if sent < *greeted.get_or_insert(sent) + REQUEST_BYTES {
                (&near).write_all(&bytes[..read])?;
            } else {
                answered += read;
            }
        }
        near.shutdown(Shutdown::Both)
    });
    address
}

#[test]
fn one_command_replaces_a_dead_broker_and_can_be_repeated_after_an_interruption() {
    let mut deployment = deployment(3);
    let dead = deployment.leader();
    let name = deployment.brokers[dead].name.clone();
    deployment.kill_broker(dead);
    deployment.add_broker(4);
    let config = deployment.path("b4.toml");
    let others: Vec<_> = (0..3).filter(|number| *number != dead).collect();
    let via = deployment.brokers[others[0]].web.to_string();
    assert_ne!(deployment.leader(), dead);
    // The new broker is enrolled, but the response is lost.
    let lossy = loses_the_answer(deployment.brokers[others[0]].web).to_string();
    let lost = deployment.run(&["cluster", "replace", &name, "--config", text(&config), "--via", &lossy]);
    let said = String::from_utf8_lossy(&lost.stderr).into_owned();
    assert!(!lost.status.success() && said.contains("it is safe to retry"), "{said}");
    assert_eq!(raft_of(&deployment.json(&["cluster", "status", "--json"]), "b4"), ["none"]);
    let replace = ["cluster", "replace", &name, "--config", text(&config), "--via", &via, "--wait"];
    // The new broker is not started in time: the command ends, but its completed steps remain.
    let cut_short = deployment.run(&[&replace[..], &["0s"]].concat());
    assert!(!cut_short.status.success());
    let said = String::from_utf8_lossy(&cut_short.stderr).into_owned();
    assert!(said.contains("run the command again"), "{said}");
    deployment.start_broker(3);
    for _ in 0..2 {
        // The second run has nothing left to do.
        deployment.ok(&[&replace[..], &["60s"]].concat());
        let status = deployment.json(&["cluster", "status", "--json"]);
        assert_eq!(raft_of(&status, &name), ["none removed"]);
        assert_eq!(raft_of(&status, "b4"), ["voter"]);
    }
    // Two of the three remaining brokers form a majority, so the new one must count.
    deployment.kill_broker(others[1]);
    wait("a majority that includes the new broker", || {
        deployment.run(&["token", "create", "after", "--role", "auditor", "--json"]).status.success()
    });
}

#[test]
fn the_leader_can_be_removed_and_a_learner_promoted() {
    let mut deployment = deployment(3);
    let token = deployment.json(&["cluster", "add-learner", "--name", "far", "--json"]);
    deployment.add_broker(4);
    let (config, via) = (deployment.path("b4.toml"), deployment.brokers[0].web.to_string());
    let secret = token["secret"].as_str().expect("a join token");
    deployment.ok(&["cluster", "join", "--config", text(&config), "--token", secret, "--via", &via]);
    deployment.start_broker(3);
    let status = deployment.json(&["cluster", "status", "--json"]);
    assert_eq!(raft_of(&status, "b4"), ["learner"]);
    deployment.ok(&["cluster", "promote", "b4"]);
    assert_eq!(raft_of(&deployment.json(&["cluster", "status", "--json"]), "b4"), ["voter"]);

    let next = deployment.brokers[(deployment.leader() + 1) % 3].name.clone();
    deployment.ok(&["cluster", "transfer", "--to", &next]);
    wait("the new leader", || {
        let status = deployment.run(&["cluster", "status", "--json"]);
        serde_json::from_slice::<Value>(&status.stdout).is_ok_and(|status| status["leader_name"] == *next)
    });
    assert!(deployment.ok(&["cluster", "finalise"]).contains("nothing to finalise"));
    deployment.ok(&["cluster", "finalise", &deployment.get("cluster")["version"].to_string()]);
    deployment.ok(&["cluster", "limit", "key_uses", "7"]);
    assert_eq!(deployment.json(&["cluster", "limit", "--json"])["key_uses"], 7);
    let refused = deployment.run(&["cluster", "finalise", "99"]);
    assert!(!refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("version"), "{refused:?}");

    let leader = deployment.leader();
    let name = deployment.brokers[leader].name.clone();
    deployment.ok(&["cluster", "remove", &name]);
    wait("the others to continue without it", || {
        let status = deployment.run(&["cluster", "status", "--json"]);
        serde_json::from_slice::<Value>(&status.stdout)
            .is_ok_and(|status| raft_of(&status, &name) == ["none removed"] && status["leader_name"] != *name)
    });
    deployment.kill_broker(leader);
    deployment.ok(&["token", "create", "after", "--role", "auditor", "--json"]);
    let refused = deployment.run(&["cluster", "token", "--roles", "voter,king"]);
    assert!(!refused.status.success());
    assert!(String::from_utf8_lossy(&refused.stderr).contains("broker roles must be"));
}

#[test]
fn a_broker_that_cannot_reach_its_cluster_responds_on_every_port_but_admits_nobody() {
    let mut deployment = deployment(1);
    deployment.add_broker(2);
    let token = deployment.json(&["cluster", "token", "--json"]);
    let (config, via) = (deployment.path("b2.toml"), deployment.brokers[0].web.to_string());
    let secret = token["secret"].as_str().expect("a join token");
    deployment.ok(&["cluster", "join", "--config", text(&config), "--token", secret, "--via", &via]);
    deployment.kill_broker(0);
    deployment.spawn_broker(1);
    let ops = deployment.brokers[1].ops;
    let answers = |path, status: &str| http_get(ops, path).is_some_and(|answer| answer.starts_with(status));
    wait("the broker to be live", || answers("/livez", "HTTP/1.1 200"));
    assert!(answers("/readyz", "HTTP/1.1 503"));
    for path in ["/api/v1/cluster", "/scim/v2/Users", "/enrol/v1", "/enrol/v1/renew", "/nothing"] {
        for method in ["GET", "POST"] {
            let (status, body) = deployment.http(1, method, path, "svt_anything", None);
            assert_eq!(status, if path.starts_with("/scim/") { 429 } else { 503 }, "{method} {path}: {body}");
        }
    }
    for address in [deployment.brokers[1].edge, deployment.brokers[1].peer] {
        selvedge_e2e::assert_closed(address);
    }
    deployment.start_broker(0);
    deployment.wait_ready(1);
    wait("the broker to become a voter", || raft_of(&deployment.get("cluster"), "b2") == ["voter"]);
}
