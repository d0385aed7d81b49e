//! This build converts the data directories of every release, and their machines keep their identities.
//!
//! These tests assert on what users see, never on stored bytes, so they also hold for later rules and rows.

mod fixture;
mod programs;
mod restore;

use selvedge_e2e::{Deployment, said, wait, wait_for};
use serde_json::{Value, json};

use self::fixture::{
    ADDED, BROKERS, CRASHED, Fixture, VERSION_1, VERSION_2, VERSION_3, VERSION_4, VERSION_5, check_no_alarm,
    check_secrets, read, rows, start_connector, user, visit, wait_for_access, wait_for_equal_states,
};
use crate::rotation::{fingerprint, rotate};

#[test]
fn a_cluster_of_version_1_opens_completely_and_its_clients_still_connect() {
    let released = open(&VERSION_1);
    check_files(&released);

    // A deny still applies to a user who is deleted and created again.
    let id = |row: &Value| row["id"].as_str().expect("an ID").to_owned();
    scim(&released, "DELETE", &format!("Users/{}", id(&user(&released, "leo@compat.test"))), Value::Null, 204);
    let leo = scim(&released, "POST", "Users", json!({ "userName": "leo@compat.test" }), 201);
    let members = json!([{ "value": id(&leo) }, { "value": id(&user(&released, "ann@compat.test")) }]);
    let sales = id(&released.json(&["group", "list", "--name", "sales", "--json"])["groups"][0]);
    scim(&released, "PUT", &format!("Groups/{sales}"), json!({ "displayName": "sales", "members": members }), 200);
    check_verdicts(&released, "", &[("leo@compat.test", "denied: policy `not-leo`")]);

    // Version 1 had no sealed secrets.
    wait("every broker to have the keys of the cluster", || {
        let keys = rows(&released.get("cluster/secret-keys")["secret_keys"]);
        keys.len() == 2 && keys.iter().all(|key| key["lacking"].as_array().is_some_and(Vec::is_empty))
    });
    // The exit code is ignored, because it is 1 if there are warnings about the machine.
    let doctor = released.says("cluster doctor --config b1.toml");
    assert!(doctor.contains("2 keys; no broker is missing a key"), "{doctor}");
    rotate_ca(&released);
}

#[test]
fn a_cluster_of_version_2_opens_completely_and_its_clients_still_connect() {
    let released = open(&VERSION_2);
    check_files(&released);
    check_data_of_version_2(&released);
    let why = said(&released.run(&["client", "why", "--state", "ann", "ledger.compat.internal"]));
    assert!(why.contains("9100"), "{why}");

    // A deny on a fact that nobody reports applies, which it did not in version 2.
    let deny = r#"forbid(principal, action, resource) when { context.observed has country && context.observed.country == "KP" };"#;
    released.apply_lines(&format!("{{kind: Policy, name: unknown, cedar: '{deny}'}}"));
    wait("the deny", || visit(&released, "ann", "web").contains("no such name"));
    released.ok(&["delete", "policy", "unknown"]);

    change_machines(&released);
    wait("the connector's address", || released.ok(&["connector", "list"]).contains(" 127.0."));
    rotate_ca(&released);
}

#[test]
fn a_cluster_of_version_3_opens_completely_and_its_clients_still_connect() {
    let released = open(&VERSION_3);
    check_files(&released);
    check_data_of_version_2(&released);
    check_data_of_version_3(&released);
    // The user's local group `migration` has a namesake in the files, which a policy permits.
    check_verdicts(&released, "", &[("lou@local.test", "denied: no policy")]);
    rotate_ca(&released);
    released.ok(&["audit", "verify", "review.json"]);
}

#[test]
fn a_cluster_of_version_4_opens_completely_and_its_clients_still_connect() {
    let released = open(&VERSION_4);
    check_files(&released);
    check_data_of_version_2(&released);
    check_data_of_version_3(&released);
    check_data_of_version_4(&released);
    change_machines(&released);
    rotate_ca(&released);
}

#[test]
fn a_cluster_of_version_5_opens_completely_with_its_verdicts_and_its_history() {
    let released = open(&VERSION_5);
    check_data_of_version_2(&released);
    check_data_of_version_3(&released);
    check_data_of_version_4(&released);
    let ssh = read(&released, "ssh-server.txt");
    let key = ssh.lines().find(|line| line.starts_with("ecdsa-")).expect("the key that ssh servers trust");
    assert!(released.ok(&["app", "server-config", "db1", "--from", "127.0.0.1"]).contains(key));

    // A deny follows a renamed user, and passes to the successor of a deleted one. A permit does not.
    let denied = "denied: policy `not-these`";
    let now = [("daniel@compat.test", denied), ("eve@compat.test", "denied: no policy"), ("gus@compat.test", denied)];
    check_verdicts(&released, "", &now);

    let before_renames = read(&released, "before-renames");
    let then = [("dan@compat.test", denied), ("eve@compat.test", "allowed"), ("gus@compat.test", denied)];
    check_verdicts(&released, &format!(" --at {before_renames}"), &then);
    let policies = released.ok(&["get", "Policy", "--at", &before_renames, "-o", "yaml"]);
    assert!(policies.contains("name: not-these") && !policies.contains("name: after-backup"), "{policies}");
    let denial = released.says("explain --id 6895-d938-520b --then");
    assert!(denial.contains("policy `not-leo` denies it"), "{denial}");
}

