//! Restoring a cluster that lost all brokers or its majority, without readmitting anybody who was revoked.

use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Instant;

use selvedge_e2e::shop::Shop;
use selvedge_e2e::{DEADLINE, Deployment, binary, http_get, text, wait};
use serde_json::{Value, json};

/// Copies the issuer's files from a broker's data directory.
pub(crate) fn copy_issuer(data: &Path, to: &Path) {
    for (dir, file) in [("issuer", "issuer.sealed"), ("node", "seal.key")] {
        std::fs::create_dir_all(to.join(dir)).expect("a directory");
        std::fs::copy(data.join(dir).join(file), to.join(dir).join(file)).expect("a copy");
    }
}

pub(crate) fn snapshot(deployment: &Deployment, name: &str) -> PathBuf {
    let (file, config) = (deployment.path(name), deployment.path("b1.toml"));
    let head = deployment.json(&["cluster", "snapshot", "save", text(&file), "--config", text(&config), "--json"]);
    let read = deployment.json(&["cluster", "snapshot", "inspect", text(&file), "--json"]);
    assert_eq!(head, read);
    file
}

fn try_restore(deployment: &Deployment, args: &[&str]) -> Output {
    let config = deployment.path("b1.toml");
    let mut command = vec!["cluster", args[0], "--config", text(&config), "--json"];
    command.extend(&args[1..]);
    deployment.run(&command)
}

/// Creates the data directory of the next epoch, and uses the token of its owner from then on.
pub(crate) fn restore(deployment: &mut Deployment, args: &[&str]) -> Value {
    let output = try_restore(deployment, args);
    let answer: Value = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|_| panic!("{args:?}: {}", String::from_utf8_lossy(&output.stderr)));
    let is_complete = answer["problems"].as_array().is_some_and(Vec::is_empty);
    assert_eq!(output.status.code(), Some(i32::from(!is_complete)), "{args:?}: {answer}");
    let token = answer["token"].as_str().expect("a token").to_owned();
    deployment.env.retain(|(name, _)| name != "SELVEDGE_TOKEN");
    deployment.env.push(("SELVEDGE_TOKEN".to_owned(), token));
    answer
}

/// Returns a row of a list by name.
fn row(deployment: &Deployment, what: &str, field: &str, name: &str) -> Value {
    let list = deployment.json(&[what, "list", "--json"]);
    let rows = list[format!("{what}s")].as_array().expect("a list");
    rows.iter().find(|row| row[field] == name).unwrap_or_else(|| panic!("{name} in {list}")).clone()
}

fn release(deployment: &Deployment, how: &str, which: &str) -> Output {
    deployment.run(&["cluster", "release", how, which])
}
fn refused(output: &Output, why: &str) {
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains(why), "`{why}` in: {said}");
}

