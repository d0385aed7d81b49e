//! A broker whose disk is reverted to an earlier copy.

use std::fs;
use std::process::Command;

use selvedge_e2e::shop::Shop;
use selvedge_e2e::{Signal, text, wait};

const CURE: &str = "selvedge cluster recover --rolled-back";

/// Disables Ann and reverts that. The connector returns only after the log has grown past the lost position.
fn roll_back(shop: &mut Shop) {
    let deployment = &mut shop.deployment;
    let [data, copy] = ["b1", "copy"].map(|name| deployment.path(name));
    let checkpoint = deployment.path("connector").join("checkpoint");
    wait("a checkpoint", || checkpoint.exists());
    deployment.kill_broker(0);
    assert!(Command::new("cp").args(["-a", text(&data), text(&copy)]).status().expect("cp runs").success());
    // A snapshot of a whole disk is not recognised as a copy.
    fs::remove_file(copy.join("original")).expect("the file is removed");

    deployment.signal("connector", Signal::STOP);
    deployment.start_broker(0);
    deployment.ok(&["user", "disable", "ann@test.example"]);
    let before = fs::read(&checkpoint).expect("the checkpoint");
    deployment.signal("connector", Signal::CONT);
    wait("a later checkpoint", || fs::read(&checkpoint).is_ok_and(|now| now != before));
    // A crash is no rollback.
    deployment.ok(&["token", "create", "lost", "--role", "auditor"]);

    deployment.kill_broker(0);
    deployment.signal("connector", Signal::STOP);
    fs::remove_dir_all(&data).expect("the directory is removed");
    fs::rename(&copy, &data).expect("the directory is moved");
    deployment.start_broker(0);
    for number in 0..20 {
        deployment.user(&shop.token, &format!("user{number}@test.example"));
    }
    deployment.signal("connector", Signal::CONT);
    deployment.wait_for_finding(CURE);
}

#[test]
fn a_rolled_back_cluster_admits_nobody_and_names_the_cure() {
    let mut shop = Shop::open(1);
    let ann = shop.deployment.client("ann", "ann@test.example");
    roll_back(&mut shop);
    let (output, error, _) = shop.nc(&ann, "shop.internal", shop.app.port());
    assert!(output.is_empty() && error.contains(CURE), "{output} {error}");

    let deployment = &shop.deployment;
    deployment.record("admin.change", |record| record["action"] == "cluster.rolled_back");
    let change = deployment.run(&["token", "create", "late", "--role", "owner"]);
    assert!(String::from_utf8_lossy(&change.stderr).contains(CURE), "{change:?}");
    let config = deployment.path("b1.toml");
    wait("the doctor's finding", || {
        let report = deployment.run(&["cluster", "doctor", "--config", text(&config), "--json"]);
        String::from_utf8_lossy(&report.stdout).contains(CURE)
    });
}

#[test]
fn a_rollback_to_before_a_ca_rotation_is_detected() {
    let mut shop = Shop::open(1);
    let deployment = &mut shop.deployment;
    let [data, copy] = ["b1", "copy"].map(|name| deployment.path(name));
    wait("a checkpoint", || deployment.path("connector").join("checkpoint").exists());
    deployment.kill_broker(0);
    assert!(Command::new("cp").args(["-a", text(&data), text(&copy)]).status().expect("cp runs").success());
    fs::remove_file(copy.join("original")).expect("the file is removed");
    deployment.start_broker(0);
    deployment.ok(&["user", "disable", "ann@test.example"]);
    crate::rotation::rotate(deployment, &["--root-key", text(&deployment.path("root.key"))]);
    crate::rotation::rotate(deployment, &["--finish"]);

    deployment.kill_broker(0);
    fs::remove_dir_all(&data).expect("the directory is removed");
    fs::rename(&copy, &data).expect("the directory is moved");
    // The CLI has followed the rotation too, so only the broker can tell.
    deployment.spawn("reverted", &["broker", "--config", text(&deployment.path("b1.toml"))]);
    let config = deployment.path("b1.toml");
    wait("the doctor's finding", || {
        let report = deployment.run(&["cluster", "doctor", "--config", text(&config), "--json"]);
        String::from_utf8_lossy(&report.stdout).contains(CURE)
    });
}

#[test]
fn one_command_turns_a_rollback_into_a_quarantine_with_a_new_owner_token() {
    let mut shop = Shop::open(1);
    roll_back(&mut shop);
    let deployment = &mut shop.deployment;
    let [config, missing] = ["b1.toml", "missing"].map(|name| deployment.path(name));
    let recover = ["cluster", "recover", "--rolled-back", "--config", text(&config), "--json"];
    assert!(String::from_utf8_lossy(&deployment.run(&recover).stderr).contains("SE0116"));
    let totals = deployment.path("b1").join("audit-totals/CURRENT");
    wait("the totals", || totals.exists());
    deployment.kill_broker(0);
    assert!(!deployment.run(&[&recover[..], &["--revocations", text(&missing)]].concat()).status.success());
    let begun = deployment.json(&recover);
    assert_eq!(begun["held"], true);
    assert!(totals.exists(), "the totals are carried over");

    let token = begun["token"].as_str().expect("a token").to_owned();
    deployment.start_broker(0);
    assert!(!deployment.run(&["cluster", "release", "--connector", "connector"]).status.success(), "the old token");
    deployment.env.push(("SELVEDGE_TOKEN".to_owned(), token));
    assert_eq!(deployment.json(&["user", "list", "--name", "ann", "--json"])["users"][0]["held"], true);
    deployment.ok(&["cluster", "release", "--connector", "connector"]);
}