#[test]
fn a_crashed_cluster_keeps_the_changes_that_are_only_in_its_logs() {
    let mut released = CRASHED.start();
    CRASHED.check(&released);
    CRASHED.check_access(&released);
    check_acknowledged(&released);
    start_connector(&mut released);
    wait_for_access(&released, "p6", "chat");
    assert_ne!(visit(&released, "ann", "web"), "hello\n");
    check_no_alarm(&released);
}

#[test]
fn a_late_and_a_new_broker_get_the_converted_state_of_version_1() {
    start_one_broker_late(&VERSION_1, 2, "ann", "web");
}

#[test]
fn a_late_and_a_new_broker_get_the_converted_state_of_version_2() {
    start_one_broker_late(&VERSION_2, 0, "ann", "web");
}

#[test]
fn a_late_and_a_new_broker_get_the_converted_state_of_version_3() {
    start_one_broker_late(&VERSION_3, 1, "ann", "web");
}

#[test]
fn a_late_and_a_new_broker_get_the_converted_state_of_version_4() {
    start_one_broker_late(&VERSION_4, 2, "ann", "web");
}

#[test]
fn a_late_and_a_new_broker_get_the_converted_state_of_version_5() {
    start_one_broker_late(&VERSION_5, 0, "ann", "web");
}

#[test]
fn any_majority_of_a_crashed_cluster_has_all_acknowledged_changes() {
    for late in 0..BROKERS.len() {
        check_acknowledged(&start_one_broker_late(&CRASHED, late, "p6", "chat"));
    }
}