#[test]
fn restoring_a_backup_readmits_nobody_who_was_revoked_after_it() {
    let mut shop = Shop::open(1);
    let target = shop.app.port();
    shop.deployment.ok(&["cluster", "settings", "--lease", "3s", "--hold", "5s"]);
    shop.deployment.connector("stolen", &["elsewhere.internal"]);
    let ann = shop.deployment.client("ann", "ann@test.example");
    wait("the application", || shop.nc(&ann, "shop.internal", target).0 == "HELLO\n");
    wait("both connectors", || row(&shop.deployment, "connector", "name", "stolen")["up"] == true);

    let (data, before, config) =
        (shop.deployment.path("b1"), shop.deployment.path("before"), shop.deployment.path("b1.toml"));
    let backup = snapshot(&shop.deployment, "backup.snapshot");
    let issuer = shop.deployment.path("issuer-copy");
    copy_issuer(&data, &issuer);
    let again = shop.deployment.run(&["cluster", "snapshot", "save", text(&backup), "--config", text(&config)]);
    refused(&again, "cannot save the state");
    let (from_file, issuer_dir) = (text(&backup), text(&issuer));
    let from = ["restore", "--from", from_file, "--issuer", issuer_dir];

    // Changes that are not in the backup.
    shop.deployment.ok(&["revoke", "connector", "stolen"]);
    let bob = shop.deployment.json(&["user", "list", "--name", "bob", "--json"])["users"][0]["id"]
        .as_str()
        .expect("an id")
        .to_owned();
    let (status, _) = shop.deployment.http(0, "DELETE", &format!("/scim/v2/Users/{bob}"), &shop.token, None);
    assert_eq!(status, 204);
    let events = shop.deployment.path("events.jsonl");
    std::fs::write(&events, shop.deployment.ok(&["events", "--json"])).expect("the file is written");

    // A restore must not overwrite a running broker.
    refused(&try_restore(&shop.deployment, &from), "SE0120");
    shop.deployment.wait_ready(0);
    shop.deployment.kill_broker(0);
    std::fs::rename(&data, &before).expect("the directory is moved");

    // Invalid snapshots and missing issuers are rejected too.
    let wrong = shop.deployment.path("wrong.snapshot");
    let mut bytes = std::fs::read(&backup).expect("the backup");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&wrong, &bytes).expect("the file is written");
    let wrong_args = ["restore", "--from", text(&wrong), "--issuer", text(&issuer)];
    refused(&try_restore(&shop.deployment, &wrong_args), "SE0120");
    refused(&shop.deployment.run(&["cluster", "snapshot", "inspect", text(&wrong)]), "SE0120");
    let nowhere = shop.deployment.path("nowhere");
    refused(
        &try_restore(&shop.deployment, &["restore", "--from", text(&backup), "--issuer", text(&nowhere)]),
        "issuer",
    );
    let known = [&from[..], &["--revocations", text(&wrong)]].concat();
    refused(&try_restore(&shop.deployment, &known), "neither an event nor an audit record");
    assert!(!data.exists(), "a rejected restore creates nothing");

    // Without records of later revocations, everything is held.
    let old_token = shop.token.clone();
    let begun = restore(&mut shop.deployment, &from);
    assert_eq!(begun["held"], true);
    let first_epoch = begun["epoch"].as_u64();
    assert!(first_epoch > Some(1), "{begun}");
    refused(&try_restore(&shop.deployment, &from), "not empty");
    shop.deployment.start_broker(0);
    for connector in ["connector", "stolen"] {
        let row = row(&shop.deployment, "connector", "name", connector);
        assert_eq!((&row["held"], &row["up"], &row["revoked"]), (&json!(true), &json!(false), &json!(false)), "{row}");
    }
    assert_eq!(row(&shop.deployment, "device", "name", "ann")["held"], true);
    let login = shop.deployment.run(&["client", "login", "--code", "--state", text(&shop.deployment.path("ann"))]);
    assert!(String::from_utf8_lossy(&login.stderr).contains("selvedge cluster release"), "{login:?}");
    let port = target.to_string();
    let explain = ["explain", "--user", "ann@test.example", "--host", "shop.internal", "--port", &port, "--json"];
    let why: Value = serde_json::from_slice(&shop.deployment.run(&explain).stdout).expect("JSON");
    assert!(why.to_string().contains("\"restored\""), "{why}");
    let (status, _) = shop.deployment.http(0, "GET", "/scim/v2/Users", &old_token, None);
    assert_eq!(status, 401, "the directory's token is void");

    // Users are released by their directory, the others by an administrator.
    shop.token = shop.deployment.directory("people");
    shop.patch(0, &format!("/scim/v2/Users/{}", shop.ann), json!([{"op": "replace", "path": "active", "value": true}]));
    assert_eq!(row(&shop.deployment, "user", "user_name", "ann@test.example")["held"], false);
    assert_eq!(row(&shop.deployment, "user", "user_name", "bob@test.example")["held"], true);
    assert!(release(&shop.deployment, "--connector", "connector").status.success());
    assert!(release(&shop.deployment, "--device", "ann").status.success());
    assert_eq!(row(&shop.deployment, "device", "name", "ann")["held"], false);
    let new = shop.deployment.client("ann-again", "ann@test.example");
    let begun_at = Instant::now();
    while shop.nc(&new, "shop.internal", target).0 != "HELLO\n" {
        assert!(begun_at.elapsed() < 2 * DEADLINE, "the released connector does not reconnect");
        std::thread::sleep(std::time::Duration::from_millis(200));
    }
    assert_eq!(row(&shop.deployment, "connector", "name", "stolen")["up"], false, "the other connector is still held");

    // With records of later revocations: whatever is released, the revoked stay revoked.
    shop.deployment.kill_broker(0);
    std::fs::remove_dir_all(&data).expect("the directory is removed");
    let known = [&from[..], &["--revocations", text(&events), text(&before)]].concat();
    let begun = restore(&mut shop.deployment, &known);
    assert!(begun["epoch"].as_u64() > first_epoch, "every restore begins a new epoch: {begun}");
    assert!(begun["revoked_beyond"].as_u64() >= Some(1) && begun["disabled_beyond"].as_u64() >= Some(1), "{begun}");
    shop.deployment.start_broker(0);
    let cluster = begun["cluster_id"].as_str().expect("an id").to_owned();
    shop.deployment.wait_until_it_says("health", &format!("selvedge cluster release --everything {cluster}"));
    assert!(!shop.deployment.says("health").contains("revoke connector"), "quarantined connectors are not at fault");
    refused(&release(&shop.deployment, "--everything", &"0".repeat(32)), "the cluster ID does not match");
    assert!(release(&shop.deployment, "--everything", &cluster).status.success());
    let stolen = row(&shop.deployment, "connector", "name", "stolen");
    assert_eq!((&stolen["revoked"], &stolen["held"]), (&json!(true), &json!(false)), "{stolen}");
    let bob = row(&shop.deployment, "user", "user_name", "bob@test.example");
    assert_eq!((&bob["active"], &bob["held"]), (&json!(false), &json!(false)), "{bob}");
    assert_eq!(row(&shop.deployment, "user", "user_name", "ann@test.example")["active"], true);
}

