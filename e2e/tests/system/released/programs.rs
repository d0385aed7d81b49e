//! This build next to the programs of releases. `scripts/released` provides their binaries.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use selvedge_e2e::network::{is_inside, sh};
use selvedge_e2e::shop::{Shop, Stop, session};
use selvedge_e2e::{Deployment, Process, binary, free_ports, released_build, request, said, text, tool, wait};
use serde_json::{Value, json};

use super::fixture::{
    Fixture, VERSION_1, VERSION_2, VERSION_3, VERSION_4, WAY_BACK, check_no_alarm, check_version, read,
    start_connector, visit_with, wait_for_access, wait_for_equal_states,
};

/// The commit of 0.5.0.
const LATEST: &str = "32067160";
const REFUSAL: &str = "0.5.0 or later";
/// Users that the load creates before the stop, and again after the start.
const LOAD_USERS: usize = 30;

#[test]
#[ignore = "interop"]
fn released_build_32067160_is_stopped_under_load_and_started_with_this_one() {
    let (old, sshd) = (released_build(LATEST), tool("sshd"));
    if !is_inside("released::programs::released_build_32067160_is_stopped_under_load_and_started_with_this_one") {
        return;
    }
    // Every command, the connector and the clients stay on the old build throughout.
    let mut shop = Shop::on(Deployment::start(&old, 3));
    shop.deployment.connector("connector", &["shop.internal"]);
    let ann = shop.deployment.client("ann", "ann@test.example");
    let [ssh] = free_ports();

    let dir = shop.deployment.path("");
    let dir = text(&dir);
    sh(&format!(
        "cd {dir}; mkdir /run/sshd; ssh-keygen -qt ed25519 -N '' -f key
         grep -q ^sshd: /etc/passwd || echo sshd:x:65533:65534::/run/sshd:/bin/false >>/etc/passwd"
    ));
    let server = format!(
        "exec {} -De -f /dev/null -h {dir}/key -o ListenAddress={ssh} -o StrictModes=no -o AuthorizedKeysFile={dir}/key.pub",
        text(&sshd)
    );
    let _sshd = Process::spawn(Command::new("sh").args(["-c", &server]));
    wait("sshd", || TcpStream::connect(ssh).is_ok());
    // Only now, or the connector would find the server down.
    let ports = format!("'{}', '{}'", shop.app.port(), ssh.port());
    shop.deployment.apply_lines(&format!(
        "{{kind: Segment, name: shop, hosts: [shop.internal], tcp: [{ports}], connector_groups: [here], hold_s: 300}}"
    ));
    let address = shop.listener(&ann);

    let config = format!(
        "Port {}\nIdentityFile {dir}/key\nStrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nLogLevel ERROR\n\
         ProxyCommand {} client nc %h %p --state {}\n",
        ssh.port(),
        text(&old),
        text(&ann)
    );
    let config_file = format!("{dir}/ssh");
    std::fs::write(&config_file, config).expect("the file is written");
    let mut shell = Process::spawn(
        Command::new("ssh")
            .args(["-F", &config_file, "shop.internal", "sh"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped()),
    );
    let mut input = shell.stdin.take().expect("a pipe");
    let mut answers = BufReader::new(shell.stdout.take().expect("a pipe")).lines();
    let mut count = || {
        writeln!(input, "n=$((n + 1)); echo $n").expect("the shell is open");
        answers.next().expect("the session continues").expect("a line")
    };
    assert_eq!(count(), "1");

    let acknowledged = Mutex::new(Vec::new());
    let acknowledged_count = || acknowledged.lock().expect("no writer panics").len();
    let is_stopped = Arc::new(AtomicBool::new(false));
    let Shop { deployment, token, .. } = &mut shop;
    std::thread::scope(|scope| {
        let _stop = Stop(Arc::clone(&is_stopped));
        for web in deployment.brokers.iter().map(|broker| broker.web) {
            let (token, is_stopped, acknowledged) = (&*token, &*is_stopped, &acknowledged);
            scope.spawn(move || create_users(web, token, is_stopped, acknowledged));
        }
        wait("writes to the old build", || acknowledged_count() >= LOAD_USERS);
        (0..3).for_each(|number| deployment.ask_broker_to_stop(number));
        (0..3).for_each(|number| deployment.wait_stopped(number));
        let before = acknowledged_count();
        (0..3).for_each(|number| deployment.spawn_broker_of(binary(), number));
        (0..3).for_each(|number| deployment.wait_ready(number));
        wait("writes to this build", || acknowledged_count() >= before + LOAD_USERS);
    });

    assert_eq!(count(), "2");
    check_version(deployment);
    wait_for_equal_states(deployment);
    for (id, name) in acknowledged.into_inner().expect("no writer panics") {
        let (status, user) = deployment.http(0, "GET", &format!("/scim/v2/Users/{id}"), token, None);
        assert!(status == 200 && user["userName"] == name, "{name} was acknowledged as {id}: {status} {user}");
    }
    drop(session(address));
    check_no_alarm(deployment);
    deployment.wait_for_finding("these connectors run 0.5.0: `connector`");
    for broker in &deployment.brokers {
        deployment.ok(&["cluster", "snapshot", "inspect", text(&deployment.path(&broker.name).join(WAY_BACK))]);
    }

    // The old CLI keeps everything that it exports and applies again.
    let export = || deployment.command_of(binary(), &["get", "-o", "yaml"]).output().expect("the binary runs").stdout;
    let before = String::from_utf8(export()).expect("valid UTF-8");
    assert!(before.contains("hold_s: 300"), "{before}");
    let file = deployment.path("export.yaml");
    std::fs::write(&file, deployment.ok(&["get", "-o", "yaml"])).expect("the file is written");
    deployment.ok(&["apply", "--prune", "-f", text(&file)]);
    assert_eq!(export(), before.as_bytes());

    let desktop = deployment.client("desktop", "ann@test.example");
    wait("a client that enrols now", || shop.nc(&desktop, "shop.internal", shop.app.port()).0 == "HELLO\n");
    shop.deployment.ok(&["user", "disable", "ann@test.example"]);
    assert!(!shell.wait_ended().success(), "the revocation ends the session");
}

/// Creates users through one broker until it is stopped, and records the ID and name of each that is acknowledged.
fn create_users(web: SocketAddr, token: &str, is_stopped: &AtomicBool, acknowledged: &Mutex<Vec<(String, String)>>) {
    let mut number = 0;
    while !is_stopped.load(Ordering::SeqCst) {
        number += 1;
        let name = format!("load-{}-{number}@test.example", web.port());
        let (status, user) = request(web, "POST", "/scim/v2/Users", token, Some(json!({ "userName": name })));
        if status == 201 {
            acknowledged.lock().expect("no writer panics").push((user["id"].as_str().expect("an ID").to_owned(), name));
        }
        // Leaves processor time for the brokers that are starting.
        std::thread::sleep(Duration::from_millis(if status == 201 { 50 } else { 200 }));
    }
}

#[test]
#[ignore = "interop"]
fn released_build_32067160_takes_back_a_broker_that_was_started_with_this_one_while_the_others_ran() {
    let mut deployment = Deployment::start(&released_build(LATEST), 3);
    let token = deployment.directory("people");
    deployment.user(&token, "ann");
    wait_for_equal_states(&deployment);
    deployment.ask_broker_to_stop(2);
    deployment.wait_stopped(2);
    let before = stored_state(&deployment, "before.selvedge");

    deployment.spawn_broker_of(binary(), 2);
    wait("the broker to name the step", || {
        let log = deployment.log_of(2);
        log.contains("SE0129") && log.to_lowercase().contains("stop all brokers")
    });
    deployment.leader();
    let bob = deployment.user(&token, "bob");
    assert!(!deployment.brokers[2].is_ready());
    deployment.kill_broker(2);
    assert_eq!(stored_state(&deployment, "after.selvedge"), before);

    deployment.start_broker(2);
    wait_for_equal_states(&deployment);
    assert_eq!(deployment.http(2, "GET", &format!("/scim/v2/Users/{bob}"), &token, None).0, 200);
    assert_eq!(deployment.get("cluster")["version"], 5);
}

/// Returns the position and hash of the state of the stopped third broker, as the old build reads it.
fn stored_state(deployment: &Deployment, name: &str) -> Value {
    let (file, config) = (deployment.path(name), deployment.path("b3.toml"));
    let head = deployment.json(&["cluster", "snapshot", "save", text(&file), "--config", text(&config), "--json"]);
    assert!(head["state_hash"].is_string(), "{head}");
    json!([head["index"], head["position"], head["state_hash"]])
}

#[test]
#[ignore = "interop"]
fn released_build_a2e68fc_is_refused_with_the_version_that_it_needs() {
    check_refusals(&VERSION_1);
}

#[test]
#[ignore = "interop"]
fn released_build_3fe4da7_is_refused_with_the_version_that_it_needs() {
    check_refusals(&VERSION_2);
}

#[test]
#[ignore = "interop"]
fn released_build_d7d5ee2_is_refused_with_the_version_that_it_needs() {
    check_refusals(&VERSION_3);
}

#[test]
#[ignore = "interop"]
fn released_build_e206132c_is_refused_with_the_version_that_it_needs() {
    check_refusals(&VERSION_4);
}

/// Runs the CLI, the connector and the client of the release that wrote a fixture, and then upgrades them.
fn check_refusals(fixture: &Fixture) {
    let old = released_build(fixture.name.strip_prefix("cluster-").expect("a commit"));
    let mut released = fixture.start();
    for words in [&["user", "list"][..], &["apply", "-f", "policy"]] {
        let refused = released.command_of(&old, words).output().expect("the binary runs");
        assert!(!refused.status.success() && said(&refused).contains(REFUSAL), "{words:?}: {}", said(&refused));
    }
    released.keep("old", released.command_of(&old, &["connector", "run", "--config", "c1.toml"]));
    wait("the connector to log the refusal", || read(&released, "old.log").contains(REFUSAL));
    assert!(released.connectors().iter().all(|connector| connector["up"] == false));
    released.kill("old");

    // A refusal costs no machine its identity.
    start_connector(&mut released);
    wait("the upgraded connector", || released.connectors().iter().any(|connector| connector["up"] == true));
    let refused = visit_with(&released, &old, "ann", "web");
    assert!(refused.contains(REFUSAL) && !refused.contains("hello\n"), "{refused}");
    wait_for_access(&released, "ann", "web");
}
