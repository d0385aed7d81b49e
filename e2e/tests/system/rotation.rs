//! Planned rotations of the certificate authority (CA): what was saved or enrolled before keeps working.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};

use selvedge_e2e::shop::{Shop, session, talk};
use selvedge_e2e::{Deployment, binary, said, text, wait, wait_for};

use crate::restore::restore;

const ANN: &str = "ann@test.example";

#[test]
fn sessions_tokens_seals_and_a_sleeping_laptop_outlast_a_rollback_and_two_rotations() {
    let mut shop = Shop::open(1);
    let lines = receive_records(&shop.deployment);
    let [awake, asleep] = ["awake", "asleep"].map(|name| shop.deployment.client(name, ANN));
    let listener = shop.listener(&awake);
    let mut open = session(listener);
    let deployment = &shop.deployment;
    let [root, new_root, old_review, new_review, late] =
        ["root.key", "new-root.key", "old.json", "new.json", "late"].map(|name| deployment.path(name));
    let first = fingerprint(deployment);
    let join_token = deployment.secret("connector", "here");
    let review = ["audit", "review", "--user", ANN, "-o", "signed"];
    fs::write(&old_review, deployment.ok(&review)).expect("a file");

    wait("a seal under the first CA", || has_valid_seals(deployment, &lines, &first));
    rotate(deployment, &["--root-key", text(&root)]);
    rotate(deployment, &["--rollback"]);
    assert_eq!(fingerprint(deployment), first);
    talk(&mut open);

    replace(deployment, &["--root-key", text(&root), "--new-root", text(&new_root)]);
    let refused = deployment.run(&["ca", "rotate", "--root-key", text(&root)]);
    assert!(!refused.status.success(), "the old root named a successor: {}", said(&refused));
    replace(deployment, &["--root-key", text(&new_root)]);
    talk(&mut open);
    drop(session(listener));
    wait_for_access(&shop, &asleep);

    let web = deployment.brokers[0].web.to_string();
    deployment.ok(&[
        "connector",
        "enrol",
        "--web",
        &web,
        "--secret",
        &join_token,
        "--name",
        "late",
        "--state",
        text(&late),
    ]);
    fs::write(&new_review, deployment.ok(&review)).expect("a file");
    for pin in [&first, &fingerprint(deployment)] {
        wait("the seals to verify", || has_valid_seals(deployment, &lines, pin));
    }
    for file in [&old_review, &new_review] {
        deployment.ok(&["audit", "verify", text(file)]);
        deployment.ok(&["audit", "verify", text(file), "--pin", &first]);
    }
}

#[test]
fn without_the_root_key_a_machine_keeps_its_identity_once_it_is_given_the_fingerprint() {
    let mut shop = Shop::open(1);
    let laptop = shop.deployment.client("laptop", ANN);
    wait_for_access(&shop, &laptop);
    let [new_root, connector] = ["new-root.key", "connector"].map(|name| shop.deployment.path(name));
    rotate(&shop.deployment, &["--without-root-key", "--new-root", text(&new_root)]);
    let status = shop.deployment.get("ca");
    let pin = status["authorities"][0]["fingerprint"].as_str().expect("a fingerprint");
    shop.deployment.ok(&["ca", "trust", pin, "--state", text(&connector)]);
    restart_connector(&mut shop.deployment);
    rotate(&shop.deployment, &["--finish"]);

    let trust = |pin: &str| shop.deployment.run(&["client", "trust", pin, "--state", text(&laptop)]);
    assert!(!trust(&"0".repeat(64)).status.success());
    let trusted = trust(pin);
    assert!(trusted.status.success(), "{}", said(&trusted));
    wait_for_access(&shop, &laptop);
}