#[test]
fn no_port_admits_anybody_while_a_cluster_is_being_restored() {
    // The lease is long enough for the requests below.
    let mut deployment = Deployment::start(binary(), 1);
    let directory = deployment.directory("people");
    let (data, issuer, config) = (deployment.path("b1"), deployment.path("issuer-copy"), deployment.path("b1.toml"));
    let backup = snapshot(&deployment, "backup.snapshot");
    copy_issuer(&data, &issuer);
    deployment.kill_broker(0);
    std::fs::remove_dir_all(&data).expect("the directory is removed");
    let begun = restore(&mut deployment, &["restore", "--from", text(&backup), "--issuer", text(&issuer)]);
    let owner = begun["token"].as_str().expect("a token");

    // An incomplete restore is marked by this file.
    let unfinished = data.join("unfinished");
    std::fs::write(&unfinished, "").expect("the file is written");
    refused(&deployment.run(&["broker", "--config", text(&config)]), "SE0120");
    std::fs::remove_file(&unfinished).expect("the file is removed");

    // The broker does not serve until every lease of the previous epoch has expired.
    deployment.spawn_broker(0);
    let [edge, peer, ops] = [deployment.brokers[0].edge, deployment.brokers[0].peer, deployment.brokers[0].ops];
    let answers = |path, status: &str| http_get(ops, path).is_some_and(|answer| answer.starts_with(status));
    wait("the broker to be live", || answers("/livez", "HTTP/1.1 200"));
    let mut refusals = 0;
    while answers("/readyz", "HTTP/1.1 503") {
        for (path, token) in [("/scim/v2/Users", &*directory), ("/api/v1/tokens", owner)] {
            let (status, body) = deployment.http(0, "GET", path, token, None);
            if answers("/readyz", "HTTP/1.1 503") {
                assert_eq!(status, if path.starts_with("/scim/") { 429 } else { 503 }, "{path}: {body}");
                refusals += 1;
            }
        }
        selvedge_e2e::assert_closed(edge);
        selvedge_e2e::assert_closed(peer);
    }
    assert!(refusals > 0, "the broker was ready immediately");
    deployment.wait_ready(0);
    assert_eq!(deployment.http(0, "GET", "/scim/v2/Users", &directory, None).0, 401, "a token of the previous epoch");
    assert_eq!(deployment.http(0, "GET", "/api/v1/tokens", owner, None).0, 200);
}

