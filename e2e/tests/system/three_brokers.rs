//! Wrong clocks and reverted disks in a cluster of three brokers.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use selvedge_e2e::shop::{Shop, session};
use selvedge_e2e::{Deployment, fake_clock, free_ports, text, tool, wait};

use crate::restore::restore;
use crate::years::{assert_refused, start_client};

const ALL: [usize; 3] = [0, 1, 2];
const CURE: &str = "selvedge cluster recover --rolled-back";

#[test]
fn one_rewind_cures_three_brokers_that_started_forty_days_ahead() {
    let mut shop = open();
    let deployment = &mut shop.deployment;
    deployment.kill("connector");
    deployment.env = fake_clock(&tool("faketime"), "+40d").map(|(name, value)| (name.to_owned(), value)).into();
    restart(deployment, &ALL);
    // Until a new leader has read the other clocks, its entries keep the old time.
    let ahead_ms = (selvedge_proto::tls::system_time())() + 39 * 86_400_000;
    let mut number = 0;
    wait("a change under the wrong clock", || {
        number += 1;
        deployment.run(&["key", "create", "--kind", "broker", "--name", &format!("ahead-{number}")]);
        let listed = deployment.run(&["key", "list", "--json"]).stdout;
        let listed: serde_json::Value = serde_json::from_slice(&listed).unwrap_or_default();
        listed["keys"].as_array().into_iter().flatten().any(|key| key["expires_ms"].as_u64() > Some(ahead_ms))
    });
    deployment.env.clear();
    restart(deployment, &ALL);

    assert_rewind_says(deployment, "b2", "back by 40 days");
    for broker in &deployment.brokers {
        let mut list = deployment.command(&["user", "list"]);
        list.env("SELVEDGE_ENDPOINT", format!("https://{}", broker.web));
        wait("a valid certificate", || list.output().expect("the binary runs").status.success());
        assert_rewind_says(deployment, &broker.name, "nothing changed");
    }
    let config = deployment.path("connector.toml");
    deployment.spawn("connector", &["connector", "run", "--config", text(&config)]);
    wait_for_traffic(&shop, "billing");
}

#[test]
fn a_rollback_of_all_brokers_is_detected_and_machines_work_again_after_their_release() {
    let mut shop = open();
    roll_back(&mut shop, &ALL);
    shop.deployment.wait_for_finding(CURE);
    wait("a refusal that names the cure", || refusal_of_ann(&shop).contains(CURE));

    let deployment = &mut shop.deployment;
    kill(deployment, &ALL);
    let begun = restore(deployment, &["recover", "--rolled-back"]);
    assert_eq!(begun["held"], true);
    deployment.start_broker(0);
    assert_eq!(deployment.json(&["user", "list", "--name", "ann", "--json"])["users"][0]["held"], true);
    deployment.ok(&["user", "disable", "ann@test.example"]);
    deployment.ok(&["cluster", "release", "--everything", begun["cluster_id"].as_str().expect("an ID")]);
    let [billing, ann] = free_ports();
    start_client(&mut shop, "billing", billing);
    start_client(&mut shop, "ann", ann);
    session(billing);
    assert_refused(&shop, "ann");
}

#[test]
fn a_rollback_of_one_broker_does_not_halt_the_cluster() {
    let mut shop = open();
    roll_back(&mut shop, &[2]);
    let deployment = &shop.deployment;
    // It stops if the others remember what it had acknowledged, and otherwise catches up.
    wait("the broker to stop or catch up", || {
        deployment.log_of(2).contains("this broker must stop") || deployment.brokers[2].is_ready()
    });
    wait_for_traffic(&shop, "billing");
    assert!(!refusal_of_ann(&shop).contains(CURE));
    deployment.ok(&["token", "create", "later", "--role", "auditor"]);
    assert!(!deployment.says("health").contains(CURE));
}

/// Starts a shop that Ann's device and the workload `billing` can use.
fn open() -> Shop {
    let shop = Shop::for_failover();
    shop.deployment.client("ann", "ann@test.example");
    shop.deployment.enrol("workload", "billing", "billing");
    shop.deployment.apply_lines(
        r#"{kind: Policy, name: billing, cedar: 'permit(principal == Workload::"billing", action, resource);'}"#,
    );
    wait_for_traffic(&shop, "billing");
    shop
}

/// Disables Ann, and starts some brokers on disks from before that.
fn roll_back(shop: &mut Shop, brokers: &[usize]) {
    kill(&mut shop.deployment, brokers);
    let disks: Vec<[PathBuf; 2]> = brokers.iter().map(|number| copy_disk(&shop.deployment, *number)).collect();
    restart(&mut shop.deployment, brokers);
    wait_for_traffic(shop, "ann");

    let deployment = &mut shop.deployment;
    let checkpoint = deployment.path("connector").join("checkpoint");
    wait("a checkpoint", || checkpoint.exists());
    // The checkpoint that follows the first change may have been on its way already.
    for user in ["ann@test.example", "bob@test.example"] {
        let before = fs::read(&checkpoint).expect("the checkpoint");
        deployment.ok(&["user", "disable", user]);
        wait("a later checkpoint", || fs::read(&checkpoint).is_ok_and(|now| now != before));
    }

    kill(deployment, brokers);
    for [data, copy] in disks {
        fs::remove_dir_all(&data).expect("the directory is removed");
        fs::rename(copy, data).expect("the directory is moved");
    }
    brokers.iter().for_each(|number| deployment.spawn_broker(*number));
}

/// Returns a stopped broker's data directory, and a copy of it.
fn copy_disk(deployment: &Deployment, number: usize) -> [PathBuf; 2] {
    let data = deployment.path(&deployment.brokers[number].name);
    let copy = data.with_extension("copy");
    assert!(Command::new("cp").args(["-a", text(&data), text(&copy)]).status().expect("cp runs").success());
    // A snapshot of a whole disk is not recognised as a copy.
    fs::remove_file(copy.join("original")).expect("the file is removed");
    [data, copy]
}

fn kill(deployment: &mut Deployment, brokers: &[usize]) {
    brokers.iter().for_each(|number| deployment.kill_broker(*number));
}

fn restart(deployment: &mut Deployment, brokers: &[usize]) {
    kill(deployment, brokers);
    brokers.iter().for_each(|number| deployment.spawn_broker(*number));
    brokers.iter().for_each(|number| deployment.wait_ready(*number));
}

#[track_caller]
fn assert_rewind_says(deployment: &Deployment, broker: &str, expected: &str) {
    let config = deployment.path(&format!("{broker}.toml"));
    let output = deployment.ok(&["cluster", "rewind-time", "--config", text(&config)]);
    assert!(output.contains(expected), "`{expected}` in: {output}");
}

#[track_caller]
fn wait_for_traffic(shop: &Shop, client: &str) {
    let state = shop.deployment.path(client);
    wait("the application", || shop.nc(&state, "shop.internal", shop.app.port()).0 == "HELLO\n");
}

/// Asserts that Ann does not reach the application, and returns her client's error.
#[track_caller]
fn refusal_of_ann(shop: &Shop) -> String {
    let (output, error, _) = shop.nc(&shop.deployment.path("ann"), "shop.internal", shop.app.port());
    assert_eq!(output, "", "{error}");
    error
}
