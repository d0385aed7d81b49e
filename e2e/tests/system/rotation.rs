//! Planned rotations of the certificate authority (CA): what was saved or enrolled before keeps working.

use std::fs;
use std::path::Path;

use selvedge_e2e::shop::{Shop, session, talk};
use selvedge_e2e::{Deployment, binary, said, text, wait, wait_for};

use crate::restore::restore;

const ANN: &str = "ann@test.example";

#[test]
fn sessions_tokens_pins_and_a_sleeping_laptop_outlast_a_rollback_and_two_rotations() {
    let mut shop = Shop::open(1);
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
fn backups_from_after_and_before_a_rotation_bring_a_connector_back() {
    let mut deployment = Deployment::start(binary(), 1);
    deployment.ok(&["cluster", "settings", "--lease", "3s", "--hold", "5s"]);
    deployment.apply_segments(&[]);
    deployment.connector("connector", &[]);
    wait("the connector", || !deployment.attachments().is_empty());
    let [root, key, before, after] = ["root.key", "recovery.key", "before", "after"].map(|name| deployment.path(name));
    let made = deployment.json(&["backup", "init", "--recovery-key-out", text(&key), "--json"]);
    fs::copy(made["backups"][0]["location"].as_str().expect("a path"), &before).expect("a copy");
    let first = fingerprint(&deployment);
    replace(&deployment, &["--root-key", text(&root)]);
    let second = fingerprint(&deployment);
    let automatic = wait_for("a backup with the new CA", || {
        let file = deployment.get("backups")["backups"].as_array()?.last()?["location"].as_str()?.to_owned();
        let verified = deployment.json(&["backup", "verify", &file, "--recovery-key", text(&key), "--json"]);
        (verified["pin"] == second).then_some(file)
    });
    fs::copy(automatic, &after).expect("a copy");

    for (backup, pin) in [(&after, &second), (&before, &first)] {
        deployment.kill_broker(0);
        for lost in ["b1", "home"] {
            fs::remove_dir_all(deployment.path(lost)).expect("the directory is removed");
        }
        let epoch = restore(&mut deployment, &["restore", "--from", text(backup), "--recovery-key", text(&key)]);
        assert_eq!(epoch["pin"], *pin);
        deployment.start_broker(0);
        deployment.go_on(pin, epoch["token"].as_str().expect("a token"));
        if *pin == first {
            replace(&deployment, &["--root-key", text(&root)]);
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

/// Spares the test the connector's backoff.
fn restart_connector(deployment: &mut Deployment) {
    deployment.kill("connector");
    let config = deployment.path("connector.toml");
    deployment.spawn("connector", &["connector", "run", "--config", text(&config)]);
}

fn wait_for_access(shop: &Shop, laptop: &Path) {
    wait("the application", || shop.nc(laptop, "shop.internal", shop.app.port()).0 == "HELLO\n");
}
