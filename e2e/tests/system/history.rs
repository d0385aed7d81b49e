//! Questions about the past, records of gains and losses, and restores to the last minute.

use std::fs;
use std::path::{Path, PathBuf};

use selvedge_e2e::{Deployment, binary, said, text, wait, wait_for};
use serde_json::{Value, json};

use crate::restore::restore;

/// A time after every change so far, and before any later one.
fn mark(deployment: &Deployment) -> String {
    let now_ms = || deployment.json(&["audit", "review", "--app", "payroll", "--json"])["review"]["time_ms"].as_i64();
    let marked_ms = now_ms().expect("cluster time") + 200;
    wait("the time to pass", || now_ms() > Some(marked_ms + 200));
    jiff::Timestamp::from_millisecond(marked_ms).expect("a time").to_string()
}

fn names(list: &Value) -> Vec<&str> {
    list.as_array().expect("a list").iter().map(|it| it["name"].as_str().expect("a name")).collect()
}

fn payroll(brokers: usize) -> (Deployment, String) {
    let deployment = Deployment::start(binary(), brokers);
    deployment.ok(&["cluster", "settings", "--lease", "3s", "--hold", "5s"]);
    deployment.apply_segments(&[("payroll", "payroll.internal", 443)]);
    let token = deployment.directory("hr");
    (deployment, token)
}

fn who_could(deployment: &Deployment, at: &str) -> Value {
    deployment.json(&["policy", "who-can", "payroll", "--at", at, "--json"])["principals"].take()
}