#[test]
fn backups_from_after_during_and_before_a_change_of_root_bring_a_connector_back() {
    let mut deployment = Deployment::start(binary(), 1);
    deployment.ok(&["cluster", "settings", "--lease", "3s", "--hold", "5s"]);
    deployment.apply_segments(&[]);
    deployment.connector("connector", &[]);
    wait("the connector", || !deployment.attachments().is_empty());
    let [root, new_root, key, before, during, after] =
        ["root.key", "new-root.key", "recovery.key", "before", "during", "after"].map(|name| deployment.path(name));
    let made = deployment.json(&["backup", "init", "--recovery-key-out", text(&key), "--json"]);
    fs::copy(made["backups"][0]["location"].as_str().expect("a path"), &before).expect("a copy");
    let first = fingerprint(&deployment);
    let change_root = ["--root-key", text(&root), "--new-root", text(&new_root)];
    rotate(&deployment, &change_root);
    let made = deployment.json(&["backup", "create", "--json"]);
    fs::copy(made["backups"][0]["location"].as_str().expect("a path"), &during).expect("a copy");
    rotate(&deployment, &["--finish"]);
    let events = deployment.path("events.jsonl");
    fs::write(&events, deployment.ok(&["events", "--json"])).expect("a file");
    let second = fingerprint(&deployment);
    let automatic = wait_for("a backup with the new CA", || {
        let file = deployment.get("backups")["backups"].as_array()?.last()?["location"].as_str()?.to_owned();
        let verified = deployment.json(&["backup", "verify", &file, "--recovery-key", text(&key), "--json"]);
        (verified["pin"] == second).then_some(file)
    });
    fs::copy(automatic, &after).expect("a copy");

    for (backup, pin) in [(&after, &second), (&during, &first), (&before, &first)] {
        deployment.kill_broker(0);
        for lost in ["b1", "home"] {
            fs::remove_dir_all(deployment.path(lost)).expect("the directory is removed");
        }
        let epoch = restore(
            &mut deployment,
            &["restore", "--from", text(backup), "--recovery-key", text(&key), "--revocations", text(&events)],
        );
        assert_eq!(epoch["changes_to_repeat"].to_string().contains("CA was replaced"), *pin == first, "{epoch}");
        assert_eq!(epoch["pin"], *pin);
        deployment.start_broker(0);
        deployment.go_on(pin, epoch["token"].as_str().expect("a token"));
        if *backup == during {
            rotate(&deployment, &["--finish"]);
        } else if *backup == before {
            rotate(&deployment, &[&change_root[..], &["--after-restore"]].concat());
        }
        deployment.ok(&["cluster", "release", "--connector", "connector"]);
        restart_connector(&mut deployment);
        wait("the connector to return", || !deployment.attachments().is_empty());
    }
}

/// Runs `ca rotate`, which must succeed.
pub(crate) fn rotate(deployment: &Deployment, args: &[&str]) {
    deployment.ok(&[&["ca", "rotate", "--timeout", "90s"][..], args].concat());
}

pub(crate) fn fingerprint(deployment: &Deployment) -> String {
    wait_for("the CA's status", || deployment.get("ca")["fingerprint"].as_str().map(str::to_owned))
}

/// Takes a rotation through all its phases.
fn replace(deployment: &Deployment, args: &[&str]) {
    let old = fingerprint(deployment);
    rotate(deployment, args);
    rotate(deployment, &["--finish"]);
    assert_ne!(fingerprint(deployment), old);
}

/// Starts a log receiver, and returns the file that it writes.
fn receive_records(deployment: &Deployment) -> PathBuf {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("bound");
    let path = deployment.path("received.log");
    let mut file = File::create(&path).expect("a file");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // The broker reconnects after an error.
            let _ = std::io::copy(&mut stream, &mut file);
        }
    });
    deployment
        .apply_lines(&format!("{{kind: Receiver, name: siem, address: '{address}', format: json, framing: newline}}"));
    path
}

fn has_valid_seals(deployment: &Deployment, lines: &Path, pin: &str) -> bool {
    let output = deployment.run(&["audit", "verify", "--lines", text(lines), "--pin", pin, "--json"]);
    println!("{}", said(&output));
    let report = serde_json::from_slice::<serde_json::Value>(&output.stdout);
    output.status.success() && report.is_ok_and(|report| report["sealed"].as_u64() > Some(0))
}

/// Spares the test the connector's backoff.
fn restart_connector(deployment: &mut Deployment) {
    deployment.kill("connector");
    let config = deployment.path("connector.toml");
    deployment.spawn("connector", &["connector", "run", "--config", text(&config)]);
}

fn wait_for_access(shop: &Shop, laptop: &Path) {
    wait("the application", || shop.nc(laptop, "shop.internal", shop.app.port()).0 == "HELLO\n");
}