#[test]
fn events_and_history_outlast_the_loss_of_the_broker_that_converted() {
    for fixture in [&VERSION_5, &CRASHED] {
        let mut released = fixture.unpack();
        (0..2).for_each(|number| released.spawn_broker(number));
        let logs = |number, text| released.log_of(number).contains(text);
        let converter = wait_for("a conversion", || (0..2).find(|number| logs(*number, "converted the data")));
        let other = 1 - converter;
        released.wait_ready(other);
        released.kill_broker(converter);
        released.start_broker(2);

        released.env.push(("SELVEDGE_ENDPOINT".to_owned(), format!("https://{}", released.brokers[2].web)));
        wait("the first event", || released.says("events --json").starts_with(r#"{"id":"1-1""#));
        let before_renames = format!(" --at {}", read(&released, "before-renames"));
        check_verdicts(&released, &before_renames, &[("eve@compat.test", "allowed")]);
    }
}

/// Starts a cluster and its connector, and checks its data and who gets in.
fn open(fixture: &Fixture) -> Deployment {
    let mut released = fixture.start();
    fixture.check(&released);
    fixture.check_access(&released);
    start_connector(&mut released);
    wait_for_access(&released, "ann", "web");
    assert!(visit(&released, "leo", "web").contains("no such name"));
    check_no_alarm(&released);
    released
}

/// Lets two brokers convert and write, then starts the third, and then adds a fourth. `client` may reach `application`.
fn start_one_broker_late(fixture: &Fixture, late: usize, client: &str, application: &str) -> Deployment {
    let mut released = fixture.unpack();
    let early = [(late + 1) % BROKERS.len(), (late + 2) % BROKERS.len()];
    early.into_iter().for_each(|number| released.spawn_broker(number));
    early.into_iter().for_each(|number| released.wait_ready(number));
    let token = read(&released, "scim.token");
    let added = early.map(|number| {
        let name = format!("{}{ADDED}", BROKERS[number]);
        (selvedge_e2e::scim_user(released.brokers[number].web, &token, &name), name)
    });

    released.start_broker(late);
    fixture.check(&released);
    released.add_broker(BROKERS.len() + 1);
    released.join_broker(BROKERS.len());
    released.start_broker(BROKERS.len());
    wait_for_equal_states(&released);
    for number in [late, BROKERS.len()] {
        let users = rows(&wait_for("the broker's users", || released.get_from(number, "users"))["users"]);
        for (id, name) in &added {
            assert!(users.iter().any(|user| user["id"] == *id && user["user_name"] == *name), "{name}: {users:?}");
        }
    }
    start_connector(&mut released);
    wait_for_access(&released, client, application);
    check_no_alarm(&released);
    released
}

/// Checks the changes that the crashed cluster acknowledged last.
fn check_acknowledged(released: &Deployment) {
    let users = rows(&released.json(&["user", "list", "--json"])["users"]);
    for line in read(released, "acknowledged.txt").lines() {
        let (name, id) = line.split_once(' ').expect("a name and an ID");
        assert!(users.iter().any(|user| user["user_name"] == name && user["id"] == id), "{line}: {users:?}");
    }
    let devices = rows(&released.json(&["device", "list", "--json"])["devices"]);
    assert!(devices.iter().any(|device| device["name"] == "p6-laptop" && device["user"] == "p6@compat.test"));
    check_verdicts(released, "", &[("ann@compat.test", "denied: the user is not active")]);
}

/// Checks how `explain` begins for each user and the application `web`. `options` is empty, or begins with a space.
fn check_verdicts(released: &Deployment, options: &str, verdicts: &[(&str, &str)]) {
    for (name, verdict) in verdicts {
        let explained =
            released.says(&format!("explain --user {name} --host web.compat.internal --port 9100{options}"));
        assert!(explained.starts_with(verdict), "{name}: {explained}");
    }
}

/// Checks that neither the applied files nor the release's export would change anything.
fn check_files(released: &Deployment) {
    released.ok(&["diff", "-f", "policy"]);
    let applied = released.ok(&["apply", "--prune", "-f", "all.yaml"]);
    assert!(applied.starts_with("no changes\n"), "{applied}");
}

/// Checks sealed secrets, revisions, posture, policy tests and the snapshot.
fn check_data_of_version_2(released: &Deployment) {
    check_secrets(released);
    assert!(released.ok(&["revision", "list"]).contains("first version"));
    assert!(released.ok(&["get", "--revision", "2", "-o", "yaml"]).contains("name: not-leo"));
    assert!(released.ok(&["device", "posture", "ann-laptop"]).contains("os: debian"));
    assert!(released.ok(&["policy", "test"]).contains("1 tests passed"));
    released.ok(&["cluster", "snapshot", "inspect", "snapshot.selvedge"]);
}

/// Checks the portal token and the signed review.
fn check_data_of_version_3(released: &Deployment) {
    let token: Value = serde_json::from_str(&read(released, "portal-token.json")).expect("JSON");
    assert!(released.ok(&["portal", "token", "list"]).contains(token["id"].as_str().expect("an ID")));
    released.ok(&["audit", "verify", "review.json"]);
}

/// Checks the groups that invitations made, the phone and the first backup.
fn check_data_of_version_4(released: &Deployment) {
    let verdicts = [
        ("max@local.test", "allowed"),
        ("kim@local.test", "denied: policy `not-barred`"),
        ("lou@local.test", "denied: no policy"),
    ];
    check_verdicts(released, "", &verdicts);
    let devices = rows(&released.json(&["device", "list", "--json"])["devices"]);
    let phone = devices.iter().find(|device| device["name"] == "ann-phone").expect("the phone");
    assert_eq!(phone["phone"]["portal_group"], "partners");
    let files = std::fs::read_dir(released.path("b1/backups")).expect("a directory");
    let backups = files.map(|entry| entry.expect("an entry").path()).filter(|path| path.is_file());
    let first = backups.min().expect("a backup");
    released.ok(&["backup", "verify", selvedge_e2e::text(&first), "--recovery-key", "recovery.key"]);
}

/// Sends a SCIM request as the directory, and returns the response.
fn scim(released: &Deployment, method: &str, path: &str, body: Value, expected: u16) -> Value {
    let token = read(released, "scim.token");
    let (status, answer) = released.http(0, method, &format!("/scim/v2/{path}"), &token, Some(body));
    assert_eq!(status, expected, "{method} {path}: {answer}");
    answer
}

/// Changes, revokes and deletes converted rows, and adds new ones next to them.
fn change_machines(released: &Deployment) {
    // First, because `--wait enforced` waits for this agent, which is not running.
    released.ok(&["agent", "mode", "simulate", "--host", "a1"]);
    released.ok(&["revoke", "agent", "a1", "--wait", "enforced"]);
    let web = released.brokers[0].web.to_string();
    for (kind, target) in [("connector", "near"), ("gateway", "dc"), ("agent", "dc"), ("portal", "partners")] {
        let secret = released.secret(kind, target);
        released.ok(&[kind, "enrol", "--web", &web, "--secret", &secret, "--name", "new", "--state", kind]);
        released.ok(&["revoke", kind, "new", "--wait", "enforced"]);
    }
    released.ok(&["revoke", "gateway", "g1", "--wait", "enforced"]);
    released.ok(&["gateway", "delete", "g1"]);
    assert!(!released.ok(&["gateway", "list"]).contains("g1"));
    released.ok(&["device", "disable", "leo-laptop"]);
    released.ok(&["cluster", "secret-keys", "--rotate"]);
    wait_for_equal_states(released);
}

/// Rotates the CA with the root key that the release wrote.
fn rotate_ca(released: &Deployment) {
    wait("the CA to be published", || released.run(&["ca", "export", "--history"]).status.success());
    let old = fingerprint(released);
    rotate(released, &["--root-key", "root.key", "--no-wait"]);
    wait("the connector to trust the new CA", || {
        released.get("ca")["blocking"].as_array().is_some_and(|all| all.iter().all(|machine| machine["name"] != "c1"))
    });
    // The release has enrolled machines that never start here.
    rotate(released, &["--finish", "--force"]);
    assert_ne!(fingerprint(released), old);
    wait_for_access(released, "ann", "web");
}