#[test]
fn the_past_is_explained_reviewed_and_recorded_by_any_broker() {
    let (mut deployment, token) = payroll(3);
    for name in ["ann", "bob"] {
        deployment.user(&token, name);
    }
    let deny = |user: &str| format!("{{kind: Policy, name: no-{user}, deny: {{users: [{user}]}}}}");
    deployment.apply_lines("{kind: Policy, name: staff, allow: {directories: [hr], segments: [payroll]}}");
    let both = mark(&deployment);
    deployment.apply_lines(&deny("ann"));
    let loss = deployment.record("access.change", |it| it["direction"] == "loss");
    assert_eq!(json!([loss["target"], loss["cause"], loss["denies"]]), json!(["payroll", "policy", ["no-ann"]]));
    assert_eq!(names(&loss["principals"]), ["ann"]);
    let only_bob = mark(&deployment);

    // The next leader continues the records, and repeats none.
    let leader = deployment.leader();
    deployment.ok(&["cluster", "transfer", "--to", &format!("b{}", (leader + 1) % 3 + 1)]);
    deployment.ok(&["user", "disable", "bob"]);
    let losses = |deployment: &Deployment| {
        let records = deployment.ok(&["audit", "query", "--kind", "access.change", "--json"]);
        records.lines().filter(|line| line.contains(r#""direction":"loss""#)).count()
    };
    wait("the second loss", || losses(&deployment) >= 2);
    assert_eq!(losses(&deployment), 2);
    deployment.kill_broker(0);

    assert_eq!(names(&who_could(&deployment, &both)), ["ann", "bob"]);
    assert_eq!(names(&who_could(&deployment, &only_bob)), ["bob"]);
    let explain = |at: &str| deployment.run(&["explain", "--user", "ann", "payroll", "--at", at]).status.code();
    assert_eq!([explain(&both), explain(&only_bob)], [Some(0), Some(1)]);
    assert!(!deployment.ok(&["get", "Policy", "--at", &both]).contains("no-ann"));
    for (at, why) in [("2020-01-01", "history begins at"), ("2999-01-01", "in the future"), ("yesterday", "not a day")]
    {
        assert!(said(&deployment.run(&["get", "--at", at])).contains(why), "{at}");
    }

    let signed = deployment.ok(&["audit", "review", "--app", "payroll", "--since", &both, "--json"]);
    let review: Value = serde_json::from_str(&signed).expect("JSON");
    let entitled = &review["review"]["entitled"];
    assert_eq!(names(entitled), ["ann", "bob"]);
    let ended_by = |row: usize| entitled[row]["period"]["ended_by"]["cause"].clone();
    assert_eq!([ended_by(0), ended_by(1)], ["policy", "admin"]);
    let file = deployment.path("review.json");
    fs::write(&file, &signed).expect("a file");
    assert!(deployment.ok(&["audit", "verify", text(&file)]).contains("2 could reach payroll between"));
    fs::write(&file, signed.replace("\"admin\"", "\"policy\"")).expect("a file");
    assert_eq!(deployment.run(&["audit", "verify", text(&file)]).status.code(), Some(1));
}

fn pieces(backups: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(backups.join("changes")).into_iter().flatten().map(|it| it.expect("an entry").path());
    let mut pieces = Vec::from_iter(files.filter(|it| it.extension().is_some_and(|it| it == "changes")));
    pieces.sort();
    pieces
}

/// Waits until everything so far is stored, and returns the last piece.
fn stored(deployment: &Deployment, backups: &Path) -> PathBuf {
    let position = deployment.json(&["cluster", "status", "--json"])["position"].take();
    let seq = |position: &Value| position.as_str()?.split_once('-')?.1.parse::<u64>().ok();
    wait_for("the changes to be stored", || {
        let progress: Value = serde_json::from_slice(&fs::read(deployment.path("b1/node/backup.cursor")).ok()?).ok()?;
        pieces(backups).pop().filter(|_| seq(&progress["cursor"]["position"]) >= seq(&position))
    })
}

#[test]
fn a_restore_replays_stored_changes_and_counts_the_revocations_that_it_cannot_reach() {
    let (mut deployment, token) = payroll(1);
    let [key, own, safe] = ["recovery.key", "b1/backups", "safe"].map(|name| deployment.path(name));
    deployment.apply_lines("{kind: Policy, name: staff, allow: {directories: [hr], segments: [payroll]}}");
    deployment.user(&token, "ann");
    let first = mark(&deployment);
    deployment.ok(&["backup", "init", "--recovery-key-out", text(&key)]);
    deployment.user(&token, "bob");
    let second = mark(&deployment);
    stored(&deployment, &own);
    // The chain continues across a restart.
    deployment.kill_broker(0);
    deployment.start_broker(0);
    deployment.user(&token, "eve");
    let middle = stored(&deployment, &own);
    deployment.ok(&["user", "disable", "ann"]);
    deployment.ask_broker_to_stop(0);
    deployment.wait_stopped(0);
    fs::rename(&own, &safe).expect("a move");
    let middle = safe.join("changes").join(middle.file_name().expect("a name"));

    // Returns the problems, and each user with whether they are disabled.
    let mut restored = |more: &[&str]| {
        fs::remove_dir_all(deployment.path("b1")).expect("the directory is removed");
        let epoch = restore(
            &mut deployment,
            &[&["restore", "--from", text(&safe), "--recovery-key", text(&key)], more].concat(),
        );
        deployment.start_broker(0);
        let users = deployment.json(&["user", "list", "--json"])["users"].take();
        let users = users.as_array().expect("a list").iter().map(|it| json!([it["user_name"], it["disabled"] == true]));
        let users = Value::from_iter(users);
        assert_eq!(names(&who_could(&deployment, &first)), ["ann"], "the history is restored too");
        deployment.kill_broker(0);
        (epoch["problems"].to_string(), users)
    };
    assert_eq!(restored(&[]), ("[]".to_owned(), json!([["ann", true], ["bob", false], ["eve", false]])));
    let without_eve = json!([["ann", true], ["bob", false]]);
    assert_eq!(restored(&["--until", &second]), ("[]".to_owned(), without_eve.clone()));
    let bytes = fs::read(&middle).expect("a piece");
    fs::write(&middle, &bytes[..bytes.len() - 9]).expect("a file");
    let (problems, users) = restored(&[]);
    assert!(problems.contains("truncated") && problems.contains("are missing before"), "{problems}");
    assert_eq!(users, without_eve);
}

#[test]
fn a_restore_to_before_another_one_counts_the_revocations_since_and_needs_the_newest_key() {
    let (mut deployment, token) = payroll(1);
    let [key, new_key, safe] = ["recovery.key", "new.key", "safe"].map(|name| deployment.path(name));
    fs::create_dir(&safe).expect("a directory");
    deployment.env.push(("SELVEDGE_BROKER_BACKUP_TO".to_owned(), text(&safe).to_owned()));
    deployment.kill_broker(0);
    deployment.start_broker(0);
    deployment.ok(&["backup", "init", "--recovery-key-out", text(&key)]);
    deployment.user(&token, "ann");
    let before_bob = mark(&deployment);
    deployment.user(&token, "bob");
    let with_bob = mark(&deployment);
    let from = ["restore", "--from", text(&safe), "--recovery-key", text(&key)];
    let restore_to = |deployment: &mut Deployment, until: &str| {
        stored(deployment, &safe);
        deployment.kill_broker(0);
        fs::remove_dir_all(deployment.path("b1")).expect("the directory is removed");
        restore(deployment, &[&from[..], &["--until", until]].concat());
        deployment.start_broker(0);
    };
    restore_to(&mut deployment, &before_bob);
    deployment.ok(&["user", "disable", "ann"]);
    restore_to(&mut deployment, &with_bob);
    let users = deployment.json(&["user", "list", "--json"])["users"].take();
    let standing = |it: &Value| json!([it["user_name"], it["active"], it["disabled"] == true]);
    let users = Value::from_iter(users.as_array().expect("a list").iter().map(standing));
    assert_eq!(users, json!([["ann", true, true], ["bob", true, false]]));

    deployment.ok(&["backup", "init", "--rotate", "--recovery-key-out", text(&new_key)]);
    let config = deployment.path("b1.toml");
    let refused = deployment.run(&[&["cluster"], &from[..], &["--config", text(&config)]].concat());
    assert!(said(&refused).contains("needs another recovery key"), "{}", said(&refused));
}