#[test]
fn a_cluster_recovers_from_two_of_three_brokers_and_another_broker_joins() {
    let mut deployment = Deployment::for_failover(binary());
    deployment.ok(&["cluster", "settings", "--lease", "3s", "--hold", "5s"]);
    for name in ["one", "two"] {
        deployment.ok(&["token", "create", name, "--role", "auditor"]);
    }
    // The third broker misses the next write, and the second one is lost for good.
    deployment.kill_broker(2);
    deployment.ok(&["token", "create", "three", "--role", "auditor"]);
    deployment.kill_broker(1);
    deployment.kill_broker(0);
    let (data, before, third) = (deployment.path("b1"), deployment.path("before"), deployment.path("b3"));
    std::fs::rename(&data, &before).expect("the directory is moved");
    let begun = restore(&mut deployment, &["recover", "--from", text(&third), text(&before)]);
    assert!(begun["held"] == false && begun["epoch"].as_u64() > Some(1), "{begun}");
    let chosen = begun["survivors"].as_array().expect("a list").iter().filter(|row| row["chosen"] == true);
    assert_eq!(chosen.map(|row| row["path"].clone()).collect::<Vec<_>>(), [json!(text(&before))]);
    deployment.start_broker(0);
    let tokens = deployment.json(&["token", "list", "--json"]);
    for name in ["one", "two", "three"] {
        let row = tokens["tokens"].as_array().expect("a list").iter().find(|row| row["name"] == name);
        assert_eq!(row.unwrap_or_else(|| panic!("{name} was acknowledged: {tokens}"))["revoked"], true);
    }

    // A broker that was not part of the recovery is no longer a member. Its machine can join with a new directory.
    std::fs::remove_dir_all(deployment.path("b2")).expect("the directory is removed");
    let key = deployment.json(&["cluster", "token", "--json"]);
    let secret = key["secret"].as_str().expect("a join token").to_owned();
    let (config, via) = (deployment.path("b2.toml"), deployment.brokers[0].web.to_string());
    deployment.ok(&["cluster", "join", "--config", text(&config), "--token", &secret, "--via", &via]);
    deployment.start_broker(1);
    let is_voter = |deployment: &Deployment, name: &str| {
        let view = deployment.json(&["cluster", "status", "--json"]);
        let rows = view["brokers"].as_array().expect("a list").clone();
        rows.iter().any(|row| row["name"] == name && row["raft"] == "voter" && row["removed"] == false)
    };
    wait("two voters", || is_voter(&deployment, "b1") && is_voter(&deployment, "b2"));
    deployment.ok(&["token", "create", "four", "--role", "auditor"]);
}

#[test]
fn an_owner_can_set_cluster_time_forward_but_not_past_the_clock() {
    let deployment = Deployment::start(binary(), 1);
    let now = jiff::Timestamp::now();
    let at = |seconds: i64| (now + jiff::SignedDuration::from_secs(seconds)).to_string();
    refused(&deployment.run(&["cluster", "set-time", &at(400 * 86_400)]), "can never be set back");
    refused(&deployment.run(&["cluster", "set-time", &at(-86_400)]), "can never be set back");
    refused(&deployment.run(&["cluster", "set-time", "noon"]), "noon");
    deployment.ok(&["cluster", "set-time", &at(55)]);
    let status = deployment.json(&["cluster", "status", "--json"]);
    let ahead_ms = status["now_ms"].as_i64().expect("a time") - now.as_millisecond();
    assert!(ahead_ms >= 55_000, "{ahead_ms}");
}
